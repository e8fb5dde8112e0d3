//! The verdict on a cluster: a pure function of what was seen, and of what was not.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::model::{BackupState, Health, Node, Overview, Problem, State, Volume};

impl Overview {
    /// Sets `health` and `problems` from the other fields. A collector calls it last.
    pub fn judge(&mut self) {
        self.judge_with(&BTreeMap::new(), Vec::new());
    }

    /// `held` has the severity of each volume that is Offline on purpose. `problems` are those that no field shows.
    pub(crate) fn judge_with(&mut self, held: &BTreeMap<String, Health>, mut problems: Vec<Problem>) {
        let mut add = |severity, subject: String, message: String, next_step: Option<&String>| {
            problems.push(Problem { severity, subject, message, next_step: next_step.cloned() });
        };
        for gap in self.gaps.iter().filter(|gap| gap.essential) {
            add(Health::Unknown, gap.what.clone(), gap.why.clone(), None);
        }
        // Such a gap explains the unknown states, which would otherwise bury it.
        let blind = self.gaps.iter().any(|gap| gap.essential);
        let is_wrong = |state| match state {
            State::Healthy | State::Deleting => false,
            State::Unknown => !blind,
            State::Pending | State::Rebuilding | State::Degraded | State::Offline => true,
        };
        for component in self.components.iter().filter(|component| is_wrong(component.state)) {
            add(Health::Degraded, component.name.clone(), message(component.state, component.cause.as_ref()), None);
        }
        for node in self.nodes.iter().filter(|node| is_wrong(node.state)) {
            add(Health::Degraded, node_subject(node), message(node.state, node.cause.as_ref()), None);
        }
        for pool in self.pools.iter().filter(|pool| is_wrong(pool.state) || pool.read_only || pool.nearly_full) {
            let message = message(pool.state, pool.cause.as_ref());
            add(Health::Degraded, format!("pool {}", pool.name), message, pool.next_step.as_ref());
        }
        for volume in self.volumes.iter().filter(|volume| is_wrong(volume.state) || volume.read_only) {
            let severity = match (volume.state, volume.read_only) {
                (State::Offline, _) if held.contains_key(&volume.name) => held[&volume.name],
                (State::Offline, _) | (_, true) => Health::Critical,
                (State::Unknown, false) => Health::Unknown,
                _ => Health::Degraded,
            };
            let message = message(volume.state, volume.cause.as_ref());
            add(severity, volume_subject(volume), message, volume.next_step.as_ref());
        }
        // A failure stops mattering once a newer backup of the same source has completed.
        let mut finished: Vec<_> =
            self.backups.iter().filter(|b| matches!(b.state, BackupState::Completed | BackupState::Failed)).collect();
        finished.sort_by_key(|backup| Reverse(backup.created_ms));
        let mut seen = BTreeSet::new();
        for backup in finished {
            if seen.insert((&backup.namespace, &backup.source)) && backup.state == BackupState::Failed {
                let namespace = backup.namespace.as_ref().map(|name| format!("{name}/")).unwrap_or_default();
                let message = format!("Failed: {}", backup.cause.as_deref().unwrap_or("no reason was recorded"));
                add(Health::Degraded, format!("backup {namespace}{}", backup.name), message, None);
            }
        }
        problems.retain(|problem| problem.severity != Health::Healthy);
        problems.sort_by_key(|problem| Reverse(problem.severity));
        self.health = problems.first().map_or(Health::Healthy, |problem| problem.severity);
        self.problems = problems;
    }
}

pub(crate) fn node_subject(node: &Node) -> String {
    format!("node {}", node.name)
}

pub(crate) fn volume_subject(volume: &Volume) -> String {
    format!("volume {}", volume.title())
}

fn message(state: State, cause: Option<&String>) -> String {
    match (state, cause) {
        (State::Healthy, Some(cause)) => cause.clone(),
        (_, Some(cause)) => format!("{state}: {cause}"),
        (_, None) => state.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Backup, Gap, Pool};

    fn health(mut overview: Overview) -> Health {
        overview.judge();
        assert_eq!(overview.problems.is_empty(), overview.health == Health::Healthy);
        overview.health
    }

    #[test]
    fn the_worst_problem_decides() {
        let volume = |state| Volume { state, ..Volume::default() };
        let with = |volumes| Overview { volumes, ..Overview::default() };
        assert_eq!(health(with(vec![volume(State::Healthy), volume(State::Deleting)])), Health::Healthy);
        assert_eq!(health(with(vec![volume(State::Healthy), volume(State::Rebuilding)])), Health::Degraded);
        assert_eq!(health(with(vec![volume(State::Unknown), volume(State::Degraded)])), Health::Unknown);
        assert_eq!(health(with(vec![volume(State::Degraded), volume(State::Offline)])), Health::Critical);
        assert_eq!(health(with(vec![Volume { read_only: true, ..volume(State::Healthy) }])), Health::Critical);
        let pools = vec![Pool { state: State::Offline, ..Pool::default() }];
        assert_eq!(health(Overview { pools, ..Overview::default() }), Health::Degraded);
    }

    #[test]
    fn what_was_not_seen_is_not_healthy() {
        let with = |essential| Overview { gaps: vec![Gap { essential, ..Gap::default() }], ..Overview::default() };
        assert_eq!((health(with(true)), health(with(false))), (Health::Unknown, Health::Healthy));
    }

    #[test]
    fn only_the_newest_finished_backup_counts() {
        let with = |states: [BackupState; 2]| {
            let backup = |(state, time)| Backup { state, created_ms: Some(time), ..Backup::default() };
            Overview { backups: states.into_iter().zip(1..).map(backup).collect(), ..Overview::default() }
        };
        assert_eq!(health(with([BackupState::Failed, BackupState::Completed])), Health::Healthy);
        assert_eq!(health(with([BackupState::Completed, BackupState::Failed])), Health::Degraded);
        assert_eq!(health(with([BackupState::Failed, BackupState::Running])), Health::Degraded);
    }
}
