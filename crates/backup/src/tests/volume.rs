//! Sparse volumes in memory.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use ballast_test_support::Rng;
use bytes::Bytes;

use crate::BackupName;
use crate::volume::{BLOCK, Change, Changes, Checkpoint, MAX_IO, Sink, SnapshotInfo, Source, VolumeError};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Fill {
    Random,
    Compressible,
    Zeroes,
    /// Random, with the CRC-32 of a block of zeroes.
    ZeroCrc,
}

/// For each mapped block, its kind of content and the seed of that content.
type Blocks = BTreeMap<u64, (Fill, u64)>;

fn content((fill, seed): (Fill, u64)) -> Vec<u8> {
    match fill {
        Fill::Random => Rng::new(seed).bytes(BLOCK as usize),
        Fill::Compressible => Rng::new(seed).bytes(8).repeat(BLOCK as usize / 8),
        Fill::Zeroes => vec![0; BLOCK as usize],
        Fill::ZeroCrc => {
            // CRC-32 is linear, so two blocks that end in their own CRC differ by one that has the CRC of zeroes.
            let [one, other] = [seed, !seed].map(|seed| {
                let bytes = Rng::new(seed).bytes(BLOCK as usize - 4);
                [&bytes[..], &crc32fast::hash(&bytes).to_le_bytes()].concat()
            });
            let block: Vec<u8> = one.iter().zip(other).map(|(one, other)| one ^ other).collect();
            assert_eq!(crc32fast::hash(&block), crc32fast::hash(&[0; BLOCK as usize]));
            block
        }
    }
}

pub(super) struct Volume {
    name: String,
    pub(super) blocks: u64,
    image: Blocks,
    rng: Rng,
    taken: u64,
    snapshots: Arc<Mutex<HashMap<String, Arc<Blocks>>>>,
}

impl Volume {
    pub(super) fn new(name: &str, blocks: u64) -> Self {
        let rng = Rng::new(name.bytes().map(u64::from).sum());
        Self { name: name.to_owned(), blocks, image: Blocks::new(), rng, taken: 0, snapshots: Arc::default() }
    }

    pub(super) fn write(&mut self, blocks: impl IntoIterator<Item = u64>, fill: Fill) -> &mut Self {
        for block in blocks {
            assert!(block < self.blocks);
            self.image.insert(block, (fill, self.rng.next_u64()));
        }
        self
    }

    pub(super) fn unmap(&mut self, blocks: Range<u64>) -> &mut Self {
        self.image.retain(|block, _| !blocks.contains(block));
        self
    }

    pub(super) fn snapshot(&mut self) -> Snapshot {
        self.taken += 1;
        let name = format!("{}-{}", self.name, self.taken);
        let info = SnapshotInfo {
            volume_id: format!("id-of-{}", self.name),
            volume_name: format!("name-of-{}", self.name),
            snapshot_id: format!("id-of-{name}"),
            snapshot_name: name,
            taken_ms: self.taken,
            size: self.blocks * BLOCK,
        };
        let image = Arc::new(self.image.clone());
        self.snapshots.lock().unwrap().insert(info.snapshot_id.clone(), image.clone());
        Snapshot { info, image, others: self.snapshots.clone(), read: Arc::default(), fail_from: u64::MAX }
    }

    /// The snapshot can no longer be a base.
    pub(super) fn forget(&self, snapshot: &Snapshot) {
        self.snapshots.lock().unwrap().remove(&snapshot.info.snapshot_id);
    }
}

#[derive(Clone)]
pub(super) struct Snapshot {
    pub(super) info: SnapshotInfo,
    image: Arc<Blocks>,
    others: Arc<Mutex<HashMap<String, Arc<Blocks>>>>,
    read: Arc<AtomicU64>,
    /// Reads fail from this block on.
    pub(super) fail_from: u64,
}

impl Snapshot {
    pub(super) fn name(&self) -> BackupName {
        self.info.snapshot_name.parse().unwrap()
    }

    /// Checks that the gaps are exactly the blocks that read as zeroes.
    pub(super) async fn assert_gaps(&self, mut gaps: crate::Gaps) {
        let (mut stored, mut at) = (Vec::new(), 0);
        while let Some(page) = gaps.next_page().await.unwrap() {
            for gap in page {
                assert!(at <= gap.start && gap.start < gap.end && gap.end <= self.info.size, "{gap:?}");
                stored.extend(at / BLOCK..gap.start / BLOCK);
                at = gap.end;
            }
        }
        stored.extend(at / BLOCK..self.info.size / BLOCK);
        let expected = self.image.iter().filter(|(_, (fill, _))| *fill != Fill::Zeroes);
        assert!(stored.iter().eq(expected.map(|(block, _)| block)), "{}: wrong gaps", self.name());
    }

    /// The bytes read since the last call.
    pub(super) fn take_read(&self) -> u64 {
        self.read.swap(0, Ordering::Relaxed)
    }
}

impl Source for Snapshot {
    fn info(&self) -> &SnapshotInfo {
        &self.info
    }

    async fn has_base(&self, base: &str) -> Result<bool, VolumeError> {
        Ok(self.others.lock().unwrap().contains_key(base))
    }

    async fn changes(&self, base: Option<&str>, from: u64) -> Result<Changes, VolumeError> {
        const PAGE: usize = 333;
        let base = base.map_or_else(Arc::default, |id| self.others.lock().unwrap()[id].clone());
        let mapped =
            |image: &Blocks| image.range(from / BLOCK..).take(PAGE).map(|(block, _)| *block).collect::<Vec<_>>();
        let blocks: BTreeSet<u64> = mapped(&base).into_iter().chain(mapped(&self.image)).collect();
        let end = blocks.iter().nth(PAGE - 1).map_or(self.info.size, |block| (block + 1) * BLOCK);
        let mut changes = Vec::new();
        for block in blocks.into_iter().take(PAGE).filter(|block| base.get(block) != self.image.get(block)) {
            let range = block * BLOCK..(block + 1) * BLOCK;
            match (changes.last_mut(), self.image.contains_key(&block)) {
                (Some(Change::Data(last)), true) | (Some(Change::Hole(last)), false) if last.end == range.start => {
                    last.end = range.end;
                }
                (_, true) => changes.push(Change::Data(range)),
                (_, false) => changes.push(Change::Hole(range)),
            }
        }
        Ok(Changes { changes, end })
    }

    async fn read(&self, ranges: &[Range<u64>]) -> Result<Bytes, VolumeError> {
        assert!(ranges.windows(2).all(|pair| pair[0].end <= pair[1].start));
        let mut bytes = Vec::new();
        for block in ranges.iter().flat_map(|range| range.start / BLOCK..range.end / BLOCK) {
            if block >= self.fail_from {
                return Err("injected read error".into());
            }
            bytes.extend(content(self.image[&block]));
        }
        assert!(bytes.len() as u64 <= MAX_IO);
        self.read.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(bytes.into())
    }
}

#[derive(Default)]
pub(super) struct Disk {
    blocks: Mutex<BTreeMap<u64, Bytes>>,
    finished: AtomicBool,
    /// Writes to this block fail.
    bad_block: Option<u64>,
}

impl Disk {
    pub(super) fn failing_at(block: u64) -> Self {
        Self { bad_block: Some(block), ..Self::default() }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.finished.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes written.
    pub(super) fn assert_holds(&self, snapshot: &Snapshot) -> u64 {
        let blocks = self.blocks.lock().unwrap();
        let expected = || snapshot.image.iter().filter(|(_, (fill, _))| *fill != Fill::Zeroes);
        assert!(blocks.keys().eq(expected().map(|(block, _)| block)), "{}: wrong blocks", snapshot.name());
        for (block, seed) in expected() {
            assert!(blocks[block] == content(*seed), "{}: wrong content in block {block}", snapshot.name());
        }
        blocks.len() as u64 * BLOCK
    }
}

impl Sink for Disk {
    async fn write(&self, offset: u64, data: Bytes) -> Result<(), VolumeError> {
        assert!(!self.is_finished() && offset.is_multiple_of(BLOCK) && data.len() as u64 <= MAX_IO);
        tokio::task::yield_now().await;
        for (block, bytes) in (offset / BLOCK..).zip(data.chunks(BLOCK as usize)) {
            if self.bad_block == Some(block) {
                return Err("injected write error".into());
            }
            assert!(
                self.blocks.lock().unwrap().insert(block, data.slice_ref(bytes)).is_none(),
                "block {block} written twice"
            );
        }
        Ok(())
    }

    async fn finish(&self) -> Result<(), VolumeError> {
        assert!(!self.finished.swap(true, Ordering::Relaxed));
        Ok(())
    }
}

/// A destination that survives a failed restore.
#[derive(Default)]
pub(super) struct Image {
    blocks: Mutex<BTreeMap<u64, Bytes>>,
    checkpoint: Mutex<Option<Vec<u8>>>,
}

impl Image {
    pub(super) fn assert_holds_except(&self, snapshot: &Snapshot, damaged: &[Range<u64>]) {
        let (blocks, zeroes) = (self.blocks.lock().unwrap(), (Fill::Zeroes, 0));
        for block in blocks.keys().chain(snapshot.image.keys()) {
            let found = blocks.get(block).map_or_else(|| content(zeroes), |bytes| bytes.to_vec());
            let is_right = found == content(*snapshot.image.get(block).unwrap_or(&zeroes));
            assert!(is_right || damaged.iter().any(|range| range.contains(&(block * BLOCK))), "block {block}");
        }
    }
}

impl Sink for Image {
    async fn write(&self, offset: u64, data: Bytes) -> Result<(), VolumeError> {
        let blocks = data.chunks(BLOCK as usize).map(|bytes| data.slice_ref(bytes));
        self.blocks.lock().unwrap().extend((offset / BLOCK..).zip(blocks));
        Ok(())
    }

    async fn finish(&self) -> Result<(), VolumeError> {
        Ok(())
    }

    fn checkpoint(&self) -> Option<Checkpoint> {
        Checkpoint::from_bytes(self.checkpoint.lock().unwrap().as_ref()?)
    }

    async fn save_checkpoint(&self, checkpoint: Option<Checkpoint>) -> Result<(), VolumeError> {
        *self.checkpoint.lock().unwrap() = checkpoint.as_ref().map(Checkpoint::to_bytes);
        Ok(())
    }
}
