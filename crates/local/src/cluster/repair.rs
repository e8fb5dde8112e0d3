//! Repair, scale and drain. A command only records what is wanted; the changes that
//! [`super::repair_plan`] decides are then made one at a time, and resume after a restart.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::PoolId;
use ballast_api::control::{self, AddLearnerRequest, ChangeVotersRequest, CreateReplicaRequest, RemoveLearnerRequest};

use super::error::{RepairError, VolumeError};
use super::model::{MAX_REPLICAS, Volume};
use super::repair_plan::{Change, Decision, Observed, origin_of};
use super::{Cluster, ClusterError, Location, Node};
use crate::names::VolumeName;
use crate::report::RepairProgress;

/// Time between checks for failed replicas, and between the steps of a running change.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
const BUSY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a command waits for processes that are starting.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Advances every volume that needs it, for as long as the supervisor runs.
pub(super) async fn repair_loop(cluster: Arc<Cluster>) {
    let mut interval = IDLE_INTERVAL;
    loop {
        _ = tokio::time::timeout(interval, cluster.repairs.notified()).await;
        interval = IDLE_INTERVAL;
        // Without the change lock, so that a pool that hangs delays no command.
        let (scans, table) = (cluster.scan().await, cluster.table());
        for volume in table.served() {
            let Some(observed) = Observed::new(volume, &scans) else { continue };
            let decision = observed.decide(&table, cluster.threshold_percent);
            let is_recorded = observed.volume == *volume
                && (volume.repair.wanted.is_none() || observed.count_to_record(&decision).is_some());
            let progress = match decision {
                Decision::Report(progress) if is_recorded && observed.strays().is_empty() => Ok(progress),
                _ => cluster.advance(&volume.name).await,
            };
            // A move's new replica is briefly out of contact, which counts as blocked.
            if volume.repair.moving.is_some() {
                interval = BUSY_INTERVAL;
            }
            match progress {
                Ok(RepairProgress::Done { .. }) => {}
                Ok(RepairProgress::Working(_)) => interval = BUSY_INTERVAL,
                Ok(RepairProgress::Blocked(reason)) => {
                    tracing::debug!(volume = %volume.name, reason, "repair is blocked")
                }
                Err(error) => tracing::warn!(volume = %volume.name, %error, "repair failed"),
            }
        }
    }
}

impl Cluster {
    /// Marks the replicas whose pools do not respond for replacement. A clone's origins lose their replicas in those
    /// pools too, so that its new replica can share their blocks.
    pub(crate) async fn repair_volume(&self, name: &VolumeName) -> Result<(), VolumeError> {
        self.await_startup().await;
        let _change = self.changes.lock().await;
        let volume = self.ready_volume(name)?;
        let (scans, table) = (self.scan().await, self.table());
        let mut gone = Vec::from_iter(volume.members.iter().map(|member| member.pool));
        gone.retain(|pool| scans.iter().all(|(scan, _)| scan.pool != *pool));
        let origin = |clone: &Volume| origin_of(Observed::new(clone, &scans)?.leader, &table).cloned();
        for mut volume in Vec::from_iter(std::iter::successors(Some(volume), origin)) {
            let lost = volume.members.iter().filter(|member| gone.contains(&member.pool));
            let lost = Vec::from_iter(lost.map(|member| member.replica));
            if volume.name == *name {
                volume.repair.abandoned.clear();
            }
            volume.repair.abandoned.extend(lost);
            self.save(volume).await?;
        }
        Ok(())
    }

    /// Sets the replica count of a volume.
    pub(crate) async fn scale_volume(&self, name: &VolumeName, wanted: usize) -> Result<(), VolumeError> {
        if !(1..=MAX_REPLICAS).contains(&wanted) {
            return Err(RepairError::Count(wanted).into());
        }
        let _change = self.changes.lock().await;
        let mut volume = self.ready_volume(name)?;
        check_pools(&volume, wanted, self.open_pools().count())?;
        let scans = self.scan().await;
        if let Some(observed) = Observed::new(&volume, &scans).filter(|now| now.is_damaged() && wanted < now.wanted()) {
            let leader = observed.leader.fault().map(|_| RepairError::DamagedLeader(observed.leader.detail.clone()));
            return Err(leader.unwrap_or(RepairError::Damaged).into());
        }
        volume.repair.wanted = Some(wanted);
        Ok(self.save(volume).await?)
    }

    /// Starts or cancels the drain of a pool. Returns the volumes that have to move.
    pub(crate) async fn drain_pool(&self, name: &str, draining: bool) -> Result<Vec<VolumeName>, VolumeError> {
        let _change = self.changes.lock().await;
        let mut table = self.table();
        let pool = table.pools.values_mut().find(|pool| pool.name == name);
        let pool = pool.ok_or_else(|| RepairError::NoSuchPool(name.to_owned()))?;
        pool.draining = draining;
        let (id, others) = (pool.id, self.open_pools().filter(|node| node.name != name).count());
        let mut moving = Vec::new();
        for volume in table.served().filter(|volume| draining && volume.members.iter().any(|member| member.pool == id))
        {
            check_pools(volume, volume.repair.wanted.unwrap_or(volume.replicas().count()), others)?;
            moving.push(volume.name.clone());
        }
        self.registry.save_pools(&table).await.map_err(ClusterError::from)?;
        self.table.send_replace(table);
        self.repairs.notify_one();
        Ok(moving)
    }

    /// Makes the next membership change that a volume needs, if any.
    pub(crate) async fn advance(&self, name: &VolumeName) -> Result<RepairProgress, VolumeError> {
        let _change = self.changes.lock().await;
        let volume = self.ready_volume(name)?;
        let scans = self.scan().await;
        let Some(mut observed) = Observed::new(&volume, &scans) else {
            return Ok(RepairProgress::Blocked(RepairError::NoQuorum(name.clone()).to_string()));
        };
        let decision = observed.decide(&self.table(), self.threshold_percent);
        observed.volume.repair.wanted = observed.count_to_record(&decision);
        if observed.volume != volume {
            self.save(observed.volume.clone()).await?;
            self.push_volumes_or_retry().await;
        }
        // A second replica is added first, because a stray may be the only other copy until that is filled.
        let adds_second =
            matches!(decision, Decision::Apply(Change::Add(_))) && observed.volume.replicas().count() == 1;
        // A stray that has to be kept must not hold up a repair.
        let retirement = if adds_second { None } else { self.retire_strays(&observed).await };
        Ok(match (retirement, decision) {
            (Some(Ok(done)), _) => progress_of(name, Ok(done)),
            (_, Decision::Apply(change)) => progress_of(name, self.apply(&observed, change).await),
            (_, Decision::Report(progress @ RepairProgress::Working(_))) | (None, Decision::Report(progress)) => {
                progress
            }
            (Some(Err(error)), Decision::Report(_)) => progress_of(name, Err(error)),
        })
    }

    pub(super) async fn apply(&self, observed: &Observed<'_>, change: Change) -> Result<String, VolumeError> {
        let (volume, pool) = (observed.volume.id.to_bytes(), observed.leader_pool.to_bytes());
        let leader = &self.node_of(observed.leader_pool)?.rpc;
        match change {
            Change::Add(new) => {
                let node = self.node_of(new.pool)?;
                let member = control::Member { replica: new.replica.0, pool: new.pool.to_bytes() };
                let create = CreateReplicaRequest {
                    volume: volume.clone(),
                    name: observed.leader.name.clone(),
                    blocks: observed.leader.blocks,
                    replica: member.replica,
                    pool: member.pool.clone(),
                    ..CreateReplicaRequest::default()
                };
                node.rpc.create_replica(create).await?;
                // If this fails, the empty replica is deleted as a stray.
                leader.add_learner(AddLearnerRequest { volume, pool, member: Some(member) }).await?;
                let kind = if new.replica.is_witness() { "witness" } else { "replica" };
                Ok(format!("added {kind} {} in {}", new.replica, node.name))
            }
            Change::SetVoters(voters) => {
                let done = format!("the voters are now replicas {voters:?}");
                leader.change_voters(ChangeVotersRequest { volume, pool, voters }).await?;
                Ok(done)
            }
            Change::RemoveLearner(replica) => {
                leader.remove_learner(RemoveLearnerRequest { volume, pool, replica }).await?;
                Ok(format!("cancelled the rebuild of replica {replica}"))
            }
        }
    }

    pub(super) fn node_of(&self, pool: PoolId) -> Result<&Node, VolumeError> {
        match self.locate(pool) {
            Location::Here(node) => Ok(node),
            Location::Gone | Location::Unknown => Err(VolumeError::UnknownPool(pool)),
        }
    }

    /// Waits for processes that have not responded since startup, so that they are not mistaken for
    /// lost.
    pub(super) async fn await_startup(&self) {
        let started = self.nodes().iter().map(async |node| _ = node.configured().wait_for(|start| *start > 0).await);
        _ = tokio::time::timeout(STARTUP_TIMEOUT, futures_util::future::join_all(started)).await;
    }
}

fn progress_of(name: &VolumeName, change: Result<String, VolumeError>) -> RepairProgress {
    match change {
        Ok(done) => {
            tracing::info!(volume = %name, "{done}");
            RepairProgress::Working(done)
        }
        // An audit or another change is in flight.
        Err(VolumeError::Rpc(error)) if error.is(tonic::Code::Aborted) => RepairProgress::Working(error.to_string()),
        Err(error) => {
            tracing::warn!(volume = %name, %error, "membership change failed; it will be retried");
            RepairProgress::Blocked(error.to_string())
        }
    }
}

fn check_pools(volume: &Volume, wanted: usize, pools: usize) -> Result<(), RepairError> {
    if wanted > pools {
        return Err(RepairError::TooFewPools { volume: volume.name.clone(), wanted, pools });
    }
    Ok(())
}
