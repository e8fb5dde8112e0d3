//! Starts, pauses and reports the scrubs that the pools run.

use ballast_api::control::{ScrubRequest, ScrubStatus};

use super::Cluster;
use crate::report::{ScrubAction, ScrubReport};
use crate::rpc::{Rpc, RpcError};

impl Cluster {
    /// Applies `action` to all pools, or to the named pool. A pool that fails has the error in its
    /// report. `None` if no pool has the name.
    pub(crate) async fn scrub(&self, pool: Option<&str>, action: ScrubAction) -> Option<Vec<ScrubReport>> {
        let nodes: Vec<_> = self.pools().filter(|node| pool.is_none_or(|pool| pool == node.name)).collect();
        let calls = nodes.into_iter().map(async |node| {
            scrub(&node.name, &Rpc(node.rpc.clone()), action).await.unwrap_or_else(|error| ScrubReport {
                pool: node.name.clone(),
                detail: error.to_string(),
                ..ScrubReport::default()
            })
        });
        let reports = futures_util::future::join_all(calls).await;
        (!reports.is_empty()).then_some(reports)
    }
}

/// Applies `action` to the scrub of one pool and returns its progress.
pub async fn scrub(name: &str, rpc: &Rpc, action: ScrubAction) -> Result<ScrubReport, RpcError> {
    let request = ScrubRequest { action: action.wire().into(), ..ScrubRequest::default() };
    Ok(report(name, &rpc.0.scrub(request).await?))
}

fn report(pool: &str, status: &ScrubStatus) -> ScrubReport {
    ScrubReport {
        pool: pool.to_owned(),
        state: Some(status.state.clone()),
        done_bytes: status.done_bytes,
        total_bytes: status.total_bytes,
        bytes_per_second: status.bytes_per_second,
        remaining_s: status.remaining_s,
        damaged_blocks: status.damaged,
        unrepaired_blocks: status.unrepaired,
        last_finished_s: status.last.map(|last| last.finished_s),
        last_damaged_blocks: status.last.map(|last| last.damaged),
        last_unrepaired_blocks: status.last.map(|last| last.unrepaired),
        detail: String::new(),
    }
}
