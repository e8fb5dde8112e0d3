//! The protocol in the publish context.

use ballast_api::Frontend;

use super::*;
use crate::attachment::Attachment;
use crate::controller::modify::modify;

async fn attach(world: &World, node: &str) -> Attachment {
    let request = ControllerPublishVolumeRequest {
        volume_id: "v".into(),
        node_id: node.into(),
        volume_capability: Some(capability(AccessType::Block(BlockVolume {}), Mode::MultiNodeMultiWriter)),
        readonly: false,
    };
    Attachment::from_context(&publish::publish(&world.controller(), request).await.unwrap()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_new_protocol_applies_only_after_every_node_was_detached() {
    let world = World::new();
    world.create("v", None).await.unwrap();
    for (old, new, port) in [(Frontend::Iscsi, Frontend::Nvme, 4420), (Frontend::Nvme, Frontend::Iscsi, 3260)] {
        assert_eq!(attach(&world, "a").await.protocol(), old);
        let mutable_parameters = [(String::from("protocol"), new.to_string())].into();
        let change = ControllerModifyVolumeRequest { volume_id: "v".into(), mutable_parameters };
        modify(&world.controller(), &change).await.unwrap();
        for node in ["a", "b"] {
            assert_eq!(attach(&world, node).await.protocol(), old);
        }
        world.unpublish("").await.unwrap();
        let found = attach(&world, "a").await;
        assert_eq!((found.target, found.portal.port(), found.needs_multipath), (new.qualify("v"), port, false));
        assert_eq!(world.volume("v").spec.iqn, Some(new.qualify("v")));
    }
}

#[tokio::test(start_paused = true)]
async fn a_standby_target_needs_multipath_only_with_nvme() {
    for (protocol, needs_multipath) in [("iscsi", false), ("nvme", true)] {
        let world = World::new();
        let mut request = request("v");
        request.parameters.insert("protocol".into(), protocol.into());
        request.parameters.insert("targetReplicas".into(), "2".into());
        create::create(&world.controller(), request).await.unwrap();
        assert_eq!(attach(&world, "a").await.needs_multipath, needs_multipath);
    }
}
