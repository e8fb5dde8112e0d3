//! The periodic work of a pool's members: probes, pacing, moving leaders off bad disks, surveys after
//! a loss, reviews of damage, expiry of rewind history, and verification when a scrub starts.
//!
//! A round only starts jobs, at most one of each kind for each volume, so no peer can hold it up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

use ballast_api::control::Slowness;
use ballast_api::{PoolId, VolumeId};
use ballast_pool::{DiskLatency, Pool};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::handover::{self, Reason};
use super::member::Member;
use super::{recovery, rewind, shedding, shipping, sizes, verify};
use crate::model::slowness;
use crate::storage::loss::loss_of;
use crate::transport::directory::Directory;

/// Rounds between two probes.
const PROBE_ROUNDS: u64 = 2;
/// Rounds between two comparisons of snapshot sizes. After a start, the interval doubles up to this.
const SIZE_ROUNDS: u64 = 1024;
/// Rounds between two comparisons of the replicas' rewind points.
const ALIGN_ROUNDS: u64 = 128;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Probe(PoolId),
    Survey(VolumeId),
    Review(VolumeId),
    Move(VolumeId),
    Rewind(VolumeId),
    Align(VolumeId),
    Shipping(VolumeId),
    Sizes(VolumeId),
    Verify,
    TestNetwork(PoolId),
}

/// Dropping it stops its jobs.
pub(super) struct Steward {
    rounds: u64,
    jobs: BTreeMap<Job, JoinHandle<()>>,
    /// The start of the last scrub for which the volumes were verified.
    verified_for: Option<SystemTime>,
    /// This pool's latency when the last probes were sent.
    probed_latency: DiskLatency,
}

impl Drop for Steward {
    fn drop(&mut self) {
        self.stop();
    }
}

fn last_scrub(pool: &Pool) -> Option<SystemTime> {
    let status = pool.scrub_status();
    status.started.or(status.last.map(|last| last.started))
}

impl Steward {
    pub(super) fn new(pool: &Pool) -> Self {
        Self {
            rounds: 0,
            probed_latency: DiskLatency::default(),
            jobs: BTreeMap::new(),
            verified_for: pool.scrub_status().last.map(|last| last.started),
        }
    }

    pub(super) fn stop(&mut self) {
        std::mem::take(&mut self.jobs).values().for_each(JoinHandle::abort);
    }

    fn start(&mut self, job: Job, work: impl Future<Output = ()> + Send + 'static) {
        self.jobs.entry(job).or_insert_with(|| tokio::spawn(work));
    }

    pub(super) fn run_round(&mut self, pool: &Pool, directory: &Directory, members: &[Arc<Member>]) {
        self.jobs.retain(|_, job| !job.is_finished());
        directory.prober().observe_space(shedding::sample_space(pool, members));
        if self.rounds.is_multiple_of(PROBE_ROUNDS) {
            self.probe(pool, directory, members);
        }
        self.rounds += 1;
        let reason_to_move = if directory.prober().condition().fails_reads {
            Some(Reason::ReadErrors)
        } else {
            (directory.prober().slowness() != Slowness::None).then_some(Reason::SlowPool)
        };
        let compares_sizes = self.rounds.is_power_of_two() || self.rounds.is_multiple_of(SIZE_ROUNDS);
        for member in members {
            let volume = member.volume();
            member.update_pace();
            if loss_of(member.store()).is_some() {
                let member = member.clone();
                self.start(Job::Survey(volume), async move { recovery::survey(&member).await });
            }
            if member.damage().needs_review(member.store()) {
                let member = member.clone();
                self.start(Job::Review(volume), async move {
                    member.damage().review(member.store(), member.view(), member.directory()).await;
                });
            }
            if member.view().policy().is_some() {
                self.maintain_history(member);
            }
            if shipping::must_yield(member) {
                let member = member.clone();
                self.start(Job::Shipping(volume), async move { shipping::release_space(&member).await });
            }
            if compares_sizes && member.view().has_grown() {
                let member = member.clone();
                self.start(Job::Sizes(volume), async move { sizes::repair(member.store(), member.directory()).await });
            }
            // A quiet group has nothing to gain.
            if let Some(reason) = reason_to_move
                && !member.is_quiet()
                && let Some(to) = handover::choose_better(member, pool.latency(), reason)
            {
                let member = member.clone();
                self.start(Job::Move(volume), async move {
                    if let Err(error) = handover::transfer(&member, to, reason).await {
                        tracing::warn!(%volume, %error, ?reason, "cannot move the leader off this pool");
                    }
                });
            }
        }
        let scrub = last_scrub(pool);
        if scrub > self.verified_for && !self.jobs.contains_key(&Job::Verify) {
            self.verified_for = scrub;
            let members: Vec<_> =
                members.iter().filter(|member| !member.config().replica.is_witness()).map(Arc::downgrade).collect();
            self.start(Job::Verify, async move {
                for member in members {
                    let Some(member) = member.upgrade() else { continue };
                    verify::request(&member).await;
                }
            });
        }
    }

    fn maintain_history(&mut self, member: &Arc<Member>) {
        let (volume, applied) = (member.volume(), member.store().applied().map_or(0, |mark| mark.index));
        member.recorder().ages().observe(applied, Instant::now());
        if member.directory().prober().is_space_overdue() {
            shedding::shed(member);
        }
        if !member.raft().metrics().borrow_watched().state.is_leader() {
            return;
        }
        let leader = member.clone();
        self.start(Job::Rewind(volume), async move { rewind::maintain(&leader).await });
        if self.rounds.is_multiple_of(ALIGN_ROUNDS) {
            let leader = member.clone();
            self.start(Job::Align(volume), async move { shedding::align(&leader).await });
        }
    }

    /// Evaluates this pool and its links from the last probes, and sends the next probe to every
    /// pool that shares a group.
    fn probe(&mut self, pool: &Pool, directory: &Directory, members: &[Arc<Member>]) {
        let mut peers = BTreeSet::new();
        for member in members {
            peers.extend(member.raft().metrics().borrow_watched().membership_config.nodes().map(|(_, node)| node.pool));
        }
        peers.remove(&pool.id());
        let links: Vec<_> = peers.into_iter().filter_map(|peer| Some((peer, directory.link(peer).ok()?))).collect();
        let (latency, was) = (pool.latency(), directory.prober().slowness());
        // The peers' reports are one probe old, so a slowdown of every disk shows here first.
        let before = std::mem::replace(&mut self.probed_latency, latency);
        let own = DiskLatency::new(latency.write.min(before.write), latency.read.min(before.read));
        let best = links.iter().filter_map(|(_, link)| link.health().round_trip()).min();
        let mut comparisons = Vec::new();
        for (peer, link) in links {
            {
                let mut health = link.health();
                let is_slow = slowness::is_slow_link(health.round_trip(), best);
                health.observe_link(is_slow);
                comparisons.extend(health.report().map(|other| slowness::compare(own, other.worst_latency())));
            }
            if let Some(address) = link.storage_address_to_test() {
                let link = link.clone();
                self.start(Job::TestNetwork(peer), async move { link.test_storage_network(address).await });
            }
            self.start(Job::Probe(peer), async move { link.probe().await });
        }
        directory.prober().observe(&comparisons);
        match directory.prober().slowness() {
            now if now == was => {}
            Slowness::None => tracing::info!("this pool is no longer slow"),
            cause => {
                tracing::warn!(?cause, write = ?own.write, read = ?own.read, "this pool is much slower than its peers")
            }
        }
    }
}
