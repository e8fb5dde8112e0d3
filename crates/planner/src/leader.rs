//! Chooses the replica that should lead a volume. A leader on the target's node saves a network
//! round trip per command. Where that does not matter, leaders are spread over the pools.

use ballast_api::ReplicaRole;

use crate::view::{Replica, Target, View};

/// Where a replica's pool runs.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Site {
    /// The name of the node.
    pub node: String,
    /// The pool or its node is cordoned or draining, or the pool is due for an upgrade.
    pub in_maintenance: bool,
}

impl Site {
    /// A pool on `node`.
    pub fn new(node: String, in_maintenance: bool) -> Self {
        Self { node, in_maintenance }
    }
}

/// The leader and the target of a steady volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Serving {
    /// The leader's Raft id.
    pub leader: u64,
    /// The target's epoch. It changes when a target starts or takes over.
    pub epoch: u64,
}

/// `Some` if the volume is steady: every replica votes, is current and has no fault, no pool is
/// full, and the target serves.
pub fn steady(view: &View) -> Option<Serving> {
    let group = view.group.as_ref().filter(|group| !group.changing && group.members.len() == view.replicas.len())?;
    let is_sound = |replica: &Replica| {
        let runs = matches!(replica.role(), Some(ReplicaRole::Leader | ReplicaRole::Follower));
        runs && replica.is_intact(group) && group.is_voter(replica.id) && !replica.deleting
    };
    let is_steady = view.target == Target::Serves && view.full.is_empty() && view.replicas.iter().all(is_sound);
    is_steady.then_some(Serving { leader: group.leader, epoch: group.epoch })
}

/// The replica that should take over from the leader, if any. `site` looks up a pool by name.
pub fn successor<'a>(view: &'a View, target_node: &str, site: impl Fn(&str) -> Option<Site>) -> Option<&'a Replica> {
    let leader = steady(view)?.leader;
    let mut local = Vec::new();
    for replica in &view.replicas {
        // Maintenance of any member may restart it during the election.
        let site = site(&replica.pool).filter(|site| !site.in_maintenance)?;
        if site.node == target_node && !replica.is_witness() {
            local.push(replica);
        }
    }
    if local.iter().any(|replica| replica.id == leader) { None } else { local.first().copied() }
}

/// A replica to take over, if the volume is steady and its leader is in `pool`.
#[doc(hidden)]
pub fn successor_outside<'a>(view: &'a View, pool: &str) -> Option<&'a Replica> {
    let leader = steady(view)?.leader;
    view.replicas.iter().find(|replica| replica.id == leader && replica.pool == pool)?;
    view.replicas.iter().find(|replica| replica.id != leader && !replica.is_witness())
}

/// Like [`successor`], but also spreads the leaders. `leaders` counts those of a pool.
///
/// A volume that is `in_use` still follows its target. Any other transfer lowers the sum of the
/// squared counts, or keeps it and brings the leader to the target, so the transfers end.
pub fn balanced_successor<'a>(
    view: &'a View,
    target_node: Option<&str>,
    in_use: bool,
    site: impl Fn(&str) -> Option<Site>,
    leaders: impl Fn(&str) -> usize,
) -> Option<&'a Replica> {
    let leader = steady(view)?.leader;
    let (mut here, mut is_here_local, mut others) = (0, false, Vec::new());
    for replica in &view.replicas {
        let site = site(&replica.pool).filter(|site| !site.in_maintenance)?;
        let is_local = target_node == Some(&site.node);
        if replica.id == leader {
            (here, is_here_local) = (leaders(&replica.pool), is_local);
        } else if !replica.is_witness() {
            others.push((replica, is_local, leaders(&replica.pool)));
        }
    }
    let local = others.iter().find(|(_, is_local, count)| *is_local && !is_here_local && (in_use || *count < here));
    let idlest = others.iter().min_by_key(|(_, _, count)| *count);
    let is_worthwhile = |count: usize| !(in_use && is_here_local) && count + 2 + here / 10 <= here;
    local.or(idlest.filter(|(_, _, count)| is_worthwhile(*count))).map(|(replica, ..)| *replica)
}

#[cfg(test)]
mod tests {
    use ballast_api::ReplicaId;
    use ballast_api::control::{Lag, MemberStatus};

    use super::*;
    use crate::view::Group;
    use crate::view::State;

    fn here(role: &str, detail: &str) -> State {
        State::Here { role: role.to_owned(), allocated: 0, detail: detail.to_owned(), last_index: 100 }
    }

    /// Voters in the pools `a`, `b` and `c`. Replica 1 leads.
    fn volume(ids: [u64; 3]) -> View {
        let replica = |(id, pool): (u64, &str)| Replica {
            name: format!("r{id}"),
            pool: pool.to_owned(),
            id,
            pool_id: None,
            founding: true,
            made: true,
            deleting: false,
            state: here(if id == 1 { "leader" } else { "follower" }, ""),
        };
        let member = |replica| MemberStatus {
            replica,
            voter: true,
            matched_index: Some(100),
            in_contact: Some(true),
            ..MemberStatus::default()
        };
        let group = Group { leader: 1, last_index: 100, members: ids.map(member).to_vec(), ..Group::default() };
        let replicas = ids.into_iter().zip(["a", "b", "c"]).map(replica).collect();
        View { replicas, group: Some(group), ..View::default() }
    }

    /// Each pool is on a node of the same name.
    fn chosen(view: &View, target_node: &str) -> Option<u64> {
        let site = |pool: &str| Some(Site { node: pool.to_owned(), in_maintenance: false });
        successor(view, target_node, site).map(|replica| replica.id)
    }

    #[test]
    fn the_replica_on_the_targets_node_takes_over() {
        let view = volume([1, 2, 3]);
        assert_eq!(["a", "b", "c", "d"].map(|node| chosen(&view, node)), [None, Some(2), Some(3), None]);
    }

    #[test]
    fn a_local_leader_stays_beside_another_local_replica() {
        let site = |_: &str| Some(Site { node: String::from("a"), in_maintenance: false });
        assert!(successor(&volume([2, 1, 3]), "a", site).is_none());
    }

    #[test]
    fn leaders_spread_unless_they_serve_an_application_beside_their_target() {
        let site = |pool: &str| Some(Site { node: pool.to_owned(), in_maintenance: false });
        for (in_use, target_node, wanted) in [(false, "a", 47..=54), (true, "d", 47..=54), (true, "a", 0..=151)] {
            let mut leaders: Vec<u64> = [vec![1; 30], vec![3; 121]].concat();
            let count = |leaders: &[u64], id: u64| leaders.iter().filter(|leader| **leader == id).count();
            let mut transfers = 0;
            for index in (0..3 * leaders.len()).map(|turn| turn % 151) {
                let mut view = volume([1, 2, 3]);
                view.group.as_mut().unwrap().leader = leaders[index];
                let of_pool = |pool: &str| count(&leaders, u64::from(pool.as_bytes()[0] - b'a' + 1));
                if let Some(next) = balanced_successor(&view, Some(target_node), in_use, site, of_pool) {
                    leaders[index] = next.id;
                    transfers += 1;
                }
            }
            let counts = [1, 2, 3].map(|id| count(&leaders, id));
            assert!(counts.iter().all(|count| wanted.contains(count)) && transfers <= 121, "{counts:?} {transfers}");
            assert_eq!(counts[0] == 151, in_use && target_node == "a");
        }
    }

    #[test]
    fn a_witness_never_takes_over() {
        let view = volume([1, 2, ReplicaId::witness(3).0]);
        assert_eq!((chosen(&view, "b"), chosen(&view, "c")), (Some(2), None));
    }

    #[test]
    fn maintenance_of_any_pool_prevents_a_transfer() {
        let view = volume([1, 2, 3]);
        for busy in ["a", "b", "c"] {
            let site = |pool: &str| Some(Site { node: pool.to_owned(), in_maintenance: pool == busy });
            assert!(successor(&view, "b", site).is_none(), "{busy}");
        }
    }

    #[test]
    fn only_a_steady_volume_changes_its_leader() {
        fn group(view: &mut View) -> &mut Group {
            view.group.as_mut().unwrap()
        }
        let faults: [fn(&mut View); 12] = [
            |view| view.group = None,
            |view| view.target = Target::Late(String::new()),
            |view| view.full.push(String::from("c")),
            |view| view.replicas[1].deleting = true,
            |view| view.replicas[1].state = here("failed", ""),
            |view| view.replicas[1].state = here("follower", "its map is corrupt"),
            |view| view.replicas[2].state = State::NotAsked,
            |view| group(view).changing = true,
            |view| group(view).members.push(MemberStatus::default()),
            |view| group(view).members[1].voter = false,
            |view| group(view).members[1].lag = Some(Lag { bypassed: true, ..Lag::default() }),
            |view| group(view).members[2].in_contact = Some(false),
        ];
        for (index, fault) in faults.into_iter().enumerate() {
            let mut view = volume([1, 2, 3]);
            fault(&mut view);
            assert_eq!(chosen(&view, "b"), None, "fault {index}");
        }
    }
}
