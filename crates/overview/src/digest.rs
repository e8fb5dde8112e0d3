//! Shortens the list of problems for display.

use std::collections::{BTreeMap, BTreeSet};

use crate::judge::{node_subject, volume_subject};
use crate::model::{Overview, Pool, Problem, Replica, State, Volume};
use crate::names::abridge;

/// Fewer volumes are listed one by one. A group names this many.
const MIN_GROUP: usize = 3;
/// More dead nodes at the top would hide the volumes that have stopped.
const LEADING_NODES: usize = 3;

/// What some pools do to a volume.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    Offline,
    Full,
    Degraded,
    Rebuilding,
}

impl Overview {
    /// `problems` with dead nodes first, and one entry for all volumes that the same pools affect in the same way.
    pub fn digest(&self) -> Vec<Problem> {
        let pools: BTreeMap<&str, &Pool> = self.pools.iter().map(|pool| (pool.name.as_str(), pool)).collect();
        let mut groups: BTreeMap<_, Vec<&Volume>> = BTreeMap::new();
        for volume in &self.volumes {
            if let Some(key) = explain(volume, &pools) {
                groups.entry(key).or_default().push(volume);
            }
        }
        groups.retain(|_, volumes| volumes.len() >= MIN_GROUP);
        let group_of: BTreeMap<String, _> = groups
            .iter()
            .flat_map(|(key, volumes)| volumes.iter().map(move |one| (volume_subject(one), key)))
            .collect();

        let mut reported = BTreeSet::new();
        let mut digest = Vec::new();
        for problem in &self.problems {
            match group_of.get(&problem.subject) {
                Some(&key) if reported.insert(key) => digest.push(summarize(problem, key, &groups[key])),
                Some(_) => {}
                None => digest.push(problem.clone()),
            }
        }
        let dead = self.nodes.iter().filter(|node| node.state == State::Offline);
        let leading: Vec<String> = dead.take(LEADING_NODES).map(node_subject).collect();
        digest.sort_by_key(|problem| !leading.contains(&problem.subject));
        digest
    }
}

/// The pools that account for the volume's state. `None` if it is healthy, or has a fault of its own.
fn explain<'a>(volume: &'a Volume, pools: &BTreeMap<&str, &Pool>) -> Option<(Effect, BTreeSet<&'a str>)> {
    let pool_of = |replica: &Replica| pools.get(replica.pool.as_str());
    let pools_where = |holds: &dyn Fn(&Replica) -> bool| -> BTreeSet<&'a str> {
        volume.replicas.iter().filter(|replica| holds(replica)).map(|replica| replica.pool.as_str()).collect()
    };
    let down =
        pools_where(&|one| pool_of(one).is_some_and(|pool| matches!(pool.state, State::Offline | State::Unknown)));
    let impaired = pools_where(&|one| one.state != State::Healthy);
    let (effect, causes) = match volume.state {
        State::Offline if 2 * down.len() >= volume.replicas.len() => (Effect::Offline, down),
        State::Offline => return None,
        _ if volume.read_only => (Effect::Full, pools_where(&|one| pool_of(one).is_some_and(|pool| pool.read_only))),
        State::Degraded if impaired.is_subset(&down) => (Effect::Degraded, down),
        // The replacements of a lost pool's replicas are spread over many pools.
        State::Rebuilding if !down.is_empty() => (Effect::Rebuilding, down),
        State::Rebuilding => (Effect::Rebuilding, impaired),
        _ => return None,
    };
    (!causes.is_empty()).then_some((effect, causes))
}

fn summarize(member: &Problem, (effect, pools): &(Effect, BTreeSet<&str>), volumes: &[&Volume]) -> Problem {
    let state = match effect {
        Effect::Offline => "Offline",
        Effect::Full => "New writes are refused",
        Effect::Degraded => "Degraded",
        Effect::Rebuilding => "Rebuilding",
    };
    let is_shared = volumes.iter().all(|volume| volume.next_step == member.next_step);
    let scope = if is_shared { String::new() } else { format!("For {}: ", member.subject) };
    Problem {
        severity: member.severity,
        subject: format!(
            "{} volumes in pool {}",
            volumes.len(),
            Vec::from_iter(pools.iter().copied()).join(" and pool ")
        ),
        message: format!("{state}: {}", abridge(volumes.iter().map(|volume| volume.title()), MIN_GROUP)),
        next_step: member.next_step.as_ref().map(|step| format!("{scope}{step}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Node;

    /// 5,000 volumes in the pools a, b and c.
    fn cluster(state: State) -> Overview {
        let names = ["a", "b", "c"].map(String::from);
        let replicas = names.clone().map(|pool| Replica { pool, state: State::Healthy, ..Replica::default() });
        let volume = |n| Volume { name: format!("v{n}"), state, replicas: replicas.to_vec(), ..Volume::default() };
        let pools = names.map(|name| Pool { name, state: State::Healthy, ..Pool::default() });
        Overview { pools: pools.to_vec(), volumes: (0..5000).map(volume).collect(), ..Overview::default() }
    }

    fn digest(mut overview: Overview) -> Vec<Problem> {
        overview.judge();
        overview.digest()
    }

    #[test]
    fn a_volume_with_a_fault_of_its_own_stays_outside_its_pools_group() {
        let mut overview = cluster(State::Degraded);
        overview.nodes.push(Node { name: "n".to_owned(), state: State::Offline, ..Node::default() });
        overview.pools[0].state = State::Offline;
        overview.volumes[..3].iter_mut().for_each(|volume| volume.state = State::Offline);
        overview.volumes[9].replicas[1].state = State::Degraded;
        let subjects: Vec<String> = digest(overview).into_iter().map(|problem| problem.subject).collect();
        let expected = "node n, volume v0, volume v1, volume v2, pool a, 4996 volumes in pool a, volume v9";
        assert_eq!(subjects.join(", "), expected);
    }

    #[test]
    fn a_groups_next_step_names_the_volume_that_it_is_specific_to() {
        let mut overview = cluster(State::Offline);
        overview.pools[1..].iter_mut().for_each(|pool| pool.state = State::Offline);
        overview.volumes[0].next_step = Some("Salvage v0.".to_owned());
        let group = &digest(overview)[0];
        assert_eq!(group.subject, "5000 volumes in pool b and pool c");
        assert_eq!(group.next_step.as_deref(), Some("For volume v0: Salvage v0."));
    }

    #[test]
    fn a_full_pool_and_a_rebuilding_pool_each_form_a_group() {
        let mut overview = cluster(State::Rebuilding);
        overview.pools[0].read_only = true;
        overview.volumes.iter_mut().for_each(|volume| volume.replicas[2].state = State::Rebuilding);
        overview.volumes[..3].iter_mut().for_each(|volume| volume.read_only = true);
        let digest = digest(overview);
        assert_eq!(digest[0].message, "New writes are refused: v0, v1, v2");
        assert_eq!(digest[2].subject, "4997 volumes in pool c");
    }
}
