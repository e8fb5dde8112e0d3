//! Encodes a batch, writes it with its payload, and acknowledges it.

use std::sync::{Mutex, PoisonError};

use smallvec::SmallVec;

use super::{BatchItems, Done, Pending, PendingEntries, Reservation};
use crate::device::{AlignedBuf, DeviceSet, Purpose};
use crate::error::{PoolError, Result};
use crate::format::batch::{HEADER_BYTES, Record, StoredOp, TagState, finish_batch, put_entry, put_record};
use crate::format::{BLOCK, split_block};

/// Byte offsets and contents, for one device.
type Writes<'a> = SmallVec<(u64, &'a [u8]), 4>;

/// A batch that has no place in the journal yet.
pub(crate) struct EncodedBatch {
    pub(crate) items: BatchItems,
    bytes: Vec<u8>,
    records: u32,
}

impl EncodedBatch {
    /// Applied records come first, so that a replay frees blocks before it meets their reuse.
    pub(crate) fn new(applied: &[Record], items: BatchItems, committed: &[Record]) -> Self {
        let mut bytes = Vec::with_capacity(2 * BLOCK as usize);
        bytes.resize(HEADER_BYTES, 0);
        let mut tags = TagState::default();
        let mut records = applied.len() + committed.len();
        applied.iter().for_each(|record| put_record(&mut bytes, record, &mut tags));
        for item in &items {
            match item {
                Pending::Append { slot, entries, .. } => {
                    entries.iter().for_each(|(entry, _)| put_entry(&mut bytes, *slot, entry, &mut tags));
                    records += entries.len();
                }
                Pending::Record { record, .. } => {
                    put_record(&mut bytes, record, &mut tags);
                    records += 1;
                }
            }
        }
        committed.iter().for_each(|record| put_record(&mut bytes, record, &mut tags));
        Self { items, bytes, records: records as u32 }
    }

    pub(crate) fn blocks(&self) -> u64 {
        (self.bytes.len() as u64).div_ceil(BLOCK)
    }

    pub(crate) fn payload_blocks(&self) -> u64 {
        let entries = self.items.iter().flat_map(|item| match item {
            Pending::Append { entries, .. } => entries.as_slice(),
            Pending::Record { .. } => &[],
        });
        entries.filter_map(|(_, payload)| payload.as_ref()).map(|payload| payload.len() as u64 / BLOCK).sum()
    }

    pub(crate) fn records(&self) -> u32 {
        self.records
    }
}

/// Writes one batch at a time.
pub(crate) struct Writer {
    /// Whether devices are written concurrently.
    parallel: bool,
    /// Callbacks of the batch in flight. They are kept here so that the watchdog can fail them.
    in_flight: Mutex<SmallVec<Done, 4>>,
}

impl Writer {
    pub(crate) fn new(parallel: bool) -> Self {
        Self { parallel, in_flight: Mutex::default() }
    }

    /// Makes a batch durable, with one submission and one flush per device, and returns its checksum.
    /// [`Self::acknowledge`] must follow, whatever the result.
    pub(crate) fn write(&self, devices: &DeviceSet, batch: &mut EncodedBatch, at: &Reservation) -> Result<u32> {
        let callbacks = batch.items.iter_mut().filter_map(Pending::take_callback).collect();
        *self.in_flight.lock().unwrap_or_else(PoisonError::into_inner) = callbacks;

        let crc = finish_batch(&mut batch.bytes, &at.head);
        let header = AlignedBuf::concat(std::iter::once(batch.bytes.as_slice()));
        let mut writes: SmallVec<Writes<'_>, 2> = devices.iter().map(|_| Writes::new()).collect();
        for item in &batch.items {
            let Pending::Append { entries, .. } = item else { continue };
            add_payloads(entries, &mut writes)?;
        }
        writes.iter_mut().for_each(|list| list.sort_by_key(|(offset, _)| *offset));
        writes[at.device].push((devices.layout(at.device).journal_offset + at.block * BLOCK, header.as_slice()));

        let touched: SmallVec<usize, 2> = (0..writes.len()).filter(|device| !writes[*device].is_empty()).collect();
        let header = (at.device, writes[at.device].len() - 1);
        let purpose = |device| move |nth| if (device, nth) == header { Purpose::Journal } else { Purpose::Payload };
        let write = |device: usize| devices[device].write_many(&writes[device], purpose(device));
        if touched.len() == 1 {
            devices[at.device].write_durably(&writes[at.device], purpose(at.device))?;
        } else if self.parallel {
            // The header may land before a payload elsewhere. Recovery verifies the last batch's payload.
            in_parallel(&touched, &|device| write(device).and_then(|()| devices[device].flush()))?;
        } else {
            touched.iter().try_for_each(|device| write(*device))?;
            touched.iter().try_for_each(|device| devices[*device].flush())?;
        }
        Ok(crc)
    }

    /// Runs the callbacks of the batch in flight, unless they have run.
    pub(crate) fn acknowledge(&self, result: impl Fn() -> Result<()>) {
        let callbacks = std::mem::take(&mut *self.in_flight.lock().unwrap_or_else(PoisonError::into_inner));
        callbacks.into_iter().for_each(|done| done(result()));
    }
}

fn in_parallel(devices: &[usize], work: &(impl Fn(usize) -> Result<()> + Sync)) -> Result<()> {
    std::thread::scope(|scope| {
        let start = |at: usize| std::thread::Builder::new().spawn_scoped(scope, move || work(at)).map_err(|_| at);
        let others: Vec<_> = devices[1..].iter().copied().map(start).collect();
        others.into_iter().fold(work(devices[0]), |result, other| {
            result.and(match other {
                Ok(thread) => thread.join().unwrap_or_else(|_| Err(PoolError::invalid("a device thread panicked"))),
                // No thread could be started.
                Err(device) => work(device),
            })
        })
    })
}

fn add_payloads<'a>(entries: &'a PendingEntries, writes: &mut [Writes<'a>]) -> Result<()> {
    for (entry, payload) in entries {
        let (StoredOp::Write { extents, .. }, Some(payload)) = (&entry.op, payload) else { continue };
        let mut rest: &[u8] = payload;
        for extent in extents.as_slice() {
            let (device, block) = split_block(extent.addr);
            let Some((bytes, tail)) = rest.split_at_checked((u64::from(extent.len) * BLOCK) as usize) else {
                return Err(PoolError::invalid("a payload is shorter than its blocks"));
            };
            rest = tail;
            writes[device].push((block * BLOCK, bytes));
        }
    }
    Ok(())
}
