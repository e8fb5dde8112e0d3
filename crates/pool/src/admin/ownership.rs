//! Checks that the bitmap matches the blocks that maps and logs refer to.
//!
//! Each used block has exactly one owner: the head, a dead list or the log. A block that a snapshot shows
//! is owned by one of the first two, and an inherited block by the clone's origin.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use ballast_api::BLOCK_SIZE;

use crate::alloc::Bitmap;
use crate::blockmap::HEAD;
use crate::blockmap::gc::{decode_piece, generation_of, pieces_after};
use crate::blockmap::versions::all_versions;
use crate::blockmap::view::{LeafListing, leaf_of};
use crate::device::DeviceSet;
use crate::error::Result;
use crate::format::batch::StoredOp;
use crate::format::dead::DeadBlock;
use crate::format::leaf::MapEntry;
use crate::format::leaf::{LEAF_BLOCKS, Leaf};
use crate::format::{BLOCK, split_block};
use crate::meta::MetaStore;
use crate::state::{Kind, ReplicaState, State};

/// An inconsistency that a check found.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Problem {
    #[error("block {addr:#x} is marked used, but nothing refers to it")]
    Leaked { addr: u64 },
    #[error("block {addr:#x} is marked free, but referred to")]
    Unallocated { addr: u64 },
    /// A replica's maps, log, counters or payload contradict each other.
    #[error("{0}")]
    Replica(String),
    /// Recovery gave up a replica.
    #[error("{0}")]
    LostReplica(String),
    /// The metadata store is inconsistent.
    #[error("{0}")]
    Store(String),
}

/// The result of a check.
pub(crate) struct Check {
    pub(crate) verified: u64,
    pub(crate) problems: Vec<Problem>,
}

struct Checker<'a> {
    state: &'a State,
    meta: &'a dyn MetaStore,
    devices: &'a DeviceSet,
    verify: bool,
    seen: Bitmap,
    found: Check,
}

/// The blocks that all replicas own.
pub(crate) fn owned(state: &State, meta: &dyn MetaStore, devices: &DeviceSet) -> Result<Bitmap> {
    Checker::run(state, meta, devices, false).map(|checker| checker.seen)
}

/// Checks a pool, which must be idle.
pub(crate) fn check(state: &State, meta: &dyn MetaStore, devices: &DeviceSet, verify: bool) -> Result<Check> {
    let Checker { seen, mut found, .. } = Checker::run(state, meta, devices, verify)?;
    found.problems.extend(meta.check()?.into_iter().map(Problem::Store));
    found.problems.extend(state.health().lost_replicas().iter().cloned().map(Problem::LostReplica));
    for (addr, is_used) in state.bitmap().differences(&seen) {
        found.problems.push(if is_used { Problem::Leaked { addr } } else { Problem::Unallocated { addr } });
        if found.problems.len() > 100 {
            break;
        }
    }
    Ok(found)
}

impl<'a> Checker<'a> {
    fn run(state: &'a State, meta: &'a dyn MetaStore, devices: &'a DeviceSet, verify: bool) -> Result<Self> {
        let found = Check { verified: 0, problems: Vec::new() };
        let mut checker = Self { state, meta, devices, verify, seen: state.bitmap().empty_copy(), found };
        super::resize::claim_annexes(&mut checker.seen, devices);
        for rs in state.replicas().values().filter(|rs| !matches!(rs.kind(), Kind::Staging | Kind::Abandoned)) {
            checker.replica(rs)?;
        }
        Ok(checker)
    }

    fn report(&mut self, problem: String) {
        self.found.problems.push(Problem::Replica(problem));
    }

    fn claim(&mut self, owner: &str, addr: u64, what: impl Fn() -> String) {
        if !self.seen.claim(addr) {
            let what = what();
            self.report(format!("{owner}: block {addr:#x} of {what} has another owner, or is outside"));
        }
    }

    fn verify(&mut self, owner: &str, entry: MapEntry, what: impl Fn() -> String) -> Result<()> {
        if !self.verify {
            return Ok(());
        }
        let (addr, crc) = (entry.addr(), entry.crc);
        let (device, block) = split_block(addr);
        self.found.verified += 1;
        for copy in 0..self.devices[device].copies() {
            let mut bytes = vec![0; BLOCK_SIZE];
            self.devices[device].read_copy(copy, block * BLOCK, &mut bytes)?;
            let got = crc32fast::hash(&bytes);
            if got != crc {
                let what = what();
                let problem = format!("{owner}: block {addr:#x} of {what}: checksum {got:08x}, expected {crc:08x}");
                self.report(problem);
            } else if !entry.matches(&bytes) {
                self.report(format!("{owner}: block {addr:#x} of {} has another version's contents", what()));
            }
        }
        Ok(())
    }

    fn replica(&mut self, rs: &ReplicaState) -> Result<()> {
        let owner = format!("volume {} (slot {})", rs.volume(), rs.slot());
        let (mapped, inherited, dead) = self.maps(rs, &owner)?;
        let log_only = self.log(rs, &owner)?;
        let pending: u64 = rs.log().entries().filter(|entry| entry.is_pending()).map(|entry| entry.blocks()).sum();
        let found = (mapped, inherited, dead, log_only + pending);
        let counted = (rs.map().mapped(), rs.map().lineage().inherited, rs.map().lineage().held, rs.log().log_only());
        if rs.kind() == Kind::Live && found != counted {
            self.report(format!(
                "{owner}: counts {counted:?} blocks mapped, inherited, held by snapshots and by the log, has {found:?}"
            ));
        }
        Ok(())
    }

    /// Checks the head, the dead lists and the snapshots. Returns the counts of mapped, inherited and
    /// dead blocks.
    fn maps(&mut self, rs: &ReplicaState, owner: &str) -> Result<(u64, u64, u64)> {
        let (count, dead) = self.dead(rs)?;
        let listed = dead.len();
        let mut dead: HashSet<u64> = dead.into_iter().collect();
        if dead.len() != listed {
            self.report(format!("{owner}: a block died twice"));
        }
        // During a rollback, or a teardown to a snapshot, blocks on the dead lists are in the head
        // again.
        let next = rs.applied_index().and_then(|index| rs.entry(index + 1));
        let is_rolling_back = next.is_some_and(|entry| matches!(entry.stored().op, StoredOp::Rollback(_)));
        let settled = rs.kind() == Kind::Live && !rs.is_bulk_applying() && !is_rolling_back;
        let (mut mapped, mut inherited) = (0, 0);
        for number in LeafListing::from_memory(self.state.replicas(), rs.slot(), 0..u64::MAX).with_stored(self.meta)? {
            let (version, head) = leaf_of(self.state.replicas(), self.meta, (rs.slot(), HEAD), number)?;
            for (at, entry) in head.present() {
                let what = || format!("lba {}", number * LEAF_BLOCKS + at as u64);
                mapped += 1;
                if rs.map().lineage().is_inherited(entry.birth()) {
                    inherited += 1;
                    continue;
                }
                self.claim(owner, entry.addr(), what);
                // Nothing reads or repairs the other blocks of a deleted replica, which only wait to be freed.
                if rs.kind() == Kind::Live || rs.map().lineage().is_shared(entry.birth()) {
                    self.verify(owner, *entry, what)?;
                }
                if !settled {
                    dead.remove(&entry.addr());
                }
            }
            for (older, leaf) in self.older_leaves(rs, number, version)? {
                self.older_leaf(rs, owner, number, older, (&leaf, &head), &dead)?;
            }
        }
        for addr in dead {
            self.claim(owner, addr, || String::from("a snapshot"));
        }
        Ok((mapped, inherited, count))
    }

    /// The number of blocks on the dead lists, and the addresses of those that no rollback has revived.
    fn dead(&self, rs: &ReplicaState) -> Result<(u64, Vec<u64>)> {
        let mut dead: Vec<(u32, DeadBlock)> = rs.map().lineage().dead.clone();
        let (from, to) = pieces_after(rs.slot(), None);
        let pieces = self.meta.scan(&from, &to, usize::MAX)?;
        for (key, value) in pieces {
            let blocks = decode_piece(rs.slot(), &value)?.blocks;
            dead.extend(blocks.into_iter().map(|block| (generation_of(&key), block)));
        }
        let count = dead.len() as u64;
        dead.retain(|(generation, block)| {
            !rs.map().lineage().revived.iter().any(|revived| revived.covers(*generation, block.birth))
        });
        Ok((count, dead.into_iter().map(|(_, block)| block.addr).collect()))
    }

    /// Versions of a leaf that snapshots show and the head does not.
    fn older_leaves(&self, rs: &ReplicaState, number: u64, head: u32) -> Result<Vec<(u32, Arc<Leaf>)>> {
        let stored = all_versions(self.meta, rs.volume(), rs.slot(), number)?;
        let mut versions: BTreeMap<u32, Arc<Leaf>> =
            stored.into_iter().map(|stored| (stored.version, stored.leaf)).collect();
        let past = rs.map().lineage().past.range((number, 0)..(number + 1, 0));
        versions.extend(past.map(|((_, version), leaf)| (*version, Arc::clone(leaf))));
        versions.retain(|version, _| *version < head);
        let next: Vec<u32> = versions.keys().copied().skip(1).chain([head]).collect();
        let shown =
            versions.into_iter().zip(next).filter(|((version, _), next)| rs.map().lineage().shows(*version, *next));
        Ok(shown.map(|(version, _)| version).collect())
    }

    fn older_leaf(
        &mut self,
        rs: &ReplicaState,
        owner: &str,
        number: u64,
        version: u32,
        (leaf, head): (&Leaf, &Leaf),
        dead: &HashSet<u64>,
    ) -> Result<()> {
        for (at, entry) in leaf.present().filter(|(_, entry)| !rs.map().lineage().is_inherited(entry.birth())) {
            let what = || format!("lba {} in generation {version}", number * LEAF_BLOCKS + at as u64);
            if head.entries[at].addr() == entry.addr() {
                continue;
            }
            if !dead.contains(&entry.addr()) {
                // A lost leaf owned it. It must not count as free.
                self.seen.claim(entry.addr());
                let what = what();
                self.report(format!("{owner}: block {:#x} of {what} has no owner", entry.addr()));
            }
            self.verify(owner, *entry, what)?;
        }
        Ok(())
    }

    fn log(&mut self, rs: &ReplicaState, owner: &str) -> Result<u64> {
        let mut log_only = 0;
        for entry in rs.log().entries().filter(|entry| !entry.is_pending()) {
            let applied = Some(entry.index()) <= rs.applied_index();
            for (at, (_, block)) in entry.stored().op.blocks(0).enumerate() {
                if !applied || entry.is_dead(at) {
                    let what = || format!("log index {}", entry.index());
                    log_only += 1;
                    self.claim(owner, block.addr(), what);
                    self.verify(owner, block, what)?;
                }
            }
        }
        Ok(log_only)
    }
}
