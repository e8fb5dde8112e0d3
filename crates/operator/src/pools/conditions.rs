//! Builds the conditions of a CStorPool: readiness, schedulability, faults and orphaned replicas.
//!
//! A replica whose volume has no CStorVolume is never deleted automatically. The object may be
//! missing because an old etcd backup was restored, and the replica may be the only copy. A
//! condition reports the replica, with the command that deletes it.

use std::collections::BTreeSet;

use ballast_api::control::PoolStatus;
use ballast_api::k8s::conditions::{CLOCK_SKEW, IMPAIRED, READ_ONLY, SLOW, problem};
use ballast_api::k8s::pool::CStorPoolStatus;
use ballast_api::k8s::{CStorPool, Condition, labels};
use ballast_api::rewind::MAX_CLOCK_OFFSET_MS;
use ballast_api::{Cause, VolumeId};
use kube::ResourceExt as _;

use crate::context::{Orphans, is_draining, is_unschedulable};
use crate::observe::{Observation, STALE};
use crate::pending_deletion::pending_deletions;

/// The maximum number of volumes listed in a condition's message.
const MAX_LISTED_VOLUMES: usize = 5;

/// The conditions of a pool whose new status is `status`. `response` is `None` if the pool is not
/// responding. `known` holds the ids of its volumes that have a CStorVolume.
pub(crate) fn conditions(
    pool: &CStorPool,
    status: &CStorPoolStatus,
    response: Option<&PoolStatus>,
    known: &BTreeSet<VolumeId>,
    orphans: &Orphans,
    now: fn() -> String,
) -> Vec<Condition> {
    let old = pool.status.as_ref().map(|status| status.conditions.clone()).unwrap_or_default();
    let mut new =
        vec![Condition::ready(&status.phase, &["Healthy", "Degraded"], &status.message), schedulable(pool, response)];
    match response {
        Some(response) => {
            new.extend(orphaned(pool, response, known, orphans));
            let filling = response.filling && !response.read_only;
            new.extend(filling.then(|| problem(NEARLY_FULL, Cause::Filling, FILLING)));
            new.extend(problems(response, &status.message));
        }
        // Keep these conditions during an outage: they describe the disks, not the process.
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

/// `None` if a clock that is `offset_ms` ahead of its peers' is close enough.
pub(crate) fn clock_skew(pool: &CStorPool, offset_ms: i64, now: fn() -> String) -> Option<Condition> {
    if offset_ms.unsigned_abs() <= MAX_CLOCK_OFFSET_MS {
        return None;
    }
    let seconds = (offset_ms.unsigned_abs() + 500) / 1000;
    let direction = if offset_ms > 0 { "ahead of" } else { "behind" };
    let message = format!("the clock of node {} is {seconds} s {direction} its peers; check NTP", pool.spec.host_name);
    let old = pool.status.as_ref().map_or(&[][..], |status| &status.conditions);
    Some(problem(CLOCK_SKEW, Cause::ClockWrong, message).keep_time(old, now))
}

/// The message of the NearlyFull condition, if `new` has that condition and `old` does not.
pub(crate) fn nearly_full_warning<'a>(old: &CStorPoolStatus, new: &'a CStorPoolStatus) -> Option<&'a str> {
    let condition = |status: &'_ CStorPoolStatus| status.conditions.iter().position(|found| found.type_ == NEARLY_FULL);
    condition(new).filter(|_| condition(old).is_none()).map(|at| new.conditions[at].message.as_str())
}

fn schedulable(pool: &CStorPool, response: Option<&PoolStatus>) -> Condition {
    let condition = |status, reason, message: String| Condition::new("Schedulable", status, reason, message);
    if !is_unschedulable(pool) {
        return condition("True", "Open", String::new());
    }
    if !is_draining(pool) {
        let undo = format!("kubectl annotate csp {} {}-", pool.name_any(), labels::CORDON);
        return condition(
            "False",
            "Cordoned",
            format!("no new replicas are placed in this pool; to undo, run `{undo}`"),
        );
    }
    match response.map(|response| response.replicas.len()) {
        Some(0) => {
            condition("False", "Drained", String::from("the pool is empty; it can be deleted and its node removed"))
        }
        Some(left) => condition("False", "Draining", format!("{left} replicas have yet to move to other pools")),
        None => condition(
            "False",
            "Draining",
            String::from("the pool is not responding, so the number of remaining replicas is unknown"),
        ),
    }
}

/// Whether the pool last reported a replica that is not marked for deletion. Call this when no
/// CStorVolumeReplica refers to the pool, so that any such replica is orphaned.
pub(crate) fn holds_orphaned_data(pool: &CStorPool, observation: &Observation) -> bool {
    let deletions = pending_deletions(pool);
    // If a responsive pool still has a replica whose deletion is conditional on being unused, that
    // replica holds data. An unresponsive pool has not received the deletion request.
    let is_responsive = observation.at.elapsed() < STALE;
    let will_be_deleted =
        |volume| deletions.iter().any(|pending| pending.volume == volume && !(pending.unused && is_responsive));
    let held = observation.status.replicas.iter().filter_map(|replica| VolumeId::from_slice(&replica.volume).ok());
    held.into_iter().any(|volume| !will_be_deleted(volume))
}

fn orphaned(
    pool: &CStorPool,
    response: &PoolStatus,
    known: &BTreeSet<VolumeId>,
    orphans: &Orphans,
) -> Option<Condition> {
    let deletions: BTreeSet<VolumeId> = pending_deletions(pool).into_iter().map(|pending| pending.volume).collect();
    let held_volumes = response.replicas.iter().filter_map(|replica| VolumeId::from_slice(&replica.volume).ok());
    let unknown = held_volumes.filter(|volume| !known.contains(volume) && !deletions.contains(volume)).collect();
    let orphan_ids = orphans.past_grace_period(&pool.name_any(), &unknown);
    let first = orphan_ids.first()?;
    let describe = |id: &VolumeId| {
        let replica = response.replicas.iter().find(|replica| replica.volume == id.to_bytes())?;
        Some(format!("{id} ({}, {} bytes)", replica.name, ballast_api::BlockCount(replica.blocks).bytes()))
    };
    let listed: Vec<String> = orphan_ids.iter().take(MAX_LISTED_VOLUMES).filter_map(describe).collect();
    let message = format!(
        "{} replicas belong to volumes that have no CStorVolume: {}{}. To recover them, run `kubectl ballast \
         adopt`. To delete a replica permanently, run `kubectl \
         annotate csp {} {}{first}=true`",
        orphan_ids.len(),
        listed.join(", "),
        if orphan_ids.len() > MAX_LISTED_VOLUMES { ", ..." } else { "" },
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

    fn conditions_of(
        pool: &CStorPool,
        response: Option<&PoolStatus>,
        known: &[VolumeId],
        orphans: &Orphans,
    ) -> Vec<Condition> {
        let status = CStorPoolStatus { phase: String::from("Healthy"), ..CStorPoolStatus::default() };
        conditions(pool, &status, response, &known.iter().copied().collect(), orphans, || String::from("T"))
    }

    fn reasons(conditions: &[Condition]) -> Vec<&str> {
        conditions
            .iter()
            .filter(|condition| condition.type_ != "Ready")
            .map(|condition| condition.reason.as_str())
            .collect()
    }

    #[tokio::test(start_paused = true)]
    async fn the_schedulable_condition_follows_the_cordon_and_drain_annotations() {
        let (mut pool, orphans) = (CStorPool::new("p", CStorPoolSpec::default()), Orphans::default());
        assert_eq!(reasons(&conditions_of(&pool, None, &[], &orphans)), ["Open"]);
        pool.annotations_mut().insert(labels::CORDON.to_owned(), String::from("true"));
        let cordoned = conditions_of(&pool, None, &[], &orphans);
        assert_eq!(reasons(&cordoned), ["Cordoned"]);
        assert!(cordoned[1].message.contains("kubectl annotate csp p openebs.io/cordon-"), "{}", cordoned[1].message);
        pool.annotations_mut().insert(labels::DRAIN.to_owned(), String::from("true"));
        let full = PoolStatus { replicas: vec![ReplicaStatus::default()], ..PoolStatus::default() };
        assert_eq!(reasons(&conditions_of(&pool, Some(&full), &[], &orphans)), ["Draining"]);
        assert_eq!(reasons(&conditions_of(&pool, Some(&PoolStatus::default()), &[], &orphans)), ["Drained"]);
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
        let conditions = conditions_of(&pool, Some(&status), &[], &orphans);
        assert_eq!(reasons(&conditions), ["Open", "DeviceUnhealthy", "PoolFull", "SlowWrites"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_nearly_full_pool_warns_only_once() {
        let (mut pool, orphans) = (CStorPool::new("p", CStorPoolSpec::default()), Orphans::default());
        let mut after = |response: Option<PoolStatus>| {
            let old = pool.status.clone().unwrap_or_default();
            let conditions = conditions_of(&pool, response.as_ref(), &[], &orphans);
            let new = CStorPoolStatus { conditions, ..CStorPoolStatus::default() };
            let warning = nearly_full_warning(&old, &new).map(str::to_owned);
            pool.status = Some(new);
            warning
        };
        let filling = |filling, read_only| Some(PoolStatus { filling, read_only, ..PoolStatus::default() });
        assert_eq!(after(filling(false, false)), None);
        assert!(after(filling(true, false)).unwrap().contains("roThresholdLimit"));
        assert_eq!([None, filling(true, false)].map(&mut after), [None, None]);
        // A read-only pool gets the ReadOnly event instead.
        assert_eq!(after(filling(true, true)), None);
    }

    #[tokio::test(start_paused = true)]
    async fn replicas_count_as_orphaned_data_unless_marked_for_deletion() {
        let volumes = [1, 2].map(|byte| VolumeId::from_bytes([byte; 16]));
        let replica = |id: VolumeId| ReplicaStatus { volume: id.to_bytes(), ..ReplicaStatus::default() };
        let status = PoolStatus { replicas: volumes.map(replica).to_vec(), ..PoolStatus::default() };
        let observation = Observation { id: PoolId::from_bytes([9; 16]), status: Arc::new(status), at: Instant::now() };
        let mut pool = CStorPool::new("p", CStorPoolSpec::default());
        assert!(holds_orphaned_data(&pool, &observation));
        let mut mark_for_deletion = |id: VolumeId, value: &str| {
            pool.annotations_mut().insert(format!("{}{id}", labels::PENDING_DELETION), value.to_owned());
            holds_orphaned_data(&pool, &observation)
        };
        assert!(mark_for_deletion(volumes[0], "true"));
        assert!(mark_for_deletion(volumes[1], "unused"), "a replica that survives a conditional deletion holds data");
        assert!(!mark_for_deletion(volumes[1], "true"));
        assert!(mark_for_deletion(volumes[1], "unused"));
        tokio::time::advance(STALE).await;
        assert!(!holds_orphaned_data(&pool, &observation), "an unresponsive pool has not received the deletion");
    }

    #[tokio::test(start_paused = true)]
    async fn a_replica_without_a_volume_is_reported_after_the_grace_period() {
        let (mut pool, orphans) = (CStorPool::new("p", CStorPoolSpec::default()), Orphans::default());
        let volumes = [1, 2].map(|byte| VolumeId::from_bytes([byte; 16]));
        let replica = |id: VolumeId| ReplicaStatus { volume: id.to_bytes(), ..ReplicaStatus::default() };
        let response = PoolStatus { replicas: volumes.map(replica).to_vec(), ..PoolStatus::default() };
        assert_eq!(reasons(&conditions_of(&pool, Some(&response), &volumes[..1], &orphans)), ["Open"]);
        tokio::time::advance(Orphans::GRACE).await;
        let reported = conditions_of(&pool, Some(&response), &volumes[..1], &orphans);
        assert_eq!(reasons(&reported), ["Open", "NoVolume"]);
        assert!(
            reported[2].message.contains(&format!("deletion.openebs.io/{}=true", volumes[1])),
            "{}",
            reported[2].message
        );
        // The condition and its transition time persist while the pool is unresponsive.
        pool.status = Some(CStorPoolStatus { conditions: reported.clone(), ..CStorPoolStatus::default() });
        assert_eq!(conditions_of(&pool, None, &[], &orphans), reported);
        // A restored CStorVolume or a pending deletion clears the condition and restarts the grace
        // period.
        assert_eq!(reasons(&conditions_of(&pool, Some(&response), &volumes, &orphans)), ["Open"]);
        assert_eq!(reasons(&conditions_of(&pool, Some(&response), &volumes[..1], &orphans)), ["Open"]);
        tokio::time::advance(Orphans::GRACE).await;
        pool.annotations_mut().insert(format!("{}{}", labels::PENDING_DELETION, volumes[1]), String::from("true"));
        assert_eq!(reasons(&conditions_of(&pool, Some(&response), &volumes[..1], &orphans)), ["Open"]);
    }
}
