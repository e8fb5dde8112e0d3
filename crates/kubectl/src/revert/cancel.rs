//! `revert --cancel`. The operator undoes a deleted VolumeRevert before the object disappears.

use std::time::Duration;

use ballast_api::Cause;
use ballast_api::k8s::VolumeRevert;
use ballast_api::k8s::conditions::has_cause;
use ballast_api::k8s::revert::COMPLETED;
use futures_util::StreamExt as _;
use kube::ResourceExt as _;
use kube::api::{WatchEvent, WatchParams};
use tokio::time::timeout;

use super::{ATTEMPTS, Run, is_usable};
use crate::args::Format;
use crate::error::Error;
use crate::mover::cluster::Cluster;
use crate::output::Output;
use crate::text::{json, wrap};

impl Run<'_> {
    /// Cancels every unfinished revert of the PVC; the next would otherwise start.
    pub(super) async fn cancel(&self) -> Result<Output, Error> {
        let (cluster, claim) = (Cluster::new(self.client.clone(), self.options), &self.how.claim);
        let mut all = cluster.list(&self.api, "", |revert| revert.spec.claim_name == *claim).await?;
        all.sort_by_key(|revert| revert.creation_timestamp());
        let unfinished = Vec::from_iter(all.iter().rev().filter(|revert| !revert.is_finished()));
        for revert in &unfinished {
            cluster.delete(&self.api, revert).await?;
            self.say(&format!("Cancelling VolumeRevert {}.", revert.name_any()));
        }
        let mut oldest = None;
        for revert in unfinished {
            oldest = Some(self.follow(revert.clone(), false).await?);
        }
        let Some(ended) = oldest else { return self.finish_earlier_cancel(&all).await };
        let output = self.conclude(&ended).await?;
        if ended.phase() == COMPLETED {
            return Ok(Output { failure: Some(String::from("it was too late to cancel the revert")), ..output });
        }
        if !is_usable(&ended) {
            return Ok(output);
        }
        let text = wrap(0, &format!("The revert was cancelled. PVC {claim} is as it was before."));
        Ok(Output { text: if self.options.output == Format::Json { json(&ended)? } else { text }, ..Output::default() })
    }

    /// Restarts the workloads that wait for a VolumeRevert which no longer exists.
    async fn finish_earlier_cancel(&self, all: &[VolumeRevert]) -> Result<Output, Error> {
        let mut output = None;
        for name in self.workloads().await?.iter().filter_map(super::Workload::waits_for) {
            if self.call("read a VolumeRevert", ATTEMPTS, async || self.api.get_opt(&name).await).await?.is_none() {
                self.restart(&VolumeRevert::new(&name, Default::default())).await?;
                output = Some(Output::default());
            }
        }
        if let Some(message) = self.abandoned_revert().await {
            return Err(Error::Revert(self.flags.apply(&format!("PVC {} is not served: {message}", self.how.claim))));
        }
        output.ok_or_else(|| {
            let back = all.last().and_then(|last| self.way_back(last));
            let back = back.map(|back| format!("; to undo the last one, run {back}")).unwrap_or_default();
            Error::Revert(self.flags.apply(&format!("PVC {} has no unfinished revert{back}", self.how.claim)))
        })
    }

    /// The status of the PVC's volume, if a revert has left it incomplete and this account may read that.
    async fn abandoned_revert(&self) -> Option<String> {
        let cluster = Cluster::new(self.client.clone(), self.options);
        let status = cluster.volume_of(&self.namespace, &self.how.claim, self.options).await.ok()?.status?;
        has_cause(&status.conditions, Cause::RevertAbandoned).then_some(status.message)
    }

    /// A deleted revert with its last status, which exists too briefly for a poll to see it.
    pub(super) async fn final_state(&self, seen: &VolumeRevert) -> Option<VolumeRevert> {
        let params = WatchParams::default().fields(&format!("metadata.name={}", seen.name_any()));
        let replay = async {
            let mut events = Box::pin(self.api.watch(&params, &seen.resource_version()?).await.ok()?);
            loop {
                if let WatchEvent::Deleted(revert) = events.next().await?.ok()? {
                    return Some(revert);
                }
            }
        };
        timeout(Duration::from_secs(self.options.request_timeout), replay).await.ok()?
    }
}
