//! Leader election with a Lease (<https://kubernetes.io/docs/concepts/architecture/leases/>), following the rules of
//! Kubernetes' own controllers.
//!
//! * Clocks of different machines are never compared. A candidate takes over only after the Lease has been unchanged
//!   for its full duration, measured on the candidate's clock.
//! * Every update is conditional on the resource version that was read, so two candidates cannot both win.
//! * The leader measures from *before* its last successful renewal request. If `renew_within` passes without another
//!   renewal, it cancels its work, well before a candidate may take over. This holds even if the API server is
//!   unreachable.
//!
//! A former leader's requests can still arrive after it has stopped. The work must therefore be safe to run
//! concurrently: each write is either conditional on the version that was read, or the same from any process.

use std::time::Duration;

use futures_util::future::BoxFuture;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ObjectMeta, PostParams};
use kube::{Client, Error};
use tokio::time::{Instant, sleep, timeout};

use crate::Stop;

/// Leader election settings.
#[derive(Clone, Debug)]
pub struct LeaseOptions {
    /// The namespace of the Lease.
    pub namespace: String,
    /// The name of the Lease.
    pub name: String,
    /// The holder identity, usually the pod's name. A process that restarts with the same identity reacquires its lease
    /// immediately.
    pub identity: String,
    /// How long a lease must go without renewal before another candidate may take it.
    pub duration: Duration,
    /// The leader stops if it cannot renew within this time. Must be shorter than `duration`.
    pub renew_within: Duration,
    /// The interval between attempts to acquire or renew the lease.
    pub retry: Duration,
}

impl LeaseOptions {
    /// Uses the defaults of Kubernetes' own controllers: `duration` 15 s, `renew_within` 10 s and `retry` 2 s.
    pub fn new(namespace: &str, name: &str, identity: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            identity: identity.to_owned(),
            duration: Duration::from_secs(15),
            renew_within: Duration::from_secs(10),
            retry: Duration::from_secs(2),
        }
    }
}

/// The outcome of [`lead`].
#[derive(Debug, PartialEq, Eq)]
pub enum Ended<T> {
    /// The work finished, on its own or after a stop request. The lease was released if possible.
    Done(T),
    /// Shutdown was requested before this process became the leader.
    NeverLed,
    /// The lease was lost and the work was cancelled. Another process may be the leader, so this one should restart.
    Lost,
}

/// The latest known version of the Lease, and when it was first observed on the local clock.
#[derive(Clone, Debug)]
struct Observation {
    spec: LeaseSpec,
    version: Option<String>,
    since: Instant,
}

#[derive(Debug, PartialEq)]
enum Decision {
    /// Acquire or renew the lease with this spec.
    Write(Box<LeaseSpec>),
    /// Another process holds the lease.
    Wait,
}

/// `unchanged` is how long the Lease has been observed at its current version.
fn decide(spec: Option<&LeaseSpec>, unchanged: Duration, options: &LeaseOptions, now: Timestamp) -> Decision {
    let empty = LeaseSpec::default();
    let spec = spec.unwrap_or(&empty);
    let holder = spec.holder_identity.as_deref().unwrap_or_default();
    let is_holder = holder == options.identity;
    let seconds = spec.lease_duration_seconds.and_then(|seconds| u64::try_from(seconds).ok());
    let duration = seconds.map_or(options.duration, Duration::from_secs);
    if !holder.is_empty() && !is_holder && unchanged < duration {
        return Decision::Wait;
    }
    let transitions = spec.lease_transitions.unwrap_or_default();
    Decision::Write(Box::new(LeaseSpec {
        holder_identity: Some(options.identity.clone()),
        lease_duration_seconds: i32::try_from(options.duration.as_secs()).ok(),
        renew_time: Some(MicroTime(now)),
        acquire_time: if is_holder { spec.acquire_time.clone() } else { Some(MicroTime(now)) },
        lease_transitions: Some(if is_holder { transitions } else { transitions.saturating_add(1) }),
        ..spec.clone()
    }))
}

struct Candidate<'a> {
    api: Api<Lease>,
    options: &'a LeaseOptions,
    observed: Option<Observation>,
}

enum Attempt {
    /// This process holds the lease, through a request sent at this time.
    Acquired(Instant),
    HeldBy(String),
}

impl Candidate<'_> {
    /// Reads the Lease, and writes it if it is free, expired or already ours. Boxed so that it is compiled only once.
    fn attempt(&mut self) -> BoxFuture<'_, Result<Attempt, Error>> {
        Box::pin(self.try_once())
    }

    async fn try_once(&mut self) -> Result<Attempt, Error> {
        let options = self.options;
        let sent = Instant::now();
        let lease = self.api.get_opt(&options.name).await?;
        let Some(lease) = lease else {
            let Decision::Write(spec) = decide(None, Duration::ZERO, options, Timestamp::now()) else {
                return Ok(Attempt::HeldBy(String::new()));
            };
            let metadata = ObjectMeta { name: Some(options.name.clone()), ..ObjectMeta::default() };
            let lease = Lease { metadata, spec: Some(*spec) };
            let created = self.api.create(&PostParams::default(), &lease).await?;
            self.observe(&created, sent);
            return Ok(Attempt::Acquired(sent));
        };
        let version = lease.metadata.resource_version.clone();
        if self.observed.as_ref().is_none_or(|observed| observed.version != version) {
            // Use the time of the response: the Lease may have been renewed while the request was in flight.
            self.observe(&lease, Instant::now());
        }
        let unchanged = self.observed.as_ref().map_or(Duration::ZERO, |observed| observed.since.elapsed());
        match decide(lease.spec.as_ref(), unchanged, options, Timestamp::now()) {
            Decision::Wait => Ok(Attempt::HeldBy(lease.spec.and_then(|spec| spec.holder_identity).unwrap_or_default())),
            Decision::Write(spec) => {
                let sent = Instant::now();
                // Keeps the resource version that was read, so a concurrent change causes a conflict.
                let lease = Lease { spec: Some(*spec), ..lease };
                let written = self.api.replace(&options.name, &PostParams::default(), &lease).await?;
                self.observe(&written, sent);
                Ok(Attempt::Acquired(sent))
            }
        }
    }

    fn observe(&mut self, lease: &Lease, since: Instant) {
        let spec = lease.spec.clone().unwrap_or_default();
        self.observed = Some(Observation { spec, version: lease.metadata.resource_version.clone(), since });
    }

    /// Retries until the lease is acquired. Returns the time at which the successful request was sent.
    async fn acquire(&mut self) -> Instant {
        let mut logged_holder = None;
        loop {
            match timeout(self.options.renew_within, self.attempt()).await {
                Ok(Ok(Attempt::Acquired(sent))) => return sent,
                Ok(Ok(Attempt::HeldBy(holder))) => {
                    if logged_holder.as_ref() != Some(&holder) {
                        tracing::info!(lease = self.options.name, holder, "another process holds the lease; waiting");
                        logged_holder = Some(holder);
                    }
                }
                Ok(Err(Error::Api(status))) if status.code == 409 => {}
                Ok(Err(error)) => {
                    tracing::warn!(lease = self.options.name, %error, "cannot acquire the lease; retrying")
                }
                Err(_) => tracing::warn!(lease = self.options.name, "lease request timed out; retrying"),
            }
            sleep(self.options.retry).await;
        }
    }

    /// Renews the lease periodically. Returns once it is lost.
    async fn keep_renewing(&mut self, mut renewed: Instant) {
        loop {
            let left = (renewed + self.options.renew_within).saturating_duration_since(Instant::now());
            if left.is_zero() {
                tracing::error!(lease = self.options.name, "the lease could not be renewed in time; stopping");
                return;
            }
            sleep(self.options.retry.min(left)).await;
            let left = (renewed + self.options.renew_within).saturating_duration_since(Instant::now());
            match timeout(left, self.attempt()).await {
                Ok(Ok(Attempt::Acquired(sent))) => renewed = sent,
                Ok(Ok(Attempt::HeldBy(holder))) => {
                    tracing::error!(lease = self.options.name, holder, "another process took the lease; stopping");
                    return;
                }
                Ok(Err(error)) => tracing::warn!(lease = self.options.name, %error, "cannot renew the lease"),
                Err(_) => {}
            }
        }
    }

    /// Releases the lease, so that the next leader need not wait for it to expire.
    fn release(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.clear_holder())
    }

    async fn clear_holder(&mut self) {
        let Some(observed) = self.observed.take() else { return };
        let spec = LeaseSpec {
            holder_identity: Some(String::new()),
            lease_duration_seconds: Some(1),
            renew_time: Some(MicroTime(Timestamp::now())),
            ..observed.spec
        };
        let name = Some(self.options.name.clone());
        let metadata = ObjectMeta { name, resource_version: observed.version, ..ObjectMeta::default() };
        let lease = Lease { metadata, spec: Some(spec) };
        let params = PostParams::default();
        let written = timeout(self.options.retry, self.api.replace(&self.options.name, &params, &lease)).await;
        if !matches!(written, Ok(Ok(_))) {
            tracing::info!(
                lease = self.options.name,
                "cannot release the lease; the next leader must wait for it to expire"
            );
        }
    }
}

/// Acquires the lease, runs `work` while holding it, and then releases it.
///
/// When `shutdown` resolves, the [`Stop`] passed to `work` is triggered, and `work` must return promptly. If the lease
/// is lost, its future is dropped immediately. It must therefore not spawn detached tasks, which would keep running.
pub async fn lead<T, W>(
    client: Client,
    options: &LeaseOptions,
    shutdown: impl Future<Output = ()>,
    work: impl FnOnce(Stop) -> W,
) -> Ended<T>
where
    W: Future<Output = T>,
{
    let api = Api::namespaced(client, &options.namespace);
    let mut candidate = Candidate { api, options, observed: None };
    tokio::pin!(shutdown);
    let renewed = tokio::select! {
        renewed = candidate.acquire() => renewed,
        () = &mut shutdown => return Ended::NeverLed,
    };
    tracing::info!(lease = options.name, identity = options.identity, "leading");
    let (stopper, stop) = Stop::pair();
    let work = async {
        let work = work(stop);
        tokio::pin!(work);
        tokio::select! {
            done = &mut work => return done,
            () = &mut shutdown => stopper.stop(),
        }
        work.await
    };
    let done = tokio::select! {
        done = work => done,
        () = candidate.keep_renewing(renewed) => return Ended::Lost,
    };
    candidate.release().await;
    Ended::Done(done)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(identity: &str) -> LeaseOptions {
        LeaseOptions::new("n", "l", identity)
    }

    fn record(holder: &str) -> LeaseSpec {
        LeaseSpec {
            holder_identity: Some(holder.to_owned()),
            lease_duration_seconds: Some(15),
            lease_transitions: Some(3),
            acquire_time: Some(MicroTime(Timestamp::UNIX_EPOCH)),
            ..LeaseSpec::default()
        }
    }

    #[test]
    fn a_held_lease_is_taken_over_only_after_its_full_duration() {
        let now = Timestamp::now();
        let unchanged = |seconds| decide(Some(&record("a")), Duration::from_secs(seconds), &options("b"), now);
        assert_eq!(unchanged(0), Decision::Wait);
        assert_eq!(unchanged(14), Decision::Wait);
        let Decision::Write(spec) = unchanged(15) else { panic!("not taken") };
        assert_eq!(spec.holder_identity.as_deref(), Some("b"));
        assert_eq!((spec.lease_transitions, spec.acquire_time), (Some(4), Some(MicroTime(now))));
    }

    #[test]
    fn an_own_lease_is_renewed_and_a_free_lease_is_acquired() {
        let now = Timestamp::now();
        let Decision::Write(spec) = decide(Some(&record("a")), Duration::ZERO, &options("a"), now) else { panic!() };
        assert_eq!((spec.lease_transitions, &spec.renew_time), (Some(3), &Some(MicroTime(now))));
        assert_eq!(spec.acquire_time, Some(MicroTime(Timestamp::UNIX_EPOCH)));
        for free in [None, Some(&record(""))] {
            let Decision::Write(spec) = decide(free, Duration::ZERO, &options("b"), now) else { panic!() };
            assert_eq!(spec.holder_identity.as_deref(), Some("b"));
        }
    }
}
