//! Status, latency and metrics reports for the volumes of a target process.

use std::collections::BTreeSet;

use ballast_api::control::{LatencyReport, TargetVolumeStatus, VolumeLatency};
use ballast_api::{Epoch, VolumeId};
use ballast_client::{VolumeState, VolumeStats};
use bytes::Bytes;

use super::volumes::{Entry, Volumes};
use crate::metrics::text::{self, Scrape};

impl Entry {
    fn stats(&self) -> VolumeStats {
        let standby =
            VolumeStats { state: VolumeState::Standby, epoch: Epoch(0), leader: None, reads: 0, writes: 0, retries: 0 };
        self.device.as_ref().map_or(standby, |device| device.stats())
    }
}

impl Volumes {
    /// The status of every volume, sorted by name.
    pub(super) fn status(&self) -> Vec<TargetVolumeStatus> {
        let mut volumes: Vec<_> = self
            .table()
            .iter()
            .map(|(id, served)| {
                let stats = served.stats();
                let sessions = self.server.sessions(&served.iqn);
                let initiators: BTreeSet<String> = sessions.iter().map(|session| session.initiator.clone()).collect();
                TargetVolumeStatus {
                    initiators: initiators.into_iter().collect(),
                    volume: id.to_bytes(),
                    name: served.name.clone(),
                    iqn: served.iqn.clone(),
                    sessions: u32::try_from(sessions.len()).unwrap_or(u32::MAX),
                    state: stats.state.name().to_owned(),
                    leader_pool: stats.leader.map(|pool| pool.to_bytes()).unwrap_or_default(),
                    epoch: stats.epoch.0,
                    reads: stats.reads,
                    writes: stats.writes,
                    retries: stats.retries,
                    blocks: served.device.as_ref().map_or(served.blocks, |device| device.blocks()).0,
                    replicas: served.replicas.clone(),
                    read_only: served.read_only,
                }
            })
            .collect();
        volumes.sort_by(|a, b| a.name.cmp(&b.name));
        volumes
    }

    /// The latency histograms of one volume, or of all volumes if `filter` is `None`.
    pub(super) fn latencies(&self, filter: Option<VolumeId>) -> LatencyReport {
        // Release the table's lock before copying the histograms.
        let served: Vec<_> = {
            let table = self.table();
            let selected = table.iter().filter(|(id, _)| filter.is_none_or(|selected| selected == **id));
            selected.map(|(id, served)| (id.to_bytes(), served.name.clone(), served.iqn.clone())).collect()
        };
        let report = |(volume, name, iqn): (Bytes, String, String)| {
            let stages = self.server.latencies(&iqn).into_iter();
            let stages = stages.map(|(kind, stage, snapshot)| snapshot.to_message(kind, stage)).collect();
            VolumeLatency { volume, name, iqn, stages }
        };
        let mut volumes: Vec<_> = served.into_iter().map(report).collect();
        volumes.sort_by(|a, b| a.name.cmp(&b.name));
        LatencyReport { target: self.instance.to_bytes(), volumes }
    }

    /// The metrics of all volumes in the Prometheus text format.
    pub(super) fn metrics(&self) -> String {
        let counters =
            |served: &Entry| (served.iqn.clone(), served.device.as_ref().map_or((0, 0), |d| d.transferred()));
        let transferred = self.table().values().map(counters).collect();
        text::render(Scrape { volumes: self.status(), latencies: self.latencies(None).volumes, transferred })
    }
}
