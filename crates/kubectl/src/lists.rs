//! The tables of volumes, pools, snapshots and backups. A cause goes below its row.

use ballast_overview::kubernetes::Collector;
use ballast_overview::model::{Backup, Gap, Pool, Snapshot, State, Volume};
use ballast_overview::names::abridge;
use ballast_overview::users::User;
use serde::Serialize;

use crate::scope::Scope;
use crate::text::Table;
use crate::text::units::{age, duration, or_dash, size};

/// A volume with the pods that use it.
#[derive(Serialize)]
pub(crate) struct UsedVolume<'a> {
    #[serde(flatten)]
    volume: &'a Volume,
    /// `None` if the pods cannot be listed.
    pods: Option<Vec<User>>,
}

/// Lists the pods of all namespaces only if the volumes are in several.
pub(crate) async fn with_pods<'a>(
    collector: &Collector,
    volumes: &[&'a Volume],
    gaps: &mut Vec<Gap>,
) -> Vec<UsedVolume<'a>> {
    let Some(first) = volumes.first() else { return Vec::new() };
    let is_common = volumes.iter().all(|volume| volume.namespace == first.namespace);
    let namespace = if is_common { first.namespace.as_deref() } else { None };
    let users = collector.users(namespace).await.map_err(|gap| gaps.push(gap)).ok();
    volumes
        .iter()
        .map(|volume| UsedVolume { volume, pods: users.as_ref().map(|all| all.of(volume).to_vec()) })
        .collect()
}

pub(crate) fn volumes(volumes: &[UsedVolume<'_>], scope: &Scope) -> String {
    let mut header = vec!["PVC", "STATE", "SIZE", "USED", "REPLICAS", "NODES"];
    if volumes.iter().filter_map(|volume| volume.pods.as_ref()).any(|pods| !pods.is_empty()) {
        header.push("USED BY");
    }
    let mut table = Table::new(&header, &[2, 3, 4]);
    for UsedVolume { volume, pods } in volumes {
        let pods = abridge(pods.iter().flatten().map(|pod| &pod.name), 1);
        let nodes = volume.replicas.iter().filter(|replica| !replica.witness);
        let nodes: Vec<&str> = nodes.filter_map(|replica| replica.node.as_deref()).collect();
        let cells = [
            scope.title(volume),
            volume.state.to_string(),
            size(volume.size_bytes),
            size(volume.used_bytes),
            replica_count(volume),
            or_dash((!nodes.is_empty()).then(|| nodes.join(" "))),
            or_dash((!pods.is_empty()).then_some(pods)),
        ];
        table.row(&cells[..header.len()]);
        let eta = eta_seconds(volume).map(|eta| format!("; about {} left", duration(eta))).unwrap_or_default();
        table.note(&format!("{}{eta}", volume.cause.as_deref().unwrap_or_default()));
    }
    table.to_string()
}

/// Healthy and wanted replicas.
pub(crate) fn replica_count(volume: &Volume) -> String {
    let known = !volume.replicas.is_empty() && volume.state != State::Unknown;
    format!("{}/{}", or_dash(known.then(|| volume.healthy_replicas())), volume.wanted_replicas)
}

/// When the last rebuild ends, if each of them has an estimate.
pub(crate) fn eta_seconds(volume: &Volume) -> Option<u64> {
    let rebuilding = volume.replicas.iter().filter(|replica| replica.state == State::Rebuilding);
    rebuilding.map(|replica| replica.rebuild?.eta_seconds).collect::<Option<Vec<u64>>>()?.into_iter().max()
}

pub(crate) fn pools(pools: &[Pool]) -> String {
    let header = ["POOL", "NODE", "STATE", "CAPACITY", "USED", "FREE", "USE%", "REPLICAS"];
    let mut table = Table::new(&header, &[3, 4, 5, 6, 7]);
    for pool in pools {
        let percent = pool.used_bytes.zip(pool.capacity_bytes);
        let percent = percent.and_then(|(used, capacity)| used.saturating_mul(100).checked_div(capacity));
        table.row([
            pool.name.clone(),
            or_dash(pool.node.as_ref()),
            pool.state.to_string(),
            size(pool.capacity_bytes),
            size(pool.used_bytes),
            size(pool.free_bytes),
            or_dash(percent.map(|percent| format!("{percent}%"))),
            or_dash(pool.replicas),
        ]);
        for note in pool.cause.iter().chain(&pool.notes) {
            table.note(note);
        }
    }
    table.to_string()
}

/// A snapshot with its volume.
#[derive(Serialize)]
pub(crate) struct VolumeSnapshot<'a> {
    namespace: Option<&'a String>,
    pvc: Option<&'a String>,
    volume: &'a String,
    #[serde(flatten)]
    snapshot: &'a Snapshot,
}

pub(crate) fn snapshots_of<'a>(volumes: &[&'a Volume]) -> Vec<VolumeSnapshot<'a>> {
    let of = |volume: &'a Volume| {
        let (namespace, pvc) = (volume.namespace.as_ref(), volume.pvc.as_ref());
        volume.snapshots.iter().map(move |snapshot| VolumeSnapshot { namespace, pvc, volume: &volume.name, snapshot })
    };
    volumes.iter().copied().flat_map(of).collect()
}

pub(crate) fn snapshots(found: &[VolumeSnapshot<'_>], scope: &Scope, now_ms: u64) -> String {
    let mut table = Table::new(&["SNAPSHOT", "PVC", "READY", "SIZE", "AGE"], &[3, 4]);
    for VolumeSnapshot { namespace, pvc, volume, snapshot } in found {
        table.row([
            scope.qualify(*namespace, &snapshot.name),
            pvc.unwrap_or(volume).clone(),
            String::from(if snapshot.ready { "yes" } else { "no" }),
            size(snapshot.size_bytes),
            age(snapshot.created_ms, now_ms),
        ]);
        table.note(snapshot.cause.as_deref().unwrap_or_default());
    }
    table.to_string()
}

pub(crate) fn backups(backups: &[Backup], scope: &Scope, now_ms: u64) -> String {
    let mut table = Table::new(&["BACKUP", "PVC", "STATE", "LOCATION", "SIZE", "UPLOADED", "AGE"], &[4, 5, 6]);
    for backup in backups {
        let percent = backup.percent.map(|percent| format!(" {percent}%")).unwrap_or_default();
        table.row([
            scope.qualify(backup.namespace.as_ref(), &backup.name),
            backup.source.clone(),
            format!("{}{percent}", backup.state),
            or_dash(backup.location.as_ref()),
            size(backup.size_bytes),
            size(backup.stored_bytes),
            age(backup.created_ms, now_ms),
        ]);
        table.note(backup.cause.as_deref().unwrap_or_default());
    }
    table.to_string()
}
