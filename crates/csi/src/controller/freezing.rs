//! Keeps file systems frozen during a snapshot: the controller's side of [`crate::freeze`].

use std::time::Duration;

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::records::Record as _;
use futures_util::future::{join_all, try_join_all};
use kube::ResourceExt as _;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::cluster::{Cluster, no_volume};
use super::records::{Published, read_or_empty};
use crate::freeze::{NODE_LABEL, POLL, PREPARE_LIMIT, Progress, Reply, Request, Step, node_label};

const STEP_LIMIT: Duration = Duration::from_secs(15);

/// A volume that a node may have mounted writable.
struct Mounted {
    volume: String,
    node: String,
}

/// Runs `work`, and succeeds only if no file system on `volumes` could change meanwhile.
pub(super) async fn around(
    cluster: &Cluster,
    volumes: &[CStorVolume],
    work: impl Future<Output = Result<(), Status>>,
) -> Result<(), Status> {
    let mut mounted = Vec::new();
    for volume in volumes {
        // Only raw block volumes are attached to several nodes.
        let nodes = read_or_empty::<Published>(volume)?.nodes.into_iter();
        let mut writers = nodes.filter(|(_, one)| !one.multi_node && !one.read_only && one.fence.is_none());
        mounted.extend(writers.next().map(|(node, _)| Mounted { volume: volume.name_any(), node }));
    }
    let token = uuid::Uuid::new_v4().simple().to_string();
    let result = async {
        advance(cluster, &mounted, &token, Step::Prepare).await?;
        advance(cluster, &mounted, &token, Step::Freeze).await?;
        work.await
    };
    let result = result.await;
    // For all volumes, because an interrupted call may have left a request on one that is detached now.
    let released = join_all(volumes.iter().map(|volume| release(cluster, volume, &token))).await;
    result?;
    let released = released.into_iter().collect::<Result<Vec<bool>, _>>()?;
    if released.iter().filter(|own| **own).count() != mounted.len() {
        return Err(Status::aborted("the request for a freeze was changed concurrently"));
    }
    try_join_all(mounted.iter().map(|one| reply(cluster, one, &token, Progress::Thawed, STEP_LIMIT))).await?;
    for before in volumes {
        let name = before.name_any();
        let after = cluster.find(&name).await?.ok_or_else(|| no_volume(&name))?;
        if read_or_empty::<Published>(&after)?.users() != read_or_empty::<Published>(before)?.users() {
            return Err(Status::aborted(format!("volume {name} was attached or detached during the snapshot")));
        }
    }
    Ok(())
}

/// Returns when every node has done the step.
async fn advance(cluster: &Cluster, mounted: &[Mounted], token: &str, step: Step) -> Result<(), Status> {
    let (done, limit) = match step {
        Step::Prepare => (Progress::Ready, PREPARE_LIMIT),
        Step::Freeze => (Progress::Frozen, STEP_LIMIT),
    };
    let request = Request { token: token.to_owned(), step };
    let send = async |one: &Mounted| {
        let write = |volume: &mut CStorVolume| {
            request.write(volume);
            volume.labels_mut().insert(NODE_LABEL.to_owned(), node_label(&one.node));
            Ok(())
        };
        cluster.update(&one.volume, write).await
    };
    // No write is cancelled, as it could then arrive after the release.
    join_all(mounted.iter().map(send)).await.into_iter().collect::<Result<(), _>>()?;
    try_join_all(mounted.iter().map(|one| reply(cluster, one, token, done.clone(), limit))).await.map(drop)
}

async fn reply(cluster: &Cluster, one: &Mounted, token: &str, wanted: Progress, limit: Duration) -> Result<(), Status> {
    let Mounted { volume, node } = one;
    let failed = |problem: &str| {
        Status::failed_precondition(format!("node {node} did not keep volume {volume} frozen: {problem}"))
    };
    let poll = async {
        loop {
            let object = cluster.find(volume).await?.ok_or_else(|| no_volume(volume))?;
            // The next reply replaces a malformed one.
            match Reply::read(&object).ok().flatten().filter(|reply| reply.token == token).map(|reply| reply.progress) {
                Some(Progress::Failed(problem)) => return Err(failed(&problem)),
                Some(progress) if progress == wanted => return Ok(()),
                _ => sleep(POLL).await,
            }
        }
    };
    timeout(limit, poll).await.map_err(|_| failed(&format!("no reply in {limit:?}; check its CSI node plugin")))?
}

/// Removes any request. Returns whether it was the one with `token`.
async fn release(cluster: &Cluster, volume: &CStorVolume, token: &str) -> Result<bool, Status> {
    let remove = |volume: &mut CStorVolume| {
        let is_own = Request::read(volume).ok().flatten().is_some_and(|request| request.token == token);
        if volume.annotations().contains_key(Request::KEY) {
            volume.annotations_mut().remove(Request::KEY);
            volume.labels_mut().remove(NODE_LABEL);
        }
        Ok(is_own)
    };
    cluster.update(&volume.name_any(), remove).await
}
