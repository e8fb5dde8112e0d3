//! Lists a location on a PVC through a Job. The operator never mounts one, so a hung file server cannot stop it.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::backup::extended::VolumeBackupLocation;
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{DeleteParams, ListParams, LogParams, PostParams};
use kube::{Api, Client, ResourceExt as _};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::error::Error;
use crate::job::object::{self, Kind, LIST_DEADLINE, OWNER};
use crate::job::state::{self, State};
use crate::model::{Options, created};
use crate::services::listing::{Entry, Lister, Listing, MAX_BYTES, Query};
use crate::services::recent::Recent;
use crate::services::{CallError, Identity};

/// How long a listing serves the location's status, and describes the backups that it has.
const MAX_AGE: Duration = Duration::from_secs(600);
/// How long it serves searches for the newest backup.
const MAX_SEARCH_AGE: Duration = Duration::from_secs(60);
/// Callers wait only for a Job that is younger than this. A later call collects the result of a slower one.
const WAIT: Duration = Duration::from_secs(40);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_secs(50);
/// A pod on a hung mount or a dead node outlives its Job.
const MAX_STUCK_PODS: usize = 3;
pub(super) const MAX_LOCATIONS: usize = 64;

/// By the location's uid.
pub(super) type Listings = Recent<Option<String>, Mutex<Cache>>;

#[derive(Default)]
pub(super) struct Cache {
    /// The location's generation and Secret.
    version: Option<(Option<i64>, Identity)>,
    latest: Option<Latest>,
    /// The uid of the Job in flight, and a time before its creation.
    running: Option<(Option<String>, Instant)>,
    /// The last failure, unless a Job has succeeded since.
    failure: Option<(String, Instant)>,
}

struct Latest {
    listing: Arc<Listing>,
    started: Instant,
    collected: Instant,
    /// By the API server's clock, in whole seconds.
    job_created: Timestamp,
}

impl Cache {
    fn lookup(&self, query: Query<'_>, asked: Instant, since: Timestamp) -> Option<Arc<Listing>> {
        let Latest { listing, started, collected, job_created } = self.latest.as_ref()?;
        let is_usable = match query {
            Query::Names => collected.elapsed() < MAX_AGE,
            Query::Prefix(_) if *job_created <= since && *started < asked => false,
            Query::Prefix(prefix) => collected.elapsed() < MAX_SEARCH_AGE && listing.covers(prefix),
            Query::Backup(name) if !listing.covers(name.as_str()) => false,
            Query::Backup(name) => match listing.backups.get(name) {
                Some(Entry::Described(_)) => collected.elapsed() < MAX_AGE,
                // Absence is final, and an earlier Job may have missed a backup that has just completed.
                _ => *started >= asked,
            },
        };
        is_usable.then(|| listing.clone())
    }
}

pub(super) struct JobLister {
    pub(super) client: Client,
    pub(super) options: Options,
    pub(super) location: VolumeBackupLocation,
    pub(super) claim: String,
    pub(super) identity: Identity,
    /// A search sees every backup that was complete at this time of the API server.
    pub(super) since: Timestamp,
    pub(super) cache: Arc<Mutex<Cache>>,
    /// [`read_log`], except in tests: the simulated API server has no logs.
    pub(super) read_log: fn(Api<Pod>, Pod) -> Log,
}

pub(super) type Log = BoxFuture<'static, Result<String, Error>>;

pub(super) fn read_log(api: Api<Pod>, pod: Pod) -> Log {
    let bounded = LogParams { limit_bytes: Some(MAX_BYTES as i64), ..LogParams::default() };
    Box::pin(async move { api.logs(&pod.name_any(), &bounded).await.map_err(Error::from) })
}

#[tonic::async_trait]
impl Lister for JobLister {
    async fn listing(&self, query: Query<'_>) -> Result<Arc<Listing>, CallError> {
        let problem = match timeout(CALL_TIMEOUT, self.wait(query)).await {
            Ok(Ok(listing)) => return Ok(listing),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no result in {CALL_TIMEOUT:?}"),
        };
        Err(CallError::Unavailable(format!("cannot list PVC {}: {problem}", self.claim)))
    }
}

impl JobLister {
    fn jobs(&self) -> Api<Job> {
        Api::namespaced(self.client.clone(), &self.options.namespace)
    }

    fn pods(&self) -> Api<Pod> {
        Api::namespaced(self.client.clone(), &self.options.namespace)
    }

    async fn wait(&self, query: Query<'_>) -> Result<Arc<Listing>, Error> {
        let asked = Instant::now();
        loop {
            if let Some(listing) = self.poll(query, asked).await? {
                return Ok(listing);
            }
            sleep(POLL).await;
        }
    }

    async fn poll(&self, query: Query<'_>, asked: Instant) -> Result<Option<Arc<Listing>>, Error> {
        let mut cache = self.cache.lock().await;
        let version = Some((self.location.metadata.generation, self.identity.clone()));
        if cache.version != version {
            *cache = Cache { version, ..Cache::default() };
        }
        if let Some(listing) = cache.lookup(query, asked, self.since) {
            return Ok(Some(listing));
        }
        if cache.failure.as_ref().is_none_or(|(_, time)| time.elapsed() >= RETRY_AFTER) {
            self.advance(&mut cache, query).await?;
        }
        // A location that is known to fail delays no caller.
        match &cache.failure {
            Some((reason, _)) => Err(Error::Blocked(reason.clone())),
            None => Ok(cache.lookup(query, asked, self.since)),
        }
    }

    /// Starts the Job, or collects its result.
    async fn advance(&self, cache: &mut Cache, query: Query<'_>) -> Result<(), Error> {
        let owner = self.location.uid().unwrap_or_default();
        let name = Kind::List.job_name(&owner);
        let job = self.jobs().get_opt(&name).await?;
        let mut pods = self.pods().list(&ListParams::default().labels(&format!("{OWNER}={owner}"))).await?.items;
        let Some(job) = job else { return self.start(cache, query, &pods).await };
        // Any other Job is from an earlier operator or spec, or its result is outdated.
        let own =
            cache.running.clone().filter(|(uid, started)| *uid == job.uid() && started.elapsed() < 2 * LIST_DEADLINE);
        if let Some((uid, started)) = own {
            pods.retain(|pod| pod.owner_references().iter().any(|parent| Some(&parent.uid) == uid.as_ref()));
            // The Job's own deadline ends a pod that does not start, so the time does not matter here.
            let result = match state::state(&job, &pods, created(&job)) {
                State::Active(_) if started.elapsed() < WAIT => return Ok(()),
                State::Active(note) if note.is_empty() => {
                    return Err(Error::Waiting(format!("Job {name} has not finished")));
                }
                State::Active(note) => return Err(Error::Waiting(note)),
                State::Failed(reason) => Err(reason),
                State::Succeeded => {
                    self.collect(pods).await?.ok_or_else(|| format!("the log of Job {name} is incomplete"))
                }
            };
            cache.running = None;
            cache.failure = result.as_ref().err().map(|reason| (reason.clone(), Instant::now()));
            cache.latest = result.ok().map(|listing| Latest {
                listing: Arc::new(listing),
                started,
                collected: Instant::now(),
                job_created: created(&job),
            });
        }
        self.jobs().delete(&name, &DeleteParams::background()).await?;
        Ok(())
    }

    async fn collect(&self, pods: Vec<Pod>) -> Result<Option<Listing>, Error> {
        let Some(pod) = pods.into_iter().find(|pod| state::phase(pod) == "Succeeded") else { return Ok(None) };
        Ok(Listing::decode(&(self.read_log)(self.pods(), pod).await?))
    }

    async fn start(&self, cache: &mut Cache, query: Query<'_>, earlier: &[Pod]) -> Result<(), Error> {
        let stuck: Vec<&Pod> =
            earlier.iter().filter(|pod| !matches!(state::phase(pod), "Succeeded" | "Failed")).collect();
        if stuck.len() >= MAX_STUCK_PODS {
            return Err(Error::Blocked(format!("earlier pods such as {} have not terminated", stuck[0].name_any())));
        }
        let prefix = match query {
            Query::Names => None,
            Query::Backup(name) => Some(name.to_string()),
            Query::Prefix(prefix) => Some(prefix.to_owned()),
        };
        let job = object::list(&self.location, prefix, &self.options);
        let job = job.map_err(|error| Error::Blocked(format!("invalid Job: {error}")))?;
        let started = Instant::now();
        cache.running = Some((self.jobs().create(&PostParams::default(), &job).await?.uid(), started));
        Ok(())
    }
}

/// The PVC of a location, unless no pod could mount it.
pub(super) async fn mountable(api: Api<PersistentVolumeClaim>, name: &str) -> Result<PersistentVolumeClaim, Error> {
    let problem = match api.get_opt(name).await? {
        None => "does not exist in Ballast's namespace",
        Some(claim) if claim.metadata.deletion_timestamp.is_some() => "is being deleted",
        Some(claim) if claim.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref()) == Some("Block") => {
            "must have volumeMode Filesystem"
        }
        Some(claim) => return Ok(claim),
    };
    Err(Error::Blocked(format!("the location's PVC {name} {problem}")))
}
