//! Stops and restarts the Raft timers of idle groups, as `model/idle.rs` decides.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use ballast_api::{PoolId, ReplicaId, VolumeId};
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{RaftMetrics, ReadPolicy, ServerState};
use tokio::time::Instant;

use super::metrics::group_view;
use crate::model::idle::{Check, Idle, Position, ROUND, SILENCE, is_settled};
use crate::model::membership::GroupView;
use crate::model::types::Config;
use crate::replication::idle;
use crate::storage::Raft;
use crate::transport::directory::Directory;

/// The switch for one member's timers.
pub(crate) struct Quiet {
    volume: VolumeId,
    raft: Raft,
    /// A witness has no election timer, even while it is awake.
    may_campaign: bool,
    /// Do not borrow the Raft metrics while holding this.
    idle: Mutex<Idle>,
    /// Changed only while `idle` is locked.
    abstains: AtomicBool,
}

/// Keeps a member's election timer off until it is dropped.
pub(super) struct Abstention<'a>(&'a Quiet);

impl Drop for Abstention<'_> {
    fn drop(&mut self) {
        self.0.set_abstains(false);
    }
}

impl Quiet {
    pub(crate) fn new(volume: VolumeId, raft: Raft) -> Arc<Self> {
        let may_campaign = raft.runtime_config().is_elect_enabled();
        Arc::new(Self { volume, raft, may_campaign, idle: Mutex::default(), abstains: AtomicBool::new(false) })
    }

    /// The timers are switched under the lock, so that they always match the state.
    fn with<T>(&self, change: impl FnOnce(&mut Idle) -> T) -> T {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let was_quiet = idle.is_quiet();
        let result = change(&mut idle);
        if idle.is_quiet() != was_quiet {
            self.switch_timers(&idle);
        }
        result
    }

    fn switch_timers(&self, idle: &Idle) {
        let (timers, is_awake) = (self.raft.runtime_config(), !idle.is_quiet());
        timers.tick(is_awake);
        timers.elect(is_awake && self.may_campaign && !self.abstains.load(Ordering::Relaxed));
    }

    /// For one leadership transfer at a time.
    pub(super) fn abstain(&self) -> Abstention<'_> {
        self.set_abstains(true);
        Abstention(self)
    }

    fn set_abstains(&self, abstains: bool) {
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        self.abstains.store(abstains, Ordering::Relaxed);
        self.switch_timers(&idle);
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.with(|idle| idle.is_quiet())
    }

    /// Restarts a leader's heartbeats, and keeps them running for a while.
    pub(crate) fn note_request(&self) {
        self.with(Idle::request);
    }

    /// Like [`Quiet::note_request`], but also renews a lease that expired while the group was quiet.
    pub(crate) async fn wake(&self) {
        if self.with(Idle::request) {
            Box::pin(self.renew_lease()).await;
        }
    }

    async fn renew_lease(&self) {
        let acknowledged = self.raft.metrics().borrow_watched().last_quorum_acked;
        if acknowledged.is_none_or(|at| openraft::Instant::elapsed(&*at) > ROUND) {
            // Sends heartbeats and waits for a quorum, for at most one lease. After a failure,
            // openraft refuses the proposal.
            _ = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
        }
        self.with(Idle::renewed);
    }

    /// See [`Idle::suspect_leader`].
    pub(crate) fn suspect_leader(&self) -> bool {
        self.with(|idle| idle.suspect_leader(Instant::now()))
    }

    /// Like [`group_view`], but a confirmed check counts as contact too. Not for leases.
    pub(crate) fn group_view(&self, metrics: &RaftMetrics<Config>, since: Instant) -> Option<GroupView> {
        let mut group = group_view(metrics, since)?;
        self.with(|idle| {
            for (id, member) in &mut group.members {
                member.in_contact |= idle.has_confirmed(*id, since);
            }
        });
        Some(group)
    }

    /// Goes quiet and returns `true` if this member is the follower that `check` describes.
    pub(crate) fn confirm(&self, check: &Check) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let confirms = metrics.id == check.to
            && metrics.state == ServerState::Follower
            && position(&metrics) == Some(check.position);
        if confirms {
            self.with(|idle| idle.follow(check.position, Instant::now()));
        }
        confirms
    }

    /// Returns the checks to send if this member leads a group that can be quiet.
    fn begin_round(&self, directory: &Directory, now: Instant) -> Option<Vec<(PoolId, Check)>> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let position = position(&metrics);
        if !self.with(|idle| idle.begin_round(position, now)) || metrics.state != ServerState::Leader {
            return None;
        }
        let checks = position.and_then(|position| {
            let group = self.group_view(&metrics, now.checked_sub(SILENCE).unwrap_or(now)).filter(is_settled)?;
            let followers = group.members.iter().filter(|(id, _)| id.0 != metrics.id);
            let checks = followers.map(|(id, member)| {
                let check = Check { volume: *self.volume.as_bytes(), to: id.0, position };
                directory.link(member.pool).is_ok_and(|link| idle::is_supported(&link)).then_some((member.pool, check))
            });
            checks.collect::<Option<Vec<_>>>()
        });
        if checks.is_none() {
            self.with(Idle::wake);
        }
        checks
    }
}

fn position(metrics: &RaftMetrics<Config>) -> Option<Position> {
    let (last, vote) = (metrics.last_applied?, metrics.vote);
    let is_steady = metrics.running_state.is_ok()
        && matches!(metrics.state, ServerState::Leader | ServerState::Follower)
        && vote.committed
        && vote.leader_id.term == metrics.current_term
        && vote.leader_id == last.leader_id
        && metrics.last_log_index == Some(last.index);
    is_steady.then_some(Position { term: vote.leader_id.term, leader: vote.leader_id.node_id, index: last.index })
}

/// Runs one round for all members of a pool, with at most one message to each other pool.
pub(super) async fn run_round(members: Vec<Arc<Quiet>>, directory: Directory) {
    let sent = Instant::now();
    // The leaders that send checks, each with its followers' responses.
    let mut leaders = Vec::new();
    // Each pool's checks, and for each of them its sender's place in `leaders`.
    let mut messages: BTreeMap<PoolId, (Vec<Check>, Vec<usize>)> = BTreeMap::new();
    for member in members {
        let Some(checks) = member.begin_round(&directory, sent) else { continue };
        for (pool, check) in checks {
            let (checks, senders) = messages.entry(pool).or_default();
            checks.push(check);
            senders.push(leaders.len());
        }
        leaders.push((member, Vec::new()));
    }
    let responses = join_all(messages.iter().map(|(pool, (checks, _))| send(&directory, *pool, checks))).await;
    for ((checks, senders), response) in messages.values().zip(responses) {
        for ((check, sender), confirms) in checks.iter().zip(senders).zip(response) {
            leaders[*sender].1.push((ReplicaId(check.to), confirms));
        }
    }
    for (leader, responses) in leaders {
        leader.with(|idle| idle.end_round(&responses, sent));
    }
}

/// A pool that does not respond confirms nothing.
async fn send(directory: &Directory, pool: PoolId, checks: &[Check]) -> Vec<bool> {
    let response = match directory.link(pool) {
        Ok(link) => idle::send(&link, checks).await,
        Err(_) => None,
    };
    response.unwrap_or_else(|| vec![false; checks.len()])
}
