//! The sink, the source and reverts against a real volume, with two replicas in this process.
#![allow(clippy::unwrap_used)]

#[path = "pools/revert.rs"]
mod revert;

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;

use ballast_api::control::pool_control_client::PoolControlClient;
use ballast_api::control::snapshot_request::Action;
use ballast_api::control::{CreateReplicaRequest, FormGroupRequest, Member, SnapshotRequest};
use ballast_api::{BLOCK_SIZE, PoolId, SnapshotId, VolumeId};
use ballast_backup::volume::{BLOCK, Change, Sink as _, Source as _};
use ballast_backup_volume::{Error, PoolSource, Selector, VolumeSink};
use ballast_pool::{DeviceConfig, OpenOptions, Pool, PoolConfig};
use ballast_replica::{ServeOptions, serve};
use ballast_rpc::Endpoint;
use tempfile::TempDir;

const VOLUME: VolumeId = VolumeId::from_bytes([1; 16]);
const SIZE: u64 = 4 << 20;
const DEVICE: u64 = 256 << 20;

struct Group {
    pools: Vec<(PoolId, Endpoint)>,
    devices: Vec<PathBuf>,
    _temp: TempDir,
}

/// Polls for up to two minutes.
async fn eventually<T>(attempt: impl AsyncFn() -> Option<T>) -> T {
    for _ in 0..2400 {
        if let Some(value) = attempt().await {
            return value;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("timed out");
}

impl Group {
    async fn start() -> Self {
        let temp = tempfile::tempdir().unwrap();
        let devices = ["a", "b"].map(|name| temp.path().join(name)).to_vec();
        let open = |path: &PathBuf| {
            let devices = vec![DeviceConfig { path: path.clone(), size: Some(DEVICE) }];
            let config =
                PoolConfig { name: "test".into(), devices, journal_bytes: Some(4 << 20), ..Default::default() };
            Pool::create(&config).unwrap();
            Pool::open(std::slice::from_ref(path), OpenOptions::default()).unwrap()
        };
        let opened: Vec<Pool> = devices.iter().map(open).collect();
        let sockets = devices.iter().map(|path| Endpoint::Unix(path.with_extension("sock")));
        let pools: Vec<_> = opened.iter().map(Pool::id).zip(sockets).collect();
        let members: Vec<_> =
            pools.iter().zip(1..).map(|((id, _), replica)| Member { replica, pool: id.to_bytes() }).collect();
        let mut client = None;
        for ((pool, (_, listen)), replica) in opened.into_iter().zip(&pools).zip(1..) {
            let (name, peers, shutdown) = ("test".to_owned(), pools.clone(), Box::pin(std::future::pending()));
            tokio::spawn(serve(ServeOptions { pool, name, listen: listen.clone(), peers, shutdown }));
            let request = CreateReplicaRequest {
                volume: VOLUME.to_bytes(),
                name: "disk".into(),
                blocks: SIZE / BLOCK,
                replica,
                members: members.clone(),
                ..Default::default()
            };
            let channel = eventually(async || listen.connect().await.ok()).await;
            client.insert(PoolControlClient::new(channel)).create_replica(request).await.unwrap();
        }
        let form = FormGroupRequest { volume: VOLUME.to_bytes(), members, ..Default::default() };
        client.unwrap().form_group(form).await.unwrap();
        Self { pools, devices, _temp: temp }
    }

    async fn sink(&self, size: u64) -> Result<VolumeSink, Error> {
        VolumeSink::open(VOLUME, size, self.pools.clone()).await
    }

    /// Takes a snapshot, and returns it once both replicas have it.
    async fn snapshot(&self) -> PoolSource {
        let id = SnapshotId::random();
        let request = SnapshotRequest {
            volume: VOLUME.to_bytes(),
            action: Action::Take.into(),
            snapshot: id.to_bytes(),
            name: id.to_string(),
            ..Default::default()
        };
        let endpoints: Vec<Endpoint> = self.pools.iter().map(|(_, endpoint)| endpoint.clone()).collect();
        eventually(async || {
            for endpoint in &endpoints {
                let mut client = PoolControlClient::new(endpoint.connect().await.unwrap());
                if client.change_snapshot(request.clone()).await.is_ok() {
                    return Some(());
                }
            }
            None
        })
        .await;
        for endpoint in &endpoints {
            PoolSource::open(VOLUME, Selector::Id(id), vec![endpoint.clone()]).await.unwrap();
        }
        PoolSource::open(VOLUME, Selector::Id(id), endpoints).await.unwrap()
    }

    /// Changes the block that is filled with `content` on a pool's device.
    fn corrupt(&self, pool: usize, content: u8) {
        let file = File::options().read(true).write(true).open(&self.devices[pool]).unwrap();
        let mut block = [0; BLOCK_SIZE];
        let has_content =
            |offset: &u64| file.read_exact_at(&mut block, *offset).is_ok() && block == [content; BLOCK_SIZE];
        let offset = (0..DEVICE).step_by(BLOCK_SIZE).find(has_content).unwrap();
        file.write_all_at(b"corrupt", offset).unwrap();
        file.sync_all().unwrap();
    }
}

fn blocks(contents: &[u8]) -> Vec<u8> {
    contents.iter().flat_map(|content| [*content; BLOCK_SIZE]).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_restore_erases_and_fences_the_first() {
    let group = Group::start().await;
    let first = group.sink(SIZE).await.unwrap();
    first.write(SIZE - BLOCK, blocks(&[1]).into()).await.unwrap();

    let second = group.sink(SIZE).await.unwrap();
    second.write(BLOCK, blocks(&[2]).into()).await.unwrap();
    assert!(first.write(0, blocks(&[3]).into()).await.is_err());
    assert!(first.finish().await.is_err());
    second.finish().await.unwrap();
    assert!(matches!(group.sink(SIZE + BLOCK).await, Err(Error::TooSmall { actual: SIZE, .. })));

    let page = group.snapshot().await.changes(None, 0).await.unwrap();
    assert_eq!((page.changes, page.end), (vec![Change::Data(BLOCK..2 * BLOCK)], SIZE));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_attempt_leaves_a_restored_volume_unchanged() {
    let group = Group::start().await;
    let sink = group.sink(SIZE).await.unwrap();
    sink.write(SIZE - BLOCK, blocks(&[1]).into()).await.unwrap();
    sink.finish().await.unwrap();

    assert!(matches!(group.sink(SIZE).await, Err(Error::NotEmpty)));
    let page = group.snapshot().await.changes(None, 0).await.unwrap();
    assert_eq!(page.changes, [Change::Data(SIZE - BLOCK..SIZE)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_fails_only_for_a_block_that_is_corrupt_on_every_replica() {
    let group = Group::start().await;
    group.sink(SIZE).await.unwrap().write(0, blocks(&[0xa1, 0xa2, 0xa3]).into()).await.unwrap();
    let source = group.snapshot().await;
    for (pool, content) in [(0, 0xa1), (1, 0xa2), (0, 0xa3), (1, 0xa3)] {
        group.corrupt(pool, content);
    }
    assert_eq!(source.read(&[0..BLOCK, BLOCK..2 * BLOCK]).await.unwrap(), blocks(&[0xa1, 0xa2]));
    let error = source.read(&[0..BLOCK, 2 * BLOCK..3 * BLOCK]).await.unwrap_err().to_string();
    assert_eq!(error.matches("lba 2").count(), 2, "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_block_that_is_replaced_by_one_with_the_same_crc_has_changed() {
    let [old, new] = [1, 2].map(|content| {
        let bytes = [content; BLOCK_SIZE - 4];
        [&bytes[..], &crc32fast::hash(&bytes).to_le_bytes()].concat()
    });
    assert_eq!(crc32fast::hash(&old), crc32fast::hash(&new));
    let group = Group::start().await;
    let sink = group.sink(SIZE).await.unwrap();
    sink.write(0, old.into()).await.unwrap();
    let base = group.snapshot().await;
    sink.write(0, new.clone().into()).await.unwrap();
    let source = group.snapshot().await;
    assert_eq!(source.changes(Some(&base.info().snapshot_id), 0).await.unwrap().changes, [Change::Data(0..BLOCK)]);
    assert_eq!(source.read(std::slice::from_ref(&(0..BLOCK))).await.unwrap(), new);
}
