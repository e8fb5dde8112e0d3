//! One running member of a volume's group: Raft, its store, and the housekeeping between the two.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ballast_api::control::Lag;
use ballast_api::{BLOCK_SIZE, BlockCount, Lba, PoolId, ReplicaId, VolumeId};
use ballast_pool::{Admission, BlockData, Pool, PoolError, Replica, ReplicaConfig, SpaceLimit};
use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{InitializeError, LinearizableReadError, RaftError};
use openraft::{Instant, ServerState};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::housekeeping::{Signals, keep_house};
use crate::lag::ReplicationErrors;
use crate::membership::{CAUGHT_UP, GroupView, MemberView};
use crate::mend;
use crate::peer::directory::Directory;
use crate::peer::link::LinkError;
use crate::raft::answered::{Answered, Message};
use crate::raft::codec::decode_vote;
use crate::raft::log_store::LogStore;
use crate::raft::network::{Cloned, Network};
use crate::raft::settings;
use crate::raft::state_machine::{StateMachine, VolumeView};
use crate::raft::types::{Config, MemberNode, Raft};
use crate::rebuild::receive::Incoming;
use crate::rebuild::watch::Watch;
use crate::salvage::generation;
use crate::service::owner::OwnerSlot;
use crate::snapshot::{Kept, Sending};
use crate::witness::{self, Feed};

/// A read is answered from the leader's own knowledge when a quorum has confirmed it within this time. Shorter than
/// the lease (no other leader can exist before that ends) by enough for a clock that runs a little fast.
const READ_LEASE: Duration = Duration::from_millis(settings::ELECTION_MAX_MS * 3 / 4);

/// How long a read waits for a quorum. Followers answer when all is durable that they have got before, and behind busy disks that takes long.
/// A target leaves a silent leader by itself after 3 s, and is more patient with the next one.
const CONFIRM_WAIT: Duration = Duration::from_secs(6);

/// How long a leader that cannot read waits to hear from those who could. Less than a target waits for a silent one.
const WITHDRAW_WAIT: Duration = Duration::from_secs(2);

/// Between two questions to the core, when what it says is not borne out.
const CONFIRM_PAUSE: Duration = Duration::from_millis(5);

/// In a status, a member is in contact when it answered a message sent within this time: three heartbeats, so that a busy machine may
/// be late with one.
pub const CONTACT: Duration = Duration::from_millis(3 * settings::HEARTBEAT_MS);

/// Checkpoints that a clone's first new member waits for at most, until the beginning of the log is gone.
const FILL_TRIES: usize = 100;

/// What the pool keeps about a replica for us.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberConfig {
    /// The volume's name, for people.
    pub name: String,
    /// This member's id.
    pub replica: ReplicaId,
    /// The group's first members; later changes are in the log. Empty: the replica was made to be added to a group.
    pub members: Vec<(ReplicaId, PoolId)>,
}

/// Why a member could not be started or used.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    /// The pool said no.
    #[error(transparent)]
    Pool(#[from] PoolError),
    /// The replica's own record does not parse.
    #[error("the record of this replica is damaged: {0}; delete the replica, it will be rebuilt from the others")]
    Config(#[from] postcard::Error),
    /// openraft would not start.
    #[error("starting the Raft member: {0}")]
    Start(String),
    /// The group could not be formed.
    #[error("forming the group: {0}")]
    Form(String),
    /// It is not one of the first.
    #[error("this replica was made to be added to a group that exists; ask the group's leader with AddLearner")]
    Joins,
    /// It is to be deleted only if it holds nothing.
    #[error("a target has opened this volume, so the replica holds data; it is not deleted as one that was half made")]
    Used,
}

/// A running member.
pub struct Member {
    volume: VolumeId,
    config: MemberConfig,
    blocks: BlockCount,
    raft: Raft,
    view: Arc<VolumeView>,
    store: Replica,
    pool: Pool,
    directory: Directory,
    sending: Sending,
    kept: Kept,
    incoming: Incoming,
    witness: Arc<Feed>,
    owner: OwnerSlot,
    answered: Answered,
    errors: ReplicationErrors,
    /// After a restart; see [`Member::is_bound`].
    votes_from: Option<tokio::time::Instant>,
    /// Why it has left its group to the others; see [`Member::withdraw`].
    withdrawn: OnceLock<String>,
    housekeeping: tokio::task::JoinHandle<()>,
}

impl MemberConfig {
    /// As the pool keeps it.
    pub fn to_replica_config(&self, blocks: BlockCount) -> Result<ReplicaConfig, MemberError> {
        Ok(ReplicaConfig { blocks, user: Bytes::from(postcard::to_stdvec(self)?) })
    }
}

impl Member {
    /// Starts the member whose replica is in `pool`.
    pub async fn start(pool: Pool, volume: VolumeId, directory: Directory) -> Result<Self, MemberError> {
        let store = pool.replica(volume)?;
        let may_have_followed = store.hard_state().is_some();
        let replica_config = store.config();
        let config: MemberConfig = postcard::from_bytes(&replica_config.user)?;
        let sending = Sending::default();
        let log = LogStore::new(store.clone()).beside(directory.clone());
        let purge = Arc::new(Notify::new());
        let first = || config.members.iter().map(|(id, _)| *id).collect();
        let cloned = store.began_as_clone().then(|| Cloned { first: first(), purge: purge.clone() });
        let network = Network::new(volume, directory.clone(), sending.clone(), &log, cloned);
        let answered = network.answered();
        let errors = network.errors();
        let witness = network.witness();
        let is_witness = config.replica.is_witness();
        store.track_changes_after(0);
        let signals = Signals { asked: purge, unreadable: log.unreadable(), purging: network.purging() };
        let machine = StateMachine::open(store.clone()).await.map_err(|e| MemberError::Start(e.to_string()))?;
        let view = machine.view();
        let mut settings = settings::config();
        Arc::make_mut(&mut settings).enable_elect = !is_witness;
        let raft = Raft::new(config.replica.0, settings, network, log, machine)
            .await
            .map_err(|e| MemberError::Start(e.to_string()))?;
        witness.attach(raft.metrics());
        let watch = Watch {
            store: store.clone(),
            raft: raft.clone(),
            directory: directory.clone(),
            errors: errors.clone(),
            purge: signals.unreadable.clone(),
        };
        let purging = keep_house(volume, store.clone(), raft.clone(), sending.clone(), signals);
        let housekeeping = tokio::spawn(async move {
            tokio::select! {
                () = purging => {}
                () = watch.run(), if !is_witness => {}
            }
        });
        let blocks = replica_config.blocks;
        let owner = OwnerSlot::default();
        let votes_from = may_have_followed.then(|| tokio::time::Instant::now() + READ_LEASE);
        Ok(Self {
            volume,
            config,
            blocks,
            raft,
            view,
            store,
            pool,
            directory,
            sending,
            kept: Kept::default(),
            incoming: Incoming::default(),
            witness,
            owner,
            answered,
            errors,
            votes_from,
            withdrawn: OnceLock::new(),
            housekeeping,
        })
    }

    /// Forms the group. Done once; repeating it changes nothing.
    pub async fn form(&self, members: &[(ReplicaId, PoolId)]) -> Result<(), MemberError> {
        if self.config.members.is_empty() {
            return Err(MemberError::Joins);
        }
        if self.config.replica.is_witness() {
            return Err(MemberError::Form("a witness cannot form a group".to_owned()));
        }
        witness::check_voters(&members.iter().map(|(id, _)| *id).collect())
            .map_err(|error| MemberError::Form(error.to_string()))?;
        let nodes: BTreeMap<u64, MemberNode> =
            members.iter().map(|(id, pool)| (id.0, MemberNode { pool: *pool })).collect();
        match self.raft.initialize(nodes).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(other) => Err(MemberError::Form(other.to_string())),
        }
    }

    /// Stops the member; the replica stays in the pool.
    pub async fn stop(&self) {
        self.housekeeping.abort();
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(volume = %self.volume, %error, "the Raft member did not stop cleanly");
        }
    }

    /// The volume.
    pub fn volume(&self) -> VolumeId {
        self.volume
    }

    /// The group's Raft handle.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The volume's blocks on this pool.
    pub fn store(&self) -> &Replica {
        &self.store
    }

    /// An image of the volume that is not complete.
    pub fn kept(&self) -> &Kept {
        &self.kept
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

    /// Epoch as applied here.
    pub fn view(&self) -> &VolumeView {
        &self.view
    }

    /// The target that serves the volume, if it has a stream here.
    pub fn owner(&self) -> &OwnerSlot {
        &self.owner
    }

    /// Name, id and first members.
    pub fn config(&self) -> &MemberConfig {
        &self.config
    }

    /// Capacity of the volume, as applied here.
    pub fn blocks(&self) -> BlockCount {
        self.blocks.max(self.view.blocks())
    }

    /// Room in the pool for a write of this many blocks, to be kept until the write is answered.
    pub fn admit(&self, blocks: u64) -> Result<Admission, PoolError> {
        self.pool.admit(blocks)
    }

    /// The same for a write that is in no log yet: refused while this pool takes none, or that of another voter. Going on with those
    /// that have room would fill the others to the last block, and keep their other volumes from what they need.
    pub fn admit_write(&self, blocks: u64) -> Result<Admission, PoolError> {
        let admission = self.pool.admit_write(blocks)?;
        if let Some(pool) = self.full_voter() {
            let free = self.pool.stats().free_bytes / BLOCK_SIZE as u64;
            return Err(PoolError::NoSpace { needed: blocks, free, limit: SpaceLimit::Elsewhere(pool) });
        }
        Ok(admission)
    }

    /// The pool of a voter that takes no new writes. One that is far behind gains nothing when the others wait for it.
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

    /// Whether this member leads, no other can, and everything that was answered under earlier leaders is applied here:
    /// call it *after* the data was read, then the data was current, for the owner of the epoch that is valid now.
    pub async fn confirm_leadership(&self) -> bool {
        let asked = tokio::time::Instant::now();
        {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            if metrics.state != ServerState::Leader {
                return false;
            }
            let settled = has_settled(&metrics);
            // One that was voted out leads on for a moment, while the others may elect somebody without waiting for its lease.
            let settled = settled && metrics.membership_config.voter_ids().any(|id| id == metrics.id);
            if settled && asked.checked_sub(READ_LEASE).is_some_and(|oldest| self.is_followed(&metrics, oldest)) {
                return true;
            }
        }
        tokio::time::timeout(CONFIRM_WAIT, self.confirm_by_quorum(asked)).await.unwrap_or(false)
    }

    /// For a leader that was just elected, or has heard nothing for a while: asks the core, which asks the others. It may take an answer for a
    /// newer one than it is (`raft/answered.rs`), so what was really answered decides.
    async fn confirm_by_quorum(&self, asked: tokio::time::Instant) -> bool {
        loop {
            match self.raft.get_read_linearizer(openraft::ReadPolicy::ReadIndex).await {
                Ok(linearizer) => {
                    if linearizer.await_ready(&self.raft).await.is_err() {
                        return false;
                    }
                }
                // It may be slow only, and the target would come back with all of its writes.
                Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {}
                Err(_) => return false,
            }
            {
                let metrics = self.raft.metrics();
                let metrics = metrics.borrow_watched();
                if metrics.state != ServerState::Leader {
                    return false;
                }
                if has_settled(&metrics) && self.is_followed(&metrics, asked) {
                    return true;
                }
            }
            tokio::time::sleep(CONFIRM_PAUSE).await;
        }
    }

    /// Whether a quorum has answered what this member sent as the leader since `oldest`.
    fn is_followed(&self, metrics: &openraft::RaftMetrics<Config>, oldest: tokio::time::Instant) -> bool {
        let sets = metrics.membership_config.membership().get_joint_config();
        let oldest = Message { term: metrics.current_term, sent: oldest };
        metrics.state == ServerState::Leader && self.answered.by_quorum(sets, self.config.replica, oldest)
    }

    /// See [`crate::salvage`]. Taken from the stored vote, because Raft's metrics are empty just after a start.
    pub(crate) fn generation(&self) -> u32 {
        let vote = self.store.hard_state().and_then(|bytes| decode_vote(&bytes).ok());
        vote.map_or(0, |vote| generation(vote.leader_id.term))
    }

    /// Whether it was made to be added to a group, and knows nothing of any yet.
    pub fn is_waiting(&self) -> bool {
        self.config.members.is_empty() && self.raft.metrics().borrow_watched().membership_config.log_id().is_none()
    }

    /// Why it takes no part in its group any more, if it has stopped.
    pub fn failure(&self) -> Option<String> {
        let stopped = || self.raft.metrics().borrow_watched().running_state.as_ref().err().map(ToString::to_string);
        self.withdrawn.get().cloned().or_else(stopped)
    }

    /// For a leader whose map is damaged, which no other replica can mend: it stops for as long as the process lives, so that another one leads
    /// and this one is replaced. Not when the others are no majority: most of a volume is better than nothing of it.
    pub async fn withdraw(&self, why: &PoolError) {
        self.withdraw_because(&why.to_string()).await;
    }

    pub(crate) async fn withdraw_because(&self, why: &str) {
        let since = tokio::time::Instant::now();
        let is_spare = |metrics: &openraft::RaftMetrics<Config>| {
            group_view(metrics, since).is_some_and(|group| group.can_do_without(self.config.replica))
        };
        let is_decided =
            |metrics: &_| is_spare(metrics) || group_view(metrics, since).is_none_or(|group| group.voters.len() < 3);
        let metrics = self.raft.wait(Some(WITHDRAW_WAIT)).metrics(is_decided, "the others answer").await;
        if metrics.is_ok_and(|metrics| is_spare(&metrics)) && self.withdrawn.set(why.to_string()).is_ok() {
            tracing::error!(volume = %self.volume, %why, "this replica leaves the volume to the others; replace it");
            self.stop().await;
        }
    }

    /// Whether it has; starting it again would not help.
    pub fn has_withdrawn(&self) -> bool {
        self.withdrawn.get().is_some()
    }

    /// Whether it may have answered a leader just before it was restarted: for as long as that one reads by the answer, nobody else may
    /// be elected with its vote. While it runs, openraft sees to that.
    pub fn is_bound(&self) -> bool {
        self.votes_from.is_some_and(|from| tokio::time::Instant::now() < from)
    }

    /// Reads blocks; one that is damaged here comes from another replica.
    pub async fn read(&self, lba: Lba, count: BlockCount) -> Result<BlockData, PoolError> {
        mend::read_blocks(&self.store, &self.directory, lba, count).await
    }

    /// Returns when a new member would get all that the volume holds; `false`: not yet, for some reason.
    pub async fn can_fill(&self) -> Result<bool, PoolError> {
        if !self.store.began_as_clone() {
            return Ok(true);
        }
        for _ in 0..FILL_TRIES {
            if self.store.log_state().purged.is_some() {
                return Ok(true);
            }
            self.store.checkpoint().await?;
            // As `keep_house` does, which hears only of checkpoints that cover more than the one before.
            _ = self.raft.trigger().snapshot().await;
            _ = self.raft.trigger().purge_log(0).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(false)
    }

    /// Where a pool listens.
    pub fn endpoint(&self, pool: PoolId) -> Option<String> {
        self.directory.link(pool).ok().map(|link| link.endpoint().to_string())
    }

    /// Snapshots under way: blocks sent and blocks in all, by receiver.
    pub fn snapshots(&self) -> BTreeMap<ReplicaId, (u64, u64)> {
        self.sending.progress()
    }

    /// The lag of member `id` when `applied` is the last acknowledged entry; `None` if it is unknown.
    pub(crate) fn lag(&self, id: ReplicaId, group: &GroupView, term: u64, applied: u64) -> Option<Lag> {
        let (member, rebuild) = (group.members.get(&id)?, self.sending.remaining(id));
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

    /// The pool that leads the group, as far as this member knows.
    pub fn leader_pool(&self) -> Option<PoolId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader?;
        metrics.membership_config.membership().get_node(&leader).map(|node| node.pool)
    }
}

/// Whether everything is applied that was answered under earlier leaders: a leader's first entry comes after that. An acknowledged probe alone says
/// nothing of it.
fn has_settled(metrics: &openraft::RaftMetrics<Config>) -> bool {
    metrics.last_applied.is_some_and(|id| id.leader_id.term == metrics.current_term)
}

/// The group as its leader sees it; `None` for anybody else. In contact is who answered a message that was sent after
/// `since`.
pub fn group_view(metrics: &openraft::RaftMetrics<Config>, since: tokio::time::Instant) -> Option<GroupView> {
    let (Some(matched), Some(heard)) = (&metrics.replication, &metrics.heartbeat) else { return None };
    if metrics.state != ServerState::Leader {
        return None;
    }
    let stored = &metrics.membership_config;
    let voters: BTreeSet<u64> = stored.voter_ids().collect();
    let last = metrics.last_log_index.unwrap_or(0);
    let member = |id: &u64, node: &MemberNode| {
        let own = *id == metrics.id;
        let matched = matched.get(id).copied().flatten().map_or(0, |id| id.index);
        let heard = heard.get(id).copied().flatten().is_some_and(|at| at.elapsed() <= since.elapsed());
        MemberView {
            pool: node.pool,
            voter: voters.contains(id),
            matched: if own { last } else { matched },
            in_contact: own || heard,
        }
    };
    let sets = stored.membership().get_joint_config();
    Some(GroupView {
        members: stored.nodes().map(|(id, node)| (ReplicaId(*id), member(id, node))).collect(),
        voters: sets.last().into_iter().flatten().map(|id| ReplicaId(*id)).collect(),
        joint: sets.len() > 1,
        committed: metrics.committed_membership_config == metrics.membership_config,
        last,
    })
}

/// The group's view of a member, for status.
pub fn role(metrics: &openraft::RaftMetrics<Config>) -> &'static str {
    // It is started again at once. `Members::failed` has those that this does not help.
    if metrics.running_state.is_err() {
        return "stopped";
    }
    match metrics.state {
        ServerState::Leader => "leader",
        ServerState::Follower => "follower",
        ServerState::Candidate => "candidate",
        ServerState::Learner => "learner",
        ServerState::Shutdown => "stopped",
    }
}
