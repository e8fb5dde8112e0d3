//! Reads the journal during recovery.
//!
//! Each batch is expected where the previous one on its device ends, or at block 0 if it would not fit
//! there. The chain continues while sequence number, previous checksum and incarnation match. Later
//! batches prove that earlier ones were flushed. The last batch has no such proof, so its payload is
//! verified. Damage there may be an unacknowledged torn write, or corruption of an acknowledged one.
//! The pool cannot tell, so it reports a [`Tail`], and the replicas check with their groups. Acknowledged
//! records beyond the end of the chain mean damage in the middle. They cannot be replayed without the damaged batch.

use std::collections::BTreeMap;

use crate::device::mirror::Cause;
use crate::device::{AlignedBuf, PoolDevice, Purpose};
use crate::error::{PoolError, Result};
use crate::format::batch::{
    Batch, MAX_BATCH_BLOCKS, Record, decode_batch, is_out_of_place, is_remnant, peek_blocks, peek_seq,
};
use crate::format::checksum::is_lost_block;
use crate::format::label::Layout;
use crate::format::leaf::MapEntry;
use crate::format::{BLOCK, split_block};
use crate::journal::Journal;

/// Reads batches from the devices.
pub(crate) struct BatchReader<'a, D: std::ops::Deref<Target = PoolDevice>> {
    pub(crate) devices: &'a [D],
    pub(crate) layouts: &'a [Layout],
}

/// The damage at the end of a journal.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    /// For each slot, the first entry of the last batch whose payload is damaged.
    pub(crate) damaged_from: BTreeMap<u32, u64>,
    /// One more batch was written, and its records cannot be read.
    pub(crate) is_unknown: bool,
    /// A later batch proves that the unreadable one was flushed.
    pub(crate) was_flushed: bool,
    /// A batch after that one has acknowledged records.
    pub(crate) later: Option<u64>,
}

/// A batch and the ring block where it begins.
pub(crate) type FoundBatch = (u64, Batch);

impl<D: std::ops::Deref<Target = PoolDevice>> BatchReader<'_, D> {
    fn read(&self, device: usize, copy: usize, block: u64, blocks: u64) -> Result<Vec<u8>> {
        let mut bytes = vec![0; (blocks * BLOCK) as usize];
        self.devices[device].read_copy(copy, self.layouts[device].journal_offset + block * BLOCK, &mut bytes)?;
        Ok(bytes)
    }

    fn batch_of(&self, journal: &Journal, device: usize, copy: usize, block: u64) -> Result<Option<Batch>> {
        let ring = journal.ring_blocks(device);
        if block >= ring {
            return Ok(None);
        }
        // The blocks after the first may be unreadable without belonging to this batch.
        let first = self.read(device, copy, block, (ring - block).min(4));
        let first = first.or_else(|_| self.read(device, copy, block, 1))?;
        let Some(blocks) = peek_blocks(&first, journal.pool_hash()).filter(|blocks| block + blocks <= ring) else {
            return Ok(None);
        };
        if (blocks * BLOCK) as usize <= first.len() {
            return Ok(decode_batch(&first, journal.pool_hash()));
        }
        Ok(decode_batch(&self.read(device, copy, block, blocks)?, journal.pool_hash()))
    }

    /// The batch at this block that satisfies `wanted`, from any mirror leg that has it.
    fn batch_at(
        &self,
        journal: &Journal,
        device: usize,
        block: u64,
        wanted: &dyn Fn(&Batch) -> bool,
    ) -> Result<Option<Batch>> {
        let mut result = Ok(None);
        for copy in 0..self.devices[device].copies() {
            match self.batch_of(journal, device, copy, block) {
                Ok(Some(batch)) if wanted(&batch) => return Ok(Some(batch)),
                Ok(_) => result = Ok(None),
                Err(e) if copy == 0 => {
                    let why = format!("its next batch, which may have been acknowledged, cannot be read ({e})");
                    result = Err(PoolError::metadata("the journal", why));
                }
                Err(_) => {}
            }
        }
        result
    }

    /// Copies a replayed batch to all legs of a mirror. `durable`: it is known to have been flushed to
    /// all of them.
    fn sync_legs(&self, journal: &Journal, device: usize, block: u64, batch: &Batch, durable: bool) -> Result<()> {
        let target = &self.devices[device];
        if target.mirror().is_none() {
            return Ok(());
        }
        // A flushed batch is on all legs. If the first leg has it intact, the others are checked when
        // they are read.
        let first = if durable { self.batch_of(journal, device, 0, block).ok().flatten() } else { None };
        if first.is_some_and(|first| first.crc == batch.crc) {
            return Ok(());
        }
        let same = |bytes: &[u8]| decode_batch(bytes, journal.pool_hash()).is_some_and(|found| found.crc == batch.crc);
        let mut bytes = vec![0; (batch.blocks * BLOCK) as usize];
        let offset = self.layouts[device].journal_offset + block * BLOCK;
        let cause = if durable { Cause::Damage } else { Cause::Crash };
        if target.restore(offset, &mut bytes, &same, cause, "a batch of the journal")? {
            return Ok(());
        }
        Err(PoolError::metadata(format!("batch {}", batch.head.seq), "it cannot be read a second time"))
    }

    /// The batch that continues the chain, if there is one.
    pub(crate) fn next(&self, journal: &Journal) -> Result<Option<FoundBatch>> {
        let device = journal.next_device();
        let head = journal.head(device);
        let continues_chain = |batch: &Batch| {
            batch.head.seq == journal.next_seq()
                && batch.head.prev_crc == journal.durable().crc
                && batch.head.incarnation >= journal.durable().incarnation
        };
        let here = self.batch_at(journal, device, head, &continues_chain)?;
        // Block 0 is not read if any batch would fit at the head, because it may have become
        // unreadable.
        let may_wrap = head > 0 && head + MAX_BATCH_BLOCKS > journal.ring_blocks(device);
        let start = if may_wrap { self.batch_at(journal, device, 0, &continues_chain)? } else { None };
        let start = start.filter(|batch| head + batch.blocks > journal.ring_blocks(device));
        // If both exist, one is from an earlier incarnation, and a recovery dropped it.
        Ok(match (here, start) {
            (Some(here), Some(start)) if start.head.incarnation > here.head.incarnation => Some((0, start)),
            (Some(here), _) => Some((head, here)),
            (None, Some(start)) => Some((0, start)),
            (None, None) => None,
        })
    }

    /// The blocks that the entries of all batches after `journal` were written to.
    pub(crate) fn written_blocks(&self, mut journal: Journal) -> Result<Vec<u64>> {
        let mut blocks = Vec::new();
        while let Some((block, batch)) = self.next(&journal)? {
            for record in &batch.records {
                if let Record::Append { entry, .. } = record {
                    blocks.extend(entry.op.blocks(0).map(|(_, written)| written.addr()));
                }
            }
            journal.replay(block, batch.blocks, batch.crc, batch.head.incarnation);
        }
        Ok(blocks)
    }

    /// For each slot, the first entry of a batch whose payload is not on the devices.
    fn damaged_entries(&self, batch: &Batch) -> Result<BTreeMap<u32, u64>> {
        let mut damaged = BTreeMap::new();
        for (nth, record) in batch.records.iter().enumerate() {
            let Record::Append { slot, entry } = record else { continue };
            // Blocks of entries that the same batch drops were free when it became durable, and may
            // have been reused.
            let drops = |later: &Record| match later {
                Record::Delete { slot: gone } => gone == slot,
                Record::Truncate { slot: cut, after } => {
                    cut == slot && after.is_none_or(|after| entry.mark.index > after)
                }
                _ => false,
            };
            if damaged.contains_key(slot) || batch.records[nth + 1..].iter().any(drops) {
                continue;
            }
            for (_, written) in entry.op.blocks(0) {
                if !self.may_be_written(written)? {
                    damaged.insert(*slot, entry.mark.index);
                    break;
                }
            }
        }
        Ok(damaged)
    }

    /// A block that cannot be read counts as written: its reader gets it from another replica.
    pub(crate) fn may_be_written(&self, written: MapEntry) -> Result<bool> {
        let ((device, at), mut block) = (split_block(written.addr()), vec![0; BLOCK as usize]);
        if !self.layouts.get(device).is_some_and(|layout| layout.extent_range().contains(&at)) {
            return Err(PoolError::metadata("the journal", "its last batch names a block outside the pool"));
        }
        let good = |block: &[u8]| written.matches(block) || is_lost_block(block, written.crc);
        let target = &self.devices[device];
        let is_unreadable = if target.mirror().is_some() {
            // If the entry is dropped after all, these blocks are free.
            if target.restore(at * BLOCK, &mut block, &good, Cause::Crash, "the last batch's payload")? {
                return Ok(true);
            }
            target.is_unreadable(at * BLOCK)
        } else if target.read_at(at * BLOCK, &mut block).is_ok() && good(&block) {
            return Ok(true);
        } else if target.read_direct_at(at * BLOCK, &mut block).is_ok() {
            // The page cache may be older than a direct write.
            return Ok(good(&block));
        } else {
            true
        };
        if is_unreadable {
            tracing::warn!(device = %target.name, block = at, "a block of the last batch cannot be read");
        }
        Ok(is_unreadable)
    }

    /// Whether the next batch was written, but is damaged. A flushed batch is on every mirror leg.
    fn has_remnant(&self, journal: &Journal) -> bool {
        let device = journal.next_device();
        let has_remnant_at = |copy: usize, block: u64| {
            let is_next =
                |bytes: Vec<u8>| is_remnant(&bytes, journal.pool_hash(), journal.next_seq(), journal.durable().crc);
            block < journal.ring_blocks(device) && self.read(device, copy, block, 1).is_ok_and(is_next)
        };
        let head = journal.head(device);
        let is_overwritten = |copy: usize| {
            head + 2 <= journal.ring_blocks(device)
                && self.read(device, copy, head, 2).is_ok_and(|blocks| is_out_of_place(&blocks, journal.pool_hash()))
        };
        (0..self.devices[device].copies())
            .all(|copy| has_remnant_at(copy, head) || has_remnant_at(copy, 0) || is_overwritten(copy))
    }

    /// Erases a next batch that only a resilvering leg has. Recovery does not read that leg, so the
    /// batch was not replayed, and it must not appear if that leg is later the only one.
    fn erase_unreplayed(&self, journal: &Journal) -> Result<()> {
        let device = journal.next_device();
        let Some(mirror) = self.devices[device].mirror() else { return Ok(()) };
        let is_unreplayed = |block: &[u8]| {
            peek_blocks(block, journal.pool_hash()).is_some()
                && peek_seq(block).is_some_and(|seq| seq >= journal.next_seq())
        };
        for block in [journal.head(device), 0] {
            if block < journal.ring_blocks(device) {
                let offset = self.layouts[device].journal_offset + block * BLOCK;
                let forgotten = mirror.clear_on_resilvering_legs(offset, &is_unreplayed);
                forgotten.map_err(|e| PoolError::io(&self.devices[device].name, "write", e))?;
            }
        }
        Ok(())
    }

    /// Whether an intact batch has a later incarnation than this one.
    pub(crate) fn has_since(&self, journal: &Journal, incarnation: u64) -> bool {
        self.find(journal, &|batch| batch.head.incarnation > incarnation).is_some()
    }

    /// Searches all rings for an intact batch that proves batch `seq` durable and satisfies `wanted`.
    fn later_than(&self, journal: &Journal, seq: u64, wanted: impl Fn(&Batch) -> bool) -> Option<u64> {
        self.find(journal, &|batch| batch.head.seq > seq && batch.head.durable_upto >= seq && wanted(batch))
    }

    /// Searches all rings for an intact batch that satisfies `wanted`, and returns its number.
    fn find(&self, journal: &Journal, wanted: &dyn Fn(&Batch) -> bool) -> Option<u64> {
        const WINDOW: u64 = 256;
        for device in 0..journal.devices() {
            let ring = journal.ring_blocks(device);
            for copy in 0..self.devices[device].copies() {
                let mut windows = (0..ring).step_by(WINDOW as usize).map(|at| at..ring.min(at + WINDOW));
                let found = windows.find_map(|window| self.find_in(journal, device, copy, window, wanted));
                if found.is_some() {
                    return found;
                }
            }
        }
        None
    }

    /// Skips unreadable blocks. They may be long unused, so they must not keep the pool from opening.
    fn find_in(
        &self,
        journal: &Journal,
        device: usize,
        copy: usize,
        window: std::ops::Range<u64>,
        wanted: &dyn Fn(&Batch) -> bool,
    ) -> Option<u64> {
        let Ok(bytes) = self.read(device, copy, window.start, window.end - window.start) else {
            let blocks = (window.end - window.start > 1).then_some(window);
            return blocks?.into_iter().find_map(|at| self.find_in(journal, device, copy, at..at + 1, wanted));
        };
        let blocks = window.zip(bytes.as_chunks::<{ BLOCK as usize }>().0);
        let mut begins = blocks.filter(|(_, block)| peek_blocks(*block, journal.pool_hash()).is_some());
        begins.find_map(|(at, _)| {
            let batch = self.batch_of(journal, device, copy, at).ok().flatten().filter(wanted)?;
            Some(batch.head.seq)
        })
    }

    /// Follows the chain, and passes each valid batch to `replay`, in order.
    pub(crate) fn replay(
        &self,
        journal: &mut Journal,
        clean: bool,
        replay: &mut dyn FnMut(Batch) -> Result<()>,
    ) -> Result<Tail> {
        let mut tail = Tail::default();
        let mut held = match self.next(journal) {
            // The pool was closed cleanly, so no batch follows the last checkpoint.
            Err(_) if clean => None,
            found => found?,
        };
        while let Some((block, batch)) = held.take() {
            let mut ahead = journal.clone();
            ahead.replay(block, batch.blocks, batch.crc, batch.head.incarnation);
            let next = self.next(&ahead)?;
            let durable = next.as_ref().is_some_and(|(_, next)| next.head.durable_upto >= batch.head.seq);
            if !durable {
                tail.damaged_from = self.damaged_entries(&batch)?;
            }
            self.sync_legs(journal, journal.next_device(), block, &batch, durable)?;
            *journal = ahead;
            replay(batch)?;
            held = next.filter(|_| tail.damaged_from.is_empty());
        }
        self.erase_unreplayed(journal)?;
        for device in self.devices.iter().filter(|device| device.mirror().is_some()) {
            device.flush()?;
        }
        if clean {
            return Ok(tail);
        }
        tail.was_flushed = self.later_than(journal, journal.next_seq(), |_| true).is_some();
        tail.is_unknown = tail.was_flushed || self.has_remnant(journal);
        // A batch that only seals the journal does not put the damage in the middle.
        let has_acknowledged = |batch: &Batch| batch.records.iter().any(Record::is_acknowledged);
        tail.later = tail.was_flushed.then(|| self.later_than(journal, journal.next_seq(), has_acknowledged)).flatten();
        Ok(tail)
    }

    /// Erases the batches beyond the end of the chain, which a later recovery would take for another loss. The first
    /// loss must be on record.
    pub(crate) fn erase_later(&self, journal: &Journal) -> Result<()> {
        let is_later = |block: &[u8]| {
            peek_blocks(block, journal.pool_hash()).is_some() && peek_seq(block) >= Some(journal.next_seq())
        };
        let zeroes = AlignedBuf::new(BLOCK as usize);
        for (number, device) in self.devices.iter().enumerate().take(journal.devices()) {
            for at in 0..journal.ring_blocks(number) {
                if (0..device.copies()).any(|copy| self.read(number, copy, at, 1).is_ok_and(|block| is_later(&block))) {
                    device.write_at(
                        self.layouts[number].journal_offset + at * BLOCK,
                        zeroes.as_slice(),
                        Purpose::Journal,
                    )?;
                }
            }
            device.flush()?;
        }
        Ok(())
    }
}
