//! The health of volumes, replicas, pools and block devices.

use std::collections::BTreeMap;

use ballast_api::Cause;
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::conditions::{causes, has_cause};
use ballast_api::k8s::device::DeviceHealth;
use ballast_api::k8s::records::WITNESS;
use ballast_api::k8s::standby::STANDBY;
use ballast_api::k8s::{BlockDevice, CStorPool, CStorVolume, CStorVolumeReplica, labels};
use kube::ResourceExt;

use super::claims::{Claim, Claims};
use super::summaries::{Summaries, Summary};
use super::{Objects, phase_or};
use crate::Samples;

const VOLUME_PHASES: [&str; 7] = ["Init", "Healthy", "Degraded", "Offline", "Unknown", "Deleting", "Invalid"];
const POOL_PHASES: [&str; 6] = ["Init", "Healthy", "Degraded", "Offline", "Unknown", "Error"];

/// The annotation holds a whole name; the label only 63 characters.
fn named<'a>(object: &'a impl ResourceExt, key: &str) -> &'a str {
    object.annotations().get(key).or(object.labels().get(key)).map_or("", String::as_str)
}

#[derive(PartialEq)]
pub(crate) struct Volume {
    name: String,
    /// Of the PVC that it was created for.
    namespace: String,
    claim: String,
    class: String,
    phase: String,
    desired: i32,
    healthy: usize,
    degraded: usize,
    restoring: bool,
    causes: Vec<Cause>,
}

impl Summary for Volume {
    type Object = CStorVolume;

    fn of(mut volume: CStorVolume) -> Option<Self> {
        let status = volume.status.take().unwrap_or_default();
        let count = |modes: &[&str]| {
            status.replica_statuses.iter().filter(|replica| modes.contains(&replica.mode.as_str())).count()
        };
        Some(Self {
            name: volume.name_any(),
            namespace: named(&volume, labels::PVC_NAMESPACE).to_owned(),
            claim: named(&volume, labels::PERSISTENT_VOLUME_CLAIM).to_owned(),
            class: named(&volume, labels::STORAGE_CLASS).to_owned(),
            phase: phase_or(Some(&status.phase), "Init").to_owned(),
            desired: volume.spec.replication_factor,
            healthy: count(&["Healthy"]),
            degraded: count(&["Degraded", "Rebuilding"]),
            // Alerts ignore a restore until it fails. A standby would stay offline unnoticed.
            restoring: volume.annotations().contains_key(RESTORING)
                && !volume.labels().contains_key(STANDBY)
                && !has_cause(&status.conditions, Cause::RestoreFailed),
            causes: causes(&status.conditions).collect(),
        })
    }
}

#[derive(PartialEq)]
pub(crate) struct Replica {
    volume: String,
    pool: String,
    node: String,
    id: String,
    phase: String,
}

impl Summary for Replica {
    type Object = CStorVolumeReplica;

    fn of(replica: CStorVolumeReplica) -> Option<Self> {
        (!replica.labels().contains_key(WITNESS)).then(|| Self {
            volume: named(&replica, labels::CSTOR_VOLUME).to_owned(),
            pool: named(&replica, labels::REPLICA_POOL_NAME).to_owned(),
            node: named(&replica, labels::REPLICA_HOSTNAME).to_owned(),
            id: replica.spec.replicaid.clone(),
            phase: phase_or(replica.status.as_ref().map(|status| &status.phase), "Init").to_owned(),
        })
    }
}

fn volume_labels<'a>(volume: &'a Volume, claim: Option<&'a Claim>) -> [(&'static str, &'a str); 3] {
    let (namespace, name) = claim.map_or((&volume.namespace, &volume.claim), |claim| (&claim.namespace, &claim.name));
    [("volume", &volume.name), ("pvc", name), ("pvc_namespace", namespace)]
}

pub(crate) fn volumes(
    samples: &mut Samples,
    volumes: &Summaries<Volume>,
    replicas: &Summaries<Replica>,
    claims: &Claims,
) {
    let claims = claims.by_volume();
    for volume in volumes.iter() {
        volume_health(samples, volume, claims.get(volume.name.as_str()).copied());
    }
    for replica in replicas.iter() {
        if let Some(volume) = volumes.get(&replica.volume) {
            replica_health(samples, volume, claims.get(volume.name.as_str()).copied(), replica);
        }
    }
}

fn volume_health(samples: &mut Samples, volume: &Volume, claim: Option<&Claim>) {
    let Volume { healthy, degraded, restoring, .. } = *volume;
    let phase = volume.phase.as_str();
    let code = match phase {
        "Offline" => 1,
        "Degraded" => 2,
        "Healthy" => 3,
        _ => 4,
    };
    samples
        .with(&volume_labels(volume, claim))
        .one_of("ballast_volume_phase", "1 for the CStorVolume's phase.", ("phase", &VOLUME_PHASES), phase)
        .set("ballast_volume_desired_replicas", "The configured replica count.", volume.desired)
        .set("ballast_volume_healthy_replicas", "Replicas that are healthy.", healthy)
        .set("ballast_volume_restoring", "1 while a backup is restored into the volume.", restoring)
        .set("openebs_volume_status", "1 Offline, 2 Degraded, 3 Healthy, 4 Unknown.", code)
        .set("openebs_healthy_replica_count", "Replicas that are healthy.", healthy)
        .set("openebs_degraded_replica_count", "Replicas that are degraded or rebuilding.", degraded)
        .set("openebs_total_replica_count", "Replicas that are running.", healthy + degraded)
        .and(&[("storage_class", &volume.class)])
        .set("ballast_volume_info", "Always 1. Maps a volume to its PVC.", 1);
    for cause in &volume.causes {
        let series = samples.with(&volume_labels(volume, claim)).and(&[("cause", cause.as_str())]);
        series.set("ballast_volume_cause", "1 for each cause in the CStorVolume's conditions.", 1);
    }
}

fn replica_health(samples: &mut Samples, volume: &Volume, claim: Option<&Claim>, replica: &Replica) {
    let phase = replica.phase.as_str();
    let pool = ("pool", replica.pool.as_str());
    let code = match phase {
        "Healthy" => 1,
        "Degraded" => 2,
        "Rebuilding" => 3,
        _ => 0,
    };
    samples
        .with(&volume_labels(volume, claim))
        .and(&[pool, ("node", &replica.node)])
        .and(&[("replica", &replica.id), ("phase", phase)])
        .set("ballast_replica_info", "Always 1. Where a replica is, and its phase.", 1);
    let help = "0 Offline, 1 Healthy, 2 Degraded, 3 Rebuilding.";
    samples.with(&volume_labels(volume, claim)).and(&[pool, ("vol", &volume.name)]).set(
        "openebs_replica_status",
        help,
        code,
    );
}

pub(crate) fn pools(samples: &mut Samples, pools: &Objects<CStorPool>) {
    for pool in pools {
        let phase = phase_or(pool.status.as_ref().map(|status| &status.phase), "Init");
        let labels = [("pool", &*pool.name_any()), ("node", &pool.spec.host_name)];
        samples.with(&labels).one_of(
            "ballast_pool_phase",
            "1 for the CStorPool's phase.",
            ("phase", &POOL_PHASES),
            phase,
        );
        for cause in pool.status.iter().flat_map(|status| causes(&status.conditions)) {
            let series = samples.with(&labels).and(&[("cause", cause.as_str())]);
            series.set("ballast_pool_cause", "1 for each cause in the CStorPool's conditions.", 1);
        }
    }
}

pub(crate) fn devices(samples: &mut Samples, devices: &Objects<BlockDevice>) {
    let mut counts = BTreeMap::<_, usize>::new();
    for device in devices {
        let status = device.status.as_ref();
        let state = phase_or(status.map(|status| &status.state), "Unknown");
        let claim_state = phase_or(status.map(|status| &status.claim_state), "Unclaimed");
        let labels = [("node", named(&**device, labels::HOSTNAME)), ("state", state), ("claim_state", claim_state)];
        *counts.entry(labels).or_default() += 1;
        if let Some(fault) = device.health().filter(|health| *health != DeviceHealth::NoKnownFault) {
            let labels = [labels[0], ("block_device", &device.name_any()), ("cause", fault.as_str())];
            samples.with(&labels).set("ballast_block_device_cause", "1 for a fault that SMART reports.", 1);
        }
    }
    for (labels, count) in counts {
        samples.with(&labels).set("ballast_block_devices", "Number of BlockDevices.", count);
    }
}
