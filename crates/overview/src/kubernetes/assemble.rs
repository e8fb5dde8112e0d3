//! Turns the lists into an overview: a pure function.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ballast_api::Cause;
use ballast_api::k8s::conditions::{CLOCK_SKEW, NETWORK_FALLBACK, causes, has_cause};

use super::advice::Host;
use super::fetch::FetchError;
use super::nodes::{Attached, Nodes};
use super::objects::{self, non_empty, short_bytes, time_ms};
use super::{COMPONENT, Listed, advice, departure, orphans, volumes};
use crate::model::{Backup, BackupState, Component, Event, Gap, Node, Overview, Pool, State};
use crate::names::use_claim_names;

/// For each kind of object, so that the events of a dead node's volumes do not displace those of its pools and pods.
const MAX_EVENTS: usize = 200;
/// The operator counts as stopped when its Lease was not renewed for this many durations.
const MISSED_LEASES: u64 = 2;

/// The result of each list request.
pub(super) struct Seen {
    pub(super) volumes: Listed<objects::Volume>,
    pub(super) replicas: Listed<objects::Replica>,
    pub(super) persistent_volumes: Listed<objects::PersistentVolume>,
    pub(super) pools: Listed<objects::Pool>,
    pub(super) lease: Result<(Vec<objects::Lease>, Option<jiff::Timestamp>), FetchError>,
    pub(super) deployments: Listed<objects::Workload>,
    pub(super) daemon_sets: Listed<objects::Workload>,
    pub(super) nodes: Listed<objects::Node>,
    pub(super) backups: Listed<objects::Backup>,
    pub(super) standbys: Listed<objects::Standby>,
    pub(super) snapshots: Listed<objects::Snapshot>,
    pub(super) contents: Listed<objects::Content>,
    pub(super) events: Listed<objects::Event>,
}

#[derive(Default)]
struct Gaps(Vec<Gap>);

impl Gaps {
    fn add(&mut self, what: &str, essential: bool, why: String) {
        if !self.0.iter().any(|gap| gap.what == what) {
            self.0.push(Gap { what: what.to_owned(), why, essential });
        }
    }

    fn take<T>(&mut self, what: &str, essential: bool, listed: Listed<T>) -> Vec<T> {
        listed.unwrap_or_else(|error| {
            self.add(what, essential, error.to_string());
            Vec::new()
        })
    }
}

pub(super) fn overview(seen: Seen, cluster: &str, namespace: &str, now_ms: u64) -> Overview {
    let mut gaps = Gaps::default();
    let are_volumes_listed = seen.volumes.is_ok();
    let listed_volumes = gaps.take("volumes", true, seen.volumes);
    let listed_pools = gaps.take("pools", true, seen.pools);
    let stale = match seen.lease {
        Ok((leases, date)) => {
            // The server's clock is closer to the operator's than this machine's.
            let now_ms = date.and_then(|date| u64::try_from(date.as_millisecond()).ok()).unwrap_or(now_ms);
            stopped(leases.first(), namespace, now_ms)
        }
        Err(error) => Some(format!("cannot tell whether the operator keeps the states current: {error}")),
    };
    if let Some(why) = &stale {
        gaps.add(Gap::CURRENT_STATES, true, why.clone());
    }
    let mut workloads = gaps.take(Gap::COMPONENTS, true, seen.deployments);
    workloads.extend(gaps.take(Gap::COMPONENTS, true, seen.daemon_sets));
    let mut components: Vec<Component> = workloads.iter().map(|workload| component(workload, namespace)).collect();
    components.sort_by(|a, b| a.name.cmp(&b.name));

    let nodes_listed = seen.nodes.is_ok();
    let listed_nodes = gaps.take("nodes", true, seen.nodes);
    let hosts: BTreeSet<&str> = listed_pools.iter().map(|pool| pool.spec.host_name.as_str()).collect();
    let all_nodes = Nodes(nodes_listed.then_some(&listed_nodes));
    let with_clock = |host: &str| match (all_nodes.of_host(host), clock_skew(host, &listed_pools)) {
        (node, Some(cause)) if node.state != State::Offline && stale.is_none() => {
            Node { state: State::Degraded, cause: Some(cause), ..node }
        }
        (node, _) => node,
    };
    let pool_nodes: Vec<Node> = hosts.into_iter().map(with_clock).collect();
    let host_of = |pool: &objects::Pool| all_nodes.host(&pool.spec.host_name);
    let nodeless = listed_pools.iter().filter(|pool| host_of(pool) == Host::Gone);
    let nodeless: BTreeSet<&str> = nodeless.map(|pool| pool.metadata.name.as_str()).collect();
    let mut pools: Vec<Pool> = listed_pools
        .iter()
        .map(|listed| {
            let (mut pool, node) = (pool(listed), all_nodes.of_host(&listed.spec.host_name));
            if stale.is_some() {
                outdate(&mut pool.state, &mut pool.cause);
            }
            let causes: Vec<Cause> = listed.status.iter().flat_map(|status| causes(&status.conditions)).collect();
            if stale.is_none() {
                pool.next_step = advice::pool(&pool, host_of(listed), &causes, namespace);
                departure::apply(&mut pool, listed, host_of(listed));
            }
            Pool { node: Some(node.name), ..pool }
        })
        .collect();
    pools.sort_by(|a, b| a.name.cmp(&b.name));

    let related = volumes::Related {
        replicas: gaps.take("replicas", false, seen.replicas),
        persistent_volumes: gaps.take("persistent volumes", false, seen.persistent_volumes),
        contents: gaps.take("snapshots", false, seen.contents),
        snapshots: gaps.take("snapshots", false, seen.snapshots),
        standbys: match seen.standbys {
            Err(FetchError::NotFound) => Some(Vec::new()),
            listed => listed.inspect_err(|error| gaps.add("standbys", false, error.to_string())).ok(),
        },
    };
    let persistent = if are_volumes_listed { &related.persistent_volumes[..] } else { &[] };
    let orphans = orphans::problems(&listed_volumes, persistent, &listed_pools);
    let (mut volumes, mut held) = (Vec::new(), BTreeMap::new());
    for (mut volume, diagnosis) in volumes::assemble(&listed_volumes, &related, &pools) {
        held.extend(diagnosis.held().map(|severity| (volume.name.clone(), severity)));
        if stale.is_some() {
            outdate(&mut volume.state, &mut volume.cause);
            volume.since_ms = None;
            for replica in &mut volume.replicas {
                outdate(&mut replica.state, &mut replica.cause);
                (replica.leader, replica.rebuild) = (false, None);
            }
        }
        volume.next_step = match stale {
            Some(_) => Some(advice::component("operator", namespace)),
            None => advice::volume(&volume, &diagnosis, &pools, &nodeless, namespace),
        };
        volumes.push(volume);
    }
    let lacks_pods = components.iter().any(|component| component.ready < component.wanted);
    let nodes = all_nodes.relevant(pool_nodes, &Attached::by_node(&listed_volumes, &volumes), lacks_pods);

    // Without the CRD there are no backups, so none can have failed.
    let essential = !matches!(seen.backups, Err(FetchError::NotFound));
    let mut backups: Vec<Backup> = gaps.take("backups", essential, seen.backups).iter().map(backup).collect();
    backups.sort_by_key(|backup| Reverse(backup.created_ms));
    let mut events = events(gaps.take("events", false, seen.events));
    keep_newest(&mut events);
    use_claim_names(&mut events, &volumes);

    let mut overview = Overview {
        cluster: cluster.to_owned(),
        namespace: Some(namespace.to_owned()),
        collected_ms: now_ms,
        gaps: gaps.0,
        components,
        nodes,
        pools,
        volumes,
        backups,
        events,
        ..Overview::default()
    };
    overview.judge_with(&held, orphans);
    overview
}

/// Why the operator's Lease shows that nobody updates the statuses.
fn stopped(lease: Option<&objects::Lease>, namespace: &str, now_ms: u64) -> Option<String> {
    let held =
        lease.map(|lease| &lease.spec).filter(|spec| spec.holder_identity.as_ref().is_some_and(|h| !h.is_empty()));
    let Some(spec) = held else {
        return Some(format!("no operator is running in namespace {namespace}, so the states may be out of date"));
    };
    let silent = now_ms.saturating_sub(time_ms(spec.renew_time.as_ref()).unwrap_or(0)) / 1000;
    (silent > spec.lease_duration_seconds.unwrap_or(15).saturating_mul(MISSED_LEASES))
        .then(|| format!("the operator last renewed its Lease {silent} s ago, so the states may be out of date"))
}

/// Marks a state that nobody may have updated as unknown, and keeps it in the cause.
fn outdate(state: &mut State, cause: &mut Option<String>) {
    let detail = cause.as_ref().map(|cause| format!(" ({cause})")).unwrap_or_default();
    *cause = Some(format!("last reported as {state}{detail}"));
    *state = State::Unknown;
}

fn component(workload: &objects::Workload, namespace: &str) -> Component {
    let name = workload.metadata.label(COMPONENT).unwrap_or(&workload.metadata.name).to_owned();
    let status = workload.status.as_ref();
    let ready = status.map_or(0, |status| status.ready_replicas);
    let wanted = status.and_then(|status| status.desired_number_scheduled).or(workload.spec.replicas).unwrap_or(1);
    let state = match ready {
        0 => State::Offline,
        _ if ready < wanted => State::Degraded,
        _ => State::Healthy,
    };
    let mut conditions = status.iter().flat_map(|status| &status.conditions);
    let refusal = conditions.find(|condition| condition.type_ == "ReplicaFailure" && condition.status == "True");
    let refusal = refusal.map(|condition| format!(": {}", condition.message)).unwrap_or_default();
    let cause = match wanted {
        0 => String::from("it is scaled to zero, or no node matches it"),
        _ => format!("{ready} of {wanted} pods are ready{refusal}. {}", advice::component(&name, namespace)),
    };
    Component { name, state, ready, wanted, cause: (state != State::Healthy).then_some(cause) }
}

/// What a pool on `host` says about the node's wrong clock.
fn clock_skew(host: &str, pools: &[objects::Pool]) -> Option<String> {
    let statuses = pools.iter().filter(|pool| pool.spec.host_name == host).filter_map(|pool| pool.status.as_ref());
    let found = statuses.flat_map(|status| &status.conditions).find(|condition| condition.type_ == CLOCK_SKEW)?;
    Some(found.message.clone())
}

fn pool(pool: &objects::Pool) -> Pool {
    let status = pool.status.clone().unwrap_or_default();
    let state = volumes::state(&status.phase);
    // A silent pool's status still has the last numbers that it reported.
    let responds = matches!(state, State::Healthy | State::Degraded);
    let condition = |name: &str, value: &str| {
        status.conditions.iter().find(|condition| condition.type_ == name && condition.status == value)
    };
    let read_only = responds && status.read_only;
    let nearly_full = responds && has_cause(&status.conditions, Cause::Filling);
    let causes = [
        non_empty(&status.message),
        read_only.then(|| String::from("it is full and refuses new writes")),
        nearly_full.then(|| String::from("it is nearly full")),
    ];
    let notes =
        [condition("Schedulable", "False"), condition("OrphanedReplicas", "True"), condition(CLOCK_SKEW, "True")];
    let mut notes: Vec<String> = notes.into_iter().flatten().map(|condition| condition.message.clone()).collect();
    notes.extend(condition(NETWORK_FALLBACK, "True").map(|condition| condition.message.clone()));
    notes.extend(pool.metadata.deletion_timestamp.as_ref().map(|_| String::from("it is being deleted")));
    Pool {
        name: pool.metadata.name.clone(),
        state,
        cause: non_empty(&causes.into_iter().flatten().collect::<Vec<_>>().join("; ")),
        notes,
        read_only,
        nearly_full,
        capacity_bytes: short_bytes(&status.capacity.total),
        used_bytes: short_bytes(&status.capacity.used).filter(|_| responds),
        free_bytes: short_bytes(&status.capacity.free).filter(|_| responds),
        replicas: u32::try_from(status.replicas).ok().filter(|_| responds),
        devices: pool.spec.disks.disk_list.clone(),
        ..Pool::default()
    }
}

fn backup(backup: &objects::Backup) -> Backup {
    let status = backup.status.clone().unwrap_or_default();
    let state = match status.phase.as_str() {
        "" | "Pending" => BackupState::Pending,
        "Running" => BackupState::Running,
        "Completed" => BackupState::Completed,
        "Failed" => BackupState::Failed,
        "Purging" => BackupState::Deleting,
        _ => BackupState::Unknown,
    };
    Backup {
        name: backup.metadata.name.clone(),
        namespace: backup.metadata.namespace.clone(),
        source: backup.spec.claim_name.clone(),
        location: non_empty(&backup.spec.location),
        state,
        cause: non_empty(&status.message),
        created_ms: time_ms(backup.metadata.creation_timestamp.as_ref()),
        percent: u8::try_from(status.percent).ok().filter(|_| state == BackupState::Running),
        size_bytes: u64::try_from(status.size_bytes).ok().filter(|bytes| *bytes > 0),
        stored_bytes: u64::try_from(status.uploaded_bytes).ok().filter(|_| state == BackupState::Completed),
    }
}

fn keep_newest(events: &mut Vec<Event>) {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    events.retain(|event| {
        let count = counts.entry(event.kind.clone()).or_default();
        *count += 1;
        *count <= MAX_EVENTS
    });
}

/// Newest first.
pub(super) fn events(listed: Vec<objects::Event>) -> Vec<Event> {
    let event = |event: objects::Event| {
        let observed = event.series.as_ref().and_then(|series| series.last_observed_time.as_ref());
        let times = [observed, event.last_timestamp.as_ref(), event.event_time.as_ref()];
        Event {
            time_ms: times.into_iter().find_map(time_ms).or(time_ms(event.metadata.creation_timestamp.as_ref())),
            warning: event.type_ == "Warning",
            count: event.series.as_ref().map(|series| series.count).or(event.count).unwrap_or(1).max(1),
            kind: event.involved_object.kind,
            namespace: event.involved_object.namespace,
            object: event.involved_object.name,
            reason: event.reason,
            message: event.message,
        }
    };
    let mut events: Vec<Event> = listed.into_iter().map(event).collect();
    events.sort_by_key(|event| Reverse(event.time_ms));
    events
}
