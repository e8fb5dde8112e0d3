//! The ranges of SnapshotMetadata. `tests/system/changed_blocks.rs` compares them with real data.

use futures_util::TryStreamExt as _;

use super::super::metadata::MetadataService;
use super::*;
use crate::proto::snapshot_metadata_server::SnapshotMetadata as _;

const MIB: i64 = 1 << 20;

/// The capacity and the ranges of each message.
async fn delta(world: &World, base: &str, offset: i64, max: i32) -> Result<Vec<(i64, Vec<(i64, i64)>)>, Status> {
    let request = GetMetadataDeltaRequest {
        base_snapshot_id: base.into(),
        target_snapshot_id: "v@new".into(),
        starting_offset: offset,
        max_results: max,
    };
    let stream = MetadataService(Arc::new(world.controller())).get_metadata_delta(tonic::Request::new(request)).await?;
    let ranges = |message: GetMetadataDeltaResponse| {
        let ranges = message.block_metadata.iter().map(|range| (range.byte_offset, range.size_bytes));
        (message.volume_capacity_bytes, ranges.collect())
    };
    stream.into_inner().map_ok(ranges).try_collect().await
}

async fn two_snapshots() -> World {
    let world = World::new();
    world.create("v", None).await.unwrap();
    world.snapshot("old").await.unwrap();
    world.snapshot("new").await.unwrap();
    world.storage.lock().unwrap().changes = vec![(0, 1), (256, 512), (1024, 256)];
    world
}

#[tokio::test(start_paused = true)]
async fn pages_are_split_resumed_and_asked_again_of_a_new_leader() {
    let world = two_snapshots().await;
    world.storage.lock().unwrap().lost_pages = 3;
    let all = [(GIB, vec![(0, 4096), (MIB, 2 * MIB)]), (GIB, vec![(4 * MIB, MIB)])];
    assert_eq!(delta(&world, "v@old", 0, 0).await.unwrap(), all);
    assert_eq!(delta(&world, "v@old", 0, 1).await.unwrap().len(), 3);
    assert_eq!(delta(&world, "v@old", 2 * MIB + 1, 0).await.unwrap(), [(GIB, vec![(2 * MIB, MIB), (4 * MIB, MIB)])]);
    assert_eq!(delta(&world, "v@old", GIB, 0).await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn the_header_of_an_encrypted_volume_is_left_out() {
    let world = two_snapshots().await;
    let encrypt = |volume: &mut CStorVolume| _ = volume.annotations_mut().insert(records::LUKS.into(), "true".into());
    world.sim.edit(NS, "v", encrypt).unwrap();
    assert_eq!(delta(&world, "v@old", 0, 0).await.unwrap(), [(GIB - 2 * MIB, vec![(0, MIB), (2 * MIB, MIB)])]);
}

#[tokio::test(start_paused = true)]
async fn a_bad_request_is_an_error_and_never_an_empty_list() {
    let world = two_snapshots().await;
    for (base, offset, max, code) in [
        ("v@gone", 0, 0, Code::NotFound),
        ("old", 0, 0, Code::NotFound),
        ("", 0, 0, Code::InvalidArgument),
        ("other@old", 0, 0, Code::InvalidArgument),
        ("v@old", -1, 0, Code::OutOfRange),
        ("v@old", GIB + 1, 0, Code::OutOfRange),
        ("v@old", 0, -1, Code::InvalidArgument),
    ] {
        assert_eq!(delta(&world, base, offset, max).await.unwrap_err().code(), code, "{base} {offset} {max}");
    }
}
