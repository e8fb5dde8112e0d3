//! A volume as a [`BlockDevice`]. Maps byte ranges to 4 KiB blocks, and checksums reads and writes.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ballast_api::{BLOCK_SIZE, BlockCount, Epoch, PoolId, TargetId, VolumeId};
use ballast_rpc::Endpoint;
use bytes::{Bytes, BytesMut};
use futures_util::future::{join_all, try_join, try_join_all};
use tokio::sync::OwnedMutexGuard;

use crate::attachments::Attachments;
use crate::block_device::{ATOMIC, BlockDevice, DeviceError, Extent, Geometry, LOGICAL_BLOCK};
use crate::core::{Core, Op, Reply};
use crate::driver::Driver;
use crate::locks::RangeLocks;
use crate::saved::Saved;
use crate::status::{Shared, VolumeState, VolumeStats};
use crate::trace;

const BLOCK: u64 = BLOCK_SIZE as u64;

/// Blocks in one write or read request: 1 MiB.
const MAX_BLOCKS: u64 = 256;
// An atomic write fits in one request at any alignment.
const _: () = assert!(ATOMIC + BLOCK <= MAX_BLOCKS * BLOCK);

/// Blocks in one extents request: 64 MiB.
const MAX_EXTENT_BLOCKS: u64 = 16_384;

/// Blocks in one unmap request: 512 MiB, so that applying it does not stall the log for long.
const MAX_UNMAP_BLOCKS: u64 = 128 * 1024;

/// Times a read is retried after a checksum mismatch.
const CHECKSUM_RETRIES: u32 = 3;

/// The parameters of [`RaftVolume::open`].
#[derive(Clone, Debug)]
pub struct VolumeOptions {
    /// The volume's UUID.
    pub volume: VolumeId,
    /// The volume's name, for the log.
    pub name: String,
    /// The last known capacity. The leader may report a larger one.
    pub blocks: BlockCount,
    /// Identifies this client as the volume's owner.
    pub target: TargetId,
    /// The pools that hold a replica, and their endpoints.
    pub replicas: Vec<(PoolId, Endpoint)>,
    /// How long I/O waits for a leader before it fails with a retryable error. Keep it below 120 s,
    /// after which the Linux initiator abandons a session.
    pub io_wait: Duration,
    /// Whether initiators are denied writes.
    pub read_only: bool,
    /// The newest known epoch, or 0 if none is known.
    pub heard: Epoch,
    /// The portal to which standby targets redirect initiators; empty if there is no standby.
    pub portal: String,
}

#[derive(Default)]
struct Counters {
    reads: AtomicU64,
    writes: AtomicU64,
    read_bytes: AtomicU64,
    written_bytes: AtomicU64,
}

/// The client of one volume. Dropping it ends its task.
pub struct RaftVolume {
    volume: VolumeId,
    driver: Driver,
    shared: Arc<Shared>,
    read_only: AtomicBool,
    counters: Counters,
    locks: RangeLocks,
    /// Serializes saves, because reservations and attachments share one record.
    saving: tokio::sync::Mutex<()>,
    /// Held for a whole change of attachments.
    attaching: Arc<tokio::sync::Mutex<()>>,
    require_attachment: bool,
    io_wait: Duration,
}

impl RaftVolume {
    /// Starts the search for the leader. I/O may be submitted immediately. Must be called inside a
    /// tokio runtime.
    pub fn open(options: VolumeOptions) -> Self {
        let shared = Arc::new(Shared::new(options.name, options.blocks));
        let io_wait = options.io_wait;
        let pools = options.replicas.iter().map(|(pool, _)| *pool).collect();
        let core = Core::new(options.volume, options.target, pools, options.io_wait);
        let core = core.with_portal(options.portal, options.heard);
        let replicas: HashMap<_, _> = options.replicas.into_iter().collect();
        Self {
            volume: options.volume,
            driver: Driver::start(core, replicas, shared.clone()),
            shared,
            read_only: AtomicBool::new(options.read_only),
            counters: Counters::default(),
            locks: RangeLocks::default(),
            saving: tokio::sync::Mutex::default(),
            attaching: Arc::default(),
            require_attachment: false,
            io_wait,
        }
    }

    /// Sets whether a volume that was never attached refuses all logins. The default is `false`.
    pub fn requiring_attachment(self, require_attachment: bool) -> Self {
        Self { require_attachment, ..self }
    }

    /// Waits for exclusive access to change the attachments.
    pub async fn lock_attachments(self: Arc<Self>) -> AttachmentsGuard {
        let lock = self.attaching.clone().lock_owned().await;
        AttachmentsGuard { volume: self, _lock: lock }
    }

    async fn save(&self, change: impl Fn(&mut Saved)) -> Result<(), DeviceError> {
        // Wait for the stored state, or the part that `change` leaves alone would be erased.
        self.load_state().await?;
        let _saving = self.saving.lock().await;
        let mut next = self.shared.saved.borrow().clone().unwrap_or_default();
        change(&mut next);
        let bytes = next.encode().map_err(|error| DeviceError::Internal(error.to_string()))?;
        self.submit(Op::SaveState(bytes)).await?;
        self.change_saved(change);
        Ok(())
    }

    fn change_saved(&self, change: impl FnOnce(&mut Saved)) {
        self.shared.saved.send_modify(|saved| {
            if let Some(saved) = saved {
                change(saved);
            }
        });
    }

    /// Replaces the list of replicas and their endpoints.
    pub fn set_replicas(&self, replicas: Vec<(PoolId, Endpoint)>) {
        self.driver.set_replicas(replicas);
    }

    /// The largest capacity reported so far.
    #[inline]
    pub fn blocks(&self) -> BlockCount {
        BlockCount(self.shared.blocks.load(Ordering::Acquire))
    }

    /// Raises the capacity after the group has committed an expansion. Initiators are notified with
    /// their next command. A smaller size is ignored.
    pub fn grow(&self, blocks: BlockCount) {
        self.shared.blocks.fetch_max(blocks.0, Ordering::AcqRel);
    }

    /// Sets write protection for subsequent commands. Initiators read the flag only at login or on
    /// a rescan.
    pub fn set_read_only(&self, read_only: bool) {
        self.read_only.store(read_only, Ordering::Relaxed);
    }

    /// Searches for the leader again, as after a lost connection. Call it when the leader has changed.
    pub fn look_again(&self) {
        self.driver.reconnect();
    }

    /// Returns when another target has taken the volume over.
    pub async fn fenced(&self) {
        // The sender lives as long as `self`.
        _ = self.shared.status.subscribe().wait_for(|(state, ..)| *state == VolumeState::Fenced).await;
    }

    /// State and counters.
    pub fn stats(&self) -> VolumeStats {
        let (state, epoch, leader) = *self.shared.status.borrow();
        VolumeStats {
            state,
            epoch,
            leader,
            reads: self.counters.reads.load(Ordering::Relaxed),
            writes: self.counters.writes.load(Ordering::Relaxed),
            retries: self.shared.retries.load(Ordering::Relaxed),
        }
    }

    /// Bytes read and bytes written, by the commands that [`Self::stats`] counts.
    pub fn transferred(&self) -> (u64, u64) {
        (self.counters.read_bytes.load(Ordering::Relaxed), self.counters.written_bytes.load(Ordering::Relaxed))
    }

    async fn submit(&self, op: Op) -> Result<Reply, DeviceError> {
        let closed = |_| DeviceError::Unavailable("the volume is being closed".to_owned());
        let completion = self.driver.submit(op).await.map_err(closed)?;
        if let Some(exchange) = completion.exchange {
            trace::leader_answered(exchange);
        }
        completion.result
    }

    async fn read_blocks(&self, lba: u64, blocks: u64) -> Result<Bytes, DeviceError> {
        let mut attempt = 0;
        loop {
            // `blocks` is at most MAX_BLOCKS.
            let reply = self.submit(Op::Read { lba, blocks: blocks as u32 }).await?;
            let Reply::Data { crcs, payload } = reply else {
                return Err(DeviceError::Internal("a read response has no data".to_owned()));
            };
            if crcs.len() as u64 != blocks || payload.len() as u64 != blocks * BLOCK {
                return Err(DeviceError::Internal(format!(
                    "{} bytes in response to a read of {blocks} blocks",
                    payload.len()
                )));
            }
            match payload
                .as_chunks::<BLOCK_SIZE>()
                .0
                .iter()
                .zip(&crcs)
                .position(|(data, crc)| crc32fast::hash(data) != *crc)
            {
                None => return Ok(payload),
                Some(bad) => {
                    attempt += 1;
                    let lba512 = (lba + bad as u64) * (BLOCK / LOGICAL_BLOCK);
                    tracing::warn!(volume = %self.shared.name, lba512, attempt, "a block was corrupted in transit");
                    if attempt > CHECKSUM_RETRIES {
                        return Err(DeviceError::Corrupt { lba512 });
                    }
                }
            }
        }
    }

    /// Reads the blocks `first..end`, in as many requests as necessary.
    async fn read_range(&self, first: u64, end: u64) -> Result<Bytes, DeviceError> {
        if end - first <= MAX_BLOCKS {
            return self.read_blocks(first, end - first).await;
        }
        let parts = pieces(first, end - first, MAX_BLOCKS).map(|(lba, count)| self.read_blocks(lba, count));
        let parts = try_join_all(parts).await?;
        let mut whole = BytesMut::with_capacity(((end - first) * BLOCK) as usize);
        parts.iter().for_each(|part| whole.extend_from_slice(part));
        Ok(whole.freeze())
    }

    /// Writes whole blocks. The caller holds the range lock.
    async fn write_blocks(&self, lba: u64, data: Bytes) -> Result<(), DeviceError> {
        let pieces = pieces(lba, data.len() as u64 / BLOCK, MAX_BLOCKS).map(|(at, count)| {
            let from = ((at - lba) * BLOCK) as usize;
            let payload = data.slice(from..from + (count * BLOCK) as usize);
            let crcs = payload.as_chunks::<BLOCK_SIZE>().0.iter().map(|block| crc32fast::hash(block)).collect();
            self.submit(Op::Write { lba: at, crcs, payload })
        });
        complete_all(pieces).await
    }

    /// Writes unaligned data with a read-modify-write of its first and last block. The caller holds
    /// the range lock.
    async fn write_partial(&self, offset: u64, data: Bytes) -> Result<(), DeviceError> {
        let (first, end) = covering_blocks(offset, data.len() as u64);
        let mut whole = BytesMut::with_capacity(((end - first) * BLOCK) as usize);
        let head = (offset - first * BLOCK) as usize;
        let tail = (head + data.len()) % BLOCK_SIZE;
        let (before, after) = if end - first == 1 {
            let block = self.read_blocks(first, 1).await?;
            (block.clone(), block)
        } else {
            let read =
                |lba, cut| async move { if cut > 0 { self.read_blocks(lba, 1).await } else { Ok(Bytes::new()) } };
            try_join(read(first, head), read(end - 1, tail)).await?
        };
        whole.extend_from_slice(&before[..head]);
        whole.extend_from_slice(&data);
        whole.extend_from_slice(if tail > 0 { &after[tail..] } else { &[] });
        self.write_blocks(first, whole.freeze()).await
    }
}

/// Exclusive access to a volume's attachments, from [`RaftVolume::lock_attachments`].
pub struct AttachmentsGuard {
    volume: Arc<RaftVolume>,
    _lock: OwnedMutexGuard<()>,
}

impl AttachmentsGuard {
    /// The list in effect; empty if the volume was never attached.
    pub fn current(&self) -> Arc<Attachments> {
        self.volume.attachments().unwrap_or_default()
    }

    /// Revokes the users that are not in `next`. Takes effect immediately, in this process only.
    pub fn restrict_to(&self, next: &Attachments) {
        let list = Arc::new(self.current().limited_to(next));
        self.volume.change_saved(|saved| saved.attachments = Some(list));
    }

    /// Replaces the list. Takes effect when the new list is in the volume's log.
    pub async fn save(&self, list: Attachments) -> Result<(), DeviceError> {
        let list = Arc::new(list);
        self.volume.save(|saved| saved.attachments = Some(list.clone())).await
    }
}

/// Waits for all requests, even after one fails. The caller then releases its range lock, and a
/// request still in flight could overwrite the next write to the same blocks.
async fn complete_all(
    mut requests: impl Iterator<Item = impl Future<Output = Result<Reply, DeviceError>>>,
) -> Result<(), DeviceError> {
    if requests.size_hint().1 == Some(1)
        && let Some(only) = requests.next()
    {
        return only.await.map(drop);
    }
    join_all(requests).await.into_iter().try_for_each(|result| result.map(drop))
}

/// The first block and the exclusive end of the blocks that cover a byte range.
#[inline]
fn covering_blocks(offset: u64, len: u64) -> (u64, u64) {
    (offset / BLOCK, (offset + len).div_ceil(BLOCK))
}

/// Converts alternating runs of mapped and unmapped blocks to extents, clipped to a byte range.
fn clip(first: u64, mapped_first: bool, runs: &[u32], offset: u64, len: u64) -> Vec<Extent> {
    let mut at = first * BLOCK;
    let mut mapped = !mapped_first;
    let parts = runs.iter().map(|blocks| {
        let start = at.max(offset);
        at += u64::from(*blocks) * BLOCK;
        mapped = !mapped;
        Extent { len: at.min(offset + len).saturating_sub(start), mapped }
    });
    parts.filter(|extent| extent.len > 0).collect()
}

/// Splits a run of blocks into `(lba, count)` pieces of at most `max` blocks.
#[inline]
fn pieces(lba: u64, blocks: u64, max: u64) -> impl Iterator<Item = (u64, u64)> {
    (0..blocks).step_by(max as usize).map(move |at| (lba + at, max.min(blocks - at)))
}

impl BlockDevice for RaftVolume {
    fn geometry(&self) -> Geometry {
        Geometry { blocks512: self.blocks512(), serial: self.volume.to_string(), naa: *self.volume.as_bytes() }
    }

    #[inline]
    fn blocks512(&self) -> u64 {
        self.blocks().bytes() / LOGICAL_BLOCK
    }

    fn is_ready(&self) -> bool {
        self.shared.saved.borrow().is_some()
    }

    fn attachments(&self) -> Option<Arc<Attachments>> {
        let stored = self.shared.saved.borrow().as_ref().and_then(|saved| saved.attachments.clone());
        stored.or_else(|| self.require_attachment.then(Arc::default))
    }

    #[inline]
    fn read_only(&self) -> bool {
        self.read_only.load(Ordering::Relaxed)
    }

    async fn read(&self, offset: u64, len: u32) -> Result<Bytes, DeviceError> {
        self.counters.reads.fetch_add(1, Ordering::Relaxed);
        self.counters.read_bytes.fetch_add(len.into(), Ordering::Relaxed);
        if len == 0 {
            return Ok(Bytes::new());
        }
        let (first, end) = covering_blocks(offset, u64::from(len));
        let head = (offset - first * BLOCK) as usize;
        Ok(self.read_range(first, end).await?.slice(head..head + len as usize))
    }

    async fn write(&self, offset: u64, data: Bytes, _fua: bool) -> Result<(), DeviceError> {
        self.counters.writes.fetch_add(1, Ordering::Relaxed);
        self.counters.written_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
        if data.is_empty() {
            return Ok(());
        }
        let (first, end) = covering_blocks(offset, data.len() as u64);
        let _lock = self.locks.lock(first, end).await;
        if offset.is_multiple_of(BLOCK) && (data.len() as u64).is_multiple_of(BLOCK) {
            self.write_blocks(first, data).await
        } else {
            Box::pin(self.write_partial(offset, data)).await
        }
    }

    async fn update(
        &self,
        offset: u64,
        len: u32,
        change: impl FnOnce(&[u8]) -> Option<Bytes> + Send,
    ) -> Result<(), DeviceError> {
        if len == 0 {
            return Ok(());
        }
        self.counters.writes.fetch_add(1, Ordering::Relaxed);
        self.counters.written_bytes.fetch_add(len.into(), Ordering::Relaxed);
        let (first, end) = covering_blocks(offset, u64::from(len));
        // The lock excludes this client's writes. Another client must first take a newer epoch,
        // which makes this write fail. The update is therefore atomic, even if the write is resent.
        let _lock = self.locks.lock(first, end).await;
        let whole = self.read_range(first, end).await?;
        let range = (offset - first * BLOCK) as usize..(offset - first * BLOCK) as usize + len as usize;
        let Some(new) = change(&whole[range.clone()]) else { return Ok(()) };
        if new.len() != range.len() {
            return Err(DeviceError::Internal(format!("{} bytes to replace a range of {len} bytes", new.len())));
        }
        let mut whole = BytesMut::from(whole);
        whole[range].copy_from_slice(&new);
        self.write_blocks(first, whole.freeze()).await
    }

    async fn extents(&self, offset: u64, len: u64) -> Result<Vec<Extent>, DeviceError> {
        if len == 0 {
            return Ok(Vec::new());
        }
        let (first, end) = covering_blocks(offset, len);
        let blocks = (end - first).min(MAX_EXTENT_BLOCKS);
        let Reply::Extents { mapped_first, runs } =
            self.submit(Op::Extents { lba: first, blocks: blocks as u32 }).await?
        else {
            return Err(DeviceError::Internal("an extents response has no extents".to_owned()));
        };
        Ok(clip(first, mapped_first, &runs, offset, len))
    }

    async fn unmap(&self, offset: u64, len: u64) -> Result<(), DeviceError> {
        if len == 0 {
            return Ok(());
        }
        let (first, end) = covering_blocks(offset, len);
        let _lock = self.locks.lock(first, end).await;
        // Whole blocks are deallocated. Partial blocks at the ends are zeroed.
        let (inner, inner_end) = (offset.div_ceil(BLOCK), (offset + len) / BLOCK);
        if inner >= inner_end {
            return self.zero_partial(offset, len).await;
        }
        // Deallocate first: on a full pool, that frees the space for the zeroed blocks.
        let pieces = pieces(inner, inner_end - inner, MAX_UNMAP_BLOCKS);
        complete_all(pieces.map(|(lba, blocks)| self.submit(Op::Unmap { lba, blocks }))).await?;
        self.zero_partial(offset, inner * BLOCK - offset).await?;
        self.zero_partial(inner_end * BLOCK, offset + len - inner_end * BLOCK).await
    }

    async fn write_zeroes(&self, offset: u64, len: u64) -> Result<(), DeviceError> {
        // Unmapped blocks read as zeroes.
        self.unmap(offset, len).await
    }

    async fn load_state(&self) -> Result<Bytes, DeviceError> {
        let mut saved = self.shared.saved.subscribe();
        let mut status = self.shared.status.subscribe();
        let taken_over = async {
            tokio::select! {
                saved = saved.wait_for(Option::is_some) => saved.ok().and_then(|saved| saved.clone()).ok_or(DeviceError::Fenced),
                _ = status.wait_for(|(state, ..)| *state == VolumeState::Fenced) => Err(DeviceError::Fenced),
            }
        };
        let timed_out = || DeviceError::Unavailable(format!("no leader was found within {:?}", self.io_wait));
        tokio::time::timeout(self.io_wait, taken_over).await.map_err(|_| timed_out())?.map(|saved| saved.reservations)
    }

    async fn save_state(&self, state: Bytes) -> Result<(), DeviceError> {
        self.save(|saved| saved.reservations = state.clone()).await
    }

    async fn flush(&self) -> Result<(), DeviceError> {
        // Every acknowledged write is already durable on a majority.
        match self.shared.status.borrow().0 {
            VolumeState::Fenced => Err(DeviceError::Fenced),
            _ => Ok(()),
        }
    }
}

impl RaftVolume {
    /// Zeroes less than two blocks' worth of bytes. The caller holds the lock.
    async fn zero_partial(&self, offset: u64, len: u64) -> Result<(), DeviceError> {
        if len == 0 {
            return Ok(());
        }
        Box::pin(self.write_partial(offset, Bytes::from(vec![0; len as usize]))).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_round_to_blocks_and_split_at_the_request_limit() {
        assert_eq!(covering_blocks(0, 4096), (0, 1));
        assert_eq!(covering_blocks(512, 4096), (0, 2));
        assert_eq!(covering_blocks(8192, 1), (2, 3));
        assert_eq!(pieces(10, 5, 2).collect::<Vec<_>>(), [(10, 2), (12, 2), (14, 1)]);
        assert_eq!(pieces(10, 2, 2).collect::<Vec<_>>(), [(10, 2)]);
        assert_eq!(pieces(0, 0, 2).count(), 0);
    }

    #[test]
    fn extents_are_clipped_to_the_requested_range() {
        let extent = |len, mapped| Extent { len, mapped };
        // Blocks 2 and 3 are mapped and 4 is not. The range starts inside block 2 and ends inside
        // block 4.
        assert_eq!(clip(2, true, &[2, 1], 2 * 4096 + 512, 9216), [extent(7680, true), extent(1536, false)]);
        assert_eq!(clip(0, false, &[5], 0, 4096), [extent(4096, false)]);
    }
}
