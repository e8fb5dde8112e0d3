//! Exports of a model snapshot.

use std::ops::Range;

use ballast_backup::volume::{BLOCK, Change, Changes, MAX_IO, SnapshotInfo};
use ballast_test_support::Rng;
use bytes::Bytes;

use super::*;

#[derive(Clone)]
struct Snapshot {
    info: SnapshotInfo,
    bytes: Vec<u8>,
    mapped: Vec<Range<u64>>,
    unreadable_from: u64,
}

impl Snapshot {
    /// Short and long extents of data, of written zeroes, and of holes.
    fn random(seed: u64) -> Self {
        let (mut random, mut bytes, mut mapped) = (Rng::new(seed), Vec::new(), Vec::new());
        for _ in 0..16 {
            let longest = *random.pick(&[3, 600]);
            let range = bytes.len() as u64..bytes.len() as u64 + (1 + random.below(longest)) * BLOCK;
            let kind = random.below(4);
            if kind >= 2 {
                bytes.extend(random.bytes((range.end - range.start) as usize));
            }
            bytes.resize(range.end as usize, 0);
            if kind >= 1 {
                mapped.push(range);
            }
        }
        let (volume_id, volume_name, snapshot_id, snapshot_name) = Default::default();
        let size = bytes.len() as u64;
        let info = SnapshotInfo { volume_id, volume_name, snapshot_id, snapshot_name, taken_ms: 0, size };
        Self { info, bytes, mapped, unreadable_from: size }
    }
}

impl Source for Snapshot {
    fn info(&self) -> &SnapshotInfo {
        &self.info
    }

    async fn has_base(&self, _: &str) -> Result<bool, VolumeError> {
        Ok(false)
    }

    async fn changes(&self, _: Option<&str>, from: u64) -> Result<Changes, VolumeError> {
        let page: Vec<_> = self.mapped.iter().filter(|range| range.start >= from).take(5).cloned().collect();
        let end = page.last().map_or(self.info.size, |last| last.end);
        Ok(Changes { changes: page.into_iter().map(Change::Data).collect(), end })
    }

    async fn read(&self, ranges: &[Range<u64>]) -> Result<Bytes, VolumeError> {
        assert!(ranges.iter().map(|range| range.end - range.start).sum::<u64>() <= MAX_IO);
        if ranges.iter().any(|range| range.end > self.unreadable_from) {
            return Err("unreadable".into());
        }
        let parts: Vec<_> = ranges.iter().map(|range| &self.bytes[range.start as usize..range.end as usize]).collect();
        Ok(parts.concat().into())
    }
}

#[tokio::test]
async fn a_file_and_a_pipe_get_every_byte() {
    for seed in 0..10 {
        let (snapshot, directory) = (Snapshot::random(seed), tempfile::tempdir().unwrap());
        let (file, pipe) = (directory.path().join("file"), directory.path().join("pipe"));
        let written = Destination::open(&file, false).unwrap().fill(snapshot.clone(), &|_| {}).await.unwrap();
        let blocks = snapshot.bytes.chunks(4096).filter(|block| *block != [0; 4096]).count();
        assert!(fs::read(file).unwrap() == snapshot.bytes && written == blocks as u64 * BLOCK, "seed {seed}");

        rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, Mode::RWXU, 0).unwrap();
        let reader = tokio::task::spawn_blocking(move || fs::read(pipe).unwrap());
        let pipe = Destination::open(&directory.path().join("pipe"), false).unwrap();
        pipe.fill(snapshot.clone(), &|_| {}).await.unwrap();
        assert!(reader.await.unwrap() == snapshot.bytes, "seed {seed}");
    }
}

#[tokio::test]
async fn an_unreadable_block_leaves_no_file() {
    let (mut snapshot, directory) = (Snapshot::random(1), tempfile::tempdir().unwrap());
    snapshot.unreadable_from = snapshot.mapped.last().unwrap().start;
    let result = Destination::open(&directory.path().join("file"), false).unwrap().fill(snapshot, &|_| {}).await;
    assert!(matches!(result, Err(ExportError::File(_))));
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[test]
fn files_links_and_unconfirmed_devices_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    fs::write(path("file"), "precious").unwrap();
    std::os::unix::fs::symlink("file", path("link")).unwrap();
    std::os::unix::fs::symlink("nowhere", path("dangling")).unwrap();
    for name in ["file", "link", "dangling"] {
        assert!(matches!(Destination::open(&path(name), true), Err(ExportError::Exists)), "{name}");
    }
    for name in [".", "new/"] {
        assert!(matches!(Destination::open(&path(name), true), Err(ExportError::Directory)), "{name}");
    }
    assert!(matches!(Destination::open(Path::new("/dev/null"), false), Err(ExportError::NotConfirmed)));
    assert!(matches!(Destination::open(Path::new("/dev/mistyped"), true), Err(ExportError::NoDevice)));
}
