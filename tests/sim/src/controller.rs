//! Carries out the steps of the planner. It sees every running pool, even across a partition.

use std::time::Duration;

use ballast_api::control::pool_control_server::PoolControl as _;
use ballast_api::control::{
    AddLearnerRequest, ChangeVotersRequest, CreateReplicaRequest, FormGroupRequest, Member, RemoveLearnerRequest,
    ReplicaStatus, SnapshotRef, VolumeRef,
};
use ballast_api::{ReplicaId, VolumeId};
use ballast_planner::internal::membership::{Action, Goal, Pools, is_damaged};
use ballast_planner::internal::{lineage, removal};
use ballast_planner::moves::{Move, Progress};
use ballast_planner::repair::Role;
use ballast_planner::step::{Plan, Step};
use ballast_planner::view::{Group, Replica, State, View};
use ballast_planner::witness;
use tonic::Request;

use crate::client::BLOCKS;
use crate::node::Node;

/// What a CStorVolumeReplica records.
struct Object {
    id: u64,
    node: usize,
    heard_at: u64,
}

pub(crate) struct Controller {
    volume: VolumeId,
    pub wanted: usize,
    pub draining: Option<usize>,
    /// It takes no steps, because a drill changes the membership.
    pub is_paused: bool,
    /// The node whose replica moves as soon as the volume is settled.
    pub rebalance_from: Option<usize>,
    moving: Option<Move>,
    /// At the last look, every member was current and nothing was left to do.
    pub is_settled: bool,
    /// A voter has led the group after its object was dropped.
    pub met_dropped_leader: bool,
    grace: Duration,
    objects: Vec<Object>,
    last_id: u64,
}

/// The first node that could take a member, and the volume's replica on each node.
struct FreeNode<'a>(Option<usize>, &'a [Option<ReplicaStatus>]);

impl FreeNode<'_> {
    fn holder(&self, replica: u64) -> Option<usize> {
        self.1.iter().position(|status| status.as_ref().is_some_and(|status| status.replica == replica))
    }
}

impl Pools for FreeNode<'_> {
    type Pool = usize;

    fn free(&mut self, _: Role) -> Option<usize> {
        self.0
    }

    fn could_hold_data(&self, _: &Replica) -> bool {
        true
    }

    fn can_readmit(&self, replica: u64) -> bool {
        self.holder(replica).is_some()
    }
}

/// The node with the leader of the highest term.
pub(crate) fn leader(nodes: &[Node], volume: VolumeId) -> Option<(usize, ReplicaStatus)> {
    let statuses: Vec<_> = nodes.iter().map(|node| node.status(volume)).collect();
    leader_among(&statuses).map(|(at, status)| (at, status.clone()))
}

pub(crate) fn leader_among(statuses: &[Option<ReplicaStatus>]) -> Option<(usize, &ReplicaStatus)> {
    let statuses = statuses.iter().enumerate().filter_map(|(at, status)| Some((at, status.as_ref()?)));
    statuses.filter(|(_, status)| status.role == "leader").max_by_key(|(_, status)| status.term)
}

fn creation(volume: VolumeId, replica: u64) -> CreateReplicaRequest {
    CreateReplicaRequest { volume: volume.to_bytes(), blocks: BLOCKS, replica, ..Default::default() }
}

impl Controller {
    /// Forms a group on the nodes `founders`. A clone has an `origin`, and its size.
    pub(crate) fn create(
        (volume, origin): (VolumeId, Option<(SnapshotRef, u64)>),
        nodes: &[Node],
        founders: &[usize],
        grace: Duration,
    ) -> Self {
        let objects: Vec<_> = (1..).zip(founders).map(|(id, node)| Object { id, node: *node, heard_at: 0 }).collect();
        let members: Vec<_> = objects
            .iter()
            .map(|object| Member { replica: object.id, pool: nodes[object.node].id.to_bytes() })
            .collect();
        let (origin, blocks) = origin.unzip();
        for &Object { id, node, .. } in &objects {
            let form = FormGroupRequest { volume: volume.to_bytes(), members: members.clone(), ..Default::default() };
            let (members, origin, blocks) = (members.clone(), origin.clone(), blocks.unwrap_or(BLOCKS));
            let request = CreateReplicaRequest { members, origin, blocks, ..creation(volume, id) };
            nodes[node].call(|pool| async move {
                let created = pool.create_replica(Request::new(request)).await;
                if id == 1 { pool.form_group(Request::new(form)).await } else { created }
            });
        }
        let wanted = founders.len();
        Self {
            volume,
            wanted,
            draining: None,
            is_paused: false,
            rebalance_from: None,
            moving: None,
            is_settled: false,
            met_dropped_leader: false,
            grace,
            objects,
            last_id: wanted as u64,
        }
    }

    /// `statuses` has this volume's replica on each node.
    pub(crate) fn reconcile(&mut self, nodes: &[Node], statuses: &[Option<ReplicaStatus>], now: u64) {
        if self.is_paused {
            return;
        }
        let found = statuses.iter().enumerate().filter_map(|(at, status)| Some((at, status.as_ref()?)));
        let leader = lineage::leader(found, |status| self.is_recorded(status));
        let mut view = self.view(nodes, statuses, leader.map(|(_, status)| status), now);
        let has_strays = self.retire_strays(nodes, statuses);
        let goal = self.goal(&mut view, statuses);
        let next = goal.plan(&view);
        let is_free = |at: &usize| {
            nodes[*at].process.is_some()
                && statuses[*at].is_none()
                && self.draining != Some(*at)
                && self.objects.iter().all(|object| object.node != *at)
        };
        let free = (0..nodes.len()).find(is_free);
        let needs_witness = witness::is_missing(&view, self.wanted);
        let is_recovering = statuses.iter().flatten().any(|status| status.recovering);
        self.is_settled = next == Plan::default() && !needs_witness && !has_strays && !is_recovering;
        if self.is_settled
            && let Some((from, to)) = self.rebalance_from.take().zip(free)
        {
            return self.start_move(from, to, now);
        }
        tracing::debug!(now, ?next, ?statuses);
        let mut pools = FreeNode(free, statuses);
        let step = match goal.resolve(&view, next.step, &mut pools) {
            Action::Readmit(id) => {
                return self.objects.push(Object { id, node: pools.holder(id).unwrap(), heard_at: now });
            }
            Action::Add(role, node) => {
                self.last_id += 1;
                Some(self.add(role.replica_id(self.last_id), node, now))
            }
            Action::Take(step) => Some(step),
            _ => None,
        };
        if let (Some(step), Some((leader, _))) = (step, leader) {
            tracing::info!(now, leader, ?step);
            self.take(step, &nodes[leader], nodes);
        }
    }

    fn is_recorded(&self, status: &ReplicaStatus) -> bool {
        self.objects.iter().any(|object| object.id == status.replica)
    }

    fn goal(&mut self, view: &mut View, statuses: &[Option<ReplicaStatus>]) -> Goal {
        let moving = self.moving;
        if let Some(moving) = moving {
            let progress = moving.progress(view);
            moving.mark(view, progress);
            if progress == Progress::Over {
                self.moving = None;
            }
        }
        let is_damaged = is_damaged(statuses.iter().flatten().filter(|status| self.is_recorded(status)));
        Goal::new(view, self.wanted, is_damaged, self.grace).with_move(moving)
    }

    fn start_move(&mut self, from: usize, to: usize, now: u64) {
        let is_source = |object: &&Object| object.node == from && !ReplicaId(object.id).is_witness();
        let Some(source) = self.objects.iter().find(is_source).map(|object| object.id) else { return };
        self.moving = Some(Move::new(source, self.record(to, now).0));
        self.is_settled = false;
    }

    /// Records a new data replica on `node`.
    pub(crate) fn record(&mut self, node: usize, now: u64) -> ReplicaId {
        self.last_id += 1;
        self.add(ReplicaId(self.last_id), node, now);
        ReplicaId(self.last_id)
    }

    fn view(
        &mut self,
        nodes: &[Node],
        statuses: &[Option<ReplicaStatus>],
        leader: Option<&ReplicaStatus>,
        now: u64,
    ) -> View {
        let replica = |object: &mut Object| {
            let runs = nodes[object.node].process.is_some();
            object.heard_at = if runs { now } else { object.heard_at };
            let state = match statuses[object.node].clone().filter(|status| status.replica == object.id) {
                Some(ReplicaStatus { role, detail, last_index, .. }) => {
                    State::Here { role, detail, last_index, allocated: 0 }
                }
                None if runs => State::Absent,
                None => State::Silent { since: Duration::from_millis(now - object.heard_at), error: String::new() },
            };
            let deleting = self.draining == Some(object.node);
            Replica {
                name: String::new(),
                pool: String::new(),
                id: object.id,
                pool_id: None,
                founding: false,
                made: leader.is_some_and(|leader| leader.members.iter().any(|member| member.replica == object.id)),
                deleting,
                state,
            }
        };
        let replicas = self.objects.iter_mut().map(replica).collect();
        let is_voter = |leader: &ReplicaStatus| leader.members.iter().any(|m| m.replica == leader.replica && m.voter);
        self.met_dropped_leader |= leader.is_some_and(|leader| !self.is_recorded(leader) && is_voter(leader));
        View { replicas, group: leader.map(|leader| Group::led_by(leader, String::new())), ..View::default() }
    }

    fn retire_strays(&self, nodes: &[Node], statuses: &[Option<ReplicaStatus>]) -> bool {
        let mut found = false;
        for (at, status) in statuses.iter().enumerate() {
            if let Some(status) = status
                && self.objects.iter().all(|object| object.node != at)
            {
                found = true;
                let request =
                    VolumeRef { volume: self.volume.to_bytes(), replica: status.replica, ..Default::default() };
                let Ok(request) = removal::retirement(request, statuses.iter().flatten()) else { continue };
                nodes[at].call(|pool| async move { pool.retire_replica(Request::new(request)).await });
            }
        }
        found
    }

    fn add(&mut self, ReplicaId(id): ReplicaId, node: usize, now: u64) -> Step {
        self.objects.push(Object { id, node, heard_at: now });
        Step::Join { replica: id }
    }

    pub(crate) fn drop_object(&mut self, replica: u64) {
        self.objects.retain(|object| object.id != replica);
    }

    fn take(&mut self, step: Step, leader: &Node, nodes: &[Node]) {
        let (volume, pool) = (self.volume.to_bytes(), leader.id.to_bytes());
        match step {
            Step::Join { replica } => {
                let node = &nodes[self.objects.iter().find(|object| object.id == replica).unwrap().node];
                let request =
                    AddLearnerRequest { volume, pool, member: Some(Member { replica, pool: node.id.to_bytes() }) };
                match node.status(self.volume).filter(|status| status.replica != replica) {
                    // The creation of an earlier replica was held up in a paused process.
                    Some(ReplicaStatus { volume, replica, .. }) => node.call(|pool| async move {
                        pool.delete_replica(Request::new(VolumeRef { volume, replica, ..Default::default() })).await
                    }),
                    None if node.store(self.volume).is_none() => {
                        // The control planes know only the current size.
                        let blocks = leader.status(self.volume).map_or(BLOCKS, |status| status.blocks);
                        let request = Request::new(CreateReplicaRequest { blocks, ..creation(self.volume, replica) });
                        node.call(|pool| async move { pool.create_replica(request).await })
                    }
                    None => leader.call(|pool| async move { pool.add_learner(Request::new(request)).await }),
                }
            }
            Step::ChangeVoters { voters } => leader.call(|node| async move {
                node.change_voters(Request::new(ChangeVotersRequest { volume, pool, voters })).await
            }),
            Step::RemoveLearner { replica } => leader.call(|node| async move {
                node.remove_learner(Request::new(RemoveLearnerRequest { volume, pool, replica })).await
            }),
            Step::Drop { replica } => self.drop_object(replica),
            Step::AddReplica => {}
        }
    }
}
