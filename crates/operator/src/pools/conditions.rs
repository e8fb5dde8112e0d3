//! What else there is to say about a pool than how it is: whether it takes replicas, and which of those it has nobody knows.
//!
//! A replica whose volume has no object is never deleted here: the objects may be missing because somebody restored an old
//! state of the cluster, and the replica may be the only copy. It is told, with the command that deletes it.

use std::collections::BTreeSet;

use ballast_api::control::PoolStatus;
use ballast_api::k8s::conditions::{IMPAIRED, READ_ONLY, SLOW, problem};
use ballast_api::k8s::pool::CStorPoolStatus;
use ballast_api::k8s::{CStorPool, Condition, labels};
use ballast_api::{Cause, VolumeId};
use kube::ResourceExt as _;

use crate::context::{Orphans, is_closed, is_draining};
use crate::observe::{Heard, STALE};
use crate::pending_deletion::pending_deletions;

/// Volumes that are named in a message; a status is no list.
const NAMED: usize = 5;

/// The conditions of a pool whose new status is `status`. `answer` is what it said last, if it answers; `known` are the volumes
/// that have objects.
pub(crate) fn conditions(
    pool: &CStorPool,
    status: &CStorPoolStatus,
    answer: Option<&PoolStatus>,
    known: &BTreeSet<VolumeId>,
    orphans: &Orphans,
    now: fn() -> String,
) -> Vec<Condition> {
    let old = pool.status.as_ref().map(|status| status.conditions.clone()).unwrap_or_default();
    let mut new =
        vec![Condition::ready(&status.phase, &["Healthy", "Degraded"], &status.message), schedulable(pool, answer)];
    match answer {
        Some(answer) => {
            new.extend(orphaned(pool, answer, known, orphans));
            let filling = answer.filling && !answer.read_only;
            new.extend(filling.then(|| problem(NEARLY_FULL, Cause::Filling, FILLING)));
            new.extend(problems(answer, &status.message));
        }
        // Not known now: what was known stays, it is about the disk and not about the process.
        None => new.extend(old.iter().filter(|old| [ORPHANED, NEARLY_FULL].contains(&old.type_.as_str())).cloned()),
    }
    new.into_iter().map(|condition| condition.keep_time(&old, now)).collect()
}

const ORPHANED: &str = "OrphanedReplicas";
const NEARLY_FULL: &str = "NearlyFull";
/// The text for [`Cause::PoolFull`], in a pool's condition and event.
pub(super) const FULL: &str = "pool usage exceeds spec.poolSpec.roThresholdLimit, or metadata space is exhausted; \
    reads continue, but new writes are refused until you delete data or snapshots, or add a device";
const FILLING: &str = "the pool's volumes will refuse new writes when usage exceeds \
    spec.poolSpec.roThresholdLimit; delete data or snapshots, or add a device";

/// The most serious cause of each kind in the pool's status.
fn problems(pool: &PoolStatus, message: &str) -> impl Iterator<Item = Condition> {
    let causes = Cause::of_pool(pool);
    let first = |is_kind: fn(Cause) -> bool| causes.iter().copied().find(|cause| is_kind(*cause));
    let impaired = first(|cause| matches!(cause, Cause::DuplicatePool | Cause::DeviceUnhealthy | Cause::ReplicaFailed));
    let found = [
        impaired.map(|cause| problem(IMPAIRED, cause, message)),
        first(|cause| cause == Cause::PoolFull).map(|cause| problem(READ_ONLY, cause, FULL)),
        first(Cause::is_slowness).map(|cause| problem(SLOW, cause, message)),
    ];
    found.into_iter().flatten()
}

/// What to say when the pool has begun to be nearly full.
pub(crate) fn begins_to_fill<'a>(old: &CStorPoolStatus, new: &'a CStorPoolStatus) -> Option<&'a str> {
    let condition = |status: &'_ CStorPoolStatus| status.conditions.iter().position(|one| one.type_ == NEARLY_FULL);
    condition(new).filter(|_| condition(old).is_none()).map(|at| new.conditions[at].message.as_str())
}

fn schedulable(pool: &CStorPool, answer: Option<&PoolStatus>) -> Condition {
    let say = |status, reason, message: String| Condition::new("Schedulable", status, reason, message);
    if !is_closed(pool) {
        return say("True", "Open", String::new());
    }
    if !is_draining(pool) {
        let undo = format!("kubectl annotate csp {} {}-", pool.name_any(), labels::CORDON);
        return say("False", "Cordoned", format!("no new replicas are placed in this pool; to undo, run `{undo}`"));
    }
    match answer.map(|answer| answer.replicas.len()) {
        Some(0) => say("False", "Drained", String::from("the pool is empty; it can be deleted and its node removed")),
        Some(left) => say("False", "Draining", format!("{left} replicas remain and are being moved to other pools")),
        None => say(
            "False",
            "Draining",
            String::from("the pool is not responding, so the number of remaining replicas is unknown"),
        ),
    }
}

/// Whether a pool holds data that would be lost with it although no object tells of it, by what it said last.
pub(crate) fn holds_unknown(pool: &CStorPool, heard: &Heard) -> bool {
    let doomed = pending_deletions(pool);
    // One that was to go only if it held nothing, and is still there, holds something. While the pool is silent it was not asked to.
    let still_there = heard.at.elapsed() < STALE;
    let goes = |volume| doomed.iter().any(|pending| pending.volume == volume && !(pending.unused && still_there));
    let held = heard.status.replicas.iter().filter_map(|replica| VolumeId::from_slice(&replica.volume).ok());
    held.into_iter().any(|volume| !goes(volume))
}

fn orphaned(pool: &CStorPool, answer: &PoolStatus, known: &BTreeSet<VolumeId>, orphans: &Orphans) -> Option<Condition> {
    let doomed: BTreeSet<VolumeId> = pending_deletions(pool).into_iter().map(|pending| pending.volume).collect();
    let here = answer.replicas.iter().filter_map(|replica| VolumeId::from_slice(&replica.volume).ok());
    let unknown = here.filter(|volume| !known.contains(volume) && !doomed.contains(volume)).collect();
    let lasting = orphans.lasting(&pool.name_any(), &unknown);
    let first = lasting.first()?;
    let describe = |id: &VolumeId| {
        let replica = answer.replicas.iter().find(|replica| replica.volume == id.to_bytes())?;
        Some(format!("{id} ({}, {} bytes)", replica.name, ballast_api::BlockCount(replica.blocks).bytes()))
    };
    let named: Vec<String> = lasting.iter().take(NAMED).filter_map(describe).collect();
    let message = format!(
        "{} replicas belong to volumes that have no CStorVolume: {}{}. To recover one, create a CStorVolume \
         of that name with the annotation openebs.io/adopt=ID. To delete its data permanently, run `kubectl \
         annotate csp {} {}{first}=true`",
        lasting.len(),
        named.join(", "),
        if lasting.len() > NAMED { ", ..." } else { "" },
        pool.name_any(),
        labels::PENDING_DELETION,
    );
    Some(Condition::new(ORPHANED, "True", "NoVolume", message))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ballast_api::PoolId;
    use ballast_api::control::ReplicaStatus;
    use ballast_api::k8s::pool::CStorPoolSpec;
    use tokio::time::Instant;

    use super::*;

    fn of(pool: &CStorPool, answer: Option<&PoolStatus>, known: &[VolumeId], orphans: &Orphans) -> Vec<Condition> {
        let status = CStorPoolStatus { phase: String::from("Healthy"), ..CStorPoolStatus::default() };
        conditions(pool, &status, answer, &known.iter().copied().collect(), orphans, || String::from("T"))
    }

    fn reasons(conditions: &[Condition]) -> Vec<&str> {
        conditions
            .iter()
            .filter(|condition| condition.type_ != "Ready")
            .map(|condition| condition.reason.as_str())
            .collect()
    }

    #[tokio::test(start_paused = true)]
    async fn cordoned_drained_and_open() {
        let (mut pool, orphans) = (CStorPool::new("p", CStorPoolSpec::default()), Orphans::default());
        assert_eq!(reasons(&of(&pool, None, &[], &orphans)), ["Open"]);
        pool.annotations_mut().insert(labels::CORDON.to_owned(), String::from("true"));
        let cordoned = of(&pool, None, &[], &orphans);
        assert_eq!(reasons(&cordoned), ["Cordoned"]);
        assert!(cordoned[1].message.contains("kubectl annotate csp p openebs.io/cordon-"), "{}", cordoned[1].message);
        pool.annotations_mut().insert(labels::DRAIN.to_owned(), String::from("true"));
        let full = PoolStatus { replicas: vec![ReplicaStatus::default()], ..PoolStatus::default() };
        assert_eq!(reasons(&of(&pool, Some(&full), &[], &orphans)), ["Draining"]);
        assert_eq!(reasons(&of(&pool, Some(&PoolStatus::default()), &[], &orphans)), ["Drained"]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_causes_in_a_pools_status_become_reasons() {
        let (pool, orphans) = (CStorPool::new("p", CStorPoolSpec::default()), Orphans::default());
        let status = PoolStatus {
            devices: vec![ballast_api::control::DeviceStatus::default()],
            read_only: true,
            slow: ballast_api::control::Slowness::Writes.into(),
            ..PoolStatus::default()
        };
        let conditions = of(&pool, Some(&status), &[], &orphans);
        assert_eq!(reasons(&conditions), ["Open", "DeviceUnhealthy", "PoolFull", "SlowWrites"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pool_that_is_nearly_full_says_so_once() {
        let (mut pool, orphans) = (CStorPool::new("p", CStorPoolSpec::default()), Orphans::default());
        let mut after = |answer: Option<PoolStatus>| {
            let old = pool.status.clone().unwrap_or_default();
            let conditions = of(&pool, answer.as_ref(), &[], &orphans);
            let new = CStorPoolStatus { conditions, ..CStorPoolStatus::default() };
            let told = begins_to_fill(&old, &new).map(str::to_owned);
            pool.status = Some(new);
            told
        };
        let filling = |filling, read_only| Some(PoolStatus { filling, read_only, ..PoolStatus::default() });
        assert_eq!(after(filling(false, false)), None);
        assert!(after(filling(true, false)).unwrap().contains("roThresholdLimit"));
        assert_eq!([None, filling(true, false)].map(&mut after), [None, None]);
        // Then there is another event.
        assert_eq!(after(filling(true, true)), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pool_is_not_wiped_with_data_that_no_object_tells_of() {
        let volumes = [1, 2].map(|byte| VolumeId::from_bytes([byte; 16]));
        let replica = |id: VolumeId| ReplicaStatus { volume: id.to_bytes(), ..ReplicaStatus::default() };
        let status = PoolStatus { replicas: volumes.map(replica).to_vec(), ..PoolStatus::default() };
        let heard = Heard { id: PoolId::from_bytes([9; 16]), status: Arc::new(status), at: Instant::now() };
        let mut pool = CStorPool::new("p", CStorPoolSpec::default());
        assert!(holds_unknown(&pool, &heard));
        let mut doom = |id: VolumeId, how: &str| {
            pool.annotations_mut().insert(format!("{}{id}", labels::PENDING_DELETION), how.to_owned());
            holds_unknown(&pool, &heard)
        };
        assert!(doom(volumes[0], "true"));
        assert!(doom(volumes[1], "unused"), "it is still there, so it is used");
        assert!(!doom(volumes[1], "true"));
        assert!(doom(volumes[1], "unused"));
        tokio::time::advance(STALE).await;
        assert!(!holds_unknown(&pool, &heard), "it was not asked to delete it");
    }

    #[tokio::test(start_paused = true)]
    async fn a_replica_without_a_volume_is_told_when_it_lasts() {
        let (mut pool, orphans) = (CStorPool::new("p", CStorPoolSpec::default()), Orphans::default());
        let volumes = [1, 2].map(|byte| VolumeId::from_bytes([byte; 16]));
        let replica = |id: VolumeId| ReplicaStatus { volume: id.to_bytes(), ..ReplicaStatus::default() };
        let answer = PoolStatus { replicas: volumes.map(replica).to_vec(), ..PoolStatus::default() };
        assert_eq!(reasons(&of(&pool, Some(&answer), &volumes[..1], &orphans)), ["Open"]);
        tokio::time::advance(Orphans::GRACE).await;
        let told = of(&pool, Some(&answer), &volumes[..1], &orphans);
        assert_eq!(reasons(&told), ["Open", "NoVolume"]);
        assert!(told[2].message.contains(&format!("deletion.openebs.io/{}=true", volumes[1])), "{}", told[2].message);
        // It stays told while the pool is away, and the time is that of the first time.
        pool.status = Some(CStorPoolStatus { conditions: told.clone(), ..CStorPoolStatus::default() });
        assert_eq!(of(&pool, None, &[], &orphans), told);
        // An object that is back, or the wish to delete it, ends it; and the time begins anew.
        assert_eq!(reasons(&of(&pool, Some(&answer), &volumes, &orphans)), ["Open"]);
        assert_eq!(reasons(&of(&pool, Some(&answer), &volumes[..1], &orphans)), ["Open"]);
        tokio::time::advance(Orphans::GRACE).await;
        pool.annotations_mut().insert(format!("{}{}", labels::PENDING_DELETION, volumes[1]), String::from("true"));
        assert_eq!(reasons(&of(&pool, Some(&answer), &volumes[..1], &orphans)), ["Open"]);
    }
}
