//! Restarts a volume from one replica. `ballast_replica::salvage` explains the generations.

use ballast_api::ReplicaId;
use ballast_api::control::SalvageRequest;
use ballast_planner::internal::salvage::{Refusal, assess};

use super::Cluster;
use super::error::{RepairError, SalvageError, VolumeError};
use super::leader::replicas_of;
use super::model::{Member, Position, Volume};
use crate::names::VolumeName;
use crate::report::SalvageReport;

impl Cluster {
    /// Reports what a salvage from the pool `from` loses and, if `confirmed`, carries it out.
    pub(crate) async fn salvage(
        &self,
        name: &VolumeName,
        from: &str,
        confirmed: bool,
    ) -> Result<SalvageReport, VolumeError> {
        self.await_startup().await;
        let _change = self.changes.lock().await;
        let (mut volume, table) = (self.ready_volume(name)?, self.table());
        let pool = table.pool_named(from).ok_or_else(|| RepairError::NoSuchPool(from.to_owned()))?.id;
        let scans = self.scan().await;
        let mut running = replicas_of(&volume, &scans);
        running.retain(|(_, replica)| replica.replica != 0);
        let in_pool = |id| running.iter().find(|(pool, _)| *pool == id).map(|(_, replica)| *replica);
        let no_replica = || SalvageError::NoReplica { pool: from.to_owned(), volume: name.clone() };
        let replicas: Vec<_> = running.iter().map(|(_, replica)| *replica).collect();
        let generation = assess(&replicas, in_pool(pool), volume.repair.members_at.generation);
        let generation = generation.map_err(|refusal| match refusal {
            Refusal::HasMajority => SalvageError::HasMajority(name.clone()),
            Refusal::NoReplica => no_replica(),
        })?;
        let survivor = in_pool(pool).ok_or_else(no_replica)?;
        let mut others: Vec<_> = volume.replicas().map(|member| member.pool).collect();
        for (holder, replica) in &running {
            if !others.contains(holder) && !ReplicaId(replica.replica).is_witness() {
                others.push(*holder);
            }
        }
        others.retain(|other| *other != pool);
        let others =
            others.into_iter().map(|other| (table.pool_name(other), in_pool(other).map(|replica| replica.last_index)));
        let report = SalvageReport { last_index: survivor.last_index, others: others.collect() };
        if confirmed {
            // Saved first: afterwards the group no longer shows how many replicas it had.
            volume.repair.wanted = volume.repair.wanted.or(Some(volume.replicas().count()));
            self.save(volume.clone()).await?;
            volume.blocks = survivor.blocks;
            let survivor = Member { replica: ReplicaId(survivor.replica), pool };
            let restarted = self.restart_from(volume, survivor, generation).await;
            self.push_volumes_or_retry().await;
            self.repairs.notify_one();
            restarted?;
        }
        Ok(report)
    }

    async fn restart_from(&self, mut volume: Volume, survivor: Member, generation: u32) -> Result<(), VolumeError> {
        let _closed = self.close(volume.id).ok_or_else(|| SalvageError::Busy(volume.name.clone()))?;
        self.shut_out_hosts(&volume).await?;
        // Targets must drop their queued writes and their epoch, which the survivor's log may lack.
        let mut others = self.volumes();
        others.volumes.retain(|other| other.volume != volume.id.to_bytes());
        for target in self.targets() {
            target.rpc.set_volumes(others.clone()).await?;
        }
        let request = SalvageRequest { volume: volume.id.to_bytes(), pool: survivor.pool.to_bytes(), generation };
        self.node_of(survivor.pool)?.rpc.salvage(request).await?;
        volume.adopt_members(&[survivor], Position { generation, applied: 0 });
        Ok(self.save(volume).await?)
    }
}
