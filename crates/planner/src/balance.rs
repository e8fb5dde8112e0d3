//! Chooses the next replica to move.
//!
//! There are five goals, in this order: each volume's rules, locality, preferred anti-affinity, even usage, and even
//! replica counts. Each has a measure: the sum of the replicas' costs, the volumes without a local replica, the pairs
//! of one group in a pool, and the sums of `used² / capacity` and `replicas² / capacity`. A move lowers one measure
//! and raises none before it. No layout can therefore recur, and rebalancing ends.
//!
//! The exception is a local replica that leaves a nearly full pool. No move makes a pool that full, so those end too.

use std::collections::BTreeSet;

use ballast_api::placement::DataLocality;

use crate::layout::{Availability, Cost, HEADROOM, Layout, Mobility, Pool, Purpose};
use crate::locality;

/// Pools whose usage differs by at most this share of their capacity are balanced.
pub const TOLERANCE: f64 = 0.08;
/// A move that reverses the order of two pools must narrow their gap by this much. Otherwise a few
/// writes could send the replica back.
const MARGIN: f64 = 0.04;
/// A pool that can write less than this share of its capacity gives up local replicas too.
const NEARLY_FULL: f64 = HEADROOM / 2.0;
/// A replica is moved for the sake of the counts only if it takes at most this share of a pool.
const SMALL: f64 = 1.0 / 256.0;
/// After such a move, the source must still hold this many times the destination's replicas.
const COUNT_RATIO: f64 = 1.1;

/// The goal of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// The destination suits the volume's rules better.
    Rules,
    /// The destination is emptier.
    Usage,
    /// The destination has fewer replicas.
    Count,
    /// The destination is on the node that uses the volume.
    Locality,
}

/// A move of one replica. Volumes and pools are given by their index in the layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Proposal {
    /// The volume.
    pub volume: usize,
    /// The replica's pool.
    pub from: usize,
    /// Its destination.
    pub to: usize,
    /// The goal.
    pub reason: Reason,
}

/// The next move, if one can start now. Neither of its pools is [busy](Pool::busy).
pub fn next_move(layout: &Layout) -> Option<Proposal> {
    let is_idle = |proposal: &Proposal| !layout.pools()[proposal.from].busy && !layout.pools()[proposal.to].busy;
    let classes: BTreeSet<&String> = layout.pools().iter().map(|pool| &pool.class).collect();
    // If the best move of a class has to wait, a lesser one would only have to be corrected later.
    let of_class = |class: &String| {
        let is_member = |index: &usize| layout.pools()[*index].class == *class && is_open(&layout.pools()[*index]);
        let pools: Vec<usize> = (0..layout.pools().len()).filter(is_member).collect();
        for_usage(layout, &pools).or_else(|| for_counts(layout, &pools)).filter(is_idle)
    };
    let for_rules = (0..layout.volumes().len()).filter_map(|volume| for_rules(layout, volume)).filter(is_idle);
    let most_urgent = for_rules.max_by_key(|found| layout.cost(found.volume, found.from, Some(found.from)));
    most_urgent
        .or_else(|| next_strict_move(layout))
        .or_else(|| for_locality(layout, DataLocality::Follow))
        .or_else(|| classes.into_iter().find_map(of_class))
}

/// Like [`next_move`] while rebalancing is off: only strictly local volumes move.
pub fn next_strict_move(layout: &Layout) -> Option<Proposal> {
    for_locality(layout, DataLocality::Strict)
}

/// The smallest volume goes first, because it occupies the pools for the shortest time.
fn for_locality(layout: &Layout, mode: DataLocality) -> Option<Proposal> {
    let of_volume = |volume: usize| {
        let (from, to) = locality::due_move(layout, volume)?;
        let is_idle = !layout.pools()[from].busy && !layout.pools()[to].busy;
        is_idle.then_some(Proposal { volume, from, to, reason: Reason::Locality })
    };
    let volumes = (0..layout.volumes().len()).filter(|volume| layout.volumes()[*volume].locality == mode);
    volumes.filter_map(of_volume).min_by_key(|found| layout.volumes()[found.volume].data_bytes)
}

fn is_open(pool: &Pool) -> bool {
    pool.availability == Availability::Open
}

fn share(bytes: u64, pool: &Pool) -> f64 {
    bytes as f64 / pool.capacity_bytes.max(1) as f64
}

fn usage(pool: &Pool) -> f64 {
    share(pool.used_bytes, pool)
}

/// The cost of the replica in its new pool; `None` if it cannot move there.
fn cost_after(layout: &Layout, volume: usize, from: usize, to: usize) -> Option<Cost> {
    let (moving, pool) = (&layout.volumes()[volume], &layout.pools()[to]);
    let is_possible = is_open(pool)
        && pool.class == moving.class
        && (moving.pinned.is_empty() || moving.pinned.contains(&to))
        && layout.is_vacant(volume, to)
        && pool.headroom_after(moving.data_bytes) >= HEADROOM
        && layout.obstacle(volume, to, Some(from), Purpose::Data).is_none();
    is_possible.then(|| layout.cost(volume, to, Some(from)))
}

fn for_rules(layout: &Layout, volume: usize) -> Option<Proposal> {
    let moving = Some(&layout.volumes()[volume]).filter(|moving| moving.mobility != Mobility::Fixed)?;
    let mut options = Vec::new();
    for &from in &moving.replicas {
        let before = layout.cost(volume, from, Some(from));
        for to in (0..layout.pools().len()).filter(|_| before != Cost::default()) {
            let after = cost_after(layout, volume, from, to).filter(|after| *after < before);
            let gap = usage(&layout.pools()[from]) - usage(&layout.pools()[to]);
            options.extend(
                after.map(|after| ((!before.breaks_rule, after, is_local(layout, volume, from), -gap), from, to)),
            );
        }
    }
    let (_, from, to) = lowest(options)?;
    Some(Proposal { volume, from, to, reason: Reason::Rules })
}

/// Narrows the widest gap that a move can narrow.
fn for_usage(layout: &Layout, pools: &[usize]) -> Option<Proposal> {
    let total = |bytes: fn(&Pool) -> u64| pools.iter().map(|pool| bytes(&layout.pools()[*pool]) as f64).sum::<f64>();
    let mean = total(|pool| pool.used_bytes) / total(|pool| pool.capacity_bytes).max(1.0);
    let gap = |from: usize, to: usize| usage(&layout.pools()[from]) - usage(&layout.pools()[to]);
    widest_first(pools, TOLERANCE, gap).find_map(|(gap, from, to)| {
        let (source, destination) = (&layout.pools()[from], &layout.pools()[to]);
        // Taking a pool across the mean moves bytes that have to be moved again.
        let excess = (usage(source) - mean) * source.capacity_bytes as f64;
        let ideal = excess.min((mean - usage(destination)) * destination.capacity_bytes as f64);
        let options = movable(layout, from, to).filter_map(|volume| {
            let bytes = layout.volumes()[volume].data_bytes;
            let shift = share(bytes, source) + share(bytes, destination);
            let rank = (is_local(layout, volume, from), bytes as f64 > ideal, (bytes as f64 - ideal).abs());
            (bytes > 0 && shift <= 2.0 * gap - MARGIN).then_some((rank, volume, ()))
        });
        Some(Proposal { volume: lowest(options)?.1, from, to, reason: Reason::Usage })
    })
}

/// Thin volumes are nearly empty at first, so even usage alone would leave a new pool idle.
fn for_counts(layout: &Layout, pools: &[usize]) -> Option<Proposal> {
    let load = |pool: usize, change: f64| {
        (layout.volumes_in(pool).len() as f64 + change) / layout.pools()[pool].capacity_bytes.max(1) as f64
    };
    let gap = |from: usize, to: usize| load(from, -1.0) - COUNT_RATIO * load(to, 1.0);
    widest_first(pools, 0.0, gap).find_map(|(_, from, to)| {
        let (source, destination) = (&layout.pools()[from], &layout.pools()[to]);
        let gap = usage(source) - usage(destination);
        let options = movable(layout, from, to).filter_map(|volume| {
            let bytes = layout.volumes()[volume].data_bytes;
            let shift = share(bytes, source) + share(bytes, destination);
            let keeps_usage = if bytes == 0 { gap >= -TOLERANCE } else { shift <= gap };
            let is_cheap = share(bytes, destination) <= SMALL && !is_local(layout, volume, from);
            (keeps_usage && is_cheap).then_some((bytes, volume, ()))
        });
        Some(Proposal { volume: lowest(options)?.1, from, to, reason: Reason::Count })
    })
}

/// The ordered pairs of pools whose gap exceeds `minimum`.
fn widest_first(
    pools: &[usize],
    minimum: f64,
    gap: impl Fn(usize, usize) -> f64,
) -> impl Iterator<Item = (f64, usize, usize)> {
    let pairs = pools.iter().flat_map(|from| pools.iter().map(move |to| (*from, *to)));
    let mut pairs: Vec<_> = pairs.map(|(from, to)| (gap(from, to), from, to)).filter(|pair| pair.0 > minimum).collect();
    pairs.sort_by(|a, b| b.0.total_cmp(&a.0));
    pairs.into_iter()
}

/// The volumes that can move between two pools without suiting their rules less.
fn movable(layout: &Layout, from: usize, to: usize) -> impl Iterator<Item = usize> {
    layout.volumes_in(from).iter().copied().filter(move |&volume| {
        layout.volumes()[volume].mobility == Mobility::Free
            && !stays_local(layout, volume, from)
            && cost_after(layout, volume, from, to).is_some_and(|after| after <= layout.cost(volume, from, Some(from)))
    })
}

/// Remote reads are better than refused writes, unless the volume is strict.
fn stays_local(layout: &Layout, volume: usize, pool: usize) -> bool {
    let is_strict = layout.volumes()[volume].locality == DataLocality::Strict;
    layout.is_followed(volume, pool) && (is_strict || layout.pools()[pool].headroom_after(0) >= NEARLY_FULL)
}

/// Whether the replica is on its volume's preferred node. Such a replica moves last.
fn is_local(layout: &Layout, volume: usize, pool: usize) -> bool {
    layout.volumes()[volume].preferred_node.as_ref() == Some(&layout.pools()[pool].node)
}

/// The first option of the lowest rank.
fn lowest<R: PartialOrd, A, B>(options: impl IntoIterator<Item = (R, A, B)>) -> Option<(R, A, B)> {
    options.into_iter().reduce(|best, option| if option.0 < best.0 { option } else { best })
}

#[cfg(test)]
mod tests;
