//! What the controllers share.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use ballast_api::k8s::backup::extended::VolumeBackupLocation;
use ballast_kubeutil::Reporter;
use jiff::Timestamp;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, Resource, ResourceExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::{Notify, Semaphore};

use super::error::Error;
use super::lister::{self, JobLister, Listings};
use super::standby_pools::{Rpc, StandbyPools};
use crate::model::{Options, UNAVAILABLE, access};
use crate::services::claim_url::ClaimUrl;
use crate::services::{Bucket, Services};

/// How many objects of one kind are reconciled concurrently.
pub(super) const AT_A_TIME: usize = 8;

/// A namespaced kind.
pub(super) trait Object:
    Resource<DynamicType = (), Scope = NamespaceResourceScope>
    + Serialize
    + DeserializeOwned
    + Clone
    + Debug
    + Send
    + Sync
    + 'static
{
}

impl<K> Object for K where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Serialize
        + DeserializeOwned
        + Clone
        + Debug
        + Send
        + Sync
        + 'static
{
}

pub(super) struct Context {
    pub(super) client: Client,
    pub(super) options: Options,
    pub(super) services: Arc<dyn Services>,
    pub(super) standby_pools: Arc<dyn StandbyPools>,
    pub(super) events: Reporter,
    /// Held while Jobs are counted and one is created.
    pub(super) admission: tokio::sync::Mutex<()>,
    /// Held while a revert checks that it holds its volume, takes its base and creates its Job.
    pub(super) revert_start: tokio::sync::Mutex<()>,
    /// Wakes the sweeper early.
    pub(super) sweep: Notify,
    pub(super) listings: Listings,
    /// Held while a new standby searches a location, so that a dead one leaves room for promotions.
    pub(super) standby_searches: Semaphore,
}

impl Context {
    pub(super) fn new(client: Client, options: Options, services: Arc<dyn Services>) -> Self {
        let events = Reporter::new(client.clone(), "ballast-operator", &options.identity);
        let (admission, revert_start) = Default::default();
        let standby_pools = Arc::new(Rpc);
        Self {
            client,
            options,
            services,
            standby_pools,
            events,
            admission,
            revert_start,
            sweep: Notify::new(),
            listings: Listings::new(lister::MAX_LOCATIONS),
            standby_searches: Semaphore::new(AT_A_TIME / 2),
        }
    }

    /// A kind in Ballast's namespace.
    pub(super) fn own<K: Object>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.options.namespace)
    }

    /// A kind in the namespace of `object`.
    pub(super) fn beside<K: Object>(&self, object: &impl Object) -> Api<K> {
        Api::namespaced(self.client.clone(), &object.namespace().unwrap_or_default())
    }

    /// The current version of a watched object, unless it is gone or being deleted.
    pub(super) async fn fresh<K: Object>(&self, watched: &K) -> Result<Option<K>, Error> {
        let fresh = self.beside::<K>(watched).get_opt(&watched.name_any()).await?;
        Ok(fresh.filter(|fresh| fresh.meta().deletion_timestamp.is_none()))
    }

    /// Replaces the status if it differs. Fails if the object has changed since it was read.
    pub(super) async fn save<K: Object>(&self, object: &mut K, status: &(impl Serialize + Sync)) -> Result<(), Error> {
        let (old, mut new) = (json!(&*object)["status"].take(), json!(status));
        if old == new {
            return Ok(());
        }
        if let (Value::Object(old), Value::Object(new)) = (old, &mut new) {
            for (key, _) in old {
                new.entry(key).or_insert(Value::Null);
            }
        }
        let patch = Patch::Merge(json!({"metadata": {"resourceVersion": object.resource_version()}, "status": new}));
        let api = self.beside::<K>(&*object);
        *object = api.patch_status(&object.name_any(), &PatchParams::default(), &patch).await?;
        Ok(())
    }

    /// Merges annotations into the object, unless another has taken its name. A null removes one.
    pub(super) async fn annotate<K: Object>(&self, object: &K, annotations: Value) -> Result<(), Error> {
        let patch = Patch::Merge(json!({"metadata": {"uid": object.uid(), "annotations": annotations}}));
        self.beside::<K>(object).patch(&object.name_any(), &PatchParams::default(), &patch).await?;
        Ok(())
    }

    /// A location that the namespace of `user` may use.
    pub(super) async fn location(&self, name: &str, user: &impl Object) -> Result<VolumeBackupLocation, Error> {
        let (own, namespace) = (&self.options.namespace, user.namespace().unwrap_or_default());
        match self.own::<VolumeBackupLocation>().get_opt(name).await? {
            Some(location) if access::may_use(&location.spec, &namespace) => Ok(location),
            Some(_) => Err(Error::Blocked(format!(
                "VolumeBackupLocation {name} does not list namespace {namespace} in spec.namespaces"
            ))),
            None => Err(Error::Blocked(format!("VolumeBackupLocation {name} does not exist in namespace {own}"))),
        }
    }

    /// The message of a running Job. A Job retries through an outage by itself, so only the location shows one.
    pub(super) async fn running_message(&self, note: String, location: &str, user: &impl Object) -> String {
        if !note.is_empty() {
            return note;
        }
        let status = self.location(location, user).await.ok().and_then(|location| location.status);
        let outage = status.filter(|status| status.phase == UNAVAILABLE);
        outage.map(|status| format!("retrying after an error: {}", status.message)).unwrap_or_default()
    }

    pub(super) async fn bucket(&self, location: &VolumeBackupLocation) -> Result<Bucket, Error> {
        self.bucket_since(location, Timestamp::MIN).await
    }

    /// Its catalogs have every backup that was complete at `since`, which is the creation time of an object.
    pub(super) async fn bucket_since(
        &self,
        location: &VolumeBackupLocation,
        since: Timestamp,
    ) -> Result<Bucket, Error> {
        let spec = &location.spec;
        let url = ClaimUrl::parse(&spec.url).map_err(|error| Error::Blocked(error.to_string()))?;
        if url.is_none() && spec.role.is_none() && spec.secret_name.is_empty() {
            return Err(Error::Blocked(String::from("a location in a bucket needs spec.secretName or spec.role")));
        }
        let secret = self.secret(&spec.secret_name).await?;
        let bucket = Bucket::new(spec.into(), secret);
        let Some(url) = url else { return Ok(bucket) };
        if spec.role.is_some() {
            return Err(Error::Blocked(String::from("a pvc:// location cannot have spec.role")));
        }
        lister::mountable(self.own(), url.claim).await?;
        let lister = JobLister {
            client: self.client.clone(),
            options: self.options.clone(),
            location: location.clone(),
            claim: url.claim.to_owned(),
            identity: bucket.identity(),
            since,
            cache: self.listings.get(location.uid()),
            read_log: lister::read_log,
        };
        Ok(bucket.with_lister(Box::new(lister)))
    }

    /// The data of a location's Secret, which is optional.
    async fn secret(&self, name: &str) -> Result<BTreeMap<String, Vec<u8>>, Error> {
        if name.is_empty() {
            return Ok(BTreeMap::new());
        }
        let namespace = &self.options.namespace;
        let secret = self.own::<Secret>().get_opt(name).await?;
        let secret =
            secret.ok_or_else(|| Error::Blocked(format!("Secret {name} does not exist in namespace {namespace}")))?;
        let data = secret.data.into_iter().flatten().map(|(key, value)| (key, value.0));
        Ok(data.collect())
    }
}
