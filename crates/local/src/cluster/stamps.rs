//! Stores each pool's stamp outside the pool's directory, and logs the writes that a pool's recovery has dropped.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use ballast_api::PoolId;
use ballast_api::control::DroppedWrites;
use ballast_api::internal::{StoredStamp, describe_dropped};

use super::Cluster;

/// A restore that loses less than this may go unnoticed.
const INTERVAL: Duration = Duration::from_secs(2);

/// What the last report of a pool had.
#[derive(Default)]
struct Seen {
    stamp: Option<StoredStamp>,
    dropped: Vec<DroppedWrites>,
    /// Whether the failure to store its stamp has been logged.
    has_warned: bool,
}

/// Runs for as long as the supervisor does.
pub(super) async fn stamp_loop(cluster: Arc<Cluster>) {
    let mut seen: HashMap<String, Seen> = HashMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        collect(&cluster, &mut seen).await;
    }
}

/// Call it once the targets have stopped, so that the stamps cover every write.
pub(crate) async fn store_last_stamps(cluster: &Cluster) {
    collect(cluster, &mut HashMap::new()).await;
}

async fn collect(cluster: &Cluster, seen: &mut HashMap<String, Seen>) {
    // A duplicate gets no stamp, which would vouch for it once its original is gone.
    let running = cluster.pools().filter(|node| node.accepts_peers());
    let reports = running.map(async |node| Some((&node.name, node.rpc.brief_report(None).await.ok()?)));
    for (name, report) in futures_util::future::join_all(reports).await.into_iter().flatten() {
        let seen = seen.entry(name.clone()).or_default();
        for dropped in report.dropped_writes.iter().filter(|dropped| !seen.dropped.contains(dropped)) {
            tracing::warn!(pool = name, "{}", describe_dropped(dropped));
        }
        let pool = report.status.as_ref().and_then(|status| PoolId::from_slice(&status.pool).ok());
        if let Some(stamp) = pool.and_then(|pool| StoredStamp::of(pool, &report)).filter(|it| Some(*it) != seen.stamp) {
            let (directory, file) = (cluster.dir.stamps(), name.clone());
            match tokio::task::spawn_blocking(move || store(&directory, &file, stamp)).await {
                Ok(Ok(())) => (seen.stamp, seen.has_warned) = (Some(stamp), false),
                _ if std::mem::replace(&mut seen.has_warned, true) => {}
                failed => tracing::warn!(pool = name, ?failed, "cannot store the stamp that exposes restored disks"),
            }
        }
        seen.dropped = report.dropped_writes;
    }
}

/// It is not flushed: an older stamp is still true, and a damaged one is ignored.
fn store(directory: &Path, pool: &str, stamp: StoredStamp) -> io::Result<()> {
    // Not `create_dir_all`, which would bring back a data directory that was deleted.
    if !directory.is_dir() {
        fs::create_dir(directory)?;
    }
    let new = directory.join(format!("{pool}.new"));
    fs::write(&new, stamp.to_string())?;
    fs::rename(new, directory.join(pool))
}
