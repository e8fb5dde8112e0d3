//! Asks the operator what a location holds.

use std::time::Duration;

use ballast_api::k8s::backup::extended::VolumeBackupLocation;
use ballast_api::k8s::backup_source::{LatestBackup, VolumeBackupSource, VolumeBackupSourceSpec};
use ballast_overview::kubernetes::{Fetcher, is_namespace_name, locate};
use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, ResourceExt as _};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};

use super::names;
use crate::error::Error;
use crate::mover::cluster::{Cluster, Object, POLL};

const AVAILABLE: &str = "Available";
/// The operator's first listing reads every manifest of the namespace.
const TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Backups<'a> {
    cluster: &'a Cluster,
    name: &'a str,
    ballast_namespace: Option<&'a str>,
    /// Read only when it is needed, because a tenant may not read it.
    location: OnceCell<VolumeBackupLocation>,
}

/// The latest backups of one namespace; at least one.
pub(super) struct Listing {
    pub(super) namespace_exists: bool,
    pub(super) latest: Vec<LatestBackup>,
}

impl<'a> Backups<'a> {
    pub(super) fn new(cluster: &'a Cluster, name: &'a str, ballast_namespace: Option<&'a str>) -> Self {
        Self { cluster, name, ballast_namespace, location: OnceCell::new() }
    }

    /// The namespaces that have backups.
    pub(super) async fn namespaces(&self) -> Result<Vec<String>, Error> {
        let status = self.location().await?.status.clone().unwrap_or_default();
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
            if !location.spec.namespaces.iter().any(|allowed| allowed == "*" || allowed == namespace) {
                return Err(Error::Restore(format!("spec.namespaces of location {} does not list it", self.name)));
            }
            spec.source_namespace = Some(namespace.to_owned());
            location.namespace().unwrap_or_default()
        };
        let (api, name) = (self.cluster.within::<VolumeBackupSource>(&home), names::source(self.name, namespace));
        // One that a killed command has left may list older backups.
        self.remove(&api, &name).await?;
        self.cluster.create(&api, &VolumeBackupSource::new(&name, spec), false).await?;
        let response = self.response(&api, &name, |source| source.status.is_some()).await;
        self.remove(&api, &name).await?;
        let status = response?.status.unwrap_or_default();
        self.check_available(&status.phase, &status.message)?;
        if status.claims.is_empty() {
            return Err(Error::Restore(format!("it has no backups in location {}", self.name)));
        }
        Ok(Listing { namespace_exists, latest: status.claims })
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
