//! Drills and expansion of a standby's volume.

use ballast_api::SnapshotId;
use ballast_api::k8s::records::Origin;
use ballast_api::k8s::standby::DRILL_SNAPSHOT;

use super::*;

fn annotate(world: &World, key: &str, value: &str) {
    let set = |volume: &mut CStorVolume| _ = volume.annotations_mut().insert(key.into(), value.into());
    world.sim.edit(NS, "v", set).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_standby_is_cloned_only_from_its_drill_snapshot() {
    let (world, id) = (World::new(), SnapshotId::random());
    world.create("v", None).await.unwrap();
    annotate(&world, RESTORING, "uid");
    assert_eq!(world.create("clone", from_volume("v")).await.unwrap_err().code(), Code::FailedPrecondition);
    annotate(&world, DRILL_SNAPSHOT, &id.to_string());
    assert_eq!(world.create("clone", from_volume("v")).await.unwrap_err().code(), Code::Unavailable);

    let volume = records::volume_id(&world.volume("v")).unwrap();
    world.storage.lock().unwrap().take(volume.as_bytes(), "drill", id.as_bytes(), 0);
    world.create("clone", from_volume("v")).await.unwrap();
    let clone = world.volume("clone");
    assert_eq!((Origin::read(&clone).unwrap().unwrap().snapshot, Content::of(&clone)), (id, Content::Used));
    records::check_attachable(&clone).unwrap();
    delete::volume(&world.controller(), "clone").await.unwrap();
    assert_eq!(world.storage.lock().unwrap().names(), ["drill"]);
}

#[tokio::test(start_paused = true)]
async fn a_standby_expands_without_a_node() {
    let world = World::new();
    world.create("v", None).await.unwrap();
    annotate(&world, RESTORING, "uid");
    let capacity_range = Some(CapacityRange { required_bytes: 2 * GIB, limit_bytes: 0 });
    let request = ControllerExpandVolumeRequest { volume_id: "v".into(), capacity_range, volume_capability: None };
    let response = capacity::expand(&world.controller(), request).await.unwrap();
    assert_eq!((response.capacity_bytes, response.node_expansion_required), (2 * GIB, false));
}
