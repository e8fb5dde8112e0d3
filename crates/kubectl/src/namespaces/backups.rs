//! Asks the operator what a location holds.

use std::time::Duration;

use ballast_api::k8s::backup::extended::VolumeBackupLocation;
use ballast_api::k8s::backup_source::{
    LatestBackup, VolumeBackupSource, VolumeBackupSourceSpec, VolumeBackupSourceStatus,
};
use ballast_overview::kubernetes::{Fetcher, is_namespace_name, locate};
use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, ResourceExt as _};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};

use super::args::RestoreNamespace;
use super::names;
use crate::error::Error;
use crate::mover::cluster::{Cluster, Object, POLL};
use crate::text::escape;

const AVAILABLE: &str = "Available";
/// The operator's first listing reads every manifest of the namespace.
const TIMEOUT: Duration = Duration::from_secs(300);
/// A location on a PVC is unavailable while a slow Job lists it. Two Jobs of five minutes may run in turn.
const JOB_TIMEOUT: Duration = Duration::from_secs(660);

pub(super) struct Backups<'a> {
    cluster: &'a Cluster,
    name: &'a str,
    ballast_namespace: Option<&'a str>,
    job_timeout: Duration,
    progress: &'a dyn Fn(&str),
    /// Read only when it is needed, because a tenant may not read it.
    location: OnceCell<VolumeBackupLocation>,
}

/// The latest backups of one namespace; at least one.
pub(super) struct Listing {
    pub(super) namespace_exists: bool,
    pub(super) latest: Vec<LatestBackup>,
}

impl<'a> Backups<'a> {
    pub(super) fn new(
        cluster: &'a Cluster,
        args: &'a RestoreNamespace,
        ballast_namespace: Option<&'a str>,
        progress: &'a dyn Fn(&str),
    ) -> Self {
        let job_timeout = JOB_TIMEOUT.min(Duration::from_secs(args.timeout));
        Self { cluster, name: &args.location, ballast_namespace, job_timeout, progress, location: OnceCell::new() }
    }

    /// The namespaces that have backups, as the location's status lists them now.
    pub(super) async fn namespaces(&self) -> Result<Vec<String>, Error> {
        let location = self.location().await?;
        let api = self.cluster.within::<VolumeBackupLocation>(&location.namespace().unwrap_or_default());
        let began = Instant::now();
        let mut shown = String::new();
        let status = loop {
            let status = self.response(&api, self.name, |now| now.status.is_some()).await?.status.unwrap_or_default();
            if status.phase == AVAILABLE || !is_on_claim(location) || began.elapsed() >= self.job_timeout {
                break status;
            }
            self.pause(&status.message, &mut shown).await;
        };
        self.check_available(&status.phase, &status.message)?;
        // These names come from the bucket, and go into the paths of requests.
        Ok(status.backed_up_namespaces.into_iter().filter(|name| is_namespace_name(name)).collect())
    }

    pub(super) async fn list(&self, namespace: &str) -> Result<Listing, Error> {
        let namespace_exists = match self.cluster.get(&self.cluster.all::<Namespace>(), namespace).await {
            Err(Error::Request { code: Some(403), .. }) => true,
            found => found?.is_some(),
        };
        let mut spec = VolumeBackupSourceSpec::default();
        self.name.clone_into(&mut spec.location);
        let home = if namespace_exists {
            namespace.to_owned()
        } else {
            let location = self.location().await?;
            if !allows(location, namespace) {
                return Err(Error::Restore(format!("spec.namespaces of location {} does not list it", self.name)));
            }
            spec.source_namespace = Some(namespace.to_owned());
            location.namespace().unwrap_or_default()
        };
        let (api, name) = (self.cluster.within::<VolumeBackupSource>(&home), names::source(self.name, namespace));
        // One that a killed command has left may list older backups.
        self.remove(&api, &name).await?;
        self.cluster.create(&api, &VolumeBackupSource::new(&name, spec), false).await?;
        let response = Box::pin(self.source_status(&api, &name, namespace)).await;
        self.remove(&api, &name).await?;
        let status = response?;
        self.check_available(&status.phase, &status.message)?;
        if status.claims.is_empty() {
            return Err(Error::Restore(format!("it has no backups in location {}", self.name)));
        }
        Ok(Listing { namespace_exists, latest: status.claims })
    }

    async fn source_status(
        &self,
        api: &Api<VolumeBackupSource>,
        name: &str,
        namespace: &str,
    ) -> Result<VolumeBackupSourceStatus, Error> {
        let began = Instant::now();
        let mut shown = String::new();
        let may_be_listing = OnceCell::<bool>::new();
        loop {
            let status = self.response(api, name, |source| source.status.is_some()).await?.status.unwrap_or_default();
            let is_final = status.phase == AVAILABLE || began.elapsed() >= self.job_timeout;
            if is_final || !*may_be_listing.get_or_init(|| self.may_be_listing(namespace)).await {
                return Ok(status);
            }
            self.pause(&status.message, &mut shown).await;
        }
    }

    /// Whether an unavailable source may only be waiting for a Job. Its status does not say.
    async fn may_be_listing(&self, namespace: &str) -> bool {
        match self.location().await {
            Ok(location) => is_on_claim(location) && allows(location, namespace),
            Err(Error::NoMatch(_)) => false,
            // A tenant may not read the location.
            Err(_) => true,
        }
    }

    /// Reports `message` unless it is the one last `shown`, and waits for the next poll.
    async fn pause(&self, message: &str, shown: &mut String) {
        if message != shown.as_str() {
            (self.progress)(&escape(&format!("Waiting for location {}: {message}", self.name)));
            *shown = message.to_owned();
        }
        sleep(POLL).await;
    }

    async fn remove(&self, api: &Api<VolumeBackupSource>, name: &str) -> Result<(), Error> {
        match self.cluster.get(api, name).await? {
            Some(source) => self.cluster.delete(api, &source).await,
            None => Ok(()),
        }
    }

    async fn location(&self) -> Result<&VolumeBackupLocation, Error> {
        self.location.get_or_try_init(|| Box::pin(self.read_location())).await
    }

    async fn read_location(&self) -> Result<VolumeBackupLocation, Error> {
        let namespace = match self.ballast_namespace {
            Some(namespace) => namespace.to_owned(),
            None => locate(&Fetcher::new(self.cluster.client.clone(), self.cluster.request_timeout)).await?,
        };
        let api = self.cluster.within::<VolumeBackupLocation>(&namespace);
        self.response(&api, self.name, |location| location.status.is_some()).await
    }

    async fn response<K: Object>(&self, api: &Api<K>, name: &str, has_status: fn(&K) -> bool) -> Result<K, Error> {
        let (kind, began) = (K::kind(&()), Instant::now());
        while began.elapsed() < TIMEOUT {
            match self.cluster.get(api, name).await? {
                Some(object) if has_status(&object) => return Ok(object),
                Some(_) => sleep(POLL).await,
                None => return Err(Error::NoMatch(format!("{kind} {name} does not exist"))),
            }
        }
        Err(Error::Restore(format!("Ballast's operator has not responded to {kind} {name}")))
    }

    fn check_available(&self, phase: &str, message: &str) -> Result<(), Error> {
        if phase == AVAILABLE {
            return Ok(());
        }
        Err(Error::Unreadable { what: format!("the backups in location {}", self.name), why: message.to_owned() })
    }
}

fn is_on_claim(location: &VolumeBackupLocation) -> bool {
    location.spec.url.starts_with("pvc://")
}

fn allows(location: &VolumeBackupLocation, namespace: &str) -> bool {
    location.spec.namespaces.iter().any(|allowed| allowed == "*" || allowed == namespace)
}
