//! Asks every process and puts the answers together. Nothing is remembered between two calls.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ballast_api::control::{DeviceStatus, PoolStatus, TargetStatus, TargetVolumeStatus};
use ballast_api::{PoolId, VolumeId};

use super::duplicates::refusal;
use super::health::{Answer, volume_report};
use super::model::{Table, Volume};
use super::{Cluster, Node};
use crate::report::{DeviceReport, PoolReport, PoolState, ProcessReport, StatusReport};

impl Cluster {
    /// What is true now. Takes as long as the slowest process, at most [`STATUS_TIMEOUT`](crate::rpc::STATUS_TIMEOUT).
    pub(crate) async fn status(&self) -> StatusReport {
        let table = self.table();
        let ask_pools = futures_util::future::join_all(self.pools().map(async |node| (node, ask_pool(node).await)));
        let ask_targets = futures_util::future::join_all(self.targets().map(ask_target));
        let (pools, targets) = futures_util::future::join(ask_pools, ask_targets).await;

        let mut by_id: BTreeMap<PoolId, Answer<PoolStatus>> = BTreeMap::new();
        for (node, answer) in pools.iter().filter(|(node, _)| node.original().is_none()) {
            // A pool that answers says who it is; of one that does not, the name tells who it was.
            let id = answer.said().and_then(|status| PoolId::from_slice(&status.pool).ok());
            if let Some(id) = id.or_else(|| table.pool_named(&node.name).map(|pool| pool.id)) {
                by_id.insert(id, answer.clone());
            }
        }
        let report = |volume: &Volume| volume_report(volume, &table, &by_id, &served(&targets, volume.id));
        let mut volumes: Vec<_> = table.live().map(|volume| self.with_restore(volume.id, report(volume))).collect();
        volumes.sort_by(|a, b| a.name.cmp(&b.name));
        let portal = targets
            .first()
            .and_then(Answer::said)
            .map(|status| status.portal.clone())
            .filter(|portal| !portal.is_empty());
        StatusReport {
            portal: portal.unwrap_or_else(|| self.portal.to_string()),
            data_dir: self.dir.root().display().to_string(),
            processes: self.nodes().iter().map(process_report).collect(),
            volumes,
            pools: pools.into_iter().map(|(node, answer)| node_report(node, answer, &table)).collect(),
        }
    }
}

impl Cluster {
    /// How many initiators are connected to a volume. `None` unless every target has answered and one of them knows the volume: those of
    /// a target that does not answer, or has just died, are still there.
    pub(super) async fn sessions(&self, volume: VolumeId) -> Option<u32> {
        let answers = futures_util::future::join_all(self.targets().map(ask_target)).await;
        let said: Vec<&TargetStatus> = answers.iter().map(Answer::said).collect::<Option<_>>()?;
        let of =
            |status: &&TargetStatus| status.volumes.iter().find(|v| v.volume[..] == volume.as_bytes()[..]).cloned();
        said.iter().filter_map(of).map(|status| status.sessions).reduce(|all, some| all + some)
    }
}

async fn ask_target(node: &Node) -> Answer<TargetStatus> {
    if !node.runs() {
        return Answer::Down;
    }
    node.rpc.target_status().await.map_or(Answer::Silent, Answer::Said)
}

/// What is said of a volume by the target that serves it, or else by whoever knows most of it.
fn served(targets: &[Answer<TargetStatus>], volume: VolumeId) -> Answer<Option<TargetVolumeStatus>> {
    let of = |status: &TargetStatus| status.volumes.iter().find(|v| v.volume[..] == volume.as_bytes()[..]).cloned();
    let answers = targets.iter().map(|answer| answer.as_ref().map(of));
    let rank = |answer: &Answer<Option<TargetVolumeStatus>>| match answer {
        Answer::Said(Some(status)) if status.state != "standby" => 0,
        Answer::Said(Some(_)) => 1,
        Answer::Silent => 2,
        Answer::Said(None) => 3,
        Answer::Down => 4,
    };
    answers.min_by_key(rank).unwrap_or(Answer::Down)
}

async fn ask_pool(node: &Node) -> Answer<PoolStatus> {
    if !node.runs() {
        return Answer::Down;
    }
    node.rpc.pool_status().await.map_or(Answer::Silent, Answer::Said)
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

fn node_report(node: &Node, answer: Answer<PoolStatus>, table: &Table) -> PoolReport {
    let draining = table.pool_named(&node.name).is_some_and(|pool| pool.draining);
    let (state, detail) = match (answer, node.original()) {
        (_, Some(original)) => (PoolState::Offline, refusal(&node.name, &original)),
        (Answer::Said(status), _) => return PoolReport { draining, ..pool_report(&node.name, &status) },
        (Answer::Silent, _) => (PoolState::Unknown, "not responding".to_owned()),
        (Answer::Down, _) => {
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
    let sick = status.devices.iter().filter(|device| !device.healthy);
    let mut details: Vec<String> = sick.map(|device| format!("{}: {}", device.path, device.detail)).collect();
    let state = if details.is_empty() && !status.duplicate { PoolState::Online } else { PoolState::Degraded };
    details.extend(ballast_api::findings::of_pool(status).map(str::to_owned));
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
