//! Idempotent writes to the API server: server-side apply, status patches and merge patches.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::{Api, Client, Resource, ResourceExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// The operator's field manager name.
pub(crate) const MANAGER: &str = "ballast-operator";
/// Annotation with a digest of the last applied configuration, used to skip redundant writes.
const APPLIED: &str = "openebs.io/applied";

/// The trait bounds that these helpers need of a resource type.
pub(crate) trait Object:
    Resource<DynamicType = ()> + Serialize + DeserializeOwned + Clone + Debug + Send + Sync + 'static
{
}
impl<K> Object for K where
    K: Resource<DynamicType = ()> + Serialize + DeserializeOwned + Clone + Debug + Send + Sync + 'static
{
}

/// A client for one kind of resource in `namespace`.
pub(crate) fn namespaced<K>(client: &Client, namespace: &str) -> Api<K>
where
    K: Object + Resource<Scope = NamespaceResourceScope>,
{
    Api::namespaced(client.clone(), namespace)
}

/// A 64-bit FNV-1a hash of `value`. It only saves requests; a collision would delay a change until
/// the next change.
pub(crate) fn digest(value: &Value) -> String {
    format!("{:016x}", hash(value))
}

/// The number behind [`digest`].
pub(crate) fn hash(value: &Value) -> u64 {
    let text = value.to_string();
    text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

/// Whether `wanted` differs from the configuration last applied to `current`.
pub(crate) fn differs<K: Object>(wanted: &K, current: &K) -> bool {
    serde_json::to_value(wanted).is_ok_and(|value| current.annotations().get(APPLIED) != Some(&digest(&value)))
}

/// Applies `wanted`, unless `current` already carries its digest. Returns the resulting object.
pub(crate) async fn ensure<K: Object>(api: &Api<K>, wanted: &K, current: Option<&K>) -> kube::Result<K> {
    let mut value = serde_json::to_value(wanted).map_err(kube::Error::SerdeError)?;
    let digest = digest(&value);
    if let Some(current) = current
        && current.annotations().get(APPLIED) == Some(&digest)
    {
        return Ok(current.clone());
    }
    value["metadata"]["annotations"][APPLIED] = json!(digest);
    api.patch(&wanted.name_any(), &PatchParams::apply(MANAGER).force(), &Patch::Apply(value)).await
}

/// Reads an object. Unlike `get_opt`, it also returns `None` if the CRD is missing.
pub(crate) async fn get<K: Clone + DeserializeOwned + Debug>(api: &Api<K>, name: &str) -> kube::Result<Option<K>> {
    match api.get(name).await {
        Err(error) if is_code(&error, 404) => Ok(None),
        other => other.map(Some),
    }
}

/// Like `list`, but empty if the CRD is missing.
pub(crate) async fn list<K: Clone + DeserializeOwned + Debug>(
    api: &Api<K>,
    which: &ListParams,
) -> kube::Result<Vec<K>> {
    match api.list(which).await {
        Err(error) if is_code(&error, 404) => Ok(Vec::new()),
        other => other.map(|list| list.items),
    }
}

/// Creates the object. Returns false if the name already exists.
pub(crate) async fn create<K: Object>(api: &Api<K>, object: &K) -> kube::Result<bool> {
    match api.create(&PostParams { field_manager: Some(MANAGER.to_owned()), ..PostParams::default() }, object).await {
        Ok(_) => Ok(true),
        Err(error) if is_code(&error, 409) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Patches the status from `old` to `new`. Unchanged fields are omitted, because the server may
/// have newer values than `old`.
pub(crate) async fn set_status<K: Object, S: Serialize + PartialEq + Default>(
    api: &Api<K>,
    name: &str,
    old: Option<&S>,
    new: &S,
) -> kube::Result<()> {
    match status_patch(old, new) {
        Some(patch) => patch_status(api, name, patch).await,
        None => Ok(()),
    }
}

/// The merge patch from status `old` to `new`; `None` if they are equal.
pub(crate) fn status_patch<S: Serialize + PartialEq + Default>(old: Option<&S>, new: &S) -> Option<Value> {
    (old != Some(new)).then(|| merge_patch(json!({ "status": old.unwrap_or(&S::default()) }), json!({ "status": new })))
}

/// Sends a merge patch to the status subresource.
pub(crate) async fn patch_status<K: Object>(api: &Api<K>, name: &str, patch: Value) -> kube::Result<()> {
    match api.patch_status(name, &PatchParams::default(), &Patch::Merge(patch)).await {
        // The object was deleted concurrently.
        Err(error) if is_code(&error, 404) => Ok(()),
        other => other.map(|_| ()),
    }
}

/// The JSON merge patch from `old` to `new`. Removed keys become null; unchanged keys are omitted.
fn merge_patch(old: Value, new: Value) -> Value {
    match (old, new) {
        (Value::Object(old), Value::Object(mut new)) => {
            for (key, before) in old {
                let after = new.remove(&key).unwrap_or(Value::Null);
                if after != before {
                    new.insert(key, merge_patch(before, after));
                }
            }
            Value::Object(new)
        }
        (_, new) => new,
    }
}

/// Sends a JSON merge patch.
pub(crate) async fn merge<K: Object>(api: &Api<K>, name: &str, patch: &Value) -> kube::Result<()> {
    api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await.map(|_| ())
}

/// Deletes the object. A missing object counts as success.
pub(crate) async fn delete<K: Object>(api: &Api<K>, name: &str) -> kube::Result<()> {
    match api.delete(name, &DeleteParams::background()).await {
        Err(error) if is_code(&error, 404) => Ok(()),
        other => other.map(|_| ()),
    }
}

/// Whether the error is an API response with this HTTP status code.
pub(crate) fn is_code(error: &kube::Error, code: u16) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_patch_nulls_removed_keys_and_omits_unchanged_ones() {
        let old = json!({ "a": 1, "b": { "c": 2, "d": 3 }, "e": [1] });
        let new = json!({ "a": 1, "b": { "d": 4 } });
        assert_eq!(merge_patch(old, new), json!({ "b": { "c": null, "d": 4 }, "e": null }), "a must be omitted");
        assert_eq!(merge_patch(Value::Null, json!({ "a": 1 })), json!({ "a": 1 }));
    }
}
