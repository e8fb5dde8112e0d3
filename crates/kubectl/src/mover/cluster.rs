//! Requests with a time limit and bounded retries. Each write is safe to repeat after a lost response.

use std::fmt::Debug;
use std::time::Duration;

use ballast_api::k8s::{CStorVolume, labels};
use ballast_overview::kubernetes::{DRIVER, Fetcher, locate};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions};
use kube::{Api, Client, Resource, ResourceExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use crate::args::Options;
use crate::error::Error;

pub(crate) const POLL: Duration = Duration::from_secs(1);
/// Of a request that gets a server error or no response.
const ATTEMPTS: u32 = 10;
pub(crate) const PAGE: u32 = 500;

pub(crate) trait Object: Resource<DynamicType = ()> + Clone + Debug + Serialize + DeserializeOwned {}
impl<K: Resource<DynamicType = ()> + Clone + Debug + Serialize + DeserializeOwned> Object for K {}

#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) client: Client,
    pub(crate) request_timeout: Duration,
}

impl Cluster {
    pub(crate) fn new(client: Client, options: &Options) -> Self {
        Self { client, request_timeout: Duration::from_secs(options.request_timeout) }
    }

    pub(crate) fn within<K: Object<Scope = NamespaceResourceScope>>(&self, namespace: &str) -> Api<K> {
        Api::namespaced(self.client.clone(), namespace)
    }

    pub(crate) fn all<K: Object>(&self) -> Api<K> {
        Api::all(self.client.clone())
    }

    /// The namespace that Ballast is installed in.
    pub(crate) async fn ballast_namespace(&self, options: &Options) -> Result<String, Error> {
        match &options.ballast_namespace {
            Some(namespace) => Ok(namespace.clone()),
            None => Ok(locate(&Fetcher::new(self.client.clone(), self.request_timeout)).await?),
        }
    }

    /// The CStorVolume that a PVC is bound to.
    pub(crate) async fn volume_of(
        &self,
        namespace: &str,
        claim: &str,
        options: &Options,
    ) -> Result<CStorVolume, Error> {
        let none = || Error::NoMatch(format!("no PVC {namespace}/{claim} is bound to a volume of Ballast"));
        let claim = self.get(&self.within::<PersistentVolumeClaim>(namespace), claim).await?;
        let name = claim.and_then(|claim| claim.spec?.volume_name).ok_or_else(none)?;
        let persistent = self.get(&self.all::<PersistentVolume>(), &name).await?.ok_or_else(none)?;
        let name = volume_name(&persistent).ok_or_else(none)?;
        self.get(&self.within(&self.ballast_namespace(options).await?), name).await?.ok_or_else(none)
    }

    /// A refusal by the API server is [`Error::Request`] with its status code.
    pub(crate) async fn call<T>(&self, doing: &str, request: impl AsyncFn() -> kube::Result<T>) -> Result<T, Error> {
        let failed = |code, why| Error::Request { doing: doing.to_owned(), code, why };
        let mut why = String::new();
        for _ in 0..ATTEMPTS {
            why = match timeout(self.request_timeout, request()).await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(kube::Error::Api(status))) if status.code < 500 && status.code != 429 => {
                    return Err(failed(Some(status.code), status.message));
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("no response in {:?}", self.request_timeout),
            };
            sleep(POLL).await;
        }
        Err(failed(None, why))
    }

    pub(crate) async fn get<K: Object>(&self, api: &Api<K>, name: &str) -> Result<Option<K>, Error> {
        self.call(&format!("read {} {name}", K::kind(&())), async || api.get_opt(name).await).await
    }

    /// Lists in pages, and holds only the objects that `keep` accepts. An empty selector matches all.
    pub(crate) async fn list<K: Object>(
        &self,
        api: &Api<K>,
        selector: &str,
        keep: impl Fn(&K) -> bool,
    ) -> Result<Vec<K>, Error> {
        let (doing, mut found) = (format!("list {}", K::plural(&())), Vec::new());
        let mut params = ListParams::default().limit(PAGE);
        params.label_selector = (!selector.is_empty()).then(|| selector.to_owned());
        loop {
            let page = self.call(&doing, async || api.list(&params).await).await?;
            found.extend(page.items.into_iter().filter(&keep));
            params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                return Ok(found);
            }
        }
    }

    /// Succeeds if an object of that name exists already. A dry run passes admission and stores nothing.
    pub(crate) async fn create<K: Object>(&self, api: &Api<K>, object: &K, dry_run: bool) -> Result<(), Error> {
        let doing = format!("create {} {}", K::kind(&()), object.name_any());
        let params = PostParams { dry_run, ..PostParams::default() };
        unless(&[409], self.call(&doing, async || api.create(&params, object).await).await)
    }

    /// Applies a JSON merge patch.
    pub(crate) async fn merge<K: Object>(
        &self,
        api: &Api<K>,
        name: &str,
        patch: &serde_json::Value,
    ) -> Result<(), Error> {
        let request = async || api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await;
        self.call(&format!("change {} {name}", K::kind(&())), request).await.map(drop)
    }

    /// Deletes this very object, and not a later one of the same name. Does not wait.
    pub(crate) async fn delete<K: Object>(&self, api: &Api<K>, object: &K) -> Result<(), Error> {
        let (name, only) = (object.name_any(), Preconditions { uid: object.uid(), resource_version: None });
        let (doing, params) = (format!("delete {} {name}", K::kind(&())), DeleteParams::default().preconditions(only));
        unless(&[404, 409], self.call(&doing, async || api.delete(&name, &params).await).await)
    }
}

/// The name of the CStorVolume, whether the PersistentVolume uses the CSI driver or Kubernetes' iSCSI plugin.
pub(crate) fn volume_name(persistent: &PersistentVolume) -> Option<&str> {
    let spec = persistent.spec.as_ref()?;
    let handle = spec.csi.as_ref().filter(|csi| csi.driver == DRIVER).map(|csi| csi.volume_handle.as_str());
    handle.or_else(|| spec.iscsi.as_ref()?.iqn.strip_prefix(labels::IQN_PREFIX))
}

/// Treats a refusal with one of these status codes as a success.
pub(crate) fn unless<T>(codes: &[u16], result: Result<T, Error>) -> Result<(), Error> {
    match result {
        Err(Error::Request { code: Some(code), .. }) if codes.contains(&code) => Ok(()),
        other => other.map(drop),
    }
}
