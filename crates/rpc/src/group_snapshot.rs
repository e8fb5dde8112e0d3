//! Takes snapshots of several volumes at one instant.
//!
//! All leaders first pause new writes. Each then takes its snapshot and resumes, provided that its pause
//! has not lapsed. A write in any snapshot was therefore proposed before all volumes were paused, and
//! every write acknowledged before it precedes its own volume's snapshot.
//!
//! The coordinator keeps no state. If it dies, the pauses lapse and some of the snapshots may exist. A
//! caller must record the ids first, delete them after a failure, and use new ids for the next attempt.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ballast_api::control::pool_control_client::PoolControlClient;
use ballast_api::control::standby_snapshots_client::StandbySnapshotsClient;
use ballast_api::control::{PauseRequest, TakePausedRequest};
use ballast_api::rewind::{MAX_GROUP_MEMBERS, MAX_PAUSE_MS};
use ballast_api::{SnapshotId, VolumeId};
use futures_util::future::{join_all, try_join_all};
use tonic::Status;
use tonic::transport::Channel;

use crate::Endpoint;
use crate::tls::Role;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A later response could not be used, because the first pauses would have lapsed.
const PAUSE_TIMEOUT: Duration = Duration::from_millis(MAX_PAUSE_MS as u64);
const TAKE_TIMEOUT: Duration = Duration::from_secs(25);

/// Internal snapshots have their own service, which a target's certificate may call.
#[derive(Clone)]
enum Client {
    Control(PoolControlClient<Channel>),
    Standby(StandbySnapshotsClient<Channel>),
}

macro_rules! forward {
    ($($call:ident($request:ty)),*) => {
        impl Client {$(
            async fn $call(&mut self, request: $request) -> Result<(), Status> {
                match self {
                    Self::Control(client) => client.$call(request).await.map(drop),
                    Self::Standby(client) => client.$call(request).await.map(drop),
                }
            }
        )*}
    };
}

forward!(pause_writes(PauseRequest), resume_writes(PauseRequest), take_paused(TakePausedRequest));

/// One volume of a group.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Member {
    /// The volume.
    pub volume: VolumeId,
    /// The pool that leads it.
    pub leader: Endpoint,
    /// A new id for its snapshot.
    pub snapshot: SnapshotId,
    /// The snapshot's name.
    pub name: String,
}

impl Member {
    /// Creates a member from its fields.
    pub fn new(volume: VolumeId, leader: Endpoint, snapshot: SnapshotId, name: String) -> Self {
        Self { volume, leader, snapshot, name }
    }

    fn pause_request(&self) -> PauseRequest {
        let (volume, snapshot) = (self.volume.to_bytes(), self.snapshot.to_bytes());
        PauseRequest { volume, snapshot, limit_ms: MAX_PAUSE_MS, ..PauseRequest::default() }
    }

    async fn call<T>(&self, limit: Duration, call: impl Future<Output = Result<T, Status>>) -> Result<T, Error> {
        let late = |_| Err(Status::unavailable(format!("no response in {limit:?}")));
        let result = tokio::time::timeout(limit, call).await.unwrap_or_else(late);
        result.map_err(|status| Error::Member { volume: self.volume, status: Box::new(status) })
    }

    async fn connect(&self) -> Result<Client, Error> {
        let connect = async {
            let channel = self.leader.connect_to(Role::Pool).await;
            channel.map_err(|error| Status::unavailable(format!("cannot connect to {}: {error}", self.leader)))
        };
        let channel = self.call(CONNECT_TIMEOUT, connect).await?;
        let mut client = match ballast_api::standby::is_internal(&self.name) {
            true => Client::Standby(StandbySnapshotsClient::new(channel)),
            false => Client::Control(PoolControlClient::new(channel)),
        };
        // This has no effect. It finds a stalled or outdated pool before any volume is paused.
        self.call(CONNECT_TIMEOUT, client.resume_writes(self.pause_request())).await?;
        Ok(client)
    }
}

/// Why an attempt failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The list of members is invalid.
    #[error("a group needs 1 to {MAX_GROUP_MEMBERS} different volumes")]
    Members,
    /// A leader refused or did not respond.
    #[error("volume {volume}: {}", status.message())]
    Member {
        /// Its volume.
        volume: VolumeId,
        /// Its response. `control.proto` lists the codes.
        status: Box<Status>,
    },
}

/// Makes one attempt. Returns the time of all snapshots, in milliseconds since 1970. The group is
/// complete if and only if every member has the snapshot with its id.
pub async fn take(members: &[Member]) -> Result<u64, Error> {
    let volumes: std::collections::HashSet<_> = members.iter().map(|member| member.volume).collect();
    if volumes.len() != members.len() || !(1..=MAX_GROUP_MEMBERS).contains(&members.len()) {
        return Err(Error::Members);
    }
    let clients = try_join_all(members.iter().map(Member::connect)).await?;
    let pairs = || members.iter().zip(clients.iter().cloned());
    let pauses = pairs().map(|(member, mut client)| async move {
        member.call(PAUSE_TIMEOUT, client.pause_writes(member.pause_request())).await
    });
    if let Err(error) = try_join_all(pauses).await {
        let resumes = pairs().map(|(member, mut client)| async move {
            member.call(PAUSE_TIMEOUT, client.resume_writes(member.pause_request())).await
        });
        join_all(resumes).await;
        return Err(error);
    }
    let taken_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let takes = pairs().map(|(member, mut client)| async move {
        let PauseRequest { volume, pool, snapshot, .. } = member.pause_request();
        let request = TakePausedRequest { volume, pool, snapshot, name: member.name.clone(), taken_ms };
        member.call(TAKE_TIMEOUT, client.take_paused(request)).await
    });
    // Every call must be sent, because it also resumes its volume.
    join_all(takes).await.into_iter().collect::<Result<(), _>>().map(|()| taken_ms)
}
