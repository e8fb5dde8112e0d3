//! One volume of the simulation, and what must be true of it at all times.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use ballast_api::control::ReplicaStatus;
use ballast_api::health::{MAX_LAG_MILLIS, ReplicaHealth};
use ballast_api::{BlockCount, Lba, ReplicaId, SnapshotId, VolumeId};
use ballast_pool::Replica;
use ballast_replica::simulated_rewind::seconds_of;
use futures_util::FutureExt as _;

use crate::controller::{Controller, leader_among};
use crate::history::History;
use crate::node::Node;
use crate::{block, client};

/// The volume that every seed has.
pub(crate) const MAIN: VolumeId = VolumeId::from_bytes([1; 16]);
/// How long a status may be out of date.
const STATUS_MILLIS: u64 = 3000;

/// The seconds of rewind windows that were compared with the history, on any replica.
pub(crate) static COMPARED: AtomicU64 = AtomicU64::new(0);

pub(crate) struct Volume {
    pub id: VolumeId,
    pub controller: Controller,
    pub history: Arc<Mutex<History>>,
    /// A majority was reverted, so Raft's own guarantees are not checked.
    pub may_fork: bool,
    /// The highest applied index, and the highest term in any log at that time.
    committed: (u64, u64),
    /// The highest applied index at recent times.
    progress: VecDeque<(u64, u64)>,
    /// Since when the status has wrongly been Healthy.
    misleads_since: Option<u64>,
}

impl Volume {
    pub(crate) fn new(id: VolumeId, controller: Controller) -> Self {
        Self {
            id,
            controller,
            history: Arc::default(),
            may_fork: false,
            committed: (0, 0),
            progress: VecDeque::new(),
            misleads_since: None,
        }
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.history.lock().unwrap().acknowledged
    }

    /// An entry of a later term must come after every committed one.
    pub(crate) fn check_leader_completeness(&mut self, nodes: &[Node]) {
        let (mut applied, mut newest) = (0, self.committed.1);
        for store in nodes.iter().filter_map(|node| node.store(self.id)) {
            applied = applied.max(store.applied().map_or(0, |mark| mark.index));
            let Some(last) = store.log_state().last else { continue };
            let term = u64::from_le_bytes(*last.tag.first_chunk().unwrap());
            let (index, before) = self.committed;
            assert!(
                self.may_fork || term <= before || last.index > index,
                "wrong data: term {term} replaces committed entry {index}"
            );
            newest = newest.max(term);
        }
        if applied > self.committed.0 {
            self.committed = (applied, newest);
        }
    }

    /// Checks the statuses, and lets the controller act on them.
    pub(crate) fn review(&mut self, nodes: &[Node], now: u64) {
        let statuses: Vec<_> = nodes.iter().map(|node| node.status(self.id)).collect();
        for (status, node) in statuses.iter().zip(nodes) {
            let Some((status, store)) = status.as_ref().zip(node.store(self.id)) else { continue };
            let is_witness = ReplicaId(status.replica).is_witness();
            assert!(!is_witness || store.allocated_blocks() == 0, "the witness stores data");
            assert!(status.role != "leader" || (store.is_consistent() && !is_witness), "it must not lead: {status:?}");
            let agrees = status.verification.as_ref().is_none_or(|result| result.differing.is_empty());
            assert!(agrees, "wrong data: the maps differ: {status:?}");
        }
        self.check_health(nodes, &statuses, now);
        self.controller.reconcile(nodes, &statuses, now);
    }

    /// If the status is Healthy, every voter must hold all but the last few seconds of the log.
    fn check_health(&mut self, nodes: &[Node], statuses: &[Option<ReplicaStatus>], now: u64) {
        self.progress.push_back((now, self.committed.0));
        while self.progress.get(1).is_some_and(|(at, _)| at + MAX_LAG_MILLIS + STATUS_MILLIS <= now) {
            self.progress.pop_front();
        }
        let voters = leader_among(statuses).and_then(|(_, leader)| {
            let voters = leader.members.iter().filter(|member| member.voter).map(|member| {
                let at = nodes.iter().position(|node| node.id.to_bytes() == member.pool)?;
                let own = statuses[at].as_ref().filter(|own| own.replica == member.replica && own.fault().is_none())?;
                let responds = nodes[at].process.as_ref()?.host.paused_until <= now;
                let is_current = ReplicaHealth::of(member, leader.replica, leader.last_index) == ReplicaHealth::Current;
                (responds && is_current).then_some(own.last_index)
            });
            voters.collect::<Option<Vec<u64>>>()
        });
        let misleads = !self.may_fork && voters.is_some_and(|last| last.iter().any(|last| *last < self.progress[0].1));
        self.misleads_since = misleads.then(|| self.misleads_since.unwrap_or(now));
        assert!(self.misleads_since.is_none_or(|since| now - since < STATUS_MILLIS), "wrongly Healthy: {statuses:?}");
    }

    /// Checks a snapshot, and returns its blocks and values; `None` if some cannot be read right now.
    pub(crate) fn read_snapshot(&self, replica: &Replica, id: SnapshotId) -> Option<Vec<(u64, u64)>> {
        let view = replica.open_snapshot(id).now_or_never()?.ok()?;
        let read = |lba| {
            let value = block::decode(&view.read(Lba(lba), BlockCount(1)).now_or_never()?.ok()?.payload);
            let mut history = self.history.lock().unwrap();
            match seconds_of(id) {
                Some(seconds) => seconds.for_each(|second| history.read_second(second, lba, value)),
                None => history.read_snapshot(id, lba, value),
            }
            Some((lba, value))
        };
        COMPARED.fetch_add(seconds_of(id).map_or(0, |seconds| seconds.count() as u64), Ordering::Relaxed);
        client::blocks().map(read).collect()
    }
}
