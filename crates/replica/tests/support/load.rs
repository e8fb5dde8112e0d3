//! A background writer that follows the leader and records the acknowledged writes.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ballast_api::replica::failure::Code;
use ballast_api::{TargetId, VolumeId};
use ballast_rpc::Endpoint;

use super::{Client, Group, block};

/// The number of blocks that the load overwrites in a cycle.
const SPAN: u64 = 512;
/// A longer wait for writes counts as a stall.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Load {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    task: tokio::task::JoinHandle<BTreeMap<u64, u64>>,
}

impl Load {
    pub fn start(group: &Group, target: TargetId) -> Self {
        let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let endpoints: Vec<Endpoint> = group.nodes.iter().map(|node| node.endpoint.clone()).collect();
        let task = tokio::spawn(write(endpoints, group.volume, target, stop.clone(), acknowledged.clone()));
        Self { stop, acknowledged, task }
    }

    /// Waits until `count` more writes are acknowledged.
    pub async fn await_writes(&self, count: u64) {
        let goal = self.acknowledged.load(Ordering::Relaxed) + count;
        let wait = async {
            while self.acknowledged.load(Ordering::Relaxed) < goal {
                assert!(!self.task.is_finished(), "the load has ended");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(STALL_TIMEOUT, wait).await.expect("writes make progress");
    }

    /// Stops the load and verifies every acknowledged write.
    pub async fn stop_and_verify(self, group: &Group, target: TargetId) {
        self.stop.store(true, Ordering::Relaxed);
        let acknowledged = self.task.await.unwrap();
        assert!(!acknowledged.is_empty());
        let (_, mut client) = group.open(target, false).await;
        for (lba, version) in acknowledged {
            // The leader may change on a busy machine.
            let data = loop {
                match client.read(lba, 1).await {
                    Ok(data) => break data,
                    Err(None | Some(Code::NotLeader | Code::Unavailable)) => {
                        (_, client) = group.open(target, false).await
                    }
                    Err(other) => panic!("block {lba}: {other:?}"),
                }
            };
            assert_eq!(data, block(lba, version), "block {lba}, version {version}");
        }
    }
}

async fn write(
    endpoints: Vec<Endpoint>,
    volume: VolumeId,
    target: TargetId,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
) -> BTreeMap<u64, u64> {
    let mut versions = BTreeMap::new();
    let mut client: Option<Client> = None;
    let mut at = 0;
    for n in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let (lba, version) = (n % SPAN, 1 + n / SPAN);
        // An unacknowledged write is retried under a new epoch until it succeeds.
        loop {
            if client.is_none() {
                at = (at + 1) % endpoints.len();
                client = Client::open(&endpoints[at], volume, target, false).await.ok();
            }
            let Some(writer) = &mut client else {
                tokio::time::sleep(Duration::from_millis(10)).await;
                continue;
            };
            if writer.write(lba, block(lba, version)).await.is_ok() {
                break;
            }
            client = None;
        }
        versions.insert(lba, version);
        acknowledged.fetch_add(1, Ordering::Relaxed);
    }
    versions
}

/// The first block that [`fill`] writes, outside the range of [`Load`].
pub const FILL_AT: u64 = 8192;
/// The number of blocks that [`fill`] overwrites in a cycle.
pub const FILL_SPAN: u64 = 4096;

/// Appends `total` single-block writes to the log, with 64 in flight for speed.
pub async fn fill(client: &mut Client, total: u64) {
    let (mut next, mut retries, mut sent) = (0, Vec::new(), HashMap::new());
    loop {
        while sent.len() < 64
            && let Some(n) = retries.pop().or_else(|| (next < total).then_some(next))
        {
            next = next.max(n + 1);
            let lba = FILL_AT + n % FILL_SPAN;
            let op = client.write_op(lba, block(lba, n / FILL_SPAN));
            sent.insert(client.send(op), n);
        }
        if sent.is_empty() {
            return;
        }
        match client.receive().await {
            Ok((id, Ok(_))) => _ = sent.remove(&id),
            // No newer write can overtake a retry, because each block is rewritten only much later.
            Err(_) | Ok((_, Err(Code::NotLeader | Code::Unavailable))) => {
                retries.extend(sent.drain().map(|(_, n)| n));
                client.reopen().await.unwrap();
            }
            Ok((_, Err(refused))) => panic!("{refused:?}"),
        }
    }
}

/// Checkpoints pool number `n` and waits for its log to be purged. A hung follower may delay the
/// purge by 30 s.
pub async fn purge(group: &Group, n: usize) {
    let replica = group.nodes[n].pool.as_ref().unwrap().replica(group.volume).unwrap();
    replica.checkpoint().await.unwrap();
    for _ in 0..1800 {
        if replica.log_state().purged.is_some_and(|mark| mark.index > 100) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("the log was not purged");
}
