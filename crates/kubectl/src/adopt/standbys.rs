//! Creates the VolumeStandbys of adopted volumes. One fails unless its CStorVolumes exist, so it comes after them,
//! although their records end then.

use ballast_api::k8s::{CStorVolume, VolumeStandby};
use kube::api::ListParams;
use serde_json::Value;

use super::Run;
use super::objects::name;
use crate::error::Error;

pub(super) fn is_standby(object: &Value) -> bool {
    object["kind"] == "VolumeStandby"
}

impl Run<'_> {
    /// Fails while a repeat can still help: before the volume's record ends.
    pub(super) async fn require_standby_crd(&self) -> Result<(), Error> {
        let api = self.cluster.all::<VolumeStandby>();
        match self.cluster.call("list volumestandbys", async || api.list(&ListParams::default().limit(1)).await).await {
            Err(Error::Request { code: Some(404), .. }) => Err(Error::Recovery(String::from(
                "the CRD of its VolumeStandby is missing; install the CRDs again, and repeat the command",
            ))),
            listed => listed.map(drop),
        }
    }

    /// Creates the standby with the last volume of its group. It would count the others as lost.
    pub(super) async fn create_standby(&mut self, standby: &Value) -> Result<(), Error> {
        let namespace = standby["metadata"]["namespace"].as_str().unwrap_or_default();
        let title = format!("VolumeStandby {namespace}/{}", name(standby));
        let is_same = |other: &Value| name(other) == name(standby) && other["metadata"]["namespace"] == namespace;
        let records = if self.args.dry_run { Vec::new() } else { self.records().await? };
        for (_, orphan) in records.iter().filter(|(_, orphan)| orphan.all("VolumeStandby").any(is_same)) {
            let Some(found) = &orphan.volume else { continue };
            if self.cluster.get(&self.cluster.within::<CStorVolume>(&self.namespace), &found.name).await?.is_none() {
                self.problems.push(format!("{title} returns when volume {} is adopted too.", found.name));
                return Ok(());
            }
        }
        if let Err(error) = self.create(standby).await {
            let spec = &standby["spec"];
            self.problems.push(format!("{title} is missing: {error}. Create it yourself, with this spec: {spec}"));
        }
        Ok(())
    }
}
