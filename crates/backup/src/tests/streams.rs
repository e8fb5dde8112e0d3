//! Backups of streams, and reading in order.

use ballast_test_support::Rng;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};

use super::volume::Disk;
use super::{name, settings, tuning};
use crate::volume::SnapshotInfo;
use crate::{BackupInfo, CreateRequest, Created, Error, Repository, Result};

const MIB: usize = 1 << 20;

async fn open(directory: &tempfile::TempDir) -> Repository {
    Repository::connect(&settings(directory.path().to_str().unwrap(), true), tuning(), true).await.unwrap()
}

/// With `fails_at`, the stream breaks after that many chunks.
async fn store(repository: &Repository, bytes: &[u8], fails_at: Option<usize>) -> Result<Created> {
    let text = || String::from("stream");
    let (volume_id, volume_name, snapshot_id, snapshot_name) = (text(), text(), text(), text());
    let snapshot = SnapshotInfo { volume_id, volume_name, snapshot_id, snapshot_name, taken_ms: 1, size: 1 };
    let chunks = bytes.chunks(MIB).take(fails_at.unwrap_or(usize::MAX)).map(|chunk| Ok(Bytes::copy_from_slice(chunk)));
    let chunks = stream::iter(chunks).chain(stream::iter(fails_at.map(|_| Err("broken".into()))));
    let request = CreateRequest::new(name("stream")).with_content("tar");
    repository.create_from_stream(&request, &snapshot, chunks, &|at| assert!(at.done <= at.total)).await
}

async fn read(repository: &Repository, backup: &BackupInfo) -> Result<Vec<u8>> {
    let (mut reader, mut all) = (repository.reader(backup).await?, Vec::new());
    while let Some((offset, data)) = reader.next().await? {
        assert!(offset >= all.len() as u64);
        all.resize(offset as usize, 0);
        all.extend_from_slice(&data);
    }
    all.resize(backup.snapshot.size as usize, 0);
    Ok(all)
}

#[tokio::test]
async fn stream_reads_back_padded_and_is_refused_as_a_volume() {
    for len in [0, 1, MIB, 3 * MIB + 4097] {
        let (directory, mut bytes) = (tempfile::tempdir().unwrap(), Rng::new(len as u64).bytes(len));
        bytes[len / 4..len * 3 / 4].fill(0);
        let repository = open(&directory).await;
        let backup = store(&repository, &bytes, None).await.unwrap().backup;
        assert!(matches!(store(&repository, &bytes, None).await, Err(Error::NameTaken(_))));
        bytes.resize(len.next_multiple_of(4096), 0);
        assert!(read(&repository, &backup).await.unwrap() == bytes);
        assert!(matches!(repository.restore(&backup, &Disk::default(), &|_| {}).await, Err(Error::NotAVolume(_))));
        assert!(matches!(repository.gaps(&backup).await, Err(Error::NotAVolume(_))));
        assert!(repository.verify(&[backup.name], &|_| {}).await.unwrap()[0].is_ok());
    }
}

#[tokio::test]
async fn resumed_stream_reads_back_only_if_it_was_the_same() {
    for is_same in [true, false] {
        let (directory, mut bytes) = (tempfile::tempdir().unwrap(), Rng::new(7).bytes(20 * MIB));
        let repository = open(&directory).await;
        assert!(matches!(store(&repository, &bytes, Some(18)).await, Err(Error::Volume(_))));
        assert_eq!(repository.names().await.unwrap(), []);
        bytes[0] ^= u8::from(!is_same);
        let created = store(&repository, &bytes, None).await.unwrap();
        assert!(created.resumed_bytes > 0);
        match read(&repository, &created.backup).await {
            Ok(read) => assert!(is_same && read == bytes),
            Err(error) => assert!(!is_same && error.is_damage(), "{error}"),
        }
    }
}
