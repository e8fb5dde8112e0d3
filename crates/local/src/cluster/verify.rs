//! Compares the block maps of a volume's replicas, through its leader.

use ballast_api::control::VolumeRef;

use super::repair_plan::Observed;
use super::{Cluster, VolumeError};
use crate::names::VolumeName;
use crate::report::VerificationReport;

impl Cluster {
    pub(crate) async fn verify_volume(&self, name: &VolumeName) -> Result<VerificationReport, VolumeError> {
        let (volume, scans) = (self.ready_volume(name)?, self.scan().await);
        let observed = Observed::new(&volume, &scans).ok_or_else(|| VolumeError::NoLeader { name: name.clone() })?;
        let request =
            VolumeRef { volume: volume.id.to_bytes(), pool: observed.leader_pool.to_bytes(), ..VolumeRef::default() };
        let result = self.node_of(observed.leader_pool)?.rpc.verify_volume(request).await?;
        self.repairs.notify_one();
        let table = self.table();
        let pool_of = |id: u64| {
            let member = observed.volume.members.iter().find(|member| member.replica.0 == id);
            member.map_or_else(|| format!("replica {id}"), |member| table.pool_name(member.pool))
        };
        let pools = |ids: Vec<u64>| ids.into_iter().map(pool_of).collect();
        Ok(VerificationReport {
            index: result.index,
            agreeing: pools(result.agreeing),
            differing: pools(result.differing),
            unchecked: pools(result.unchecked),
        })
    }
}
