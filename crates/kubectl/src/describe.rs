//! `kubectl ballast describe`

use std::cmp::Reverse;

use ballast_api::Frontend;
use ballast_overview::Overview;
use ballast_overview::kubernetes::{Collector, NfsServer, ReplicaIds};
use ballast_overview::model::{Backup, Event, Gap, Pool, Replica, State, Volume};
use ballast_overview::names::{abridge, use_claim_names};
use ballast_overview::users::User;
use serde::Serialize;

use crate::error::Error;
use crate::lists;
use crate::scope::Scope;
use crate::text::Table;
use crate::text::units::{age, duration, or_dash, size};

const SHOWN_EVENTS: usize = 10;
const SHOWN_PODS: usize = 10;

#[derive(Serialize)]
pub(crate) struct VolumeDescription<'a> {
    #[serde(flatten)]
    volume: &'a Volume,
    /// `None` if the pods cannot be listed.
    pods: Option<Vec<User>>,
    /// In the order of the volume's replicas.
    replica_ids: Vec<Option<u64>>,
    protocol: Frontend,
    #[serde(skip_serializing_if = "Option::is_none")]
    nfs_server: Option<NfsServer>,
    eta_seconds: Option<u64>,
    backups: Vec<Backup>,
    events: Vec<Event>,
    gaps: Vec<Gap>,
    collected_ms: u64,
}

#[derive(Serialize)]
pub(crate) struct PoolDescription<'a> {
    #[serde(flatten)]
    pool: &'a Pool,
    /// When the last rebuild into this pool ends.
    eta_seconds: Option<u64>,
    volumes: Vec<Placed<'a>>,
    events: Vec<Event>,
    gaps: Vec<Gap>,
    collected_ms: u64,
}

/// A replica in the described pool.
#[derive(Serialize)]
struct Placed<'a> {
    volume: String,
    volume_state: State,
    replica: &'a Replica,
    replica_id: Option<u64>,
}

pub(crate) async fn volume<'a>(
    collector: &Collector,
    overview: &'a Overview,
    ids: &ReplicaIds,
    scope: &Scope,
    name: &str,
    gaps: &mut Vec<Gap>,
) -> Result<VolumeDescription<'a>, Error> {
    let volume = scope.one(&overview.volumes, name)?;
    let mut subjects = vec![(Some(collector.namespace()), "CStorVolume", volume.name.as_str())];
    subjects.extend(volume.pvc.as_deref().map(|pvc| (volume.namespace.as_deref(), "PersistentVolumeClaim", pvc)));
    let is_own = |b: &&Backup| b.namespace == volume.namespace && Some(&b.source) == volume.pvc.as_ref();
    let users = collector.users(volume.namespace.as_deref()).await.map_err(|gap| gaps.push(gap)).ok();
    Ok(VolumeDescription {
        volume,
        pods: users.map(|users| users.of(volume).to_vec()),
        replica_ids: volume.replicas.iter().map(|replica| ids.get(volume, replica)).collect(),
        protocol: collector.protocol(&volume.name),
        nfs_server: collector.nfs_server(&volume.name),
        eta_seconds: lists::eta_seconds(volume),
        backups: overview.backups.iter().filter(is_own).cloned().collect(),
        events: events(collector, overview, &subjects, gaps).await,
        gaps: gaps.clone(),
        collected_ms: overview.collected_ms,
    })
}

pub(crate) async fn pool<'a>(
    collector: &Collector,
    overview: &'a Overview,
    ids: &ReplicaIds,
    name: &str,
    gaps: &mut Vec<Gap>,
) -> Result<PoolDescription<'a>, Error> {
    let pool = overview.pools.iter().find(|pool| pool.name == name);
    let pool = pool.ok_or_else(|| Error::NoMatch(format!("no pool is named {name}; see `kubectl ballast pools`")))?;
    let mut volumes = Vec::new();
    for volume in &overview.volumes {
        let here = volume.replicas.iter().filter(|replica| replica.pool == name);
        volumes.extend(here.map(|replica| Placed {
            volume: volume.title(),
            volume_state: volume.state,
            replica,
            replica_id: ids.get(volume, replica),
        }));
    }
    let rebuilding = volumes.iter().filter(|placed| placed.replica.state == State::Rebuilding);
    let etas: Option<Vec<u64>> = rebuilding.map(|placed| placed.replica.rebuild?.eta_seconds).collect();
    Ok(PoolDescription {
        pool,
        eta_seconds: etas.and_then(|etas| etas.into_iter().max()),
        volumes,
        events: events(collector, overview, &[(None, "CStorPool", name)], gaps).await,
        gaps: gaps.clone(),
        collected_ms: overview.collected_ms,
    })
}

/// The newest events of objects that are given by namespace, kind and name.
async fn events(
    collector: &Collector,
    overview: &Overview,
    subjects: &[(Option<&str>, &str, &str)],
    gaps: &mut Vec<Gap>,
) -> Vec<Event> {
    let mut events = Vec::new();
    for (namespace, kind, name) in subjects {
        // A claim's namespace may come from an annotation, and becomes part of a path.
        if !namespace.is_none_or(ballast_overview::kubernetes::is_namespace_name) {
            continue;
        }
        match collector.events(*namespace, &format!("involvedObject.kind={kind},involvedObject.name={name}")).await {
            Ok(found) => events.extend(found),
            Err(error) => gaps.push(Gap { what: format!("{kind} events"), why: error.to_string(), essential: false }),
        }
    }
    events.sort_by_key(|event| Reverse(event.time_ms));
    events.truncate(SHOWN_EVENTS);
    use_claim_names(&mut events, &overview.volumes);
    events
}

pub(crate) fn volume_text(found: &VolumeDescription<'_>) -> String {
    let (volume, now_ms) = (found.volume, found.collected_ms);
    let since = volume.since_ms.map(|since| format!(" for {}", age(Some(since), now_ms))).unwrap_or_default();
    let mut head = Table::new(&[], &[]);
    head.row(["PVC:", &or_dash(volume.pvc.as_ref().map(|_| volume.title()))]);
    head.row(["Volume:", &volume.name]);
    head.row(["Used by:", &or_dash(found.pods.as_deref().map(pods_text))]);
    head.row(["Size:", &format!("{}, {} used", size(volume.size_bytes), size(volume.used_bytes))]);
    head.row(["Protocol:", &found.protocol.to_string()]);
    head.row(["Replicas:", &format!("{} healthy", lists::replica_count(volume))]);
    if let Some(server) = &found.nfs_server {
        head.row(["NFS server:", &server.to_string()]);
    }
    head.row(["State:", &format!("{}{since}", volume.state)]);
    let rebuilds = volume.replicas.iter().any(|replica| replica.state == State::Rebuilding);
    explain(&mut head, volume.cause.as_ref(), rebuilds.then_some(found.eta_seconds), volume.next_step.as_ref());
    let mut text = head.to_string();

    let mut replicas = Table::new(&["REPLICA", "POOL", "NODE", "ROLE", "STATE", "USED"], &[5]);
    for (replica, id) in volume.replicas.iter().zip(&found.replica_ids) {
        let place = [or_dash(*id), replica.pool.clone(), or_dash(replica.node.as_ref())];
        replicas.row(place.into_iter().chain(replica_cells(replica)));
        replicas.note(replica.cause.as_deref().unwrap_or_default());
    }
    let scope = Scope(volume.namespace.clone());
    section(&mut text, volume.replicas.len(), replicas.to_string());
    section(&mut text, volume.snapshots.len(), lists::snapshots(&lists::snapshots_of(&[volume]), &scope, now_ms));
    section(&mut text, found.backups.len(), lists::backups(&found.backups, &scope, now_ms));
    section(&mut text, found.events.len(), events_text(&found.events, now_ms));
    text
}

pub(crate) fn pool_text(found: &PoolDescription<'_>) -> String {
    let pool = found.pool;
    let [capacity, used, free] = [pool.capacity_bytes, pool.used_bytes, pool.free_bytes].map(size);
    let mut head = Table::new(&[], &[]);
    head.row(["Pool:", &pool.name]);
    head.row(["Node:", &or_dash(pool.node.as_ref())]);
    head.row(["Space:", &format!("{capacity}, {used} used, {free} free")]);
    for device in &pool.devices {
        head.row(["Device:", device]);
    }
    head.row(["State:", &pool.state.to_string()]);
    for note in &pool.notes {
        head.row(["Note:", note]);
    }
    let rebuilds = found.volumes.iter().any(|placed| placed.replica.state == State::Rebuilding);
    explain(&mut head, pool.cause.as_ref(), rebuilds.then_some(found.eta_seconds), pool.next_step.as_ref());
    let mut text = head.to_string();

    let mut volumes = Table::new(&["PVC", "VOLUME STATE", "ROLE", "REPLICA STATE", "USED", "REPLICA"], &[4, 5]);
    for placed in &found.volumes {
        let volume = [placed.volume.clone(), placed.volume_state.to_string()];
        volumes.row(volume.into_iter().chain(replica_cells(placed.replica)).chain([or_dash(placed.replica_id)]));
    }
    section(&mut text, found.volumes.len(), volumes.to_string());
    section(&mut text, found.events.len(), events_text(&found.events, found.collected_ms));
    text
}

/// `eta` is present while a replica is rebuilding.
fn explain(head: &mut Table, cause: Option<&String>, eta: Option<Option<u64>>, next_step: Option<&String>) {
    let eta = eta.map(|eta| match eta {
        Some(seconds) => format!("about {} until the rebuild ends", duration(seconds)),
        None => String::from("no estimate yet"),
    });
    for (name, value) in [("Cause:", cause), ("ETA:", eta.as_ref()), ("Next step:", next_step)] {
        if let Some(value) = value {
            head.row([name, value]);
        }
    }
}

/// Role, state and space.
fn replica_cells(replica: &Replica) -> [String; 3] {
    let role = match (replica.witness, replica.leader, replica.state) {
        (true, ..) => "witness",
        (_, true, _) => "leader",
        (.., State::Healthy | State::Rebuilding) => "follower",
        _ => "-",
    };
    let percent = replica.rebuild.and_then(|rebuild| rebuild.percent);
    let percent = percent.map(|percent| format!(" {percent}%")).unwrap_or_default();
    [role.to_owned(), format!("{}{percent}", replica.state), size(replica.used_bytes)]
}

fn pods_text(pods: &[User]) -> String {
    let placed = |pod: &User| format!("{} on {}", pod.name, pod.node.as_deref().unwrap_or("no node yet"));
    if pods.is_empty() { String::from("no pod") } else { abridge(pods.iter().map(placed), SHOWN_PODS) }
}

fn events_text(events: &[Event], now_ms: u64) -> String {
    let mut table = Table::new(&["EVENT", "TYPE", "AGE", "MESSAGE"], &[2]);
    for event in events {
        let kind = if event.warning { "Warning" } else { "Normal" };
        table.row([event.reason.as_str(), kind, &age(event.time_ms, now_ms), &event.message]);
    }
    table.to_string()
}

fn section(text: &mut String, rows: usize, table: String) {
    if rows > 0 {
        text.push('\n');
        text.push_str(&table);
    }
}
