//! Builds CStorPoolInstances and the status of a CStorPoolCluster. No I/O.

use std::sync::Arc;

use ballast_api::control::PoolStatus;
use ballast_api::k8s::pool::{DeviceGroup, PoolDevice};
use ballast_api::k8s::pool_cluster::{CStorPoolClusterStatus, RaidDevice, RaidGroup};
use ballast_api::k8s::pool_instance::{
    CStorPoolInstanceSpec, CStorPoolInstanceStatus, InstanceCapacity, InstanceConfig,
};
use ballast_api::k8s::{CStorPool, CStorPoolCluster, CStorPoolInstance, Condition, StoragePoolClaim, labels};
use ballast_api::size::decimal_quantity;
use kube::ResourceExt as _;

use crate::cache::CachedReplica;
use crate::objects::{metadata, owned_by, text_map};
use crate::options::Options;
use crate::pools::layout::{Layout, PoolLayout};
use crate::pools::mirrors;

/// How far the pools are from the spec. The fields are the reason and message of the Ready
/// condition.
pub(super) enum Progress {
    Done,
    Working(&'static str, String),
    /// Worth a Warning event, because it may need the administrator.
    Blocked(&'static str, String),
}

fn count(number: usize) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

fn phase(pool: &CStorPool) -> &'static str {
    match pool.status.as_ref().map_or("", |status| status.phase.as_str()) {
        "" | "Init" => "Init",
        "Healthy" => "ONLINE",
        "Degraded" => "DEGRADED",
        "Offline" => "OFFLINE",
        "Unknown" => "UNAVAIL",
        _ => "Error",
    }
}

pub(super) fn progress(layout: &Layout, claim: &StoragePoolClaim, pools: &[Arc<CStorPool>]) -> Progress {
    let mut conditions = claim.status.iter().flat_map(|status| &status.conditions);
    if let Some(failed) = conditions.find(|condition| condition.status == "False") {
        return Progress::Blocked("PoolsPending", failed.message.clone());
    }
    let applied = |wanted: &PoolLayout| pools.iter().any(|pool| wanted.is_applied_to(pool));
    if let Some(wanted) = layout.pools.iter().find(|wanted| !applied(wanted)) {
        return Progress::Working("Provisioning", format!("setting up the devices on node {}", wanted.host));
    }
    if let Some(pool) = pools.iter().find(|pool| !layout.pools.iter().any(|wanted| wanted.describes(pool))) {
        let name = pool.name_any();
        let note = format!("pool {name} is removed once the other pools are healthy and its replicas have moved");
        return Progress::Working("RemovingPool", note);
    }
    match pools.iter().find(|pool| phase(pool) != "ONLINE") {
        Some(pool) => {
            let cause = pool.status.as_ref().map(|status| &status.message).filter(|message| !message.is_empty());
            let cause = cause.map(|message| format!(": {message}")).unwrap_or_default();
            Progress::Working("PoolNotOnline", format!("pool {} is {}{cause}", pool.name_any(), phase(pool)))
        }
        None => Progress::Done,
    }
}

pub(super) fn cluster_status(
    cluster: &CStorPoolCluster,
    pools: &[Arc<CStorPool>],
    progress: Progress,
    now: fn() -> String,
) -> CStorPoolClusterStatus {
    let ready = match progress {
        Progress::Done => Condition::new("Ready", "True", "Online", ""),
        Progress::Working(reason, note) | Progress::Blocked(reason, note) => {
            Condition::new("Ready", "False", reason, note)
        }
    };
    let in_phase = |wanted| pools.iter().filter(|pool| phase(pool) == wanted).count();
    let (desired, serving) = (cluster.spec.pools.len(), in_phase("ONLINE") + in_phase("DEGRADED"));
    let (status, reason) = if serving >= desired { ("True", "Available") } else { ("False", "Unavailable") };
    let note = format!("{serving} of {desired} pools are serving");
    let available = Condition::new("PoolManagerAvailable", status, reason, note);
    let old = cluster.status.as_ref().map_or(&[][..], |status| &status.conditions);
    CStorPoolClusterStatus {
        desired_instances: count(desired),
        provisioned_instances: count(pools.len()),
        healthy_instances: count(in_phase("ONLINE")),
        conditions: [ready, available].map(|condition| condition.keep_time(old, now)).into(),
    }
}

pub(super) fn instance(options: &Options, cluster: &CStorPoolCluster, pool: &CStorPool) -> CStorPoolInstance {
    let device = |device: &PoolDevice| RaidDevice {
        block_device_name: device.name.clone(),
        capacity: None,
        dev_link: device.device_id.clone(),
    };
    let group = |group: &DeviceGroup| RaidGroup {
        block_devices: group.block_device.iter().filter(|device| device.in_use_by_pool).map(device).collect(),
    };
    let (host, owner) = ((labels::HOSTNAME, pool.spec.host_name.as_str()), cluster.name_any());
    let spec = CStorPoolInstanceSpec {
        host_name: pool.spec.host_name.clone(),
        node_selector: text_map([host]),
        data_raid_groups: pool.spec.group.iter().map(group).collect(),
        pool_config: InstanceConfig {
            data_raid_group_type: String::from(if mirrors::legs_per_mirror(&pool.spec) > 1 {
                "mirror"
            } else {
                "stripe"
            }),
            ro_threshold_limit: pool.spec.pool_spec.ro_threshold_limit,
        },
    };
    let instance_labels = [host, (labels::POOL_CLUSTER, &owner), (labels::CAS_TYPE, "cstor")];
    CStorPoolInstance {
        metadata: owned_by(metadata(options, &pool.name_any(), instance_labels), cluster),
        spec,
        status: None,
    }
}

/// `response` is the pool's last status response, if it has sent one since the operator started.
pub(super) fn instance_status(
    old: &CStorPoolInstanceStatus,
    pool: &CStorPool,
    response: Option<&PoolStatus>,
    replicas: &[Arc<CachedReplica>],
    now: fn() -> String,
) -> CStorPoolInstanceStatus {
    let status = pool.status.clone().unwrap_or_default();
    let in_pool: Vec<_> = replicas.iter().filter(|replica| !replica.summary.is_witness).collect();
    let healthy = in_pool.iter().filter(|replica| replica.summary.is_healthy);
    let capacity = |response: &PoolStatus| InstanceCapacity {
        total: decimal_quantity(response.capacity_bytes),
        free: decimal_quantity(response.free_bytes),
        used: decimal_quantity(response.allocated_bytes),
    };
    let mut conditions = status.conditions;
    if mirrors::legs_per_mirror(&pool.spec) > 1 {
        let replacement = match mirrors::leaving(&pool.spec).next() {
            Some(leg) => Condition::new("DiskReplacement", "True", "Replacing", format!("replacing {}", leg.name)),
            None => Condition::new("DiskReplacement", "False", "Idle", ""),
        };
        conditions.push(replacement.keep_time(&old.conditions, now));
    }
    CStorPoolInstanceStatus {
        phase: phase(pool).to_owned(),
        capacity: response.map_or_else(|| old.capacity.clone(), capacity),
        read_only: status.read_only,
        provisioned_replicas: count(in_pool.len()),
        healthy_replicas: count(healthy.count()),
        conditions,
    }
}
