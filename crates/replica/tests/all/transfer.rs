//! Leadership moves to the requested replica, and no write is lost.

use ballast_api::TargetId;
use ballast_api::control::TransferLeadershipRequest;
use ballast_api::replica as wire;
use ballast_api::replica::failure::Code;
use ballast_api::replica::volume_request::Op;

use crate::support::{Group, block};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_successor_leads_and_the_old_leader_stops_serving_reads() {
    let group = Group::with_pools(3, 200 << 20).await;
    let target = TargetId::random();
    let (old, mut client) = group.open(target, true).await;
    client.write(1, block(1, 1)).await.unwrap();
    let new = (old + 1) % 3;
    let request =
        |replica| TransferLeadershipRequest { volume: group.volume.to_bytes(), replica, ..Default::default() };
    let mut control = group.nodes[old].control().await;
    assert_eq!(control.transfer_leadership(request(99)).await.unwrap_err().code(), tonic::Code::FailedPrecondition);

    control.transfer_leadership(request(group.status(new).await.unwrap().replica)).await.unwrap();
    // `Client::read` would follow the new leader.
    let read = Op::Read(wire::Read { epoch: client.epoch, lba: 1, blocks: 1 });
    assert_eq!(client.call(read).await.unwrap_err(), Some(Code::NotLeader));
    let (leader, mut client) = group.open(target, true).await;
    assert_eq!((leader, client.read(1, 1).await.unwrap()), (new, block(1, 1)));
    group.stop().await;
}
