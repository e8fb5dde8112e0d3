//! Queries every process and combines the responses. Nothing is cached between calls.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ballast_api::control::{self, DeviceStatus, PoolStatus, TargetStatus, TargetVolumeStatus};
use ballast_api::{PoolId, VolumeId};
use ballast_planner::internal::verdict::{PoolVerdict, judge_pool};

use super::duplicates::{is_outdated, refusal};
use super::health::{Response, volume_report};
use super::leader::{leader_among, replicas_in};
use super::model::{Table, Volume};
use super::restore::unrecorded_hold;
use super::{Cluster, Node};
use crate::report::{
    DetailedStatus, DeviceReport, PoolReport, PoolState, ProcessReport, RewindReport, StatusReport, VolumeReport,
};

impl Cluster {
    /// The current status. Takes as long as the slowest process, at most
    /// [`STATUS_TIMEOUT`](crate::rpc::STATUS_TIMEOUT).
    pub(crate) async fn status(&self) -> StatusReport {
        self.detailed_status().await.report
    }

    /// Like [`Self::status`], with the rewind windows and the clocks.
    pub(crate) async fn detailed_status(&self) -> DetailedStatus {
        // Before the table is read, which a pool's first configuration completes.
        let starting =
            Vec::from_iter(self.pools().filter(|node| *node.configured.borrow() == 0).map(|node| &node.name));
        let table = self.table();
        let pool_queries =
            futures_util::future::join_all(self.pools().map(async |node| (node, query_pool(node).await)));
        let target_queries = futures_util::future::join_all(self.targets().map(query_target));
        let (reports, targets) = futures_util::future::join(pool_queries, target_queries).await;
        let status = |report: &control::PoolReport| report.status.clone().unwrap_or_default();
        let pools: Vec<_> = reports.iter().map(|(node, report)| (*node, report.as_ref().map(status))).collect();
        let reports: BTreeMap<_, _> =
            reports.iter().filter_map(|(node, report)| Some((&node.name, report.received()?))).collect();
        let clock_offsets_ms =
            reports.iter().filter_map(|(pool, report)| Some(((*pool).clone(), report.clock_offset_ms?))).collect();

        let mut by_id: BTreeMap<PoolId, Response<PoolStatus>> = BTreeMap::new();
        for (node, response) in pools.iter().filter(|(node, _)| node.original().is_none()) {
            // A response contains the pool's id. Without a response, use the id last recorded for
            // the name.
            let id = response.received().and_then(|status| PoolId::from_slice(&status.pool).ok());
            if let Some(id) = id.or_else(|| table.pool_named(&node.name).map(|pool| pool.id)) {
                by_id.insert(id, response.clone());
            }
        }
        let report = |volume: &Volume| {
            let hold =
                self.revert_hold(volume).or_else(|| self.restore_hold(volume)).or_else(|| self.portal_hold(volume));
            let is_marked = reports.values().any(|report| report.incomplete.contains(&volume.id.to_bytes()));
            let hold = hold.or_else(|| is_marked.then(unrecorded_hold)).or_else(|| self.hosts_hold(volume));
            let iqn = self.frontend(volume.id).unwrap_or_default().qualify(volume.name.as_str());
            VolumeReport { iqn, ..volume_report(volume, &table, &by_id, &served(&targets, volume.id), hold) }
        };
        let mut volumes: Vec<_> = table.live().map(report).collect();
        let window = |volume: &Volume| {
            let pools = by_id.iter().filter_map(|(id, response)| Some((*id, response.received()?)));
            let (pool, leader) = leader_among(&replicas_in(pools, volume), volume)?;
            let mut histories = reports.get(&table.pool_name(pool)).into_iter().flat_map(|report| &report.histories);
            let history = histories.find(|history| history.volume == leader.volume);
            Some((volume.name.to_string(), RewindReport::from(leader.rewind.as_ref()?).with_history(history)))
        };
        let rewind = table.live().filter_map(window).collect();
        let hosts_of = |volume: &Volume| {
            let served = served(&targets, volume.id);
            let connected = served.received().and_then(Option::as_ref).map_or(&[][..], |status| &status.initiators);
            (volume.name.to_string(), self.hosts(volume, connected))
        };
        let hosts = table.live().map(hosts_of).collect();
        volumes.sort_by(|a, b| a.name.cmp(&b.name));
        let portal = targets
            .first()
            .and_then(Response::received)
            .map(|status| status.portal.clone())
            .filter(|portal| !portal.is_empty());
        let outdated = pools.iter().filter(|(_, response)| response.received().is_some_and(is_outdated));
        let outdated = Vec::from_iter(outdated.map(|(node, _)| &node.name));
        let describe = |(node, response): (&Node, _)| {
            let refusal = node.original().map(|original| {
                refusal(&node.name, &original, outdated.contains(&&original) && !outdated.contains(&&node.name))
            });
            node_report(node, response, &table, starting.contains(&&node.name), refusal)
        };
        let report = StatusReport {
            portal: portal.unwrap_or_else(|| self.portal.to_string()),
            data_dir: self.dir.root().display().to_string(),
            processes: self.nodes().iter().filter(|node| !node.is_removed()).map(process_report).collect(),
            volumes,
            pools: pools.into_iter().map(describe).collect(),
        };
        let silent = self.targets().zip(&targets).filter(|(_, response)| matches!(response, Response::Unresponsive));
        let unresponsive_targets = silent.map(|(node, _)| node.name.clone()).collect();
        let nvme_portals = self.nvme_portals.clone();
        DetailedStatus { report, rewind, clock_offsets_ms, nvme_portals, hosts, unresponsive_targets }
    }
}

impl Cluster {
    /// The number of sessions of a volume. `None` unless every target responds and at least one has
    /// the volume, because the initiators of an unresponsive or crashed target are still attached.
    pub(super) async fn sessions(&self, volume: VolumeId) -> Option<u32> {
        let responses = futures_util::future::join_all(self.targets().map(query_target)).await;
        let received: Vec<&TargetStatus> = responses.iter().map(Response::received).collect::<Option<_>>()?;
        let find_volume =
            |status: &&TargetStatus| status.volumes.iter().find(|v| v.volume[..] == volume.as_bytes()[..]).cloned();
        received.iter().filter_map(find_volume).map(|status| status.sessions).reduce(|sum, count| sum + count)
    }
}

async fn query_target(node: &Node) -> Response<TargetStatus> {
    if !node.is_running() {
        return Response::Down;
    }
    node.rpc.target_status().await.map_or(Response::Unresponsive, Response::Received)
}

/// A volume's status from the target that serves it, or else the most informative outcome.
fn served(targets: &[Response<TargetStatus>], volume: VolumeId) -> Response<Option<TargetVolumeStatus>> {
    let find_volume =
        |status: &TargetStatus| status.volumes.iter().find(|v| v.volume[..] == volume.as_bytes()[..]).cloned();
    let responses = targets.iter().map(|response| response.as_ref().map(find_volume));
    let rank = |response: &Response<Option<TargetVolumeStatus>>| match response {
        Response::Received(Some(status)) if status.state != "standby" => 0,
        Response::Received(Some(_)) => 1,
        Response::Unresponsive => 2,
        Response::Received(None) => 3,
        Response::Down => 4,
    };
    responses.min_by_key(rank).unwrap_or(Response::Down)
}

async fn query_pool(node: &Node) -> Response<control::PoolReport> {
    if !node.is_running() {
        return Response::Down;
    }
    node.rpc.pool_report().await.map_or(Response::Unresponsive, Response::Received)
}

fn process_report(node: &Node) -> ProcessReport {
    let status = node.status.borrow();
    ProcessReport {
        name: node.name.clone(),
        kind: node.kind,
        pid: status.pid,
        state: status.state,
        restarts: status.starts.saturating_sub(1),
        last_exit: status.last_exit.clone(),
    }
}

fn node_report(
    node: &Node,
    response: Response<PoolStatus>,
    table: &Table,
    is_starting: bool,
    refusal: Option<String>,
) -> PoolReport {
    let is_unlisted = |replica: &control::ReplicaStatus| {
        VolumeId::from_slice(&replica.volume).is_ok_and(|id| !table.volumes.contains_key(&id))
    };
    let draining = table.pool_named(&node.name).is_some_and(|pool| pool.draining);
    let (state, detail) = match (response, refusal) {
        (_, Some(refusal)) => (PoolState::Offline, refusal),
        (Response::Received(status), _) if is_starting && status.replicas.iter().any(is_unlisted) => {
            (PoolState::Unknown, "starting; its volumes are not listed yet".to_owned())
        }
        (Response::Received(status), _) => return PoolReport { draining, ..pool_report(&node.name, &status) },
        (Response::Unresponsive, _) => (PoolState::Unknown, "not responding".to_owned()),
        (Response::Down, _) => {
            let exit = node.status.borrow().last_exit.clone();
            (PoolState::Offline, exit.unwrap_or_else(|| "not started".to_owned()))
        }
    };
    let device = |path: &PathBuf| DeviceReport {
        path: path.display().to_string(),
        bytes: None,
        healthy: None,
        detail: String::new(),
        bad_blocks: None,
    };
    PoolReport {
        name: node.name.clone(),
        id: table.pool_named(&node.name).map(|pool| pool.id.to_string()),
        state,
        detail,
        devices: node.devices.iter().map(device).collect(),
        draining,
        ..PoolReport::default()
    }
}

/// The report on a pool that responded with `status`.
pub fn pool_report(name: &str, status: &PoolStatus) -> PoolReport {
    let PoolVerdict { is_degraded, notes: mut details } = judge_pool(status);
    let state = if is_degraded { PoolState::Degraded } else { PoolState::Online };
    if status.read_only {
        details.push("no free space for new writes".to_owned());
    } else if status.filling {
        details.push("nearly full".to_owned());
    }
    let device = |device: &DeviceStatus| DeviceReport {
        path: device.path.clone(),
        bytes: Some(device.bytes),
        healthy: Some(device.healthy),
        detail: device.detail.clone(),
        bad_blocks: Some(device.bad_blocks),
    };
    PoolReport {
        name: name.to_owned(),
        id: PoolId::from_slice(&status.pool).ok().map(|id| id.to_string()),
        state,
        detail: details.join("; "),
        layout: Some(status.layout.clone()),
        capacity_bytes: Some(status.capacity_bytes),
        allocated_bytes: Some(status.allocated_bytes),
        free_bytes: Some(status.free_bytes),
        journal_bytes: Some(status.journal_bytes),
        journal_used_bytes: Some(status.journal_used_bytes),
        replicas: Some(status.replicas.len() as u64),
        devices: status.devices.iter().map(device).collect(),
        device_bytes_written: Some(status.device_bytes_written),
        prepare_bytes_written: Some(status.prepare_bytes_written),
        payload_bytes_written: Some(status.payload_bytes_written),
        checkpoint_bytes_written: Some(status.checkpoint_bytes_written),
        device_flushes: Some(status.device_flushes),
        mended_blocks: Some(status.mended_blocks),
        read_only: Some(status.read_only),
        deleted_bytes: Some(status.deleted_bytes),
        draining: false,
    }
}
