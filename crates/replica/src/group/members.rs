//! The set of group members in one pool process: creation, deletion, salvage and restarts.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, Weak};
use std::time::Duration;

use ballast_api::control::DroppedWrites;
use ballast_api::internal::describe_dropped;
use ballast_api::{BlockCount, ReplicaId, SnapshotId, VolumeId};
use ballast_pool::{Damage, Pool, PoolError};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, MissedTickBehavior};

use super::doubt::{self, Resolution};
use super::member::{Member, MemberConfig, MemberError};
use super::quiet;
use super::salvage::{self, SalvageError};
use super::steward::Steward;
use crate::model::codec::{DecodeError, log_id_of};
use crate::model::idle::ROUND;
use crate::replication::idle;
use crate::transport::directory::Directory;
use crate::transport::probe::Probe;
use crate::transport::repair::repair;

/// The polling interval of [`Members::keep_running`].
const RESTART_POLL: Duration = Duration::from_secs(1);
/// A member that keeps stopping is restarted with exponential backoff, up to this delay.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// The most reports of dropped writes that are kept.
const MAX_DROPPED: usize = 64;

/// Preconditions for deleting a replica, because the caller's information may be stale.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Only {
    /// Delete the replica only if it has this Raft id.
    pub replica: Option<ReplicaId>,
    /// Delete the replica only if no target has ever opened the volume, so that it holds no data.
    pub unused: bool,
}

/// Why a replica does not run.
struct Failure {
    why: String,
    /// See [`Member::withdraw`].
    has_withdrawn: bool,
}

/// The members of a pool process.
pub struct Members {
    /// The directory has a weak reference, so that it does not keep the pool open.
    pool: Arc<Pool>,
    steward: std::sync::Mutex<Steward>,
    directory: Directory,
    running: RwLock<HashMap<VolumeId, Arc<Member>>>,
    /// Replicas that could not be started, and why. They stay in the pool and are shown in the status.
    failed: RwLock<HashMap<VolumeId, Failure>>,
    /// Serializes changes to the set of members.
    changing: Mutex<()>,
    stopping: AtomicBool,
    dropped: std::sync::Mutex<VecDeque<DroppedWrites>>,
}

impl Members {
    /// Starts a member for each replica of the pool.
    pub async fn start(pool: Pool, directory: Directory) -> Arc<Self> {
        let members = Arc::new(Self {
            pool: Arc::new(pool.clone()),
            steward: std::sync::Mutex::new(Steward::new(&pool)),
            directory,
            running: RwLock::default(),
            failed: RwLock::default(),
            changing: Mutex::new(()),
            stopping: AtomicBool::new(false),
            dropped: std::sync::Mutex::default(),
        });
        members.directory.prober().attach(&members.pool);
        tokio::spawn(run_steward(Arc::downgrade(&members)));
        tokio::spawn(repair_scrub_findings(pool.damages(), Arc::downgrade(&members)));
        tokio::spawn(check_idle_groups(Arc::downgrade(&members)));
        for volume in pool.replicas() {
            if let Err(error) = members.start_one(volume).await {
                // One damaged replica must not keep the others from serving.
                tracing::error!(%volume, %error, "replica failed to start");
                let failure = Failure { why: error.to_string(), has_withdrawn: false };
                members.failed.write().unwrap_or_else(PoisonError::into_inner).insert(volume, failure);
            }
        }
        members
    }

    /// The pool.
    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    /// The addresses of the other pools.
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    /// The member of a volume's group.
    pub fn get(&self, volume: VolumeId) -> Option<Arc<Member>> {
        self.running.read().unwrap_or_else(PoisonError::into_inner).get(&volume).cloned()
    }

    /// All members.
    pub fn all(&self) -> Vec<Arc<Member>> {
        let mut all: Vec<_> = self.running.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect();
        all.sort_by_key(|member| member.volume());
        all
    }

    /// Replicas that could not be started, with the reason.
    pub fn failed(&self) -> Vec<(VolumeId, String)> {
        let failed = self.failed.read().unwrap_or_else(PoisonError::into_inner);
        failed.iter().map(|(volume, failure)| (*volume, failure.why.clone())).collect()
    }

    /// [`Self::all`] and [`Self::failed`] at one instant. A replica that is failing or restarting is in exactly one.
    pub(crate) fn inventory(&self) -> (Vec<Arc<Member>>, Vec<(VolumeId, String)>) {
        // A replica enters one map before it leaves the other, and can do only one of those while this lock is held.
        let running = self.running.read().unwrap_or_else(PoisonError::into_inner);
        let mut failed = self.failed();
        failed.retain(|(volume, _)| !running.contains_key(volume));
        let mut members: Vec<_> = running.values().cloned().collect();
        drop(running);
        members.sort_by_key(|member| member.volume());
        (members, failed)
    }

    /// Responds to another pool's idle check. The followers that confirm it go quiet.
    pub fn confirm_idle(&self, request: &[u8]) -> Result<Vec<u8>, DecodeError> {
        let is_open = self.pool.check_open().is_ok();
        idle::respond(request, |check| {
            is_open && self.get(VolumeId::from_bytes(check.volume)).is_some_and(|member| member.quiet().confirm(check))
        })
    }

    /// Responds to another pool's probe.
    pub(crate) async fn respond_to_probe(&self, request: &Probe) -> Result<Probe, PoolError> {
        let (prober, sender) = (self.directory.prober(), request.pool());
        prober.check(request).await?;
        // A copied pool has a different opening from the original, which responds at the known
        // address.
        let is_other = |opening: u64| opening != request.stamp().opening;
        let suspect = self
            .directory
            .link(sender)
            .ok()
            .filter(|link| link.health().report().is_some_and(|last| is_other(last.stamp().opening)));
        let is_duplicate = match suspect {
            Some(link) => link.current_opening().await.is_some_and(is_other),
            None => false,
        };
        let mut response = prober.compose(sender).ok_or(PoolError::Closed)?;
        response.is_duplicate = is_duplicate;
        Ok(response)
    }

    fn steward(&self) -> std::sync::MutexGuard<'_, Steward> {
        self.steward.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates and starts a replica, empty or cloned from another volume's snapshot. Idempotent.
    pub async fn create(
        &self,
        volume: VolumeId,
        config: &MemberConfig,
        blocks: BlockCount,
        origin: Option<(VolumeId, SnapshotId)>,
    ) -> Result<Arc<Member>, MemberError> {
        let _one_at_a_time = self.changing.lock().await;
        let replica = config.to_replica_config(blocks)?;
        match origin {
            Some((source, snapshot)) => {
                let stored = self.get(source).map_or(snapshot, |source| source.view().stored_id(snapshot));
                self.pool.clone_replica(source, stored, volume, replica).await?
            }
            None => self.pool.create_replica(volume, replica).await?,
        };
        match self.get(volume) {
            Some(member) => Ok(member),
            None => self.start_one(volume).await,
        }
    }

    /// Stops and deletes a replica. Succeeds if it is absent, even if the pool holds a different
    /// replica of the volume.
    pub async fn delete(&self, volume: VolumeId, only: Only) -> Result<(), MemberError> {
        let _one_at_a_time = self.changing.lock().await;
        if let Ok(store) = self.pool.replica(volume) {
            // A replica with a corrupt configuration has no id and is unusable, so it matches any
            // id.
            let id = postcard::from_bytes::<MemberConfig>(&store.config().user).map(|config| config.replica);
            if let (Some(wanted), Ok(id)) = (only.replica, id)
                && wanted != id
            {
                return Ok(());
            }
            // A replica that failed to start cannot be shown to be unused.
            let empty = |member: Arc<Member>| member.view().epoch().0 == 0 && store.allocated_blocks() == 0;
            if only.unused && !self.get(volume).is_some_and(empty) {
                return Err(MemberError::Used);
            }
        }
        let member = self.running.write().unwrap_or_else(PoisonError::into_inner).remove(&volume);
        if let Some(member) = member {
            member.stop().await;
        }
        self.failed.write().unwrap_or_else(PoisonError::into_inner).remove(&volume);
        if self.pool.replica(volume).is_ok() {
            self.pool.delete_replica(volume).await?;
        }
        Ok(())
    }

    /// Restarts a replica as the only member of its group. Repeating a completed call changes nothing.
    pub(crate) async fn salvage(&self, volume: VolumeId, generation: u32) -> Result<(), SalvageError> {
        let _one_at_a_time = self.changing.lock().await;
        let member = self.get(volume).ok_or(SalvageError::NotRunning)?;
        let (id, last) = (member.config().replica, member.store().log_state().last);
        if generation < member.generation().max(1) {
            return Err(SalvageError::Generation(member.generation()));
        }
        if last.is_some_and(|last| salvage::generation(log_id_of(&last).leader_id.term) == generation) {
            return Ok(());
        }
        // A learner whose log names it has everything from before it was added.
        if member.raft().metrics().borrow_watched().membership_config.membership().get_node(&id.0).is_none() {
            return Err(SalvageError::NotMember);
        }
        if let Some(reason) = salvage::unusable(member.store(), id) {
            return Err(SalvageError::Unusable(reason));
        }
        tracing::warn!(%volume, generation, "salvage: this replica becomes the only member");
        member.stop().await;
        if let Some(first) = member.store().doubtful_from() {
            let index = first.max(member.doubt().undecided_from());
            let dropped_from = member.store().log_mark(index).map(|mark| mark.index);
            dropped_from.into_iter().for_each(|index| self.report_dropped(&member, index));
            member.store().end_doubt(dropped_from).await?;
        }
        salvage::force_sole_member(member.store(), id, generation).await?;
        self.start_one(volume).await?;
        Ok(())
    }

    /// Whether [`Members::stop`] was called, so that the list of members is no longer complete.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    /// Stops all members.
    pub async fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        self.steward().stop();
        let members: Vec<_> =
            self.running.write().unwrap_or_else(PoisonError::into_inner).drain().map(|(_, member)| member).collect();
        for member in members {
            member.stop().await;
        }
    }

    /// Restarts members that an error stopped or that failed to start, for as long as it is polled.
    /// The cause, such as a block that no replica could read, affects neither the pool nor the
    /// other members and may be transient.
    pub async fn keep_running(&self) {
        let mut tries: HashMap<VolumeId, (Instant, Duration)> = HashMap::new();
        loop {
            tokio::time::sleep(RESTART_POLL).await;
            if self.pool.check_open().is_err() {
                continue;
            }
            for member in self.all() {
                if let Some(resolution) = member.doubt().resolution() {
                    if let Err(error) = self.end_doubt(&member, resolution).await {
                        tracing::warn!(volume = %member.volume(), %error, "replica failed to start");
                    }
                    continue;
                }
                if member.store().has_lost_leaves() && member.is_only_data_voter() {
                    member.store().accept_lost_leaves();
                }
                // A leader with a corrupt map cannot be the source of its own replacement.
                if let Some(why) = member.corrupt_map() {
                    member.withdraw_because(&why).await;
                }
            }
            for (volume, why) in self.stopped() {
                if self.has_withdrawn(volume) {
                    self.mark_failed(volume, why).await;
                    continue;
                }
                let now = Instant::now();
                let (next, pause) = tries.entry(volume).or_insert((now, RESTART_POLL));
                if now < *next {
                    // The member stopped again soon after a restart, so report it to the control
                    // plane.
                    self.mark_failed(volume, why).await;
                    continue;
                }
                if now > *next + MAX_BACKOFF {
                    *pause = RESTART_POLL;
                }
                (*next, *pause) = (now + *pause, (*pause * 2).min(MAX_BACKOFF));
                tracing::warn!(%volume, why, "restarting a stopped replica");
                if let Err(error) = self.restart(volume).await {
                    // The previous instance may still have work in flight. The next poll reports it
                    // as failed.
                    tracing::warn!(%volume, %error, "replica failed to start");
                }
            }
        }
    }

    /// Changes the log of a member as its doubt was resolved, and restarts it.
    async fn end_doubt(&self, member: &Arc<Member>, resolution: Resolution) -> Result<(), MemberError> {
        let _one_at_a_time = self.changing.lock().await;
        let (volume, store) = (member.volume(), member.store());
        if !self.get(volume).is_some_and(|running| Arc::ptr_eq(&running, member)) || store.doubtful_from().is_none() {
            return Ok(());
        }
        tracing::info!(%volume, ?resolution, "the voters have decided about the damaged end of this replica's log");
        member.stop().await;
        let dropped_from = match resolution {
            Resolution::Kept => None,
            Resolution::Replaced(index) => Some(index),
            Resolution::Dropped(index) => {
                self.report_dropped(member, index);
                Some(index)
            }
        };
        store.end_doubt(dropped_from).await?;
        self.start_one(volume).await.map(drop)
    }

    fn report_dropped(&self, member: &Member, first_index: u64) {
        let dropped = doubt::dropped_writes(member.store(), &member.config().name, first_index);
        tracing::warn!(volume = %member.volume(), "{}", describe_dropped(&dropped));
        let mut all = self.dropped.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() == MAX_DROPPED {
            all.pop_front();
        }
        all.push_back(dropped);
    }

    /// The last writes that recovery has dropped, oldest first.
    pub(crate) fn dropped_writes(&self) -> Vec<DroppedWrites> {
        self.dropped.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
    }

    /// Tells the other pools that this one has found its disks reverted, by a stamp that was stored outside it.
    #[doc(hidden)]
    pub fn note_reversion(&self) {
        self.directory.prober().note_reversion();
    }

    /// The replicas that have stopped or failed to start, with the reason.
    fn stopped(&self) -> Vec<(VolumeId, String)> {
        let failure = |member: &Arc<Member>| Some((member.volume(), member.failure()?));
        self.all().iter().filter_map(failure).chain(self.failed()).collect()
    }

    fn has_withdrawn(&self, volume: VolumeId) -> bool {
        let failed = || self.failed.read().unwrap_or_else(PoisonError::into_inner);
        self.get(volume).is_some_and(|member| member.has_withdrawn())
            || failed().get(&volume).is_some_and(|failure| failure.has_withdrawn)
    }

    async fn restart(&self, volume: VolumeId) -> Result<(), MemberError> {
        let _one_at_a_time = self.changing.lock().await;
        match self.get(volume) {
            Some(member) if member.failure().is_some() => member.stop().await,
            None if self.pool.replica(volume).is_ok() => {}
            // Deleted meanwhile, and possibly recreated.
            _ => return Ok(()),
        }
        self.start_one(volume).await.map(drop)
    }

    /// Shows a replica as failed until it runs again.
    async fn mark_failed(&self, volume: VolumeId, why: String) {
        let _one_at_a_time = self.changing.lock().await;
        match self.get(volume) {
            Some(member) if member.failure().is_some() => member.stop().await,
            None if self.pool.replica(volume).is_ok() => {}
            _ => return,
        }
        let failure = Failure { why, has_withdrawn: self.has_withdrawn(volume) };
        self.failed.write().unwrap_or_else(PoisonError::into_inner).insert(volume, failure);
        self.running.write().unwrap_or_else(PoisonError::into_inner).remove(&volume);
    }

    async fn start_one(&self, volume: VolumeId) -> Result<Arc<Member>, MemberError> {
        // A starting member treats its whole log as durable, but a previous member in this process
        // may have just appended to it.
        let store = self.pool.replica(volume)?;
        let log = store.log_state();
        if let Some(last) = log.last.filter(|last| Some(last.index) > log.durable) {
            store.wait_durable(last.index).await?;
        }
        let member = Arc::new(Member::start(Pool::clone(&self.pool), volume, self.directory.clone()).await?);
        self.running.write().unwrap_or_else(PoisonError::into_inner).insert(volume, member.clone());
        self.failed.write().unwrap_or_else(PoisonError::into_inner).remove(&volume);
        Ok(member)
    }
}

/// Runs until the members are dropped. Quiet followers depend on it to notice a silent leader.
async fn check_idle_groups(members: Weak<Members>) {
    let mut rounds = tokio::time::interval(ROUND);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        // A round must not keep the pool open while it waits for a peer.
        let round = members.upgrade().map(|members| {
            let all = members.all().iter().map(|member| member.quiet().clone()).collect();
            quiet::run_round(all, members.directory.clone())
        });
        let Some(round) = round else { return };
        round.await;
    }
}

/// Runs until the members are stopped or dropped.
async fn run_steward(members: Weak<Members>) {
    loop {
        tokio::time::sleep(ROUND).await;
        let Some(members) = members.upgrade() else { return };
        let mut steward = members.steward();
        if members.is_stopping() {
            return;
        }
        steward.run_round(&members.pool, &members.directory, &members.all());
    }
}

/// Repairs the blocks that scrubs report, until the pool closes. The scrub verifies the result.
async fn repair_scrub_findings(mut damages: mpsc::Receiver<Damage>, members: Weak<Members>) {
    while let Some(damage) = damages.recv().await {
        let Some(members) = members.upgrade() else { return };
        if let Ok(store) = members.pool().replica(damage.volume) {
            let member = members.get(damage.volume);
            let directory = member.as_ref().map_or(members.directory(), |member| member.directory());
            let _ = repair(&store, directory, damage.lba, damage.crc).await;
            // A scrub reads a shared block once, but the status of every clone must list it.
            for clone in store.relatives() {
                if clone.damaged_versions(damage.lba, damage.crc).await.is_ok_and(|versions| !versions.is_empty()) {
                    clone.note_damage(damage.lba, damage.crc);
                }
            }
        }
    }
}
