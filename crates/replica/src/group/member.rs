//! One running member of a volume's Raft group: the Raft core, its storage and its background tasks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ballast_api::control::{DamagedRange, Lag, Slowness};
use ballast_api::health::{MAX_LAG_BYTES, MAX_LAG_ENTRIES, MAX_LAG_MILLIS};
use ballast_api::{BLOCK_SIZE, BlockCount, Lba, PoolId, ReplicaId, VolumeId};
use ballast_pool::{Admission, BlockData, Pool, PoolError, Replica, ReplicaConfig, SpaceLimit};
use ballast_shard::Shard;
use bytes::Bytes;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, InitializeError, LinearizableReadError, RaftError};
use openraft::impls::OneshotResponder;
use openraft::raft::ClientWriteResult;
use openraft::type_config::alias::OneshotReceiverOf;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::acknowledged::Acknowledged;
use super::audits::Audits;
use super::compaction::{Signals, compact_log};
use super::damage::Damage;
use super::doubt::Doubt;
use super::handover_state::HandoverState;
use super::metrics::{group_view, has_settled};
use super::owner::OwnerSlot;
use super::quiet::Quiet;
use super::recorder::Recorder;
use super::step_down::step_down_when_removed;
use super::verifier::Verifier;
use super::write_pause::WritePause;
use crate::model::codec::{decode_vote, log_id_of};
use crate::model::lag::ReplicationErrors;
use crate::model::membership::{CAUGHT_UP, GroupView, MemberView, check_voters};
use crate::model::settings;
use crate::model::types::{Config, LeaderId, LogId, MemberNode, generation};
use crate::model::volume::Command;
use crate::rebuild::delta::receive::Incoming;
use crate::rebuild::delta::watch::Watch;
use crate::rebuild::rounds::PartialRebuild;
use crate::rebuild::transfers::Transfers;
use crate::replication::acks::{Acks, Message};
use crate::replication::network::{Cloned, Network};
use crate::replication::pacer::Pacer;
use crate::replication::witness::Feed;
use crate::storage::Raft;
use crate::storage::digests::{Digest, Digests};
use crate::storage::early_ack::EarlyAcks;
use crate::storage::log_store::LogStore;
use crate::storage::state_machine::{StateMachine, VolumeView};
use crate::transport::directory::Directory;
use crate::transport::link::LinkError;
use crate::transport::repair::read_blocks;
use crate::transport::throttle::Escalation;

/// The leader serves a read locally if a quorum confirmed its leadership within this time. No other
/// leader can exist before the lease ends; this is shorter, to allow for a fast clock.
const READ_LEASE: Duration = Duration::from_millis(settings::ELECTION_MAX_MS * 3 / 4);

/// How long a read waits for a quorum. Followers acknowledge only when all earlier entries are
/// durable, which is slow on busy disks. A target leaves a silent leader after 3 s, and uses a
/// longer timeout for the next one.
const CONFIRM_WAIT: Duration = Duration::from_secs(6);

/// How long a leader that cannot read waits for responses from the other voters. Shorter than a
/// target's timeout for a silent leader.
const WITHDRAW_WAIT: Duration = Duration::from_secs(2);

/// How long a read waits for the leader's disk to store a write that the followers have committed.
const APPLY_WAIT: Duration = Duration::from_secs(30);
/// The delay before querying the core again when the acknowledgements do not support its response.
const CONFIRM_PAUSE: Duration = Duration::from_millis(5);

/// How long the pool may take to store a new group's first entry and vote.
const FORM_WAIT: Duration = Duration::from_secs(20);

/// The status shows a member as in contact if it acknowledged a message sent within this time.
/// Three heartbeats, so that a busy machine may be late with one.
pub const CONTACT: Duration = Duration::from_millis(3 * settings::HEARTBEAT_MS);

/// The most checkpoints that [`Member::can_fill`] takes while it waits for the start of a clone's
/// log to be purged.
const FILL_TRIES: usize = 100;

/// The member's configuration, stored by the pool with the replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberConfig {
    /// The volume's display name.
    pub name: String,
    /// This member's id.
    pub replica: ReplicaId,
    /// The group's initial members; later changes are in the log. Empty for a replica that is
    /// created to join an existing group.
    pub members: Vec<(ReplicaId, PoolId)>,
}

/// Why a member could not be started or used.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    /// The pool returned an error.
    #[error(transparent)]
    Pool(#[from] PoolError),
    /// The replica's stored configuration does not parse.
    #[error("the replica's configuration is corrupt: {0}; delete the replica so that it is rebuilt from the others")]
    Config(#[from] postcard::Error),
    /// openraft failed to start.
    #[error("cannot start the Raft member: {0}")]
    Start(String),
    /// The group could not be formed.
    #[error("cannot form the group: {0}")]
    Form(String),
    /// The replica is not an initial member.
    #[error("this replica was created to join an existing group; call AddLearner on the group's leader")]
    Joins,
    /// The deletion required an unused replica, and this replica may hold data.
    #[error("a target has opened this volume, so the replica holds data and cannot be deleted as unused")]
    Used,
}

/// A running member.
pub struct Member {
    volume: VolumeId,
    config: MemberConfig,
    blocks: BlockCount,
    raft: Raft,
    shard: Shard,
    view: Arc<VolumeView>,
    store: Replica,
    pool: Pool,
    directory: Directory,
    transfers: Transfers,
    partial_rebuild: PartialRebuild,
    incoming: Incoming,
    witness: Arc<Feed>,
    owner: OwnerSlot,
    acks: Acks,
    quiet: Arc<Quiet>,
    errors: ReplicationErrors,
    early: Arc<EarlyAcks>,
    pacer: Arc<Pacer>,
    escalation: Arc<Escalation>,
    handover: HandoverState,
    damage: Damage,
    audits: Audits,
    acknowledged: Acknowledged,
    doubt: Doubt,
    /// A survey has found a loss that no other voter can repair. Sessions read this without the pool's lock.
    has_final_loss: AtomicBool,
    last_at_start: Option<LogId>,
    digests: Digests,
    verifier: Verifier,
    recorder: Recorder,
    write_pause: WritePause,
    /// When a restarted member may vote again; see [`Member::is_bound`].
    votes_from: Option<tokio::time::Instant>,
    /// Why the member stepped down permanently; see [`Member::withdraw`].
    withdrawn: OnceLock<String>,
    background: tokio::task::JoinHandle<()>,
}

impl MemberConfig {
    /// Encodes the configuration for the pool.
    pub fn to_replica_config(&self, blocks: BlockCount) -> Result<ReplicaConfig, MemberError> {
        Ok(ReplicaConfig { blocks, user: Bytes::from(postcard::to_stdvec(self)?) })
    }
}

impl Member {
    /// Starts the member whose replica is in `pool`.
    pub async fn start(pool: Pool, volume: VolumeId, directory: Directory) -> Result<Self, MemberError> {
        let (store, directory) = (pool.replica(volume)?, directory.for_group());
        let may_have_followed = store.hard_state().is_some();
        let last_at_start = store.log_state().last.as_ref().map(log_id_of);
        let replica_config = store.config();
        let config: MemberConfig = postcard::from_bytes(&replica_config.user)?;
        let transfers = Transfers::default();
        let log = LogStore::new(store.clone()).beside(directory.clone());
        let purge = Arc::new(Notify::new());
        let start = Cloned { first: config.members.iter().map(|(id, _)| *id).collect(), purge: purge.clone() };
        let cloned = store.began_as_clone().then(|| start.clone());
        let network = Network::new(volume, directory.clone(), transfers.clone(), &log, cloned);
        let acks = network.answered();
        let errors = network.errors();
        let (witness, closing) = (network.witness(), network.closing());
        let (early, pacer, escalation) = (log.early_acks(), network.pacer(), network.escalation());
        let handover = HandoverState::new(network.mute_switch());
        let is_witness = config.replica.is_witness();
        store.track_changes_after(0);
        let signals = Signals { requested: purge, unreadable: log.unreadable(), purging: network.purging() };
        let machine = StateMachine::open(store.clone()).await.map_err(|e| MemberError::Start(e.to_string()))?;
        let machine = machine.reporting_to(early.clone());
        let (view, digests) = (machine.view(), machine.digests());
        let network = network.rebuilding_after_growth(start, view.clone());
        let mut settings = settings::config();
        Arc::make_mut(&mut settings).enable_elect = !is_witness && store.doubtful_from().is_none();
        let shard = directory.assign_shard();
        let raft = shard
            .scope(Box::pin(Raft::new(config.replica.0, settings, network, log, machine)))
            .await
            .map_err(|e| MemberError::Start(e.to_string()))?;
        witness.attach(raft.metrics());
        closing.attach(raft.server_metrics());
        directory.attach_group(raft.metrics());
        let watch = Watch {
            store: store.clone(),
            raft: raft.clone(),
            directory: directory.clone(),
            errors: errors.clone(),
            purge: signals.unreadable.clone(),
        };
        let purging = compact_log(volume, store.clone(), raft.clone(), transfers.clone(), signals);
        let stepping_down = step_down_when_removed(raft.clone());
        let background = tokio::spawn(async move {
            tokio::select! {
                () = stepping_down => {}
                () = purging => {}
                () = watch.run(), if !is_witness => {}
            }
        });
        let blocks = replica_config.blocks;
        let (owner, damage) = (OwnerSlot::default(), Damage::new(&store));
        let quiet = Quiet::new(volume, raft.clone());
        let votes_from = may_have_followed.then(|| tokio::time::Instant::now() + READ_LEASE);
        Ok(Self {
            volume,
            config,
            blocks,
            raft,
            shard,
            view,
            store,
            pool,
            directory,
            transfers,
            partial_rebuild: PartialRebuild::default(),
            incoming: Incoming::default(),
            witness,
            owner,
            acks,
            quiet,
            errors,
            early,
            pacer,
            escalation,
            handover,
            damage,
            audits: Audits::default(),
            acknowledged: Acknowledged::default(),
            doubt: Doubt::default(),
            has_final_loss: AtomicBool::new(false),
            last_at_start,
            digests,
            verifier: Verifier::default(),
            recorder: Recorder::default(),
            write_pause: WritePause::default(),
            votes_from,
            withdrawn: OnceLock::new(),
            background,
        })
    }

    /// Forms the group, durably. Idempotent.
    pub async fn form(&self, members: &[(ReplicaId, PoolId)]) -> Result<(), MemberError> {
        if self.config.members.is_empty() {
            return Err(MemberError::Joins);
        }
        if self.config.replica.is_witness() {
            return Err(MemberError::Form("a witness cannot form a group".to_owned()));
        }
        check_voters(&members.iter().map(|(id, _)| *id).collect())
            .map_err(|error| MemberError::Form(error.to_string()))?;
        let nodes: BTreeMap<u64, MemberNode> =
            members.iter().map(|(id, pool)| (id.0, MemberNode { pool: *pool })).collect();
        match self.raft.initialize(nodes).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(other) => return Err(MemberError::Form(other.to_string())),
        }
        // openraft responds before the first entry is durable, and no caller forms a group twice. The
        // metrics show a vote once it is stored, which is after the candidate's entries.
        let mut metrics = self.raft.metrics();
        let stored = async {
            while metrics.borrow_watched().vote.leader_id.term == 0 {
                metrics.changed().await.ok()?;
            }
            Some(())
        };
        let stored = tokio::time::timeout(FORM_WAIT, stored).await.ok().flatten();
        stored.ok_or_else(|| MemberError::Form("the pool has not stored its first entry".to_owned()))
    }

    /// Stops the member; the replica stays in the pool.
    pub async fn stop(&self) {
        self.background.abort();
        self.audits.cancel();
        // In its own task: other calls to the core wait for this one, even if our caller stops polling.
        let raft = self.raft.clone();
        if let Err(error) = tokio::spawn(async move { raft.shutdown().await }).await.flatten() {
            tracing::warn!(volume = %self.volume, %error, "Raft member did not stop cleanly");
        }
        // A full rebuild holds blocks between its rounds, on both sides, and a session may keep this member for long.
        self.transfers.give_up();
        self.partial_rebuild.discard();
    }

    /// The volume's id.
    pub fn volume(&self) -> VolumeId {
        self.volume
    }

    /// The group's Raft handle.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The loop that runs this member's Raft tasks and its target's session.
    pub(crate) fn shard(&self) -> &Shard {
        &self.shard
    }

    /// Call this before each proposal: a quiet leader's lease has expired, and openraft refuses
    /// proposals without one. It takes one round trip after a quiet period, and none otherwise.
    /// It also waits while a leadership transfer holds writes.
    pub async fn wake(&self) {
        self.handover.admit_write().await;
        self.quiet.wake().await;
    }

    /// The id that this member has if it leads in the current term.
    pub(crate) fn leader_id(&self) -> LeaderId {
        LeaderId { term: self.raft.metrics().borrow_watched().current_term, node_id: self.config.replica.0 }
    }

    /// Queues a proposal in the Raft core, which fixes its order, and returns the receiver of its outcome.
    /// With a `leader`, the core refuses it in any other term.
    pub(crate) async fn enqueue(
        &self,
        command: Command,
        leader: Option<LeaderId>,
    ) -> Result<OneshotReceiverOf<Config, ClientWriteResult<Config>>, Box<Fatal<Config>>> {
        let (responder, outcome) = OneshotResponder::<Config, _>::new_pair();
        match leader {
            Some(leader) => self.raft.write(command).responder(responder).with_leader(leader).await?,
            None => self.raft.client_write_ff(command, Some(responder)).await?,
        }
        Ok(outcome)
    }

    /// Whether its Raft timers are stopped because the group is idle.
    pub fn is_quiet(&self) -> bool {
        self.quiet.is_quiet()
    }

    pub(crate) fn quiet(&self) -> &Arc<Quiet> {
        &self.quiet
    }

    pub(crate) fn directory(&self) -> &Directory {
        &self.directory
    }

    pub(crate) fn early_acks(&self) -> &EarlyAcks {
        &self.early
    }

    pub(crate) fn pacer(&self) -> &Pacer {
        &self.pacer
    }

    pub(crate) fn handover(&self) -> &HandoverState {
        &self.handover
    }

    pub(crate) fn verifier(&self) -> &Verifier {
        &self.verifier
    }

    pub(crate) fn recorder(&self) -> &Recorder {
        &self.recorder
    }

    pub(crate) fn write_pause(&self) -> &WritePause {
        &self.write_pause
    }

    pub(crate) fn transfers(&self) -> &Transfers {
        &self.transfers
    }

    pub(super) fn audits(&self) -> &Audits {
        &self.audits
    }

    pub(crate) fn acknowledged(&self) -> &Acknowledged {
        &self.acknowledged
    }

    pub(crate) fn doubt(&self) -> &Doubt {
        &self.doubt
    }

    pub(super) fn note_final_loss(&self) {
        self.has_final_loss.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_final_loss(&self) -> bool {
        self.has_final_loss.load(Ordering::Relaxed)
    }

    /// The end of the log when this member started.
    pub(crate) fn last_at_start(&self) -> Option<LogId> {
        self.last_at_start
    }

    /// Why the replica must be replaced, if its map is corrupt and cannot be repaired in place.
    pub(crate) fn corrupt_map(&self) -> Option<String> {
        self.damage.corrupt_map(self.store())
    }

    /// Runs `read`, given its first and last block. A damaged map is repaired from the other replicas for a second attempt.
    pub(crate) async fn with_leaf_repair<T, F>(&self, blocks: [Lba; 2], read: impl Fn() -> F) -> Result<T, PoolError>
    where
        F: Future<Output = Result<T, PoolError>>,
    {
        match read().await {
            Err(PoolError::BadMetadata { .. }) => {}
            Err(PoolError::Corrupt { .. }) if self.store().has_lost_leaves() => {}
            result => return result,
        }
        Box::pin(self.damage.repair_leaves(self.store(), self.directory(), &blocks)).await;
        Box::pin(read()).await
    }

    pub(super) fn damage(&self) -> &Damage {
        &self.damage
    }

    /// The first ranges that cannot be read or repaired, and the number of such blocks.
    pub(crate) fn damaged_ranges(&self) -> (Vec<DamagedRange>, u64) {
        self.damage.report()
    }

    /// The hash of the maps at verification entry `index`.
    pub(crate) fn digest(&self, index: u64) -> Digest {
        let applied = self.raft.metrics().borrow_watched().last_applied.map_or(0, |id| id.index);
        if self.store.is_rebuilding() { Digest::Missing } else { self.digests.get(index, applied) }
    }

    /// Updates the pacer with the follower, if any, that writes should wait for.
    pub(super) fn update_pace(&self) {
        let leading = (!self.is_quiet()).then(|| {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let group = group_view(&metrics, tokio::time::Instant::now())?;
            Some((group, metrics.current_term, metrics.last_applied?.index))
        });
        let laggard = leading.flatten().and_then(|(group, term, applied)| {
            let followers =
                group.members.iter().filter(|(id, other)| other.voter && !id.is_witness() && other.matched < applied);
            let lagging = followers.filter_map(|(id, other)| {
                let lag = self.lag(*id, &group, term, applied)?;
                let is_far = applied - other.matched > MAX_LAG_ENTRIES
                    || lag.bytes > MAX_LAG_BYTES
                    || lag.millis > MAX_LAG_MILLIS;
                let should_pace = lag.bypassed || (is_far && self.directory.slowness(other.pool) == Slowness::None);
                // A rebuild has its own rate limit, and slows writes only if they outran the last one.
                (should_pace && (!lag.needs_rebuild || self.escalation.is_repeat(*id))).then_some((*id, lag.bypassed))
            });
            lagging.max_by_key(|(_, is_bypassed)| *is_bypassed)
        });
        self.pacer.update(laggard);
    }

    /// The volume's blocks on this pool.
    pub fn store(&self) -> &Replica {
        &self.store
    }

    /// The full rebuild that this member keeps between two rounds.
    pub fn kept(&self) -> &PartialRebuild {
        &self.partial_rebuild
    }

    pub(crate) fn incoming(&self) -> &Incoming {
        &self.incoming
    }

    /// Connects to a pool and returns its protocol version.
    pub(crate) async fn protocol_of(&self, pool: PoolId) -> Result<u32, LinkError> {
        let link = self.directory.link(pool)?;
        link.reach().await?;
        Ok(link.protocol().unwrap_or(0))
    }

    /// The volume's state, as applied on this member.
    pub fn view(&self) -> &VolumeView {
        &self.view
    }

    /// The target that serves the volume, if it has a stream here.
    pub fn owner(&self) -> &OwnerSlot {
        &self.owner
    }

    /// The volume's name, this member's id and the initial members.
    pub fn config(&self) -> &MemberConfig {
        &self.config
    }

    /// Capacity of the volume, as applied here.
    pub fn blocks(&self) -> BlockCount {
        self.blocks.max(self.view.blocks())
    }

    /// Reserves pool space for `blocks` blocks. Hold the result until the write is acknowledged.
    pub fn admit(&self, blocks: u64) -> Result<Admission, PoolError> {
        self.pool.admit(blocks)
    }

    /// Reserves space for a write that is in no log yet. Fails while this pool or another voter's
    /// pool refuses writes: continuing would fill that pool to the last block and starve its other
    /// volumes.
    pub fn admit_write(&self, blocks: u64) -> Result<Admission, PoolError> {
        let admission = self.pool.admit_write(blocks)?;
        if let Some(pool) = self.full_voter() {
            let free = self.pool.stats().free_bytes / BLOCK_SIZE as u64;
            return Err(PoolError::NoSpace { needed: blocks, free, limit: SpaceLimit::Elsewhere(pool) });
        }
        Ok(admission)
    }

    /// The pool of a voter that refuses new writes. A voter that is far behind is ignored, because
    /// waiting for it would not help it.
    fn full_voter(&self) -> Option<PoolId> {
        let full = self.directory.full();
        if full.is_empty() {
            return None;
        }
        let metrics = self.raft.metrics();
        let group = group_view(&metrics.borrow_watched(), tokio::time::Instant::now())?;
        let counts = |member: &&MemberView| member.voter && member.matched.saturating_add(CAUGHT_UP) >= group.last;
        let with_data = group.members.iter().filter(|(id, _)| !id.is_witness()).map(|(_, member)| member);
        with_data.filter(counts).map(|member| member.pool).find(|pool| full.contains(pool))
    }

    /// Whether this member is the only possible leader and has applied everything that earlier
    /// leaders acknowledged. Call it *after* reading: the data was then current for the owner of
    /// the newest epoch.
    pub async fn confirm_leadership(&self) -> bool {
        let started = tokio::time::Instant::now();
        self.quiet.note_request();
        {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            if metrics.state != ServerState::Leader {
                return false;
            }
            let settled = has_settled(&metrics);
            // A leader that was removed from the voters leads briefly, while the others may elect a
            // successor without waiting for its lease.
            let voters = metrics.membership_config.membership().get_joint_config();
            let settled = settled && voters.iter().any(|set| set.contains(&metrics.id));
            if settled && started.checked_sub(READ_LEASE).is_some_and(|oldest| self.is_followed(&metrics, oldest)) {
                return true;
            }
        }
        // Boxed, to keep the future of every read small.
        Box::pin(tokio::time::timeout(CONFIRM_WAIT, self.confirm_by_quorum(started))).await.unwrap_or(false)
    }

    /// Confirms leadership through the Raft core, after an election or a period of silence. The
    /// core may overestimate how recent an acknowledgement is (`replication/acks.rs`), so the
    /// recorded acknowledgements decide.
    async fn confirm_by_quorum(&self, started: tokio::time::Instant) -> bool {
        loop {
            match self.raft.get_read_linearizer(openraft::ReadPolicy::ReadIndex).await {
                Ok(linearizer) => {
                    if linearizer.await_ready(&self.raft).await.is_err() {
                        return false;
                    }
                }
                // The quorum may only be slow. Failing would make the target reconnect and resend
                // all its writes.
                Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {}
                Err(_) => return false,
            }
            {
                let metrics = self.raft.metrics();
                let metrics = metrics.borrow_watched();
                if metrics.state != ServerState::Leader {
                    return false;
                }
                if has_settled(&metrics) && self.is_followed(&metrics, started) {
                    return true;
                }
            }
            tokio::time::sleep(CONFIRM_PAUSE).await;
        }
    }

    /// Whether a quorum has acknowledged messages that this leader sent since `oldest`.
    fn is_followed(&self, metrics: &openraft::RaftMetrics<Config>, oldest: tokio::time::Instant) -> bool {
        let sets = metrics.membership_config.membership().get_joint_config();
        let oldest = Message { term: metrics.current_term, sent: oldest };
        metrics.state == ServerState::Leader && self.acks.by_quorum(sets, self.config.replica, oldest)
    }

    /// See `salvage.rs`. Taken from the stored vote, because Raft's metrics are empty just after a start.
    pub(crate) fn generation(&self) -> u32 {
        let vote = self.store.hard_state().and_then(|bytes| decode_vote(&bytes).ok());
        vote.map_or(0, |vote| generation(vote.leader_id.term))
    }

    /// Whether the member was created to join a group and has not yet received a membership.
    pub fn is_waiting(&self) -> bool {
        self.config.members.is_empty() && self.raft.metrics().borrow_watched().membership_config.log_id().is_none()
    }

    /// Whether no other voter holds data.
    pub(crate) fn is_only_data_voter(&self) -> bool {
        let stored = self.raft.metrics().borrow_watched().membership_config.clone();
        stored.voter_ids().map(ReplicaId).filter(|id| !id.is_witness()).eq([self.config.replica])
    }

    /// The reason that the member has stopped, if it has.
    pub fn failure(&self) -> Option<String> {
        let stopped = || self.raft.metrics().borrow_watched().running_state.as_ref().err().map(ToString::to_string);
        self.withdrawn.get().cloned().or_else(stopped)
    }

    /// Stops a leader whose map is corrupt, which no other replica can repair, for the life of the
    /// process. Another member then leads, and this one is replaced. Does nothing if the others are
    /// not a majority, because a partly readable volume is better than none.
    pub async fn withdraw(&self, why: &PoolError) {
        self.withdraw_because(&why.to_string()).await;
    }

    /// Returns `true` if a last attempt has repaired the map instead.
    pub(crate) async fn withdraw_because(&self, why: &str) -> bool {
        let since = tokio::time::Instant::now();
        self.quiet.note_request();
        let is_spare = |metrics: &openraft::RaftMetrics<Config>| {
            group_view(metrics, since).is_some_and(|group| group.can_do_without(self.config.replica))
        };
        let is_decided =
            |metrics: &_| is_spare(metrics) || group_view(metrics, since).is_none_or(|group| group.voters.len() < 3);
        let metrics = self.raft.wait(Some(WITHDRAW_WAIT)).metrics(is_decided, "the other voters respond").await;
        if !metrics.is_ok_and(|metrics| is_spare(&metrics)) {
            return false;
        }
        // An earlier attempt may have failed only because the others were absent or behind.
        if self.damage.repair_all_leaves(self.store(), self.directory()).await {
            return true;
        }
        if self.withdrawn.set(why.to_string()).is_ok() {
            tracing::error!(volume = %self.volume, %why, "replica stepped down because its map is corrupt; replace it");
            self.stop().await;
        }
        false
    }

    /// Whether [`Member::withdraw`] stopped the member. A restart would not help.
    pub fn has_withdrawn(&self) -> bool {
        self.withdrawn.get().is_some()
    }

    /// Whether the member may have acknowledged a leader just before it restarted. It must not vote
    /// while that leader's read lease may last. openraft enforces this for a running member.
    pub fn is_bound(&self) -> bool {
        self.votes_from.is_some_and(|from| tokio::time::Instant::now() < from)
    }

    /// Waits until the map shows every acknowledged write to a range. Fails if the disk takes too long.
    pub(crate) async fn await_writes(&self, lba: Lba, count: BlockCount) -> Result<(), PoolError> {
        let mut visible = std::pin::pin!(self.early.wait_until_visible(lba.0..lba.0.saturating_add(count.0)));
        if futures_util::FutureExt::now_or_never(&mut visible).is_some() {
            return Ok(());
        }
        let late = |_| PoolError::Io {
            device: String::from("the journal"),
            op: "flush",
            source: std::io::ErrorKind::TimedOut.into(),
        };
        tokio::time::timeout(APPLY_WAIT, visible).await.map_err(late)
    }

    /// Reads blocks, repairing corrupt ones from other replicas.
    pub async fn read(&self, lba: Lba, count: BlockCount) -> Result<BlockData, PoolError> {
        self.await_writes(lba, count).await?;
        read_blocks(&self.store, &self.directory, lba, count).await
    }

    /// Waits until a new member would receive the volume's whole contents; `false` on timeout.
    pub async fn can_fill(&self) -> Result<bool, PoolError> {
        if !self.store.began_as_clone() {
            return Ok(true);
        }
        for _ in 0..FILL_TRIES {
            if self.store.log_state().purged.is_some() {
                return Ok(true);
            }
            self.store.checkpoint().await?;
            // `compact_log` does the same, but only sees checkpoints that cover more than the previous one.
            _ = self.raft.trigger().snapshot().await;
            _ = self.raft.trigger().purge_log(0).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(false)
    }

    /// The address of a pool.
    pub fn endpoint(&self, pool: PoolId) -> Option<String> {
        self.directory.link(pool).ok().map(|link| link.endpoint().to_string())
    }

    /// Rebuilds in flight: blocks sent and total blocks, by receiver.
    pub fn rebuilds(&self) -> BTreeMap<ReplicaId, (u64, u64)> {
        self.transfers.progress()
    }

    /// An alias of [`Member::rebuilds`]. Volume snapshots are listed by [`VolumeView::snapshots`].
    pub fn snapshots(&self) -> BTreeMap<ReplicaId, (u64, u64)> {
        self.rebuilds()
    }

    /// The lag of member `id` when `applied` is the last acknowledged entry; `None` if it is unknown.
    pub(crate) fn lag(&self, id: ReplicaId, group: &GroupView, term: u64, applied: u64) -> Option<Lag> {
        let (member, rebuild) = (group.members.get(&id)?, self.transfers.remaining(id));
        let matched = Some(member.matched).filter(|matched| *matched > 0 || rebuild.is_some())?;
        let bypassed =
            member.voter && !id.is_witness() && matched < group.witness_matched().max(self.witness.released(term));
        if matched >= applied {
            return Some(Lag { bypassed, ..Lag::default() });
        }
        let needs_rebuild = self.store.log_state().purged.is_some_and(|purged| purged.index > matched);
        let usage = self.store.usage();
        let (blocks, eta_seconds) = match rebuild {
            _ if id.is_witness() => (0, None),
            Some(remaining) => remaining,
            // An upper bound: the changes are counted when the rebuild starts.
            None if needs_rebuild => (usage.mapped + usage.snapshots, None),
            None => (self.store.log_blocks(matched + 1..applied + 1), None),
        };
        let millis = u64::try_from(self.view.age(matched + 1).as_millis()).unwrap_or(u64::MAX);
        Some(Lag { bytes: BlockCount(blocks).bytes(), millis, needs_rebuild, bypassed, eta_seconds })
    }

    /// Why replication to `follower` failed, if it did recently.
    pub(crate) fn replication_error(&self, follower: ReplicaId) -> Option<String> {
        self.errors.get(follower)
    }

    /// The pool of the last known leader.
    pub fn leader_pool(&self) -> Option<PoolId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader?;
        metrics.membership_config.membership().get_node(&leader).map(|node| node.pool)
    }
}
