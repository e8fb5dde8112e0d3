//! Renders the [`Verdict`] on a volume as the status of its CStorVolume and its CStorVolumeReplicas. No I/O.
//!
//! A status is either current or Unknown. The last report of an unresponsive pool is never
//! presented as current.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_api::findings::{self, Finding};
use ballast_api::health::{Progress, Redundancy, ReplicaHealth};
use ballast_api::k8s::conditions::{DAMAGED, IMPAIRED, MISPLACED, READ_ONLY, SLOW, UNAVAILABLE, problem};
use ballast_api::k8s::records::ADOPT;
use ballast_api::k8s::replica::{CStorVolumeReplicaStatus, RebuildProgress, ReplicaCapacity};
use ballast_api::k8s::volume::{CStorVolumeStatus, ReplicaStatus};
use ballast_api::k8s::{CStorVolume, Condition, labels};
use ballast_api::{BLOCK_SIZE, Cause, ReplicaRole, control, size};
use ballast_planner::internal::verdict::{self, Hold, Observed, Phase, Service, Stage, Verdict, judge};
use ballast_planner::layout::Violation;
use ballast_planner::step::Plan;
use ballast_planner::view::{Group, Replica, State, Target, View};
use kube::ResourceExt as _;

use super::capacity::in_blocks;
use super::{hold, members};

/// The type of the condition that names the replicas which a salvage has left behind.
const KEPT_REPLICAS: &str = "KeptReplicas";

/// The volume's new status. `formed` and `lastReplicaID` are copied from `old`; the controller
/// writes them separately.
pub fn volume_status(
    volume: &CStorVolume,
    old: &CStorVolumeStatus,
    view: &View,
    plan: &Plan,
    now: &dyn Fn() -> String,
    minute: &dyn Fn() -> String,
) -> CStorVolumeStatus {
    let verdict = verdict_on(volume, old, view, &[], hold::recorded(volume));
    render(volume, old, view, (&verdict, plan.waiting.as_slice()), now, minute)
}

/// Presents a volume to [`judge`].
pub(super) fn verdict_on(
    volume: &CStorVolume,
    old: &CStorVolumeStatus,
    view: &View,
    found: &[(String, control::ReplicaStatus)],
    hold: Option<Hold>,
) -> Verdict {
    let stage = match old.phase.as_str() {
        _ if !old.formed => Stage::Forming,
        // An adopted volume has data from before its object.
        "" | "Init" if old.epoch == 0 && !volume.annotations().contains_key(ADOPT) => Stage::New,
        "" | "Init" => Stage::Starting,
        _ => Stage::Running,
    };
    let target = match &view.target {
        Target::Serves => verdict::Target::Serving,
        // One late response does not end a volume's service, but neither does it begin it.
        Target::Late(_) if ["Healthy", "Degraded"].contains(&old.phase.as_str()) => verdict::Target::Serving,
        Target::Late(reason) | Target::Away(reason) => {
            let (namespace, name) = (volume.namespace().unwrap_or_default(), volume.name_any());
            // A pod that was refused does not exist; its ReplicaSet has the events.
            let pods = format!("replicasets,pods -l {}={name}", labels::PERSISTENT_VOLUME);
            let see = format!("See `kubectl -n {namespace} describe {pods}`");
            verdict::Target::Down(format!("the target is not serving: {reason}. {see}"))
        }
    };
    judge(&Observed { view, found, wanted: members::wanted(volume), stage, target, hold })
}

/// The status for a verdict, and for the controller's own notes.
pub(super) fn render(
    volume: &CStorVolume,
    old: &CStorVolumeStatus,
    view: &View,
    (verdict, notes): (&Verdict, &[String]),
    now: &dyn Fn() -> String,
    minute: &dyn Fn() -> String,
) -> CStorVolumeStatus {
    let phase = match verdict.phase() {
        Phase::Init => "Init",
        Phase::Healthy => "Healthy",
        Phase::Degraded => "Degraded",
        Phase::Offline => "Offline",
        Phase::Unknown => "Unknown",
    };
    let (message, group) = (verdict.message(notes), view.group.as_ref());
    let replica_statuses = view.replicas.iter().filter(|replica| !replica.is_witness()).map(|replica| ReplicaStatus {
        replica_id: replica.id.to_string(),
        mode: mode(replica, group).phase.to_owned(),
        checkpointed_io_seq: match &replica.state {
            State::Here { last_index, .. } => round_index(*last_index),
            _ => String::new(),
        },
        quorum: String::from(if group.is_some_and(|group| group.is_voter(replica.id)) { "1" } else { "0" }),
    });
    let conditions = conditions(verdict, phase, &message).into_iter();
    CStorVolumeStatus {
        conditions: conditions.map(|condition| condition.keep_time(&old.conditions, now)).collect(),
        phase: phase.to_owned(),
        capacity: capacity(volume, group, old),
        leader: group.map(|group| group.pool.clone()),
        epoch: group.map_or(old.epoch, |group| i64::try_from(group.epoch).unwrap_or(i64::MAX)),
        replica_statuses: replica_statuses.collect(),
        message,
        last_transition_time: if phase == old.phase { old.last_transition_time.clone() } else { Some(now()) },
        last_update_time: if group.is_some() { Some(minute()) } else { old.last_update_time.clone() },
        ..old.clone()
    }
}

fn conditions(verdict: &Verdict, phase: &str, message: &str) -> Vec<Condition> {
    let redundant = match (&verdict.shortage, verdict.redundancy.map(Redundancy::warning)) {
        (Some((cause, text)), _) => Condition::new("Redundant", "False", cause.as_str(), text),
        (None, Some(warning)) => Condition::new("Redundant", "True", "AllReplicasHealthy", warning.unwrap_or_default()),
        (None, None) => {
            let text = "replica health is unknown because the volume has no leader";
            Condition::new("Redundant", "Unknown", Cause::NoLeader.as_str(), text)
        }
    };
    let read_only = match (&verdict.refusal, verdict.service) {
        (Some(refusal), _) => problem(READ_ONLY, Cause::PoolFull, refusal),
        (None, Service::Available) => Condition::new(READ_ONLY, "False", "Writable", ""),
        (None, _) => Condition::new(READ_ONLY, "Unknown", phase, ""),
    };
    let mut all = vec![Condition::ready(phase, &["Healthy", "Degraded"], message), redundant, read_only];
    if let Service::Unavailable(cause) = verdict.service {
        all.push(problem(UNAVAILABLE, cause, message));
    }
    all.extend(verdict.kept.as_ref().map(|text| problem(KEPT_REPLICAS, Cause::ReplicaKept, text)));
    let (slow, damage): (Vec<Finding>, _) = verdict.findings.iter().cloned().partition(|one| one.cause().is_slowness());
    for (type_, findings) in [(DAMAGED, damage), (SLOW, slow)] {
        all.extend(
            findings.first().map(|first| problem(type_, first.cause(), findings::append(String::new(), &findings))),
        );
    }
    all
}

/// Adds the reason why the target's pod does not run to the conditions of the `new` status.
pub(crate) fn add_target_obstacle(
    new: &mut CStorVolumeStatus,
    old: &CStorVolumeStatus,
    cause: Cause,
    now: &dyn Fn() -> String,
) {
    new.conditions.push(problem(IMPAIRED, cause, "the target's pod does not run").keep_time(&old.conditions, now));
}

/// Adds a violation of the placement rules to the message and the conditions of the `new` status.
pub(crate) fn add_violation(
    new: &mut CStorVolumeStatus,
    old: &CStorVolumeStatus,
    violation: &Violation,
    now: &dyn Fn() -> String,
) {
    let (cause, kind) =
        if violation.required { (Cause::RuleViolated, "required") } else { (Cause::PoorlySpread, "preferred") };
    let text = format!("a {kind} placement rule is not met: pool {} {}", violation.pool, violation.obstacle);
    new.conditions.push(problem(MISPLACED, cause, &text).keep_time(&old.conditions, now));
    new.message = if new.message.is_empty() { text } else { format!("{}; {text}", new.message) };
}

/// The volume's current size, in the user's notation where possible.
fn capacity(volume: &CStorVolume, group: Option<&Group>, old: &CStorVolumeStatus) -> String {
    let is_fixed = |capacity: &String| !capacity.is_empty() && old.last_replica_id > 0;
    match group.map(|group| group.blocks) {
        Some(blocks) => [&volume.spec.capacity, &old.capacity]
            .into_iter()
            .find(|capacity| in_blocks(capacity).is_ok_and(|written| written == blocks))
            .cloned()
            .unwrap_or_else(|| blocks.saturating_mul(BLOCK_SIZE as u64).to_string()),
        None => Some(&old.capacity).filter(|capacity| is_fixed(capacity)).unwrap_or(&volume.spec.capacity).clone(),
    }
}

/// Rounds a log index down to three significant digits. Exact values would cause a status write
/// every few seconds for each busy volume.
fn round_index(index: u64) -> String {
    let unit = 10_u64.pow(index.checked_ilog10().unwrap_or(0).saturating_sub(2));
    (index / unit * unit).to_string()
}

/// The parts of a replica's status that derive from its state.
struct Mode {
    phase: &'static str,
    cause: Option<Cause>,
    message: String,
    progress: Option<Progress>,
}

fn mode(replica: &Replica, group: Option<&Group>) -> Mode {
    let plain = |phase, message: &str| Mode { phase, cause: None, message: message.to_owned(), progress: None };
    let impaired = |phase, cause, message: &str| Mode { cause: Some(cause), ..plain(phase, message) };
    let behind = |phase, health: ReplicaHealth| Mode {
        phase,
        cause: health.cause(),
        message: health.to_string(),
        progress: health.progress(),
    };
    match &replica.state {
        State::PoolGone => {
            impaired("Offline", Cause::PoolGone, "its pool was deleted; it will be rebuilt in another pool")
        }
        State::PoolReplaced => {
            let message = "its pool was recreated on other devices; it will be rebuilt with a new id";
            impaired("Offline", Cause::PoolReplaced, message)
        }
        State::Silent { since, error } => {
            let seconds = round_seconds(*since);
            let message =
                format!("its pool has not responded for {seconds} s ({error}); check the pool's pod and node");
            impaired("Unknown", Cause::PoolNotResponding, &message)
        }
        State::NotAsked => plain("Unknown", "its pool has not responded yet"),
        State::Absent if replica.made => {
            impaired("Error", Cause::ReplicaAbsent, "it is missing from its pool and will be rebuilt")
        }
        State::Absent => plain("Init", ""),
        State::Here { detail, .. } if replica.role() == Some(ReplicaRole::Forked) => {
            impaired("Error", Cause::ReplicaForked, detail)
        }
        State::Here { detail, .. } if replica.role() == Some(ReplicaRole::Failed) => {
            impaired("Error", Cause::ReplicaFailed, &format!("{detail}; it will be rebuilt unless it recovers"))
        }
        State::Here { detail, .. } if replica.fault().is_some() => impaired("Degraded", Cause::ReplicaDamaged, detail),
        State::Here { .. } => match (group, group.and_then(|group| group.member(replica.id))) {
            (None, _) => impaired("Degraded", Cause::NoLeader, "its Raft group has no leader"),
            (Some(_), None) => plain("Init", "it has not joined the volume's Raft group yet"),
            (Some(group), Some(member)) => match group.health(member) {
                ReplicaHealth::Current if member.voter => plain("Healthy", ""),
                ReplicaHealth::Current => plain("Rebuilding", "it is up to date but not a voter yet"),
                health @ (ReplicaHealth::Unreachable | ReplicaHealth::Stalled(_)) => behind("Degraded", health),
                health => behind("Rebuilding", health),
            },
        },
    }
}

/// The progress of the replica with this object name, while it catches up or is rebuilt.
pub(crate) fn replica_progress(view: &View, name: &str) -> Option<Progress> {
    mode(view.replicas.iter().find(|replica| replica.name == name)?, view.group.as_ref()).progress
}

/// Rounds a duration down to a coarse number of seconds, so that the message does not change at
/// every reconciliation.
fn round_seconds(duration: Duration) -> u64 {
    match duration.as_secs() {
        seconds @ 0..=59 => seconds / 10 * 10,
        seconds @ 60..=599 => seconds / 60 * 60,
        seconds => seconds / 600 * 600,
    }
}

/// The new status of each CStorVolumeReplica, by name.
pub fn replica_statuses(
    view: &View,
    old: &dyn Fn(&str) -> CStorVolumeReplicaStatus,
    now: &dyn Fn() -> String,
) -> BTreeMap<String, CStorVolumeReplicaStatus> {
    let status = |replica: &Replica| {
        let old = old(&replica.name);
        let Mode { phase, cause, message, .. } = mode(replica, view.group.as_ref());
        let capacity = match &replica.state {
            State::Here { allocated, .. } => {
                let text = size::short(*allocated);
                ReplicaCapacity { total_allocated: text.clone(), used: text }
            }
            _ => old.capacity.clone(),
        };
        let rebuild = view.group.as_ref().and_then(|group| group.member(replica.id)).and_then(|member| member.snapshot);
        let rebuild = rebuild.map(|progress| {
            let total = progress.blocks_total.max(1);
            let percent = progress.blocks_sent.saturating_mul(100) / total;
            RebuildProgress {
                done: size::short(progress.blocks_sent.saturating_mul(BLOCK_SIZE as u64)),
                total: size::short(progress.blocks_total.saturating_mul(BLOCK_SIZE as u64)),
                percent: i32::try_from(percent.min(100)).unwrap_or(100),
            }
        });
        let changed = phase != old.phase;
        let ready = Condition::ready(phase, &["Healthy"], &message);
        let conditions = [ready].into_iter().chain(cause.map(|cause| problem(IMPAIRED, cause, &message)));
        let status = CStorVolumeReplicaStatus {
            phase: phase.to_owned(),
            capacity,
            rebuild,
            message,
            last_transition_time: if changed { Some(now()) } else { old.last_transition_time.clone() },
            conditions: conditions.map(|condition| condition.keep_time(&old.conditions, now)).collect(),
            ..old
        };
        (replica.name.clone(), status)
    };
    view.replicas.iter().map(status).collect()
}

#[cfg(test)]
mod tests {
    use ballast_api::control::{MemberStatus, SnapshotProgress};
    use ballast_api::k8s::conditions::causes;
    use ballast_api::k8s::volume::CStorVolumeSpec;

    use super::*;

    fn replica(id: u64, state: State) -> Replica {
        let (name, pool) = (format!("r{id}"), format!("p{id}"));
        Replica { name, pool, id, pool_id: None, founding: true, made: true, deleting: false, state }
    }

    fn present() -> State {
        State::Here { role: String::from("follower"), allocated: 1 << 20, detail: String::new(), last_index: 123_456 }
    }

    fn member(replica: u64) -> MemberStatus {
        let (matched_index, in_contact) = (Some(100), Some(true));
        MemberStatus { replica, voter: true, matched_index, in_contact, ..MemberStatus::default() }
    }

    fn view() -> View {
        let members = [1, 2, 3].map(member).to_vec();
        let group = Group {
            leader: 1,
            pool: String::from("p1"),
            last_index: 100,
            epoch: 7,
            blocks: 1 << 18,
            members,
            changing: false,
        };
        View { replicas: [1, 2, 3].map(|id| replica(id, present())).to_vec(), group: Some(group), ..View::default() }
    }

    fn status(view: &View, formed: bool) -> CStorVolumeStatus {
        let spec =
            CStorVolumeSpec { replication_factor: 3, capacity: String::from("1Gi"), ..CStorVolumeSpec::default() };
        let old = CStorVolumeStatus { formed, phase: String::from("Healthy"), ..CStorVolumeStatus::default() };
        let time = || String::from("T");
        volume_status(&CStorVolume::new("v", spec), &old, view, &Plan::default(), &time, &time)
    }

    #[tokio::test(start_paused = true)]
    async fn every_situation_has_the_verdict_of_both_modes() {
        use ballast_test_support::situations::{self, VOLUME, pool_id};

        let volume = CStorVolume::new("v", CStorVolumeSpec { replication_factor: 3, ..CStorVolumeSpec::default() });
        let old = status(&view(), true);
        for situation in situations::all() {
            let pools = crate::observe::Observations::default();
            (1..=3).for_each(|number| pools.record_failure(&format!("pool-{number}"), String::new()));
            tokio::time::advance(crate::observe::STALE).await;
            let observe = |(number, status): (u8, &Option<control::PoolStatus>)| {
                let pool = ballast_api::k8s::CStorPool::new(&format!("pool-{number}"), Default::default());
                match status.clone() {
                    Some(status) => {
                        pools.record_response(&pool.name_any(), pool_id(number), status, tokio::time::Instant::now())
                    }
                    None => pools.record_failure(&pool.name_any(), String::new()),
                }
                super::super::objects::replica(&volume, (&pool, pool_id(number)), number.into(), true)
            };
            let replicas = Vec::from_iter((1..).zip(&situation.pools).map(observe));
            let mut view = super::super::view::view(VOLUME, true, &replicas, &pools, &|_| true);
            view.target = if situation.is_served { Target::Serves } else { Target::Away(String::new()) };
            let hold = situation.hold.map(|cause| Hold { cause, text: String::from("held") });
            let verdict = verdict_on(&volume, &old, &view, &pools.replicas(VOLUME), hold);
            let CStorVolumeStatus { phase, message, .. } =
                render(&volume, &old, &view, (&verdict, &[]), &String::new, &String::new);
            assert_eq!(phase, situation.phase, "{}: {message}", situation.name);
            assert!(message.contains(situation.message), "{}: {message}", situation.name);
            let pool =
                situation.pools[2].clone().map(|status| crate::pools::status::ObservedState::Answers(status.into()));
            let pool =
                pool.map(|state| crate::pools::status::status(&Default::default(), &state, &String::new, &String::new));
            assert_eq!(
                pool.is_some_and(|pool| pool.phase == "Degraded"),
                situation.is_pool_degraded,
                "{}",
                situation.name
            );
        }
    }

    #[test]
    fn a_volume_without_a_leader_is_offline_unless_it_has_never_been_served() {
        let view = View { group: None, ..view() };
        let mut volume = CStorVolume::new("v", Default::default());
        let phase = |volume: &CStorVolume, phase: &str, epoch| {
            let old = CStorVolumeStatus { formed: true, phase: phase.into(), epoch, ..CStorVolumeStatus::default() };
            volume_status(volume, &old, &view, &Plan::default(), &String::new, &String::new).phase
        };
        assert_eq!([phase(&volume, "", 0), phase(&volume, "Init", 0)], ["Init", "Init"]);
        assert_eq!([phase(&volume, "Init", 1), phase(&volume, "Healthy", 0)], ["Offline", "Offline"]);
        volume.annotations_mut().insert(ADOPT.into(), "id".into());
        assert_eq!(phase(&volume, "Init", 0), "Offline");
    }

    #[test]
    fn a_standby_is_offline_and_says_whether_it_has_a_quorum() {
        let (mut view, mut volume) = (view(), CStorVolume::new("v", Default::default()));
        volume.annotations_mut().insert(ballast_api::k8s::backup::RESTORING.into(), "uid".into());
        volume.labels_mut().insert(ballast_api::k8s::standby::STANDBY.into(), "db".into());
        let old = status(&view, true);
        for (lost, cause) in [(2, Cause::Standby), (1, Cause::NoQuorum)] {
            view.group.as_mut().unwrap().members[lost].in_contact = Some(false);
            let new = volume_status(&volume, &old, &view, &Plan::default(), &String::new, &String::new);
            assert_eq!(
                (&*new.phase, Vec::from_iter(causes(&new.conditions))),
                ("Offline", vec![Cause::ReplicasMissing, cause])
            );
        }
    }

    #[test]
    fn the_volume_phase_follows_its_replicas_leader_and_target() {
        let mut view = view();
        let healthy = status(&view, true);
        assert_eq!((healthy.phase.as_str(), healthy.last_transition_time), ("Healthy", None));
        assert_eq!(healthy.replica_statuses[0].checkpointed_io_seq, "123000");
        assert_eq!(status(&view, false).phase, "Init");
        view.full = vec![String::from("p-2")];
        let full = status(&view, true);
        assert_eq!((&*full.phase, &*full.message), ("Degraded", "new writes are refused: no free space in p-2"));
        view.full.clear();
        view.replicas[2].state = State::Silent { since: Duration::from_secs(25), error: String::from("refused") };
        view.group.as_mut().unwrap().members[2].in_contact = Some(false);
        let degraded = status(&view, true);
        assert_eq!((degraded.phase.as_str(), degraded.last_transition_time.as_deref()), ("Degraded", Some("T")));
        assert!(degraded.message.contains("2 of 3"), "{}", degraded.message);
        assert_eq!(degraded.replica_statuses[2].mode, "Unknown");
        let reasons: Vec<_> = degraded.conditions.iter().map(|c| (&*c.type_, &*c.status, &*c.reason)).collect();
        assert_eq!(
            reasons,
            [
                ("Ready", "True", "Degraded"),
                ("Redundant", "False", "ReplicasMissing"),
                ("ReadOnly", "False", "Writable")
            ]
        );
        view.target = Target::Away(String::from("refused"));
        let offline = status(&view, true);
        assert!(offline.phase == "Offline" && offline.message.contains("refused"), "{}", offline.message);
        assert_eq!(offline.conditions[0].status, "False");
        view.group = None;
        assert_eq!(status(&view, true).phase, "Offline");
        view.replicas[0].state = State::NotAsked;
        assert_eq!(status(&view, true).phase, "Unknown");
    }

    #[test]
    fn two_replicas_warn_and_a_lost_quorum_is_not_blamed_on_the_target() {
        let mut view = view();
        view.replicas.pop();
        view.group.as_mut().unwrap().members.pop();
        let volume = CStorVolume::new("v", CStorVolumeSpec { replication_factor: 2, ..CStorVolumeSpec::default() });
        let old = status(&view, true);
        let two = volume_status(&volume, &old, &view, &Plan::default(), &String::new, &String::new);
        assert!(two.phase == "Healthy" && two.message.contains("tolerates no loss"), "{two:?}");
        view.group.as_mut().unwrap().members[1].in_contact = Some(false);
        view.target = Target::Away(String::from("waiting"));
        assert!(status(&view, true).message.starts_with("no quorum: 1 of 2"));
    }

    #[test]
    fn each_fault_of_a_volume_is_the_reason_of_a_condition() {
        let causes_in = |view: &View| Vec::from_iter(causes(&status(view, true).conditions));
        let mut view = view();
        assert_eq!(causes_in(&view), []);
        view.full = vec![String::from("p2")];
        assert_eq!(causes_in(&view), [Cause::PoolFull]);
        view.target = Target::Away(String::new());
        assert_eq!(causes_in(&view), [Cause::TargetNotServing]);
        view.group.as_mut().unwrap().members.iter_mut().for_each(|member| member.in_contact = Some(false));
        assert_eq!(causes_in(&view), [Cause::ReplicasMissing, Cause::NoQuorum]);
        view.group = None;
        assert_eq!(causes_in(&view), [Cause::NoLeader, Cause::NoLeader]);
    }

    #[test]
    fn findings_become_conditions_and_extend_the_message() {
        let old = status(&view(), true);
        let slow = Finding::Slow { pool: String::from("p2"), cause: ballast_api::control::Slowness::Reads };
        let volume = CStorVolume::new("v", CStorVolumeSpec { replication_factor: 3, ..CStorVolumeSpec::default() });
        let mut verdict = verdict_on(&volume, &old, &view(), &[], None);
        verdict.findings = vec![Finding::MoreLost(2), slow];
        let new = render(&volume, &old, &view(), (&verdict, &[]), &String::new, &String::new);
        assert_eq!(Vec::from_iter(causes(&new.conditions)), [Cause::BlocksLost, Cause::SlowReads]);
        assert_eq!(new.message, "2 more ranges are lost; p2 is slow to read");
        assert_eq!((old.phase.as_str(), new.phase.as_str()), ("Healthy", "Degraded"));
    }

    #[test]
    fn a_replica_that_is_behind_has_a_cause_and_has_progress_unless_it_is_stalled() {
        let mut view = view();
        let members = &mut view.group.as_mut().unwrap().members;
        members[1].snapshot = Some(SnapshotProgress { blocks_sent: 1, blocks_total: 4 });
        (members[2].snapshot, members[2].error) = (members[1].snapshot, String::from("no space"));
        let statuses = replica_statuses(&view, &|_| CStorVolumeReplicaStatus::default(), &String::new);
        let found = ["r1", "r2", "r3"].map(|name| {
            (causes(&statuses[name].conditions).next(), replica_progress(&view, name).and_then(|left| left.percent))
        });
        assert_eq!(found, [(None, None), (Some(Cause::Rebuilding), Some(25)), (Some(Cause::RebuildStalled), None)]);
    }

    #[test]
    fn replica_statuses_show_the_phase_outage_and_rebuild_progress() {
        let mut view = view();
        view.replicas[0].state = State::PoolReplaced;
        view.replicas[1].state = State::Silent { since: Duration::from_secs(137), error: String::from("refused") };
        let progress = SnapshotProgress { blocks_sent: 256, blocks_total: 1024 };
        view.group.as_mut().unwrap().members[2].snapshot = Some(progress);
        view.group.as_mut().unwrap().members[2].voter = false;
        let statuses = replica_statuses(&view, &|_| CStorVolumeReplicaStatus::default(), &|| String::from("T"));
        assert_eq!(statuses["r1"].phase, "Offline");
        assert!(statuses["r2"].phase == "Unknown" && statuses["r2"].message.contains("120 s"));
        let rebuild = statuses["r3"].rebuild.clone().unwrap();
        assert_eq!((statuses["r3"].phase.as_str(), rebuild.percent), ("Rebuilding", 25));
        assert_eq!((rebuild.done.as_str(), rebuild.total.as_str()), ("1M", "4M"));
    }
}
