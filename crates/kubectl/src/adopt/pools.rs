//! Brings the pools back: from their records after the loss of the CRDs, and otherwise from their devices' labels.

use std::collections::BTreeMap;

use ballast_api::k8s::records::ADOPT;
use ballast_api::k8s::{BlockDevice, BlockDeviceClaim, CStorPool, CStorPoolCluster, StoragePoolClaim};
use kube::ResourceExt as _;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::Run;
use super::objects::rank;
use crate::error::Error;
use crate::mover::cluster::{POLL, unless};

/// How often to look whether the pools respond.
const POLLS: u32 = 300;
/// The operator records a pool's volumes within this many polls.
const RECORDING_POLLS: u32 = 8;

fn responds(pool: &CStorPool) -> bool {
    pool.status.as_ref().is_some_and(|status| ["Healthy", "Degraded"].contains(&status.phase.as_str()))
}

fn is_leaving(claim: &BlockDeviceClaim) -> bool {
    claim.metadata.deletion_timestamp.is_some()
}

/// Whether a string anywhere in the specs of these objects is the name.
fn mention(objects: &[Value], device: &str) -> bool {
    objects.iter().any(|object| object["spec"].to_string().contains(&json!(device).to_string()))
}

impl Run<'_> {
    pub(super) async fn adopt_pools(&mut self) -> Result<(), Error> {
        let mut records = self.records().await?;
        records.retain(|(_, orphan)| orphan.volume.is_none());
        let mut recorded: Vec<Value> = records.iter().flat_map(|(_, orphan)| orphan.objects.clone()).collect();
        recorded.sort_by_key(rank);
        for object in &recorded {
            self.create(object).await?;
        }
        let marked = self.adopt_devices(recorded).await?;
        let is_starting = !marked.is_empty() || !self.created.is_empty();
        if self.args.dry_run {
            if is_starting {
                (self.report)("These pools may hold more volumes than are known before they run.");
            }
            return Ok(());
        }
        for (map, _) in &records {
            self.cluster.delete(&self.cluster.within(&self.namespace), map).await?;
        }
        if is_starting {
            (self.report)("Waiting for the pools.");
            self.await_pools(&marked).await?;
        }
        let pools = self.pools().await?;
        for pool in pools.iter().filter(|pool| !responds(pool)) {
            self.problems.push(format!("Pool {} does not respond. Adoption waits for it.", pool.name_any()));
        }
        // A marked device would not be wiped with its pool.
        let running = Vec::from_iter(pools.iter().filter(|pool| responds(pool)).map(|pool| json!(pool)));
        for device in self.devices().await?.iter().filter(|one| one.is_adopted() && mention(&running, &one.name_any()))
        {
            self.mark(&device.name_any(), None).await?;
        }
        Ok(())
    }

    async fn pools(&self) -> Result<Vec<CStorPool>, Error> {
        self.cluster.list(&self.cluster.all(), "", |_| true).await
    }

    async fn devices(&self) -> Result<Vec<BlockDevice>, Error> {
        self.cluster.list(&self.cluster.within(&self.namespace), "", |_| true).await
    }

    async fn mark(&self, device: &str, value: Option<&str>) -> Result<(), Error> {
        let patch = json!({"metadata": {"annotations": {ADOPT: value}}});
        self.cluster.merge(&self.cluster.within::<BlockDevice>(&self.namespace), device, &patch).await
    }

    async fn device_claim(&self, device: &str) -> Result<Option<BlockDeviceClaim>, Error> {
        self.cluster.get(&self.cluster.within(&self.namespace), &format!("bdc-{device}")).await
    }

    /// Ends the claim of a CStorPool that was removed with its finalizer. Nothing is wiped.
    async fn unclaim(&self, name: &str) -> Result<(), Error> {
        let (devices, claim) = (self.cluster.within::<BlockDevice>(&self.namespace), self.device_claim(name).await?);
        let is_claimed = |device: BlockDevice| device.status.is_some_and(|status| status.claim_state == "Claimed");
        if !claim.as_ref().is_none_or(is_leaving) || !self.cluster.get(&devices, name).await?.is_some_and(is_claimed) {
            return Ok(());
        }
        if let Some(claim) = claim {
            let claims = self.cluster.within::<BlockDeviceClaim>(&self.namespace);
            let patch = json!({"metadata": {"uid": claim.uid(), "finalizers": null}});
            unless(&[404], self.cluster.merge(&claims, &claim.name_any(), &patch).await)?;
        }
        self.cluster.merge(&devices, name, &json!({"spec": {"claimRef": null}})).await?;
        let (params, patch) = (PatchParams::default(), Patch::Merge(json!({"status": {"claimState": "Unclaimed"}})));
        let doing = format!("update BlockDevice {name}");
        self.cluster.call(&doing, async || devices.patch_status(name, &params, &patch).await).await.map(drop)
    }

    /// Marks the devices of the pools that have no object, and returns those that a claim will take.
    async fn adopt_devices(&mut self, mut known: Vec<Value>) -> Result<Vec<String>, Error> {
        let pools = self.pools().await?;
        known.retain(|object| object["kind"] == "CStorPool");
        known.extend(pools.iter().map(|pool| json!(pool)));
        let mut by_pool: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for device in self.devices().await? {
            let status = device.status.clone().unwrap_or_default();
            let has_object = |id: &String| {
                pools.iter().any(|pool| pool.status.as_ref().is_some_and(|s| s.pool_id.as_ref() == Some(id)))
            };
            let is_free = match status.claim_state.as_str() {
                "Claimed" => self.device_claim(&device.name_any()).await?.is_none_or(|claim| is_leaving(&claim)),
                state => state == "Unclaimed",
            };
            let is_left = is_free && status.state == "Active" && !mention(&known, &device.name_any());
            if let Some(id) = status.pool_id.filter(|id| is_left && !id.is_empty() && !has_object(id)) {
                by_pool.entry(id).or_default().push(device.name_any());
            }
        }
        let claims = self.cluster.list(&self.cluster.all::<StoragePoolClaim>(), "", |_| true).await?;
        let clusters =
            self.cluster.list(&self.cluster.within::<CStorPoolCluster>(&self.namespace), "", |_| true).await?;
        let lists = Vec::from_iter(claims.iter().map(|one| json!(one)).chain(clusters.iter().map(|one| json!(one))));
        let (mut taken, unlisted): (Vec<_>, Vec<_>) =
            by_pool.values().flatten().cloned().partition(|one| mention(&lists, one));
        let pool_type =
            self.args.pool_type.as_deref().or(by_pool.values().all(|all| all.len() == 1).then_some("striped"));
        let new_claim =
            self.args.pool_claim.as_ref().filter(|name| claims.iter().all(|claim| claim.name_any() != **name));
        match (new_claim, pool_type) {
            _ if unlisted.is_empty() => {}
            (Some(name), Some(pool_type)) => {
                let spec = json!({"blockDevices": {"blockDeviceList": unlisted}, "poolSpec": {"poolType": pool_type}});
                let kind = json!({"apiVersion": "openebs.io/v1alpha1", "kind": "StoragePoolClaim", "metadata": {"name": name}, "spec": spec});
                self.create(&kind).await?;
                taken.extend(unlisted);
            }
            (Some(_), None) => self.problems.push(String::from("Some pools have several devices. Add --pool-type.")),
            (None, _) => self.problems.push(format!(
                "No claim lists these devices, which hold pools: {}. Apply the CStorPoolCluster or StoragePoolClaim that \
                 lists them, or give --pool-claim a new name, and repeat the command.",
                unlisted.join(", ")
            )),
        }
        for device in taken.iter().filter(|_| !self.args.dry_run) {
            self.mark(device, Some("true")).await?;
            self.unclaim(device).await?;
        }
        Ok(taken)
    }

    async fn await_pools(&self, devices: &[String]) -> Result<(), Error> {
        for _ in 0..POLLS {
            let pools = self.pools().await?;
            let specs = Vec::from_iter(pools.iter().map(|pool| json!(pool)));
            if pools.iter().all(responds) && devices.iter().all(|device| mention(&specs, device)) {
                break;
            }
            sleep(POLL).await;
        }
        sleep(RECORDING_POLLS * POLL).await;
        Ok(())
    }
}
