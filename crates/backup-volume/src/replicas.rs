//! Sends each call to one of a volume's pools, and fails over to the others.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ballast_api::snapshot::snapshot_reader_client::SnapshotReaderClient;
use ballast_rpc::Endpoint;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::error::Error;

/// The time for one call to one pool.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a call is retried: for a replica to apply a new snapshot, or for a pool to restart.
const RETRY_FOR: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(crate) type Client = SnapshotReaderClient<Channel>;

struct Pool {
    endpoint: Endpoint,
    client: Mutex<Option<Client>>,
}

impl Pool {
    async fn client(&self) -> Result<Client, Status> {
        let known = self.client.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(client) = known {
            return Ok(client);
        }
        let channel = self.endpoint.connect().await.map_err(|error| Status::unavailable(root_cause(&error)))?;
        // An established channel reconnects by itself.
        Ok(self.client.lock().unwrap_or_else(PoisonError::into_inner).insert(Client::new(channel)).clone())
    }
}

/// tonic's own message is only "transport error".
fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(deeper) = error.source() {
        error = deeper;
    }
    error.to_string()
}

fn describe(status: &Status) -> &str {
    match status.code() {
        Code::Unimplemented => "this pool is too old for backups; upgrade it",
        _ => status.message(),
    }
}

/// Whether a retry on the same pool would give the same result.
fn is_permanent(status: &Status) -> bool {
    use Code::{DataLoss, InvalidArgument, PermissionDenied, Unauthenticated, Unimplemented};
    matches!(status.code(), DataLoss | InvalidArgument | PermissionDenied | Unauthenticated | Unimplemented)
}

pub(crate) struct Replicas {
    pools: Arc<[Pool]>,
    retry_for: Duration,
    /// The pool that last succeeded.
    preferred: AtomicUsize,
}

impl Replicas {
    pub(crate) fn new(endpoints: Vec<Endpoint>) -> Result<Self, Error> {
        if endpoints.is_empty() {
            return Err(Error::NoReplica("no pool of the volume is known".to_owned()));
        }
        let pools = endpoints.into_iter().map(|endpoint| Pool { endpoint, client: Mutex::default() }).collect();
        Ok(Self { pools, retry_for: RETRY_FOR, preferred: AtomicUsize::new(0) })
    }

    /// Shares the connections, and tries each pool only once.
    pub(crate) fn without_retries(&self) -> Self {
        let preferred = AtomicUsize::new(self.preferred.load(Ordering::Relaxed));
        Self { pools: self.pools.clone(), retry_for: Duration::ZERO, preferred }
    }

    /// Tries `call` on each pool in turn until one succeeds. It should fail for an invalid response too.
    pub(crate) async fn call<T, F>(&self, call: impl Fn(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let mut deadline = None;
        let mut failures: Vec<Option<Status>> = vec![None; self.pools.len()];
        loop {
            let first = self.preferred.load(Ordering::Relaxed);
            for at in (first..self.pools.len()).chain(0..first) {
                if failures[at].as_ref().is_some_and(is_permanent) {
                    continue;
                }
                let pool = &self.pools[at];
                let result = timeout(CALL_TIMEOUT, async { call(pool.client().await?).await }).await;
                match result.unwrap_or_else(|_| Err(Status::unavailable(format!("no response in {CALL_TIMEOUT:?}")))) {
                    Ok(value) => {
                        self.preferred.store(at, Ordering::Relaxed);
                        return Ok(value);
                    }
                    Err(status) if status.code() == Code::DataLoss => {
                        tracing::warn!(pool = %pool.endpoint, error = status.message(), "a replica is damaged");
                        failures[at] = Some(status);
                    }
                    Err(status) => failures[at] = Some(status),
                }
            }
            let now = Instant::now();
            if failures.iter().flatten().all(is_permanent) || now >= *deadline.get_or_insert(now + self.retry_for) {
                let reasons = self.pools.iter().zip(failures.iter().flatten());
                let reasons: Vec<_> =
                    reasons.map(|(pool, status)| format!("{}: {}", pool.endpoint, describe(status))).collect();
                return Err(Error::NoReplica(reasons.join("; ")));
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
