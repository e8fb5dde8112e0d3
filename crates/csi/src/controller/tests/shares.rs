//! Shared file volumes.

use ballast_share::records::{Clients, Expanded, Server};

use super::*;
use crate::attachment::Grant;

impl World {
    async fn shared() -> Self {
        let world = Self::new();
        world.create("v", None).await.unwrap();
        let mut server = Server::default();
        server.address = Some([10, 0, 0, 1].into());
        world.change(|volume| server.write(volume)).await;
        world
    }

    async fn change(&self, change: impl Fn(&mut CStorVolume)) {
        let change = |volume: &mut CStorVolume| {
            change(volume);
            Ok(())
        };
        self.controller().update("v", change).await.unwrap();
    }

    async fn mount(&self, handle: &str, node: &str, mode: Mode) -> Result<HashMap<String, String>, Status> {
        let volume_capability = Some(capability(AccessType::Mount(MountVolume::default()), mode));
        let (volume_id, node_id) = (handle.into(), node.into());
        let request = ControllerPublishVolumeRequest { volume_id, node_id, volume_capability, readonly: false };
        publish::publish(&self.controller(), request).await
    }

    async fn client(&self, node: &str) -> Result<Grant, Status> {
        Ok(Grant::from_context(&self.mount("v", node, Mode::MultiNodeMultiWriter).await?)?.unwrap())
    }

    async fn server(&self, node: &str) -> Result<String, Status> {
        Ok(self.mount("v:nfs", node, Mode::SingleNodeMultiWriter).await?["chapUser"].clone())
    }

    async fn stop_server(&self, node: &str) {
        let request = ControllerUnpublishVolumeRequest { volume_id: "v:nfs".into(), node_id: node.into() };
        publish::unpublish(&self.controller(), request).await.unwrap();
    }

    fn clients(&self) -> Clients {
        Clients::read(&self.volume("v")).unwrap().unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn client_and_server_on_one_node_are_published_and_unpublished_separately() {
    let world = World::shared().await;
    let (a, b) = (world.client("a").await.unwrap(), world.client("b").await.unwrap());
    let user = world.server("a").await.unwrap();
    assert_eq!(world.server("b").await.unwrap_err().code(), Code::FailedPrecondition);
    assert!(!json!(world.volume("v")).to_string().contains(a.secret.as_str()));
    let listed = list::volumes(&world.controller(), ListVolumesRequest::default()).await.unwrap().entries.into_iter();
    let listed: Vec<_> =
        listed.map(|one| (one.volume.unwrap().volume_id, one.status.unwrap().published_node_ids)).collect();
    assert_eq!(json!(listed), json!([["v", ["a", "b"]], ["v:nfs", ["a"]]]));

    for _ in 0..2 {
        world.unpublish("a").await.unwrap();
    }
    assert_eq!((world.clients().node_with(&a.secret), world.users()), (None, vec![user]));
    world.stop_server("a").await;
    assert_eq!((world.clients().node_with(&b.secret), world.users()), (Some("b"), vec![]));
}

#[tokio::test(start_paused = true)]
async fn volume_with_clients_is_neither_attached_directly_nor_deleted_while_its_server_moves() {
    let world = World::shared().await;
    world.client("a").await.unwrap();
    assert_eq!(world.publish("b", Mode::SingleNodeWriter).await.unwrap_err().code(), Code::FailedPrecondition);
    assert_eq!(delete::volume(&world.controller(), "v").await.unwrap_err().code(), Code::FailedPrecondition);
    world.unpublish("a").await.unwrap();
    world.publish("b", Mode::SingleNodeWriter).await.unwrap();
    assert_eq!(world.client("a").await.err().unwrap().code(), Code::FailedPrecondition);
    assert_eq!(world.server("b").await.unwrap_err().code(), Code::FailedPrecondition);
}

#[tokio::test(start_paused = true)]
async fn client_loses_its_recovery_record_only_if_its_node_was_fenced() {
    let world = World::shared().await;
    world.client("a").await.unwrap();
    let before = world.clients();
    world.server("a").await.unwrap();
    world.stop_server("a").await;
    assert_eq!(world.clients(), before);

    world.server("a").await.unwrap();
    let mut published = Published::read(&world.volume("v")).unwrap().unwrap();
    published.nodes.get_mut("a").unwrap().fence = Some(Fence::default());
    world.change(|volume| published.write(volume)).await;
    world.stop_server("a").await;
    let mut expired = before;
    expired.expire("a");
    assert_eq!(world.clients(), expired);
}

#[tokio::test(start_paused = true)]
async fn waiting_revert_admits_the_server_but_no_new_client() {
    let world = World::shared().await;
    world.client("a").await.unwrap();
    world.change(|volume| _ = volume.annotations_mut().insert(labels::REVERTING.into(), "r".into())).await;
    assert_eq!(world.client("b").await.err().unwrap().code(), Code::Aborted);
    world.server("b").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn expansion_waits_for_the_node_of_the_server() {
    let world = World::shared().await;
    world.client("a").await.unwrap();
    world.server("a").await.unwrap();
    let expand = async || {
        let capacity_range = Some(CapacityRange { required_bytes: 2 * GIB, limit_bytes: 0 });
        let request = ControllerExpandVolumeRequest { volume_id: "v".into(), capacity_range, volume_capability: None };
        capacity::expand(&world.controller(), request).await
    };
    assert_eq!(expand().await.unwrap_err().code(), Code::Unavailable);
    world.change(|volume| Expanded(2 << 30).write(volume)).await;
    assert!(!expand().await.unwrap().node_expansion_required);
}
