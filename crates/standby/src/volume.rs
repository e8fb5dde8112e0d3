//! Finds a volume's leader, and manages internal snapshots through it.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::control::snapshot_request::Action;
use ballast_api::control::standby_snapshots_client::StandbySnapshotsClient;
use ballast_api::control::{SnapshotRequest, StandbyView, StandbyViewRequest};
use ballast_api::rewind::MAX_GROUP_MEMBERS;
use ballast_api::{PoolId, SnapshotId, VolumeId};
use ballast_backup_volume::{PoolSource, Selector};
use ballast_rpc::Endpoint;
use ballast_rpc::control::{CHANGE_TIMEOUT, STATUS_TIMEOUT, root_cause};
use ballast_rpc::tls::Role;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::error::{Error, Result};

/// Outlasts an election.
const RETRY_FOR: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(600);

type Client = StandbySnapshotsClient<Channel>;

/// A volume and the pools that hold its data. Clones share one connection.
#[derive(Clone, Debug)]
pub struct Volume {
    pub(crate) id: VolumeId,
    pub(crate) pools: Vec<(PoolId, Endpoint)>,
    pub(crate) seed: Option<Box<Self>>,
    known: Arc<Mutex<Known>>,
}

#[derive(Debug, Default)]
struct Known {
    leader: usize,
    client: Option<Client>,
    /// The snapshots that existed when the current rebuild was first seen.
    rebuilt: Option<HashSet<SnapshotId>>,
}

impl Volume {
    /// Connects on first use.
    pub fn new(id: VolumeId, pools: Vec<(PoolId, Endpoint)>) -> Self {
        Self { id, pools, seed: None, known: Arc::default() }
    }

    /// For a new standby: the volume that was its source's source before a planned switchover. If that still has the
    /// promoted state, the follower copies it, and downloads only the later changes. The seed is not changed.
    #[must_use]
    pub fn with_seed(self, seed: Self) -> Self {
        Self { seed: Some(Box::new(seed)), ..self }
    }

    /// The volume's id.
    pub fn id(&self) -> VolumeId {
        self.id
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call it after a successful call.
    pub(crate) fn leader(&self) -> Endpoint {
        self.pools[self.known().leader].1.clone()
    }

    pub(crate) fn failure(&self, reason: impl Into<String>) -> Error {
        Error::Pools { volume: self.id, reason: reason.into() }
    }

    async fn call<T, F>(&self, limit: Duration, call: impl Fn(Client) -> F) -> Result<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let (deadline, mut reason) = (Instant::now() + RETRY_FOR, String::from("it has no leader"));
        loop {
            let (first, mut cached) = {
                let known = self.known();
                (known.leader, known.client.clone())
            };
            for at in (first..self.pools.len()).chain(0..first) {
                let attempt = async {
                    let client = match cached.take() {
                        Some(client) => client,
                        None => connect(&self.pools[at].1).await?,
                    };
                    Ok((call(client.clone()).await?.into_inner(), client))
                };
                let status: Status = match timeout(limit, attempt).await {
                    Ok(Ok((reply, client))) => {
                        let mut known = self.known();
                        known.leader = at;
                        known.client = Some(client);
                        return Ok(reply);
                    }
                    Ok(Err(status)) => status,
                    Err(_) => Status::unavailable(format!("no response in {limit:?}")),
                };
                self.known().client = None;
                match status.code() {
                    Code::FailedPrecondition => {}
                    Code::Unimplemented => reason = String::from("a pool is too old for standbys; upgrade it"),
                    Code::PermissionDenied | Code::NotFound | Code::AlreadyExists | Code::ResourceExhausted => {
                        return Err(self.failure(status.message()));
                    }
                    _ => status.message().clone_into(&mut reason),
                }
            }
            if Instant::now() >= deadline {
                return Err(self.failure(reason));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    pub(crate) async fn view(&self) -> Result<StandbyView> {
        self.view_with_points(None).await
    }

    pub(crate) async fn view_with_points(&self, between: Option<(SnapshotId, SnapshotId)>) -> Result<StandbyView> {
        let mut request = StandbyViewRequest::default();
        request.volume = self.id.to_bytes();
        if let Some((after, before)) = between {
            request.points_after = after.to_bytes();
            request.points_before = before.to_bytes();
        }
        let request = &request;
        self.call(STATUS_TIMEOUT, move |mut client| async move { client.view(request.clone()).await }).await
    }

    async fn change(&self, action: Action, id: SnapshotId, name: String) -> Result<()> {
        let (volume, snapshot) = (self.id.to_bytes(), id.to_bytes());
        let request = &SnapshotRequest { volume, action: action.into(), snapshot, name, ..SnapshotRequest::default() };
        let limit = if action == Action::Rollback { ROLLBACK_TIMEOUT } else { CHANGE_TIMEOUT };
        self.call(limit, move |mut client| async move { client.change_snapshot(request.clone()).await }).await.map(drop)
    }

    /// Takes a snapshot named `FOLDER/ID`, so that a late request cannot take the name of another.
    pub(crate) async fn take(&self, folder: &str) -> Result<SnapshotId> {
        let id = SnapshotId::random();
        self.change(Action::Take, id, format!("{folder}/{id}")).await.map(|()| id)
    }

    pub(crate) async fn roll_back(&self, id: SnapshotId) -> Result<()> {
        self.change(Action::Rollback, id, String::new()).await
    }

    pub(crate) async fn delete(&self, ids: Vec<SnapshotId>) -> Result<()> {
        for id in ids {
            self.change(Action::Delete, id, String::new()).await?;
        }
        Ok(())
    }

    /// Like [`Self::delete`], but leaves the snapshots that a rebuild began with. It would have to repeat their passes.
    pub(crate) async fn prune(&self, view: &StandbyView, mut ids: Vec<SnapshotId>) -> Result<()> {
        if view.rebuilding {
            let mut known = self.known();
            let rebuilt = known.rebuilt.get_or_insert_with(|| select(view, "", |_, _| true).into_iter().collect());
            ids.retain(|id| !rebuilt.contains(id));
        } else {
            self.known().rebuilt = None;
        }
        self.delete(ids).await
    }

    /// Prefers the leader, which is known to respond.
    pub(crate) async fn source(&self, snapshot: SnapshotId) -> Result<PoolSource> {
        let mut endpoints: Vec<Endpoint> = self.pools.iter().map(|(_, endpoint)| endpoint.clone()).collect();
        endpoints.rotate_left(self.known().leader);
        Ok(PoolSource::open(self.id, Selector::Id(snapshot), endpoints).await?)
    }
}

async fn connect(pool: &Endpoint) -> Result<Client, Status> {
    let failed = |reason| Status::unavailable(format!("cannot connect to {pool}: {reason}"));
    let channel =
        timeout(STATUS_TIMEOUT, pool.connect_to(Role::Pool)).await.map_err(|late| failed(late.to_string()))?;
    channel.map(Client::new).map_err(|error| failed(root_cause(&error)))
}

/// The snapshots whose names start with `prefix`, each with the rest of its name. Oldest first.
pub(crate) fn snapshots<'a>(view: &'a StandbyView, prefix: &str) -> Vec<(SnapshotId, &'a str)> {
    let all = view.snapshots.iter();
    all.filter_map(|one| Some((SnapshotId::from_slice(&one.snapshot).ok()?, one.name.strip_prefix(prefix)?))).collect()
}

pub(crate) fn select(view: &StandbyView, prefix: &str, wanted: impl Fn(SnapshotId, &str) -> bool) -> Vec<SnapshotId> {
    snapshots(view, prefix).into_iter().filter(|(id, rest)| wanted(*id, rest)).map(|(id, _)| id).collect()
}

/// Also checks that the volumes are a valid group.
pub(crate) async fn views(volumes: &[Volume]) -> Result<Vec<StandbyView>> {
    let distinct: HashSet<VolumeId> = volumes.iter().map(Volume::id).collect();
    if distinct.len() != volumes.len() || !(1..=MAX_GROUP_MEMBERS).contains(&volumes.len()) {
        return Err(Error::Members);
    }
    try_join_all(volumes.iter().map(Volume::view)).await
}
