//! Space in the journal rings. No I/O.
//!
//! ```text
//! |  free  | S+1 | S+3 | S+5 |   free            |  (device 1 of 2)
//!          ^ tail (checkpoint at S)  ^ head
//! ```
//! A batch that does not fit before the end of a ring starts at block 0.

use std::collections::VecDeque;

use crate::format::BLOCK;
use crate::format::batch::{BatchHead, HEADER_BYTES, MAX_BATCH_BLOCKS};
use crate::invariant::{Invariant, Monitor};
use crate::types::{MAX_HARD_STATE_BYTES, MAX_HEADER_BYTES};

/// The smallest ring of a device: four times the largest record.
pub(crate) const MIN_RING_BYTES: u64 = 512 << 10;
const _: () = assert!(MIN_RING_BYTES as usize / 4 > MAX_HEADER_BYTES + 8192);
const _: () = assert!(MIN_RING_BYTES as usize / 4 > MAX_HARD_STATE_BYTES + 8192);

#[derive(Clone, Debug)]
struct Ring {
    blocks: u64,
    head: u64,
    used: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Place {
    device: usize,
    block: u64,
    /// Ring blocks that the batch takes, including any skipped at the end.
    cost: u64,
}

/// The place and header of the batch in flight.
pub(crate) struct Reservation {
    pub(super) device: usize,
    pub(super) block: u64,
    pub(super) head: BatchHead,
}

impl Reservation {
    pub(crate) fn seq(&self) -> u64 {
        self.head.seq
    }
}

/// The end of the last durable batch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Position {
    pub(crate) seq: u64,
    pub(crate) crc: u32,
    pub(crate) incarnation: u64,
    /// The next block of each ring.
    pub(crate) heads: Vec<u64>,
}

#[derive(Clone, Debug)]
pub(crate) struct Journal {
    rings: Vec<Ring>,
    /// Number, device and cost of each batch that no checkpoint covers.
    live: VecDeque<(u64, usize, u64)>,
    next_seq: u64,
    durable: Position,
    incarnation: u64,
    pool_hash: u64,
    paused: bool,
    /// Batches and records written since the pool was opened.
    written: (u64, u64),
    monitor: Monitor,
}

impl Journal {
    pub(crate) fn new(ring_bytes: &[u64], durable: Position, pool_hash: u64) -> Self {
        let ring = |(bytes, head): (&u64, &u64)| Ring { blocks: bytes / BLOCK, head: *head, used: 0 };
        Self {
            rings: ring_bytes.iter().zip(&durable.heads).map(ring).collect(),
            live: VecDeque::new(),
            next_seq: durable.seq + 1,
            incarnation: durable.incarnation,
            durable,
            pool_hash,
            paused: false,
            written: (0, 0),
            monitor: Monitor::default(),
        }
    }

    /// Starts to check invariants.
    pub(crate) fn attach(&mut self, monitor: &Monitor) {
        self.monitor = monitor.clone();
    }

    /// Checks that exactly `batches` are reserved and not durable.
    #[track_caller]
    fn check_in_flight(&self, batches: u64) {
        let (durable, next) = (self.durable.seq, self.next_seq);
        let details = || format!("batch {durable} is durable and {next} is next, with {batches} in flight");
        self.monitor.check(durable + batches + 1 == next, Invariant::JournalSequence, details);
    }

    pub(super) fn next_seq(&self) -> u64 {
        self.next_seq
    }

    pub(crate) fn pool_hash(&self) -> u64 {
        self.pool_hash
    }

    /// Sets the incarnation of new batches, after the replay.
    pub(crate) fn set_incarnation(&mut self, incarnation: u64) {
        self.incarnation = incarnation;
    }

    pub(crate) fn durable(&self) -> &Position {
        &self.durable
    }

    pub(crate) fn written(&self) -> (u64, u64) {
        self.written
    }

    pub(crate) fn has_batch_in_flight(&self) -> bool {
        self.durable.seq + 1 < self.next_seq
    }

    /// While a ring is being added, no batch may start.
    pub(crate) fn set_paused(&mut self, paused: bool) {
        self.paused = paused;
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.paused
    }

    /// Reserves space for the next batch. `None` if its ring needs a checkpoint first.
    pub(crate) fn reserve(&mut self, blocks: u64, records: u32) -> Option<Reservation> {
        self.check_in_flight(0);
        let place = self.place(blocks)?;
        let head = BatchHead {
            pool_hash: self.pool_hash,
            seq: self.next_seq,
            durable_upto: self.durable.seq,
            incarnation: self.incarnation,
            prev_crc: self.durable.crc,
            records,
        };
        self.advance(place, blocks);
        Some(Reservation { device: place.device, block: place.block, head })
    }

    /// The batch in flight is durable.
    pub(crate) fn complete(&mut self, batch: &Reservation, crc: u32) {
        self.check_in_flight(1);
        let (seq, durable) = (batch.head.seq, self.durable.seq);
        self.monitor.check(seq == durable + 1, Invariant::JournalSequence, || format!("batch {seq} follows {durable}"));
        self.set_durable(crc, batch.head.incarnation);
        self.written.0 += 1;
        self.written.1 += u64::from(batch.head.records);
    }

    /// Adds empty rings for new devices. This changes the device of every later batch, so no batch may
    /// be written until a checkpoint has recorded the new rings and covers all batches so far.
    pub(crate) fn add_rings(&mut self, ring_bytes: impl IntoIterator<Item = u64>) {
        self.check_in_flight(0);
        for bytes in ring_bytes {
            self.rings.push(Ring { blocks: bytes / BLOCK, head: 0, used: 0 });
            self.durable.heads.push(0);
        }
    }

    pub(crate) fn next_device(&self) -> usize {
        (self.next_seq % self.rings.len() as u64) as usize
    }

    /// The most bytes of records a batch may have.
    pub(crate) fn max_header_bytes(&self) -> usize {
        let smallest = self.rings.iter().map(|ring| ring.blocks).min().unwrap_or(0);
        ((smallest / 4).min(MAX_BATCH_BLOCKS) * BLOCK) as usize - HEADER_BYTES
    }

    /// The place for the next batch of this many blocks; `None` when the ring is too full.
    fn place(&self, blocks: u64) -> Option<Place> {
        let device = self.next_device();
        let ring = &self.rings[device];
        let place = if ring.head + blocks <= ring.blocks {
            Place { device, block: ring.head, cost: blocks }
        } else {
            Place { device, block: 0, cost: ring.blocks - ring.head + blocks }
        };
        (ring.used + place.cost <= ring.blocks && blocks <= ring.blocks).then_some(place)
    }

    /// Assigns `place` to the next batch.
    fn advance(&mut self, place: Place, blocks: u64) {
        let ring = &mut self.rings[place.device];
        ring.head = place.block + blocks;
        ring.used += place.cost;
        let fits = ring.head <= ring.blocks && ring.used <= ring.blocks;
        self.monitor.check(fits, Invariant::JournalSpace, || format!("{ring:?} after a batch at {place:?}"));
        self.live.push_back((self.next_seq, place.device, place.cost));
        self.next_seq += 1;
    }

    /// Marks all placed batches as durable.
    fn set_durable(&mut self, crc: u32, incarnation: u64) {
        self.durable.seq = self.next_seq - 1;
        self.durable.crc = crc;
        self.durable.incarnation = incarnation;
        for (head, ring) in self.durable.heads.iter_mut().zip(&self.rings) {
            *head = ring.head;
        }
    }

    /// Frees the batches up to `seq`, which a checkpoint covers.
    pub(crate) fn release(&mut self, seq: u64) {
        let durable = self.durable.seq;
        let details = || format!("batch {seq} is released, but only {durable} is durable");
        self.monitor.check(seq <= durable, Invariant::JournalSpace, details);
        while let Some((first, device, cost)) = self.live.front().copied() {
            if first > seq {
                break;
            }
            self.monitor.subtract(&mut self.rings[device].used, cost, Invariant::JournalSpace);
            self.live.pop_front();
        }
        let is_empty = self.rings.iter().all(|ring| ring.used == 0);
        let details = || format!("{} live batches in {:?}", self.live.len(), self.rings);
        self.monitor.check(is_empty == self.live.is_empty(), Invariant::JournalSpace, details);
    }

    /// Whether a checkpoint should free journal space.
    pub(crate) fn half_full(&self) -> bool {
        self.used() >= 0.5
    }

    /// The used fraction of the fullest ring.
    pub(crate) fn used(&self) -> f64 {
        self.rings.iter().map(|ring| ring.used as f64 / ring.blocks as f64).fold(0.0, f64::max)
    }

    /// Used and total blocks of all rings.
    pub(crate) fn usage(&self) -> (u64, u64) {
        (self.rings.iter().map(|ring| ring.used).sum(), self.rings.iter().map(|ring| ring.blocks).sum())
    }

    /// The number of batches that no checkpoint covers.
    pub(crate) fn live_batches(&self) -> u64 {
        self.live.len() as u64
    }

    pub(super) fn ring_blocks(&self, device: usize) -> u64 {
        self.rings[device].blocks
    }

    pub(super) fn head(&self, device: usize) -> u64 {
        self.rings[device].head
    }

    pub(crate) fn devices(&self) -> usize {
        self.rings.len()
    }

    /// Advances past the next batch, which recovery found at `block`.
    pub(super) fn replay(&mut self, block: u64, blocks: u64, crc: u32, incarnation: u64) {
        let device = self.next_device();
        let ring = &self.rings[device];
        let cost = if block == ring.head { blocks } else { ring.blocks - ring.head + blocks };
        self.advance(Place { device, block, cost }, blocks);
        self.set_durable(crc, incarnation);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ring_wraps_around_once_its_tail_is_released() {
        let mut journal = Journal::new(&[10 * BLOCK], Position { seq: 0, crc: 0, incarnation: 1, heads: vec![0] }, 7);
        for seq in 1..=3 {
            let place = journal.place(3).unwrap();
            assert_eq!((place.device, place.block), (0, (seq - 1) * 3));
            journal.advance(place, 3);
        }
        assert!(journal.place(3).is_none(), "one block left, and the tail is in use");
        journal.set_durable(1, 1);
        journal.release(1);
        assert_eq!(journal.place(3).unwrap().block, 0, "does not fit before the end");
        assert!(journal.place(4).is_none());
        assert_eq!(journal.durable.heads, [9]);
    }

    #[test]
    fn added_rings_receive_the_following_batches() {
        let mut journal = Journal::new(&[10 * BLOCK], Position { seq: 4, crc: 0, incarnation: 1, heads: vec![8] }, 7);
        // A replayed batch that wrapped around to block 0.
        journal.replay(0, 3, 1, 1);
        journal.add_rings([20 * BLOCK, 10 * BLOCK]);
        assert_eq!((journal.devices(), journal.durable.heads.as_slice()), (3, [3, 0, 0].as_slice()));
        assert_eq!(journal.usage(), (5, 40));
        journal.release(5);
        assert_eq!(journal.usage(), (0, 40));
        let places: Vec<_> = (0..4)
            .map(|_| {
                let place = journal.place(2).unwrap();
                journal.advance(place, 2);
                (place.device, place.block)
            })
            .collect();
        assert_eq!(places, [(0, 3), (1, 0), (2, 0), (0, 5)]);
    }

    #[test]
    fn batches_alternate_between_devices() {
        let mut journal =
            Journal::new(&[10 * BLOCK, 10 * BLOCK], Position { seq: 4, crc: 0, incarnation: 1, heads: vec![0, 0] }, 7);
        let places: Vec<_> = (0..4)
            .map(|_| {
                let place = journal.place(1).unwrap();
                journal.advance(place, 1);
                (place.device, place.block)
            })
            .collect();
        assert_eq!(places, [(1, 0), (0, 0), (1, 1), (0, 1)]);
    }
}
