//! Adds and removes finalizers. Each patch names the version of the object that it is based on, so
//! it never overwrites the finalizer of another controller.

use std::fmt::Debug;

use kube::api::{Api, Patch, PatchParams};
use kube::{Error, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use serde_json::json;

/// Adds a finalizer. If `object` is stale, as a cached copy may be, the current version is tried once.
pub async fn add<K>(api: &Api<K>, object: &K, finalizer: &str) -> Result<(), Error>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    set(api, object, finalizer, true).await
}

/// Removes a finalizer, with the same retry as [`add`]. It succeeds if the object is gone.
pub async fn remove<K>(api: &Api<K>, object: &K, finalizer: &str) -> Result<(), Error>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    set(api, object, finalizer, false).await
}

/// Like [`add`], but fails with a conflict if `object` is stale.
pub async fn try_add<K>(api: &Api<K>, object: &K, finalizer: &str) -> Result<(), Error>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    try_set(api, object, finalizer, true).await
}

/// Like [`remove`], but fails with a conflict if `object` is stale.
pub async fn try_remove<K>(api: &Api<K>, object: &K, finalizer: &str) -> Result<(), Error>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    try_set(api, object, finalizer, false).await
}

async fn set<K>(api: &Api<K>, object: &K, finalizer: &str, wanted: bool) -> Result<(), Error>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    match try_set(api, object, finalizer, wanted).await {
        Err(Error::Api(status)) if status.code == 409 => match api.get_opt(&object.name_any()).await? {
            Some(current) if current.uid() == object.uid() => try_set(api, &current, finalizer, wanted).await,
            // The object is gone, and another one may have taken its name.
            _ => Ok(()),
        },
        result => result,
    }
}

async fn try_set<K>(api: &Api<K>, object: &K, finalizer: &str, wanted: bool) -> Result<(), Error>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    let present = || object.finalizers().iter().map(String::as_str);
    if present().any(|name| name == finalizer) == wanted {
        return Ok(());
    }
    let list: Vec<&str> = present().filter(|name| *name != finalizer).chain(wanted.then_some(finalizer)).collect();
    let metadata = json!({"finalizers": list, "resourceVersion": object.resource_version(), "uid": object.uid()});
    match api.patch(&object.name_any(), &PatchParams::default(), &Patch::Merge(json!({"metadata": metadata}))).await {
        Err(Error::Api(status)) if status.code == 404 && !wanted => Ok(()),
        result => result.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use ballast_apisim::ApiSim;
    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::api::{DeleteParams, PostParams};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stale_copy_changes_only_its_own_finalizer_on_its_own_object() {
        let sim = ApiSim::new(1);
        sim.namespace("n").unwrap();
        let api: Api<ConfigMap> = Api::namespaced(sim.client("test"), "n");
        let mut new = ConfigMap::default();
        new.metadata.name = Some(String::from("c"));
        let stale = api.create(&PostParams::default(), &new).await.unwrap();
        try_add(&api, &stale, "x.io/a").await.unwrap();
        assert!(try_add(&api, &stale, "x.io/b").await.is_err());
        add(&api, &stale, "x.io/b").await.unwrap();
        let stale = api.get("c").await.unwrap();
        assert_eq!(stale.finalizers(), ["x.io/a", "x.io/b"]);
        remove(&api, &stale, "x.io/a").await.unwrap();
        remove(&api, &stale, "x.io/b").await.unwrap();
        api.delete("c", &DeleteParams::default()).await.unwrap();
        remove(&api, &stale, "x.io/a").await.unwrap();

        new.metadata.finalizers = Some(vec![String::from("x.io/a")]);
        api.create(&PostParams::default(), &new).await.unwrap();
        remove(&api, &stale, "x.io/a").await.unwrap();
        assert_eq!(api.get("c").await.unwrap().finalizers(), ["x.io/a"]);
    }
}
