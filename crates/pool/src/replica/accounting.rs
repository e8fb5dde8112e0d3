//! Counts the blocks that only one snapshot keeps, which deleting it would free.

use ballast_api::SnapshotId;

use crate::blockmap::gc::{decode_piece, generation_of};
use crate::engine::Engine;
use crate::error::Result;
use crate::format::lineage::{Revived, Snapshot, Visibility};
use crate::format::root::dead_key;
use crate::meta::for_each;

/// A checkpoint during the count invalidates it. The last try is accepted anyway.
const TRIES: usize = 3;

/// Counts blocks by the only snapshot that shows them.
struct Count {
    /// In the order of their generations, which is that of their youngest births.
    snapshots: Vec<Snapshot>,
    revived: Vec<Revived>,
    unique: Vec<u64>,
}

impl Count {
    fn add(&mut self, birth: u64, death: u32) {
        if self.revived.iter().any(|revived| revived.covers(death, birth)) {
            return;
        }
        let first = self.snapshots.partition_point(|s| s.birth < birth);
        let end = self.snapshots.partition_point(|s| s.generation < death);
        if first + 1 == end {
            self.unique[first] += 1;
        }
    }
}

pub(crate) fn unique_blocks(engine: &Engine, slot: u32) -> Result<Vec<(SnapshotId, u64)>> {
    let mut tries = 0;
    loop {
        tries += 1;
        let (checkpoints, mut count) = {
            // What a checkpoint in progress has taken is neither in memory nor stored.
            let _exclusive = engine.exclude_checkpoints();
            let state = engine.state();
            state.check()?;
            let lineage = &state.replicas().live(slot)?.map().lineage();
            // Holds are temporary, and may have a later birth than the next snapshot.
            let lasting = lineage.snapshots.iter().filter(|s| s.visibility != Visibility::Held).copied();
            let (snapshots, revived) = (lasting.collect::<Vec<_>>(), lineage.revived.clone());
            let mut count = Count { unique: vec![0; snapshots.len()], snapshots, revived };
            lineage.dead.iter().for_each(|(generation, block)| count.add(block.birth, *generation));
            (state.checkpoints().count(), count)
        };
        for_each(&*engine.meta, &dead_key(slot, 0, 0), &dead_key(slot, u32::MAX, u64::MAX), |(key, value)| {
            let piece = decode_piece(slot, &value)?;
            piece.blocks.iter().for_each(|block| count.add(block.birth, generation_of(&key)));
            Ok(())
        })?;
        if engine.state().checkpoints().count() == checkpoints || tries == TRIES {
            let all = count.snapshots.iter().zip(&count.unique);
            let visible = all.filter(|(snapshot, _)| snapshot.visibility == Visibility::Visible);
            return Ok(visible.map(|(snapshot, blocks)| (snapshot.id, *blocks)).collect());
        }
    }
}

/// The blocks that have left the volume since a snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub struct Displaced {
    /// All of them.
    pub all: u64,
    /// Those that [`crate::Replica::displaced_blocks`] counts.
    pub counted: u64,
}

/// A leader's first write waits for this, so it reads a bounded part of the lists, and may miss what a checkpoint is storing.
pub(crate) fn displaced_since(engine: &Engine, slot: u32, id: SnapshotId) -> Result<Displaced> {
    const MAX_PIECES: usize = 1024;
    let (first, uncounted_upto, mut births) = {
        let state = engine.state();
        let lineage = state.replicas().live(slot)?.map().lineage();
        let Some(first) = lineage.find(id).map(|found| found.generation + 1) else { return Ok(Displaced::default()) };
        let recent = lineage.dead.iter().filter(|(generation, _)| *generation >= first);
        (first, lineage.uncounted_upto, Vec::from_iter(recent.map(|(_, block)| block.birth)))
    };
    for (_, value) in engine.meta.scan(&dead_key(slot, first, 0), &dead_key(slot, u32::MAX, u64::MAX), MAX_PIECES)? {
        births.extend(decode_piece(slot, &value)?.blocks.iter().map(|block| block.birth));
    }
    let counted = births.iter().filter(|birth| Some(**birth) > uncounted_upto).count();
    Ok(Displaced { all: births.len() as u64, counted: counted as u64 })
}
