//! Joins each CStorVolume with its claim, replicas and snapshots.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ballast_api::Cause;
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::conditions::{causes, has_cause, is_read_only};
use ballast_api::k8s::records::{Record as _, SNAPSHOTS_ONLY, WITNESS};
use ballast_api::k8s::standby::STANDBY;
use ballast_api::k8s::undelete::KEPT;
use ballast_api::k8s::{labels, quantity};
use ballast_share::records::{Server, ServerState};

use super::DRIVER;
use super::objects::{self, non_empty, short_bytes, time_ms};
use crate::model::{Health, Pool, Rebuild, Replica, Snapshot, State, Volume};

/// The causes that change the advice for a volume. The model has only their text.
pub(super) struct Diagnosis {
    pub(super) causes: Vec<Cause>,
    /// The volume is served but for its NFS server.
    pub(super) nfs_server_blocked: bool,
    /// The pools of the replicas whose rebuild is stalled.
    pub(super) stalled_pools: Vec<String>,
    /// The VolumeStandby that holds the volume no longer exists.
    pub(super) lacks_standby: bool,
}

impl Diagnosis {
    /// The severity of a volume that is Offline on purpose. A standby with all its replicas is no problem.
    pub(super) fn held(&self) -> Option<Health> {
        let is_standby = self.causes == [Cause::Standby] && !self.lacks_standby;
        self.causes.iter().any(|cause| cause.is_planned()).then_some(if is_standby {
            Health::Healthy
        } else {
            Health::Degraded
        })
    }
}

pub(super) struct Related {
    pub(super) replicas: Vec<objects::Replica>,
    pub(super) persistent_volumes: Vec<objects::PersistentVolume>,
    pub(super) contents: Vec<objects::Content>,
    pub(super) snapshots: Vec<objects::Snapshot>,
    /// `None` if they cannot be read.
    pub(super) standbys: Option<Vec<objects::Standby>>,
}

impl Related {
    fn lacks_standby(&self, volume: &objects::Volume) -> bool {
        let (Some(uid), Some(standbys)) = (standby_of(volume), &self.standbys) else { return false };
        !standbys.iter().any(|standby| standby.metadata.uid == uid)
    }
}

/// The uid of the VolumeStandby that holds the volume.
pub(super) fn standby_of(volume: &objects::Volume) -> Option<&str> {
    volume.metadata.label(STANDBY).and(volume.metadata.annotation(RESTORING))
}

/// The state for the phase of a pool, volume or replica.
pub(super) fn state(phase: &str) -> State {
    match phase {
        "Healthy" => State::Healthy,
        "" | "Init" => State::Pending,
        "Rebuilding" => State::Rebuilding,
        "Degraded" => State::Degraded,
        "Offline" | "Error" | "Invalid" => State::Offline,
        "Deleting" => State::Deleting,
        _ => State::Unknown,
    }
}

pub(super) fn nfs_server(volume: &objects::Volume) -> Option<Server> {
    serde_json::from_str(volume.metadata.annotation(Server::KEY)?).ok()
}

/// The replicas may be healthy, but no pod can use the volume.
fn has_blocked_server(volume: &objects::Volume) -> bool {
    nfs_server(volume).is_some_and(|server| server.state == ServerState::Blocked)
}

/// Whether the volume may be named among the problems.
pub(super) fn is_troubled(volume: &objects::Volume) -> bool {
    has_blocked_server(volume)
        || volume.status.as_ref().is_none_or(|status| {
            status.phase != "Healthy" || is_read_only(&status.conditions).unwrap_or(!status.message.is_empty())
        })
}

/// Whether the volume refuses new writes. An older operator sets no condition, so the pools decide.
fn refuses_writes(status: &objects::Phase, replicas: &[Replica], pools: &[Pool]) -> bool {
    is_read_only(&status.conditions).unwrap_or_else(|| {
        let is_full = |replica: &Replica| pools.iter().any(|pool| pool.name == replica.pool && pool.read_only);
        matches!(state(&status.phase), State::Healthy | State::Degraded)
            && replicas.iter().any(|replica| !replica.witness && is_full(replica))
    })
}

fn diagnose(volume: &objects::Volume, replicas: &[&objects::Replica], lacks_standby: bool) -> Diagnosis {
    let stalled = replicas.iter().filter(|replica| {
        replica.status.as_ref().is_some_and(|status| has_cause(&status.conditions, Cause::RebuildStalled))
    });
    let pools = stalled.filter_map(|replica| replica.metadata.label(labels::REPLICA_POOL_NAME));
    let status = volume.status.as_ref();
    Diagnosis {
        causes: status.iter().flat_map(|status| causes(&status.conditions)).collect(),
        nfs_server_blocked: has_blocked_server(volume)
            && status.is_some_and(|status| {
                status.phase == "Healthy" || has_cause(&status.conditions, Cause::TargetNotServing)
            }),
        stalled_pools: pools.map(str::to_owned).collect(),
        lacks_standby,
    }
}

/// Sorted by namespace and claim. `next_step` is left empty.
pub(super) fn assemble(listed: &[objects::Volume], related: &Related, pools: &[Pool]) -> Vec<(Volume, Diagnosis)> {
    let replicas = by_volume(&related.replicas, |replica| replica.metadata.label(labels::CSTOR_VOLUME));
    let persistent = by_volume(&related.persistent_volumes, |volume| match &volume.spec.csi {
        Some(csi) => csi.volume_handle.as_deref().filter(|_| csi.driver == DRIVER),
        None => Some(volume.metadata.name.as_str()),
    });
    let contents = by_volume(&related.contents, |content| {
        let source = &content.spec.source;
        let imported = || Some(source.snapshot_handle.as_deref()?.split_once('@')?.0);
        source.volume_handle.as_deref().or_else(imported).filter(|_| content.spec.driver == DRIVER)
    });
    let waiting = waiting_snapshots(related);
    let mut volumes: Vec<(Volume, Diagnosis)> = listed
        .iter()
        .map(|listed| {
            let name = listed.metadata.name.as_str();
            // A released PersistentVolume may be left from an earlier PVC.
            let own = persistent.get(name).into_iter().flatten().copied();
            let bound = own.min_by_key(|one| one.status.as_ref().is_none_or(|status| status.phase != "Bound"));
            let lacks_standby = related.lacks_standby(listed);
            let mut volume = volume(listed, bound, lacks_standby);
            let leader = listed.status.as_ref().and_then(|status| status.leader.as_deref());
            let own_replicas = replicas.get(name).map_or(&[][..], Vec::as_slice);
            volume.replicas = own_replicas.iter().map(|r| replica(r, leader, pools)).collect();
            volume.replicas.sort_by(|a, b| (a.witness, &a.node, &a.pool).cmp(&(b.witness, &b.node, &b.pool)));
            volume.read_only =
                listed.status.as_ref().is_some_and(|status| refuses_writes(status, &volume.replicas, pools));
            volume.used_bytes = volume.replicas.iter().filter_map(|replica| replica.used_bytes).max();
            if volume.state == State::Degraded && volume.replicas.iter().any(|r| r.state == State::Rebuilding) {
                volume.state = State::Rebuilding;
            }
            volume.snapshots = contents.get(name).into_iter().flatten().map(|content| snapshot(content)).collect();
            let claim = volume.namespace.as_deref().zip(volume.pvc.as_deref());
            volume.snapshots.extend(claim.and_then(|claim| waiting.get(&claim).cloned()).unwrap_or_default());
            volume.snapshots.sort_by_key(|snapshot| Reverse(snapshot.created_ms.unwrap_or(u64::MAX)));
            (volume, diagnose(listed, own_replicas, lacks_standby))
        })
        .collect();
    volumes.sort_by(|(a, _), (b, _)| (&a.namespace, &a.pvc, &a.name).cmp(&(&b.namespace, &b.pvc, &b.name)));
    volumes
}

fn by_volume<'a, T>(all: &'a [T], volume: impl Fn(&'a T) -> Option<&'a str>) -> BTreeMap<&'a str, Vec<&'a T>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for object in all {
        if let Some(name) = volume(object) {
            groups.entry(name).or_default().push(object);
        }
    }
    groups
}

fn volume(listed: &objects::Volume, persistent: Option<&objects::PersistentVolume>, lacks_standby: bool) -> Volume {
    let (meta, none) = (&listed.metadata, objects::Phase::default());
    let status = listed.status.as_ref().unwrap_or(&none);
    // The annotations name the first claim. A retained volume may have been bound to another since.
    let noted = |key| meta.annotation(key).or(meta.label(key)).map(str::to_owned);
    let (namespace, pvc) = match persistent.and_then(|volume| volume.spec.claim_ref.as_ref()) {
        Some(claim) => (claim.namespace.clone(), Some(claim.name.clone())),
        None => (noted(labels::PVC_NAMESPACE), noted(labels::PERSISTENT_VOLUME_CLAIM)),
    };
    let phase = persistent.and_then(|volume| volume.status.as_ref()).map(|status| status.phase.as_str());
    let kept = if meta.annotation(KEPT).is_some() {
        Some("it can be undeleted")
    } else if meta.annotation(SNAPSHOTS_ONLY) == Some("true") {
        Some("it is kept for its snapshots")
    } else {
        matches!(phase, Some("Released" | "Available" | "Failed")).then_some("its PersistentVolume is not bound")
    };
    // An older operator has no cause for a hold. After a failure, the annotations would mislead.
    let has_failed =
        [Cause::RestoreFailed, Cause::RevertAbandoned].iter().any(|cause| has_cause(&status.conditions, *cause));
    let held_by = |key| meta.annotation(key).filter(|_| !has_failed);
    let causes = [
        non_empty(&status.message),
        held_by(RESTORING).map(|_| match meta.label(STANDBY) {
            Some(standby) if lacks_standby => format!("VolumeStandby {standby} was deleted, so it follows no backups"),
            Some(standby) => format!("it follows backups for VolumeStandby {standby}"),
            None => String::from("it is being restored from a backup"),
        }),
        held_by(labels::REVERTING).map(|revert| format!("VolumeRevert {revert} holds it")),
        kept.map(|kept| match &pvc {
            Some(pvc) => format!("{kept}; its claim was {pvc}"),
            None => kept.to_owned(),
        }),
    ];
    let size = |text: &str| quantity::parse_bytes(text).ok();
    Volume {
        name: meta.name.clone(),
        // A new claim may have taken the name.
        pvc: pvc.filter(|_| kept.is_none()),
        namespace,
        state: match meta.deletion_timestamp {
            Some(_) => State::Deleting,
            None if has_blocked_server(listed) => State::Offline,
            None => state(&status.phase),
        },
        cause: non_empty(&causes.into_iter().flatten().collect::<Vec<_>>().join("; ")),
        // The start of an NFS server's outage is not recorded.
        since_ms: if has_blocked_server(listed) { None } else { time_ms(status.last_transition_time.as_ref()) },
        size_bytes: size(&status.capacity).or_else(|| size(&listed.spec.capacity)),
        wanted_replicas: listed.spec.replication_factor,
        ..Volume::default()
    }
}

fn replica(listed: &objects::Replica, leader: Option<&str>, pools: &[Pool]) -> Replica {
    let (meta, none) = (&listed.metadata, objects::ReplicaStatus::default());
    let status = listed.status.as_ref().unwrap_or(&none);
    let pool = meta.label(labels::REPLICA_POOL_NAME).unwrap_or_default();
    let home = pools.iter().find(|candidate| candidate.name == pool);
    let state = match (state(&status.phase), home.map(|pool| pool.state)) {
        // The operator calls every replica of a silent pool Unknown, even if it knows that the pod is gone.
        (State::Unknown, Some(State::Offline)) => State::Offline,
        (state, _) => state,
    };
    let witness = meta.label(WITNESS) == Some("true");
    let responds = !matches!(state, State::Offline | State::Unknown);
    // The volume's message may name the replica by its id.
    let cause = non_empty(&status.message).map(|cause| match listed.spec.replicaid.as_str() {
        id if witness || id.is_empty() => cause,
        id => format!("replica {id}: {cause}"),
    });
    Replica {
        pool: pool.to_owned(),
        node: home.and_then(|pool| pool.node.clone()).or(meta.annotation(labels::REPLICA_HOSTNAME).map(str::to_owned)),
        state,
        cause,
        leader: !witness && leader == Some(pool),
        witness,
        used_bytes: short_bytes(&status.capacity.used).filter(|_| responds),
        rebuild: rebuild(status).filter(|_| state == State::Rebuilding),
    }
}

/// An older operator records only the percentage of a rebuild.
fn rebuild(status: &objects::ReplicaStatus) -> Option<Rebuild> {
    status.progress.map(Rebuild::from).or_else(|| {
        let percent = u8::try_from(status.rebuild.as_ref()?.percent).ok().filter(|percent| *percent <= 100);
        Some(Rebuild { percent, ..Rebuild::default() })
    })
}

fn snapshot(content: &objects::Content) -> Snapshot {
    let none = objects::ContentStatus::default();
    let status = content.status.as_ref().unwrap_or(&none);
    Snapshot {
        name: content.spec.volume_snapshot_ref.name.clone(),
        created_ms: status.creation_time.map(|nanoseconds| nanoseconds / 1_000_000),
        ready: status.ready_to_use == Some(true),
        size_bytes: status.restore_size,
        cause: status.error.as_ref().and_then(|error| non_empty(&error.message)),
    }
}

/// The VolumeSnapshots that have no content yet, by namespace and claim.
fn waiting_snapshots(related: &Related) -> BTreeMap<(&str, &str), Vec<Snapshot>> {
    let owners = related.contents.iter().map(|content| &content.spec.volume_snapshot_ref);
    let owners: BTreeSet<_> = owners.map(|owner| (&owner.namespace, &owner.name)).collect();
    let mut waiting: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for objects::Snapshot { metadata, spec, status } in &related.snapshots {
        let has_content = owners.contains(&(&metadata.namespace, &metadata.name))
            || status.as_ref().is_some_and(|status| status.bound_volume_snapshot_content_name.is_some());
        let claim = metadata.namespace.as_deref().zip(spec.source.persistent_volume_claim_name.as_deref());
        let (Some(claim), false) = (claim, has_content) else { continue };
        let error = status.as_ref().and_then(|status| non_empty(&status.error.as_ref()?.message));
        let cause = error.or_else(|| Some(String::from("waiting for the snapshot controller")));
        waiting.entry(claim).or_default().push(Snapshot { name: metadata.name.clone(), cause, ..Snapshot::default() });
    }
    waiting
}
