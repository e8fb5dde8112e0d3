//! Finds the move that gives a volume a replica on its preferred node, or what prevents it.
//!
//! Such a move breaks no required rule, and spreads the voters over no fewer nodes and failure domains. As for
//! a [new replica](crate::placement), the preferred node outranks an anti-affinity that is only preferred.

use std::cmp::Reverse;
use std::fmt;

use ballast_api::placement::DataLocality;

use crate::layout::{Availability, HEADROOM, Layout, Mobility, Obstacle, Purpose};

/// Why no replica can move to the preferred node. In `Display`, "its" refers to that node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Blocker {
    /// The node has no pool of the volume's class.
    NoPool,
    /// The node's pool does not suit the replica.
    Pool(Obstacle),
    /// The volume is [pinned](crate::layout::Volume::pinned) to other pools.
    Pinned,
    /// One failure would take both the replica and the witness.
    Witness,
    /// See [`keeps_shared_blocks`](crate::layout::Volume::keeps_shared_blocks).
    SharedBlocks,
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoPool => f.write_str("none of the volume's pools is there"),
            Self::Pool(obstacle) => write!(f, "its pool {obstacle}"),
            Self::Pinned => f.write_str("the volume's policy does not list its pool"),
            Self::Witness => f.write_str("the volume's witness is there, or in its failure domain"),
            Self::SharedBlocks => f.write_str("a move would duplicate the blocks that a clone and its origin share"),
        }
    }
}

/// What keeps a volume with locality from having a local replica. `None` if it has one, or only has to wait.
pub fn blocker(layout: &Layout, volume: usize) -> Option<Blocker> {
    options(layout, volume).err()
}

/// The source and the destination of the volume's move, if it is due.
pub(crate) fn due_move(layout: &Layout, volume: usize) -> Option<(usize, usize)> {
    let (moving, pools) = (&layout.volumes()[volume], layout.pools());
    if !moving.wants_local_replica || moving.mobility == Mobility::Fixed {
        return None;
    }
    let is_ready =
        |&(_, to): &(usize, usize)| pools[to].availability == Availability::Open && layout.is_vacant(volume, to);
    options(layout, volume).ok()?.into_iter().filter(is_ready).min_by_key(|&(from, to)| {
        let (before, after) = (layout.cost(volume, from, Some(from)), layout.cost(volume, to, Some(from)));
        // Removing the leader would cost an election.
        let is_leader = moving.leader == Some(from);
        (after, Reverse(before), is_leader, pools[from].writable_bytes, Reverse(pools[to].writable_bytes))
    })
}

/// The permitted pairs of source and destination; none if a replica is local already.
fn options(layout: &Layout, volume: usize) -> Result<Vec<(usize, usize)>, Blocker> {
    let moving = &layout.volumes()[volume];
    if moving.replicas.is_empty() || moving.replicas.iter().any(|pool| layout.is_followed(volume, *pool)) {
        return Ok(Vec::new());
    }
    let is_local = |to: &usize| layout.is_followed(volume, *to) && layout.pools()[*to].class == moving.class;
    let (mut permitted, mut blocker) = (Vec::new(), None);
    for to in (0..layout.pools().len()).filter(is_local) {
        // If a replica shares the destination's failure domain, that one has to move, so report what blocks it.
        let mut sources = moving.replicas.clone();
        sources.sort_by_key(|from| layout.cost(volume, to, Some(*from)));
        for from in sources {
            match check(layout, volume, from, to) {
                Some(found) => blocker = blocker.or(Some(found)),
                None => permitted.push((from, to)),
            }
        }
    }
    if permitted.is_empty() { Err(blocker.unwrap_or(Blocker::NoPool)) } else { Ok(permitted) }
}

fn check(layout: &Layout, volume: usize, from: usize, to: usize) -> Option<Blocker> {
    if let Some(obstacle) = layout.obstacle(volume, to, Some(from), Purpose::Data) {
        return Some(Blocker::Pool(obstacle));
    }
    let (moving, pool) = (&layout.volumes()[volume], &layout.pools()[to]);
    let crowding = |pool: usize| layout.cost(volume, pool, Some(from)).without_group();
    let nears_witness = |witness: usize| {
        witness == to || closeness(layout, volume, witness, to) > closeness(layout, volume, witness, from)
    };
    let checks = [
        (pool.availability == Availability::Cordoned, Blocker::Pool(Obstacle::Closed)),
        (!moving.pinned.is_empty() && !moving.pinned.contains(&to), Blocker::Pinned),
        (crowding(to) > crowding(from), Blocker::Pool(Obstacle::SameDomain)),
        (moving.witness.is_some_and(nears_witness), Blocker::Witness),
        (moving.keeps_shared_blocks && moving.locality != DataLocality::Strict, Blocker::SharedBlocks),
        // This includes the rewind history, which must not yield to a move.
        (pool.headroom_after(moving.data_bytes) < HEADROOM, Blocker::Pool(Obstacle::Full)),
    ];
    checks.into_iter().find_map(|(applies, blocker)| applies.then_some(blocker))
}

/// Whether two pools share their node, and whether they share their failure domain.
fn closeness(layout: &Layout, volume: usize, a: usize, b: usize) -> (bool, bool) {
    let (a, b, rules) = (&layout.pools()[a], &layout.pools()[b], &layout.volumes()[volume].rules);
    let domain = rules.domain_of(&a.node_labels);
    (a.node == b.node, domain.is_some() && domain == rules.domain_of(&b.node_labels))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::tests::{GIB, following, pools};
    use crate::layout::{Pool, Volume};

    type Change = fn(&mut Pool, &mut Volume);

    /// Replicas in the first two of four pools, and a pod beside the last, which `change` receives.
    fn outcome(racks: [&str; 4], change: Change) -> (Option<(usize, usize)>, Option<Blocker>) {
        let (mut pools, mut volume) = (pools(&racks), following(&[0, 1], 3));
        change(&mut pools[3], &mut volume);
        let layout = Layout::new(pools, vec![volume]);
        (due_move(&layout, 0), blocker(&layout, 0))
    }

    #[test]
    fn the_replica_in_the_pods_rack_moves_and_otherwise_a_follower() {
        assert_eq!(outcome(["a", "b", "c", "b"], |_, volume| volume.leader = Some(1)), (Some((1, 3)), None));
        assert_eq!(outcome(["a", "b", "c", "d"], |_, volume| volume.leader = Some(1)), (Some((0, 3)), None));
        assert_eq!(outcome(["a", "b", "c", "d"], |_, volume| volume.leader = Some(0)), (Some((1, 3)), None));
    }

    #[test]
    fn each_blocker_prevents_the_move_and_is_named() {
        let cases: [(Change, Blocker); 8] = [
            (|pool, _| pool.class = String::from("other"), Blocker::NoPool),
            (|pool, _| pool.availability = Availability::Cordoned, Blocker::Pool(Obstacle::Closed)),
            (|pool, _| pool.writable_bytes = 9 * GIB, Blocker::Pool(Obstacle::Full)),
            (
                |_, volume| (volume.data_bytes, volume.history_bytes) = (80 * GIB, 70 * GIB),
                Blocker::Pool(Obstacle::Full),
            ),
            (
                |_, volume| volume.rules.pool_selector = [("ssd".into(), "yes".into())].into(),
                Blocker::Pool(Obstacle::Selector),
            ),
            (|_, volume| volume.pinned = vec![0, 1], Blocker::Pinned),
            (|_, volume| volume.witness = Some(3), Blocker::Witness),
            (|_, volume| volume.keeps_shared_blocks = true, Blocker::SharedBlocks),
        ];
        for (index, (change, expected)) in cases.into_iter().enumerate() {
            assert_eq!(outcome(["a", "b", "c", "b"], change), (None, Some(expected)), "case {index}");
        }
    }

    #[test]
    fn a_replica_does_not_join_the_rack_of_its_witness() {
        let change: Change = |_, volume| volume.witness = Some(2);
        assert_eq!(outcome(["a", "b", "c", "c"], change), (None, Some(Blocker::Witness)));
        assert_eq!(outcome(["a"; 4], change), (Some((0, 3)), None));
    }

    #[test]
    fn a_move_waits_for_the_pod_the_volume_the_pool_and_an_earlier_deletion() {
        let changes: [Change; 4] = [
            |_, volume| volume.wants_local_replica = false,
            |_, volume| volume.mobility = Mobility::Fixed,
            |pool, _| pool.availability = Availability::Unsettled,
            |_, volume| volume.excluded = vec![3],
        ];
        assert_eq!(changes.map(|change| outcome([""; 4], change)), [(None, None); 4]);
    }

    #[test]
    fn a_strict_clone_moves() {
        let change: Change = |_, volume| {
            volume.replicas = vec![0];
            volume.locality = DataLocality::Strict;
            volume.mobility = Mobility::ForRules;
            volume.keeps_shared_blocks = true;
        };
        assert_eq!(outcome([""; 4], change), (Some((0, 3)), None));
    }

    #[test]
    fn scaling_down_keeps_the_local_replica() {
        assert_eq!(Layout::new(pools(&[""; 3]), vec![following(&[0, 1, 2], 2)]).surplus(0, 2), [1, 0]);
    }
}
