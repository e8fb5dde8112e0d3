//! The status of standalone pools and their target, judged by the same rules as that of `ballast up`.

use std::collections::BTreeMap;

use ballast_api::control::{PoolStatus, TargetVolumeStatus};
use ballast_api::{Frontend, PoolId, ReplicaId, VolumeId};
use ballast_rpc::Endpoint;
use futures_util::future::{join, join_all};

use super::client;
use crate::cluster::found_replica;
use crate::cluster::health::{Response, volume_report};
use crate::cluster::model::{Member, Phase, PoolRecord, RepairState, Table, Volume};
use crate::cluster::reconcile::{PoolScan, reconcile};
use crate::cluster::status::pool_report;
use crate::report::{
    DetailedStatus, PoolReport, PoolState, ProcessKind, ProcessReport, ProcessState, StatusReport, VolumeReport,
};
use crate::rpc::Rpc;

/// The status of a pool, or why there is none.
async fn query(pool: PoolId, endpoint: &Endpoint) -> Result<PoolStatus, String> {
    match client(endpoint).pool_status().await {
        Ok(status) if status.pool == pool.to_bytes() => Ok(status),
        Ok(_) => Err(String::from("another pool runs at this endpoint")),
        Err(error) => Err(error.to_string()),
    }
}

/// A volume that only the target knows, because none of its pools responds or has it.
fn lost_volume(served: &TargetVolumeStatus) -> Option<Volume> {
    let member = |(replica, peer): (u64, &ballast_api::control::Peer)| {
        Some(Member { replica: ReplicaId(replica), pool: PoolId::from_slice(&peer.pool).ok()? })
    };
    let id = VolumeId::from_slice(&served.volume).ok()?;
    Some(Volume {
        id,
        name: served.name.parse().unwrap_or_else(|_| crate::names::VolumeName::from_id(&id.to_string())),
        blocks: served.blocks,
        members: (1..).zip(&served.replicas).filter_map(member).collect(),
        phase: Phase::Ready,
        origin: None,
        repair: RepairState::default(),
    })
}

/// Asks the pools and the target once. Pools are named by their endpoints.
pub async fn standalone_status(peers: &BTreeMap<PoolId, Endpoint>, target: &Endpoint) -> DetailedStatus {
    let queries = join_all(
        peers.iter().map(async |(pool, endpoint)| (*pool, endpoint.to_string(), query(*pool, endpoint).await)),
    );
    let (pools, served) = join(queries, Rpc::at("the target", target).0.target_status()).await;
    let (mut table, mut responses, mut scans, mut reports) =
        (Table::default(), BTreeMap::new(), Vec::new(), Vec::new());
    for (id, name, status) in pools {
        table.record_pool(PoolRecord { id, name: name.clone(), devices: Vec::new(), draining: false });
        reports.push(match &status {
            Ok(status) => pool_report(&name, status),
            Err(detail) => PoolReport {
                name,
                id: Some(id.to_string()),
                state: PoolState::Offline,
                detail: detail.clone(),
                ..PoolReport::default()
            },
        });
        scans.extend(
            status.iter().map(|status| PoolScan {
                pool: id,
                replicas: status.replicas.iter().filter_map(found_replica).collect(),
            }),
        );
        responses.insert(id, status.map_or(Response::Down, Response::Received));
    }
    let listed = || served.iter().flat_map(|status| &status.volumes);
    let volumes = listed().filter_map(lost_volume).chain(reconcile(&table, &scans).changed);
    table.volumes = volumes.map(|volume| (volume.id, volume)).collect();
    let report = |volume: &Volume| {
        let own = listed().find(|status| status.volume == volume.id.to_bytes());
        let target = if served.is_ok() { Response::Received(own.cloned()) } else { Response::Down };
        let iqn = own.map_or_else(|| Frontend::Iscsi.qualify(volume.name.as_str()), |status| status.iqn.clone());
        VolumeReport { iqn, ..volume_report(volume, &table, &responses, &target, None) }
    };
    let mut volumes: Vec<_> = table.live().map(report).collect();
    volumes.sort_by(|a, b| a.name.cmp(&b.name));
    let state = if served.is_ok() { ProcessState::Running } else { ProcessState::Stopped };
    let process = ProcessReport {
        name: String::from("target"),
        kind: ProcessKind::Target,
        pid: None,
        state,
        restarts: 0,
        last_exit: None,
    };
    let portal = served.as_ref().map_or_else(|_| String::from("-"), |status| status.portal.clone());
    let report = StatusReport { portal, data_dir: String::new(), processes: vec![process], volumes, pools: reports };
    DetailedStatus::from_report(report)
}
