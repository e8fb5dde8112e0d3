//! The source against pools that misbehave, on Unix sockets.

use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use ballast_api::snapshot::Change as WireChange;
use ballast_api::snapshot::snapshot_reader_server::{SnapshotReader, SnapshotReaderServer};
use ballast_rpc::Listener;
use tonic::service::Routes;
use tonic::{Request, Response};

use super::*;

const VOLUME: VolumeId = VolumeId::from_bytes([9; 16]);

fn id(number: u8) -> SnapshotId {
    SnapshotId::from_bytes([number; 16])
}

/// Has the snapshots 1, 2 and 3. Each block is filled with its number.
#[derive(Default)]
struct Fake {
    flips_a_bit: bool,
    /// The number of initial responses that list no snapshots.
    lags: u32,
    listed: AtomicU32,
}

#[tonic::async_trait]
impl SnapshotReader for Fake {
    async fn list(&self, _: Request<ListRequest>) -> Result<Response<ListReply>, Status> {
        let count = if self.listed.fetch_add(1, Ordering::Relaxed) < self.lags { 0 } else { 3 };
        let snapshot = |n| Snapshot { id: id(n).to_bytes(), name: format!("s{n}"), blocks: 100, ..Snapshot::default() };
        Ok(Response::new(ListReply { volume_name: "disk".into(), snapshots: (1..=count).map(snapshot).collect() }))
    }

    async fn changes(&self, _: Request<ChangesRequest>) -> Result<Response<ChangesReply>, Status> {
        Ok(Response::new(page(&[(3, 2)], None)))
    }

    async fn read(&self, request: Request<ReadRequest>) -> Result<Response<ReadReply>, Status> {
        let lbas = request.into_inner().ranges.into_iter().flat_map(|range| range.lba..range.lba + range.blocks);
        let mut payload: Vec<u8> = lbas.flat_map(|lba| [lba as u8; BLOCK_SIZE]).collect();
        let crcs = payload.chunks(BLOCK_SIZE).map(crc32fast::hash).collect();
        payload[BLOCK_SIZE] ^= u8::from(self.flips_a_bit);
        Ok(Response::new(ReadReply { crcs, payload: payload.into() }))
    }
}

fn page(changes: &[(u64, u64)], next: Option<u64>) -> ChangesReply {
    let changes = changes.iter().map(|&(lba, blocks)| WireChange { lba, blocks, hole: false }).collect();
    ChangesReply { changes, next }
}

/// `None` simulates a pool that predates the snapshot service.
async fn serve(socket: &Path, fake: Option<Fake>) -> Endpoint {
    let endpoint = Endpoint::Unix(socket.to_owned());
    let routes = fake.map_or_else(Routes::default, |fake| Routes::new(SnapshotReaderServer::new(fake)));
    let listener = Listener::bind(&endpoint).await.unwrap();
    tokio::spawn(listener.serve(ballast_rpc::server().add_routes(routes), std::future::pending()));
    endpoint
}

const RANGES: [Range<u64>; 2] = [BLOCK..2 * BLOCK, 7 * BLOCK..8 * BLOCK];

#[tokio::test]
async fn dead_old_lagging_and_corrupting_pools_are_skipped() {
    let temp = tempfile::tempdir().unwrap();
    let pools = vec![
        Endpoint::Unix(temp.path().join("dead")),
        serve(&temp.path().join("old"), None).await,
        serve(&temp.path().join("bad"), Some(Fake { flips_a_bit: true, lags: 1, ..Fake::default() })).await,
        serve(&temp.path().join("good"), Some(Fake { lags: 2, ..Fake::default() })).await,
    ];
    let source = PoolSource::open(VOLUME, Selector::Name("s2".into()), pools).await.unwrap();
    assert_eq!((&source.info().snapshot_id, source.info().size), (&id(2).to_string(), 100 * BLOCK));
    assert_eq!(source.read(&RANGES).await.unwrap(), [[1; BLOCK_SIZE], [7; BLOCK_SIZE]].concat());
    let changes = source.changes(None, 0).await.unwrap();
    assert_eq!(changes, Changes { changes: vec![Change::Data(3 * BLOCK..5 * BLOCK)], end: 100 * BLOCK });
    for (base, usable) in [(1, true), (2, true), (3, false), (4, false)] {
        assert_eq!(source.has_base(&id(base).to_string()).await.unwrap(), usable, "{base}");
    }
}

#[tokio::test]
async fn the_error_has_the_reason_of_each_pool() {
    let temp = tempfile::tempdir().unwrap();
    let pools = vec![
        serve(&temp.path().join("old"), None).await,
        serve(&temp.path().join("bad"), Some(Fake { flips_a_bit: true, ..Fake::default() })).await,
    ];
    let source = PoolSource::open(VOLUME, Selector::Id(id(1)), pools).await.unwrap();
    let error = source.read(&RANGES).await.unwrap_err().to_string();
    assert!(error.contains("old: this pool is too old for backups"), "{error}");
    assert!(error.contains("bad: block 7 was corrupted"), "{error}");
}

#[test]
fn invalid_pages_are_refused() {
    assert!(decode_page(&page(&[(10, 5), (15, 5)], Some(20)), 10..100).is_some());
    for reply in [
        page(&[], Some(10)),
        page(&[], Some(101)),
        page(&[(9, 2)], None),
        page(&[(20, 5), (24, 1)], None),
        page(&[(20, 0)], None),
        page(&[(20, 11)], Some(30)),
        page(&[(20, u64::MAX)], None),
    ] {
        assert_eq!(decode_page(&reply, 10..100), None, "{reply:?}");
    }
}
