//! Deletes the volumes that are kept for an undelete when they expire, and their replicas when a pool needs the space.
//!
//! Each write names the version that it was decided on, so it loses against an undelete. The waits are held in
//! memory, and a restart only lengthens them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::ReplicaId;
use ballast_api::control::{PoolStatus, ReplicaStatus};
use ballast_api::k8s::records::{Origin, Record as _, SNAPSHOTS_ONLY, is_set, volume_id};
use ballast_api::k8s::undelete::{KEPT, Kept, UNDELETING};
use ballast_api::k8s::{CStorPool, CStorVolume};
use ballast_kubeutil::internal::reclaim::KEEPING_ENDED;
use jiff::Timestamp;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::{Api, ResourceExt as _};
use serde_json::json;
use tokio::time::Instant;

use super::usage;
use crate::api;
use crate::context::Context;
use crate::pending_deletion::pending_deletions;

const INTERVAL: Duration = Duration::from_secs(5);
/// How long a volume that is overdue at first sight is still kept, because the clock may be wrong.
const CLOCK_GRACE_S: u64 = 3600;
/// A pool is short of space when it can take no more than this share of its capacity.
const SHORT_PERCENT: u64 = 2;
/// How long a pool must be short, and free nothing, before a volume yields.
const SETTLE: Duration = Duration::from_secs(15);
/// The same while many blocks await freeing. It is bounded, because clones may hold them for good.
const FREEING_TIMEOUT: Duration = Duration::from_secs(300);

/// The status message of a volume whose PVC was deleted.
pub(super) fn note(volume: &CStorVolume) -> String {
    match (Kept::of(volume), volume.annotations().get(UNDELETING)) {
        (None, _) => String::from("deleted; kept until its last VolumeSnapshot is deleted"),
        (Some(Err(_)), _) => format!("deleted; kept indefinitely, because its annotation {KEPT} is malformed"),
        (Some(Ok(_)), Some(claim)) => format!("deleted; its undelete as {claim} has not finished"),
        (Some(Ok(kept)), None) => {
            let end = i64::try_from(kept.expires_s()).ok().and_then(|second| Timestamp::from_second(second).ok());
            format!("deleted; kept until {:.0}", end.unwrap_or(Timestamp::MAX))
        }
    }
}

/// The pools in which a kept volume has given up its replica. After an undelete, there are none.
pub(super) fn yielded(volume: &CStorVolume) -> Vec<String> {
    Kept::of(volume).and_then(Result::ok).map(|kept| kept.yielded).unwrap_or_default()
}

/// Whether the volume is kept, and nobody has ended that.
pub(super) fn is_running(volume: &CStorVolume) -> bool {
    let has_ended = |kept: Kept| volume.annotations().get(KEEPING_ENDED) == Some(&kept.deleted_s.to_string());
    Kept::of(volume).is_some_and(|kept| !kept.is_ok_and(has_ended))
}

/// Never returns.
pub(crate) async fn run(context: &Context) {
    let mut keeper = Keeper::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let candidates = candidates(context);
        keeper.expire(&candidates, context).await;
        keeper.relieve(&candidates, context).await;
    }
}

struct Candidate {
    volume: Arc<CStorVolume>,
    kept: Kept,
}

/// The kept volumes that nobody has asked for, oldest first.
fn candidates(context: &Context) -> Vec<Candidate> {
    let mut found = Vec::new();
    for volume in context.volumes.state() {
        let Some(Ok(kept)) = Kept::of(&volume) else { continue };
        // An administrator may have bound it by hand.
        let is_bound = usage::is_bound(&volume, context);
        let is_wanted = is_bound || volume.annotations().contains_key(UNDELETING) || !is_set(&volume, SNAPSHOTS_ONLY);
        if !is_wanted && volume.metadata.deletion_timestamp.is_none() {
            found.push(Candidate { volume, kept });
        }
    }
    found.sort_by_key(|candidate| candidate.kept.deleted_s);
    found
}

/// A volume expires only when the monotonic clock agrees with the wall clock.
struct Countdown {
    started: Instant,
    length: Duration,
}

impl Countdown {
    fn start(kept: &Kept, now_s: u64) -> Self {
        let left_s = kept.expires_s().saturating_sub(now_s).max(CLOCK_GRACE_S);
        Self { started: Instant::now(), length: Duration::from_secs(left_s.min(kept.keep_s)) }
    }

    fn has_ended(&self, kept: &Kept, now_s: u64) -> bool {
        now_s >= kept.expires_s() && self.started.elapsed() >= self.length
    }
}

/// A period in which a pool was short of space and freed nothing.
struct Shortage {
    since: Instant,
    deleted_bytes: u64,
}

impl Shortage {
    /// Returns whether waiting will not end it.
    fn observe(&mut self, status: &PoolStatus) -> bool {
        if status.deleted_bytes < self.deleted_bytes {
            self.since = Instant::now();
        }
        self.deleted_bytes = status.deleted_bytes;
        let wait = if status.deleted_bytes > margin(status) { FREEING_TIMEOUT } else { SETTLE };
        self.since.elapsed() >= wait
    }
}

#[derive(Default)]
struct Keeper {
    /// By volume and time of deletion.
    countdowns: HashMap<(String, u64), Countdown>,
    /// By pool.
    shortages: HashMap<String, Shortage>,
}

impl Keeper {
    async fn expire(&mut self, candidates: &[Candidate], context: &Context) {
        let now_s = u64::try_from(Timestamp::now().as_second()).unwrap_or(0);
        let mut before = std::mem::take(&mut self.countdowns);
        for Candidate { volume, kept } in candidates {
            let key = (volume.name_any(), kept.deleted_s);
            let countdown = before.remove(&key).unwrap_or_else(|| Countdown::start(kept, now_s));
            if countdown.has_ended(kept, now_s) && release(volume, kept, context).await {
                self.shortages.clear();
                let note = format!("PVC {} can no longer be undeleted", claim_of(kept));
                context.publish_event(&**volume, false, "KeptVolumeExpired", &note).await;
            }
            self.countdowns.insert(key, countdown);
        }
    }

    /// Deletes at most one replica, or one volume if no other pool can keep it.
    async fn relieve(&mut self, candidates: &[Candidate], context: &Context) {
        let mut before = std::mem::take(&mut self.shortages);
        if candidates.is_empty() {
            return;
        }
        for pool in context.pools.state() {
            let name = pool.name_any();
            let Some(seen) = context.observations.fresh(&name) else { continue };
            if !is_short(&name, context) || awaits_deletion(&pool, context) {
                continue;
            }
            let mut shortage = before.remove(&name).unwrap_or(Shortage { since: Instant::now(), deleted_bytes: 0 });
            let is_lasting = shortage.observe(&seen.status);
            self.shortages.insert(name.clone(), shortage);
            if !is_lasting {
                continue;
            }
            let oldest = candidates
                .iter()
                .find(|one| !one.kept.yielded.contains(&name) && frees_space(&one.volume, &name, context));
            let Some(Candidate { volume, kept }) = oldest else { continue };
            // Its other pools gain space too, and a request that failed may have taken effect.
            self.shortages.clear();
            let holders = context.replicas_of(&volume.name_any());
            let mut others = holders.iter().map(|replica| &replica.summary).filter(|one| !one.is_witness);
            if others.any(|other| !kept.yielded.contains(&other.pool) && !is_short(&other.pool, context)) {
                yield_replica(volume, kept, &pool, context).await;
            } else if release(volume, kept, context).await {
                let (volume, claim) = (volume.name_any(), claim_of(kept));
                let note = format!("deleted the kept volume {volume} of PVC {claim}: pool {name} is short of space");
                context.publish_event(&*pool, true, "KeptVolumeYielded", &note).await;
            }
            return;
        }
    }
}

fn is_short(pool: &str, context: &Context) -> bool {
    let writable = context.observations.report(pool).and_then(|report| report.writable_bytes);
    let seen = context.observations.fresh(pool);
    seen.is_some_and(|seen| seen.status.read_only || writable.is_some_and(|bytes| bytes <= margin(&seen.status)))
}

/// Has the volume's controller remove the replica in `pool`, after an audit and without a replacement.
async fn yield_replica(volume: &CStorVolume, kept: &Kept, pool: &CStorPool, context: &Context) {
    let (name, mut kept) = (volume.name_any(), kept.clone());
    kept.yielded.push(pool.name_any());
    let metadata =
        json!({ "resourceVersion": volume.resource_version(), "annotations": { KEPT: json!(kept).to_string() } });
    match api::merge(&context.own::<CStorVolume>(), &name, &json!({ "metadata": metadata })).await {
        Ok(()) => {
            let note = format!("the kept volume {name} of PVC {} gives up its replica in this pool", claim_of(&kept));
            context.publish_event(pool, true, "KeptVolumeYielded", &note).await;
        }
        Err(error) => tracing::info!(volume = name, %error, "cannot shrink a kept volume; will check it again"),
    }
}

fn margin(status: &PoolStatus) -> u64 {
    status.capacity_bytes / 100 * SHORT_PERCENT
}

fn claim_of(kept: &Kept) -> String {
    format!("{}/{}", kept.claim.namespace().unwrap_or_default(), kept.claim.name_any())
}

fn replica_in(pool: &str, volume: &CStorVolume, context: &Context) -> Option<ReplicaStatus> {
    context.observations.replica(pool, volume_id(volume)?).filter(|held| !ReplicaId(held.replica).is_witness())
}

/// Whether the pool still holds a replica that is about to be deleted.
fn awaits_deletion(pool: &CStorPool, context: &Context) -> bool {
    let is_leaving = |volume: &Arc<CStorVolume>| {
        // Without a quorum, a replica that has yielded stays.
        let is_served = volume.status.as_ref().is_some_and(|status| ["Healthy", "Degraded"].contains(&&*status.phase));
        let has_yielded = is_served && yielded(volume).contains(&pool.name_any());
        (volume.metadata.deletion_timestamp.is_some() || has_yielded)
            && replica_in(&pool.name_any(), volume, context).is_some()
    };
    pending_deletions(pool).iter().any(|pending| !pending.unused) || context.volumes.state().iter().any(is_leaving)
}

/// Snapshots and clones would go on holding the volume's blocks.
fn frees_space(volume: &CStorVolume, pool: &str, context: &Context) -> bool {
    let Some(replica) = replica_in(pool, volume, context) else { return false };
    let origin_of = |clone: &CStorVolume| Origin::read(clone).ok().flatten().map(|origin| origin.volume);
    let is_its_clone =
        |other: &Arc<CStorVolume>| origin_of(other) == volume_id(volume) && replica_in(pool, other, context).is_some();
    // A clone without blocks of its own holds those of its origin.
    let holds_blocks = replica.allocated_bytes > 0 || replica.snapshot_bytes > 0 || origin_of(volume).is_some();
    holds_blocks && !has_snapshots(volume) && !context.volumes.state().iter().any(is_its_clone)
}

/// Also true if the record is malformed.
fn has_snapshots(volume: &CStorVolume) -> bool {
    usage::snapshots(volume).is_none_or(|snapshots| !snapshots.is_empty())
}

/// Deletes the volume, or leaves that to the deletion of its last VolumeSnapshot. Returns whether it succeeded.
async fn release(volume: &CStorVolume, kept: &Kept, context: &Context) -> bool {
    let volumes: Api<CStorVolume> = api::namespaced(&context.client, &context.options.namespace);
    let (name, resource_version) = (volume.name_any(), volume.resource_version());
    let result = if has_snapshots(volume) {
        let patch = json!({ "metadata": { "resourceVersion": resource_version, "annotations": { KEPT: null } } });
        api::merge(&volumes, &name, &patch).await
    } else {
        let annotations = json!({ KEEPING_ENDED: kept.deleted_s.to_string() });
        let patch = json!({ "metadata": { "resourceVersion": resource_version, "annotations": annotations } });
        let delete = async {
            let ended = volumes.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await?;
            let unchanged = Preconditions { uid: volume.uid(), resource_version: ended.resource_version() };
            volumes.delete(&name, &DeleteParams::default().preconditions(unchanged)).await.map(drop)
        };
        delete.await
    };
    if let Err(error) = &result {
        tracing::info!(volume = name, %error, "cannot release a kept volume; will check it again");
    }
    result.is_ok()
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_jumps_forward_expires_nothing_at_once() {
        const DAY: u64 = 86_400;
        let mut kept = Kept::default();
        kept.keep_s = DAY;
        let (running, restarted) = (Countdown::start(&kept, 0), Countdown::start(&kept, 9 * DAY));
        assert!(!restarted.has_ended(&kept, 9 * DAY));
        advance(Duration::from_secs(DAY - 1)).await;
        assert!(!running.has_ended(&kept, 9 * DAY) && !restarted.has_ended(&kept, DAY - 1));
        advance(Duration::from_secs(1)).await;
        assert!(running.has_ended(&kept, DAY));
    }

    #[tokio::test(start_paused = true)]
    async fn a_shortage_does_not_count_while_blocks_are_being_freed() {
        let mut shortage = Shortage { since: Instant::now(), deleted_bytes: 0 };
        for (deleted_bytes, is_lasting) in [(500, false), (500, false), (10, false), (0, false), (0, true)] {
            advance(SETTLE).await;
            let status = PoolStatus { capacity_bytes: 1000, deleted_bytes, ..PoolStatus::default() };
            assert_eq!(shortage.observe(&status), is_lasting);
        }
    }
}
