//! A salvaged replica shuts out its former peers without help from a supervisor.

use std::time::Duration;

use ballast_api::TargetId;
use ballast_api::control::SalvageRequest;
use ballast_api::control::pool_recovery_client::PoolRecoveryClient;
use ballast_replica::salvage::generation;

use crate::support::{Group, block};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_former_majority_cannot_overwrite_a_salvaged_replica() {
    let mut group = Group::with_pools(3, 200 << 20).await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    client.write(1, block(1, 1)).await.unwrap();
    let (survivor, _) = group.leader().await;
    let former = [(survivor + 1) % 3, (survivor + 2) % 3];
    let mut recovery = PoolRecoveryClient::new(group.nodes[survivor].endpoint.connect().await.unwrap());
    let request = |generation| SalvageRequest { volume: group.volume.to_bytes(), generation, ..Default::default() };
    assert_eq!(recovery.salvage(request(0)).await.unwrap_err().code(), tonic::Code::FailedPrecondition);
    for _ in 0..2 {
        recovery.salvage(request(1)).await.unwrap();
    }
    // The others elect a leader, which tries to replicate to the survivor.
    let refused = async {
        for n in former.into_iter().cycle() {
            let status = group.status(n).await.unwrap();
            assert_eq!(generation(status.term), 0);
            if status.members.iter().any(|member| member.error.contains("salvaged")) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), refused).await.expect("the former leader is refused");
    for n in former {
        group.nodes[n].stop().await;
    }
    (_, client) = group.open(TargetId::random(), true).await;
    client.write(2, block(2, 1)).await.unwrap();
    assert_eq!(client.read(1, 2).await.unwrap(), [block(1, 1), block(2, 1)].concat());
    group.stop().await;
}
