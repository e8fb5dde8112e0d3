//! I/O commands on a [`BlockDevice`] (NVM, "I/O Commands for the NVM Command Set").

use std::ops::Range;

use ballast_client::{BlockDevice, DeviceError, LOGICAL_BLOCK};
use bytes::Bytes;
use futures_util::future::join_all;

use super::command::{ALL_NAMESPACES, Command, Completion, Status};
use super::limits::DEALLOCATE_BLOCKS;
use super::wire::{le32, le64};
use crate::latency::Kind;
use crate::scsi::UnitState;

const FLUSH: u8 = 0x00;
const WRITE: u8 = 0x01;
const READ: u8 = 0x02;
const COMPARE: u8 = 0x05;
const WRITE_ZEROES: u8 = 0x08;
const DATASET_MANAGEMENT: u8 = 0x09;

const DEALLOCATE: u32 = 1 << 2;
const RANGE_LEN: usize = 16;
const CONCURRENT_DEALLOCATIONS: usize = 32;

/// A valid command. Its ranges are in bytes, and within the capacity.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Flush,
    Read(Range<u64>),
    Write(Range<u64>),
    Compare(Range<u64>),
    WriteZeroes(Range<u64>),
    /// Sorted and disjoint, so that one command covers the volume at most once.
    Deallocate(Vec<Range<u64>>),
}

/// Another target has taken the volume over. The host must retry there.
#[derive(Debug)]
pub(crate) struct Fenced;

fn byte_range(lba: u64, blocks: u32, unit: UnitState) -> Result<Range<u64>, Status> {
    let end = lba.checked_add(blocks.into()).filter(|end| *end <= unit.blocks).ok_or(Status::OUT_OF_RANGE)?;
    Ok(lba * LOGICAL_BLOCK..end * LOGICAL_BLOCK)
}

fn len(range: &Range<u64>) -> u64 {
    range.end - range.start
}

/// NVM, "Dataset Management command". Attributes other than Deallocate are hints, and are ignored.
fn deallocated(command: &Command, data: &[u8], unit: UnitState) -> Result<Vec<Range<u64>>, Status> {
    let list = data.get(..(usize::from(command.0[40]) + 1) * RANGE_LEN).ok_or(Status::SGL_LENGTH)?;
    if command.dword(11) & DEALLOCATE == 0 {
        return Ok(Vec::new());
    }
    let ranges = list.as_chunks::<RANGE_LEN>().0.iter().map(|entry| byte_range(le64(entry, 8), le32(entry, 4), unit));
    let mut ranges = ranges.collect::<Result<Vec<_>, _>>()?;
    ranges.sort_by_key(|range| range.start);
    ranges.dedup_by(|next, kept| {
        let touches = next.start <= kept.end;
        if touches {
            kept.end = kept.end.max(next.end);
        }
        touches
    });
    Ok(ranges)
}

impl Operation {
    pub(crate) fn parse(command: &Command, data: &[u8], namespace: u32, unit: UnitState) -> Result<Self, Status> {
        let range = || byte_range(command.qword(10), (command.dword(12) & 0xffff) + 1, unit);
        let is_own = command.namespace() == namespace;
        let operation = match command.opcode() {
            FLUSH if is_own || command.namespace() == ALL_NAMESPACES => Self::Flush,
            READ if is_own => Self::Read(range()?),
            WRITE if is_own => Self::Write(range()?),
            COMPARE if is_own => Self::Compare(range()?),
            WRITE_ZEROES if is_own => Self::WriteZeroes(range()?),
            DATASET_MANAGEMENT if is_own => Self::Deallocate(deallocated(command, data, unit)?),
            FLUSH | READ | WRITE | COMPARE | WRITE_ZEROES | DATASET_MANAGEMENT => {
                return Err(Status::INVALID_NAMESPACE);
            }
            _ => return Err(Status::INVALID_OPCODE),
        };
        if !matches!(operation, Self::Deallocate(_)) {
            command.expect_data_len(operation.io_bytes().unwrap_or(0))?;
        }
        if unit.read_only && operation.writes() { Err(Status::WRITE_PROTECTED) } else { Ok(operation) }
    }

    pub(crate) fn writes(&self) -> bool {
        matches!(self, Self::Write(_) | Self::WriteZeroes(_) | Self::Deallocate(_))
    }

    /// What counts against the volume's I/O limits, as for the corresponding SCSI commands.
    pub(crate) fn io_bytes(&self) -> Option<u64> {
        match self {
            Self::Flush => None,
            Self::Read(range) | Self::Write(range) | Self::Compare(range) => Some(len(range)),
            Self::WriteZeroes(_) | Self::Deallocate(_) => Some(0),
        }
    }

    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::Read(_) => Kind::Read,
            Self::Write(_) => Kind::Write,
            _ => Kind::Other,
        }
    }

    /// Must be polled to completion, like the device's calls.
    pub(crate) async fn execute(self, device: &impl BlockDevice, data: Bytes) -> Result<Completion, Fenced> {
        let status = match self.call(device, data).await {
            Ok(completion) => return Ok(completion),
            Err(DeviceError::Fenced) => return Err(Fenced),
            Err(DeviceError::NoSpace) => Status::CAPACITY_EXCEEDED,
            // Not a path error, which a host would retry for ever.
            Err(DeviceError::Unavailable(_)) => Status::NOT_READY,
            Err(DeviceError::Corrupt { .. }) => Status::UNRECOVERED_READ,
            Err(DeviceError::OutOfRange) => Status::OUT_OF_RANGE,
            Err(error @ DeviceError::Internal(_)) => {
                tracing::error!(%error, "an NVMe command failed");
                Status::INTERNAL
            }
        };
        Ok(status.into())
    }

    async fn call(self, device: &impl BlockDevice, data: Bytes) -> Result<Completion, DeviceError> {
        match self {
            Self::Flush => device.flush().await?,
            Self::Read(range) => return device.read(range.start, len(&range) as u32).await.map(Completion::data),
            Self::Write(range) => {
                assert_eq!(data.len() as u64, len(&range), "the queue delivers all of a write's data");
                device.write(range.start, data, true).await?;
            }
            Self::Compare(range) => {
                if device.read(range.start, len(&range) as u32).await? != data {
                    return Ok(Status::COMPARE_FAILURE.into());
                }
            }
            // Boxed, to keep the futures of reads and writes small.
            Self::WriteZeroes(range) => Box::pin(device.write_zeroes(range.start, len(&range))).await?,
            Self::Deallocate(ranges) => Box::pin(deallocate(device, ranges)).await?,
        }
        Ok(Completion::default())
    }
}

async fn deallocate(device: &impl BlockDevice, ranges: Vec<Range<u64>>) -> Result<(), DeviceError> {
    const STEP: u64 = DEALLOCATE_BLOCKS as u64 * LOGICAL_BLOCK;
    let mut calls = Vec::new();
    for Range { mut start, end } in ranges {
        while start < end {
            // Aligned steps, because a block that two calls share would be zeroed instead of freed.
            let next = (start + 1).next_multiple_of(STEP).min(end);
            calls.push(device.unmap(start, next - start));
            start = next;
            if calls.len() == CONCURRENT_DEALLOCATIONS {
                join_all(std::mem::take(&mut calls)).await.into_iter().collect::<Result<(), _>>()?;
            }
        }
    }
    join_all(calls).await.into_iter().collect()
}
