//! Restarts a volume from one replica, on an administrator's request.
//!
//! ```text
//! request -> report -> confirmation -> record the decision -> stop the target -> Salvage -> drop the other objects
//! ```
//! The other replicas stay in their pools until an administrator discards them.
//! A confirmation counts only for the report that precedes it. Every step after the record can be repeated.

use ballast_api::control::SalvageRequest;
use ballast_api::k8s::records::{
    Record as _, SALVAGE_CONFIRM, SALVAGE_FROM, SALVAGE_REPORTED as REPORTED, Salvage, is_set,
};
use ballast_api::k8s::{CStorVolume, CStorVolumeReplica};
use ballast_api::{ReplicaId, ReplicaRole};
use ballast_planner::internal::lineage::generation;
use ballast_planner::internal::salvage::{Refusal, assess};
use ballast_planner::view::{Replica, State, View};
use k8s_openapi::api::apps::v1::Deployment;
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};
use tonic::Code;

use super::pool_calls::{endpoint_of, refresh_pool};
use super::{objects, removal, target};
use crate::api;
use crate::context::Context;
use crate::error::Error;
use crate::ids::{pool_of, volume_id};

pub(super) fn is_requested(volume: &CStorVolume) -> Result<bool, Error> {
    Ok(volume.annotations().contains_key(SALVAGE_FROM) || Salvage::read(volume)?.is_some_and(|salvage| !salvage.done))
}

/// Takes the next step of a salvage. `Some`: the text for the status; nothing else may be changed.
pub(super) async fn advance(
    volumes: &Api<CStorVolume>,
    volume: &CStorVolume,
    view: &View,
    replicas: &[CStorVolumeReplica],
    context: &Context,
) -> Result<Option<String>, Error> {
    let last = Salvage::read(volume)?;
    let unfinished = last.clone().filter(|salvage| !salvage.done);
    let request = Request { volumes, volume, view, context };
    if !is_requested(volume)? {
        // What is left of a withdrawn request must not confirm a later one.
        if [REPORTED, SALVAGE_CONFIRM].iter().any(|key| volume.annotations().contains_key(*key)) {
            request.annotate(json!({ REPORTED: null, SALVAGE_CONFIRM: null })).await?;
        }
        return Ok(None);
    }
    // A stale copy of the object would drop the replicas that were added after the salvage.
    if volumes.get(&volume.name_any()).await?.resource_version() != volume.resource_version() {
        return Err(Error::NotYet(String::from("the CStorVolume has changed")));
    }
    let text = match unfinished {
        Some(salvage) => request.carry_out(salvage, replicas).await,
        None => request.decide(last).await,
    };
    match text {
        Err(error @ (Error::Call(_) | Error::NotYet(_))) => Ok(Some(format!("salvage: {error}"))),
        text => Ok(Some(format!("salvage: {}", text?))),
    }
}

struct Request<'a> {
    volumes: &'a Api<CStorVolume>,
    volume: &'a CStorVolume,
    view: &'a View,
    context: &'a Context,
}

impl Request<'_> {
    async fn decide(&self, last: Option<Salvage>) -> Result<String, Error> {
        let (from, replicas) = (&self.volume.annotations()[SALVAGE_FROM], &self.view.replicas);
        if replicas.iter().any(|replica| replica.state == State::NotAsked) {
            return Ok(String::from("waiting for the pools' status"));
        }
        let (context, id) = (self.context, volume_id(self.volume)?);
        let survivor = replicas.iter().find(|replica| replica.pool == *from && replica.here());
        let check = || {
            let found = context.observations.replicas(id);
            let own = survivor.and_then(|survivor| context.observations.replica(&survivor.pool, id));
            let recorded = last.as_ref().map_or(0, |last| last.generation);
            assess(&Vec::from_iter(found.iter().map(|(_, status)| status)), own.as_ref(), recorded)
                .map(|next| (next, own))
        };
        if check().is_err_and(|refusal| refusal == Refusal::HasMajority) {
            // An observation outlives its pool by some seconds, and a refusal withdraws the request.
            for (pool, _) in context.observations.replicas(id) {
                refresh_pool(context, &pool, &endpoint_of(context, &pool)?).await?;
            }
        }
        let (generation, survivor, applied_index) = match (check(), survivor) {
            (Ok((generation, Some(status))), Some(survivor)) => (generation, survivor, status.applied_index),
            (Err(Refusal::HasMajority), _) => return self.refuse(&self.why_not_needed(), last).await,
            _ => return self.refuse(&format!("pool {from:?} runs no replica with this volume's data"), last).await,
        };
        let positions: Vec<_> = replicas.iter().filter(|one| !ReplicaId(one.id).is_witness()).map(position).collect();
        let loss = format!(
            "writes that {from} lacks will be lost, and the other replicas will be kept until you discard them ({})",
            positions.join("; ")
        );
        if !self.is_confirmed(&subject(survivor, applied_index, replicas)).await? {
            return Ok(format!("{loss}. To proceed, set the annotation {SALVAGE_CONFIRM}=true"));
        }
        if target::poll(self.volume, self.context)
            .await
            .is_ok_and(|status| status.volumes.iter().any(|served| served.sessions > 0))
        {
            return Ok(String::from("a node is still logged in; stop the pods that use the volume"));
        }
        self.record(Some(Salvage { survivor: survivor.id, generation, done: false })).await?;
        self.context.publish_event(self.volume, true, "Salvaging", &loss).await;
        Ok(loss)
    }

    fn why_not_needed(&self) -> String {
        let repaired = "the volume has a quorum and will be repaired automatically without data loss";
        match self.view.group.as_ref().filter(|group| group.has_quorum()) {
            // A leader of version 0.1.0 does not report that it has lost its quorum during a change.
            Some(group) if group.changing => {
                format!("{repaired}; if it stays Offline, restart pool {} and try again", group.pool)
            }
            Some(_) => repaired.to_owned(),
            None => String::from(
                "a majority of the volume's members runs, and can continue without data loss; if the volume stays \
                 Offline, check the network between its pools",
            ),
        }
    }

    /// Whether the administrator has confirmed a report on `subject`. If that report is new, this records it and
    /// removes any earlier confirmation.
    async fn is_confirmed(&self, subject: &str) -> Result<bool, Error> {
        let has_confirmation = is_set(self.volume, SALVAGE_CONFIRM);
        if self.volume.annotations().get(REPORTED).is_some_and(|reported| reported == subject) {
            return Ok(has_confirmation);
        }
        self.annotate(json!({ REPORTED: subject, SALVAGE_CONFIRM: null })).await?;
        if has_confirmation {
            let reason = "the confirmation is older than the report; read status.message, and confirm again";
            self.context.publish_event(self.volume, true, "SalvageRefused", reason).await;
        }
        Ok(false)
    }

    async fn carry_out(&self, salvage: Salvage, replicas: &[CStorVolumeReplica]) -> Result<String, Error> {
        let Self { volume, context, .. } = *self;
        let done = Some(Salvage { done: true, ..salvage });
        // The target must drop its queued writes and its epoch, which the survivor's log may lack.
        let deployments: Api<Deployment> = api::namespaced(&context.client, &context.options.namespace);
        api::delete(&deployments, &objects::target_name(volume)).await?;
        if target::poll(volume, context).await.is_ok() {
            return Ok(String::from("waiting for the target to stop"));
        }
        let Some(survivor) = self.view.replicas.iter().find(|replica| replica.id == salvage.survivor) else {
            return self.refuse("the replica was deleted", done).await;
        };
        let endpoint = endpoint_of(context, &survivor.pool)?;
        let pool = survivor.pool_id.map(|id| id.to_bytes()).unwrap_or_default();
        let request = SalvageRequest { volume: volume_id(volume)?.to_bytes(), pool, generation: salvage.generation };
        match context.processes.salvage(&endpoint, request).await {
            Err(error) if error.is(Code::FailedPrecondition) || error.is(Code::Unimplemented) => {
                return self.refuse(&error.to_string(), done).await;
            }
            result => result?,
        }
        // The new generation shows that the other replicas have to be kept.
        refresh_pool(context, &survivor.pool, &endpoint).await?;
        // An older copy of the CStorVolume may show a salvage as unfinished that has long had its rebuilds.
        let is_former = |other: &&CStorVolumeReplica| {
            let held = volume_id(volume).ok().and_then(|id| context.observations.replica(&pool_of(other), id));
            other.name_any() != survivor.name && held.is_none_or(|held| generation(&held) < salvage.generation)
        };
        for other in replicas.iter().filter(is_former) {
            removal::delete_replica(volume, other, replicas, context).await?;
        }
        self.record(done).await?;
        let text = format!("restarting the volume from pool {}", survivor.pool);
        context.publish_event(volume, true, "Salvaged", &text).await;
        Ok(text)
    }

    /// The request is withdrawn, so that it cannot take effect during a later outage.
    async fn refuse(&self, reason: &str, record: Option<Salvage>) -> Result<String, Error> {
        self.context.publish_event(self.volume, true, "SalvageRefused", reason).await;
        self.record(record).await?;
        Ok(format!("refused: {reason}"))
    }

    async fn record(&self, salvage: Option<Salvage>) -> Result<(), Error> {
        let record = salvage.map(|salvage| json!(salvage).to_string());
        self.annotate(json!({ Salvage::KEY: record, SALVAGE_FROM: null, REPORTED: null, SALVAGE_CONFIRM: null })).await
    }

    /// Changes annotations, unless the CStorVolume has changed since it was read.
    async fn annotate(&self, annotations: Value) -> Result<(), Error> {
        let patch =
            json!({ "metadata": { "resourceVersion": self.volume.resource_version(), "annotations": annotations } });
        Ok(api::merge(self.volumes, &self.volume.name_any(), &patch).await?)
    }
}

/// What a report is about: the replica that stays, its content, and the members that run. The content of a forked
/// volume is left out, because it keeps changing.
fn subject(survivor: &Replica, applied_index: u64, replicas: &[Replica]) -> String {
    let running: Vec<_> = replicas.iter().filter(|replica| replica.here()).map(|replica| replica.id).collect();
    let is_forked = replicas.iter().any(|replica| replica.role() == Some(ReplicaRole::Forked));
    json!({ "survivor": survivor.id, "applied": (!is_forked).then_some(applied_index), "running": running }).to_string()
}

fn position(replica: &Replica) -> String {
    match replica.state {
        State::Here { last_index, .. } => format!("{} has log entry {last_index}", replica.pool),
        _ => format!("{} is unavailable and may hold later writes", replica.pool),
    }
}
