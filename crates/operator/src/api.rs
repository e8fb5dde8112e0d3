//! Writing to the API server: server-side apply, status and merge patches. Every write can be repeated.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use kube::{Api, Client, Resource, ResourceExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Name under which the API server notes what the operator owns.
pub(crate) const MANAGER: &str = "ballast-operator";
/// On objects that the operator applies: a digest of what was applied, so that the same again is not sent.
const APPLIED: &str = "openebs.io/applied";

/// What a kind must be for all this.
pub(crate) trait Object:
    Resource<DynamicType = ()> + Serialize + DeserializeOwned + Clone + Debug + Send + Sync + 'static
{
}
impl<K> Object for K where
    K: Resource<DynamicType = ()> + Serialize + DeserializeOwned + Clone + Debug + Send + Sync + 'static
{
}

/// The objects of a kind in a namespace.
pub(crate) fn namespaced<K>(client: &Client, namespace: &str) -> Api<K>
where
    K: Object + Resource<Scope = NamespaceResourceScope>,
{
    Api::namespaced(client.clone(), namespace)
}

/// 64 bits over what is applied. It only saves a request; a collision would leave a change out until the next one.
pub(crate) fn digest(value: &Value) -> String {
    let text = value.to_string();
    let hash = text
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    format!("{hash:016x}")
}

/// Whether `current` shows that something else was applied before.
pub(crate) fn differs<K: Object>(wanted: &K, current: &K) -> bool {
    serde_json::to_value(wanted).is_ok_and(|value| current.annotations().get(APPLIED) != Some(&digest(&value)))
}

/// Makes the object be as `wanted` says, unless `current` shows that it was applied just so already.
/// Returns the object as it is then.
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

/// Makes the object unless one of that name is there. True when it was made now.
pub(crate) async fn create<K: Object>(api: &Api<K>, object: &K) -> kube::Result<bool> {
    match api.create(&PostParams { field_manager: Some(MANAGER.to_owned()), ..PostParams::default() }, object).await {
        Ok(_) => Ok(true),
        Err(error) if is_code(&error, 409) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Changes the status from `old` to `new`. What is the same in both is left alone: it may be newer than the object that was read.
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
    (old != Some(new)).then(|| changes(json!({ "status": old.unwrap_or(&S::default()) }), json!({ "status": new })))
}

/// Sends a merge patch to the status subresource.
pub(crate) async fn patch_status<K: Object>(api: &Api<K>, name: &str, patch: Value) -> kube::Result<()> {
    match api.patch_status(name, &PatchParams::default(), &Patch::Merge(patch)).await {
        // Gone meanwhile: nothing is left that could have a status.
        Err(error) if is_code(&error, 404) => Ok(()),
        other => other.map(|_| ()),
    }
}

/// The merge patch that makes `new` of `old`: null for what only `old` has, and nothing of what is the same.
fn changes(old: Value, new: Value) -> Value {
    match (old, new) {
        (Value::Object(old), Value::Object(mut new)) => {
            for (key, before) in old {
                let after = new.remove(&key).unwrap_or(Value::Null);
                if after != before {
                    new.insert(key, changes(before, after));
                }
            }
            Value::Object(new)
        }
        (_, new) => new,
    }
}

/// Changes some fields of the object (a merge patch).
pub(crate) async fn merge<K: Object>(api: &Api<K>, name: &str, patch: &Value) -> kube::Result<()> {
    api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await.map(|_| ())
}

/// Deletes the object; one that is not there is deleted already.
pub(crate) async fn delete<K: Object>(api: &Api<K>, name: &str) -> kube::Result<()> {
    match api.delete(name, &DeleteParams::background()).await {
        Err(error) if is_code(&error, 404) => Ok(()),
        other => other.map(|_| ()),
    }
}

/// Whether the API server answered with this code.
pub(crate) fn is_code(error: &kube::Error, code: u16) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_more_is_taken_out() {
        let old = json!({ "a": 1, "b": { "c": 2, "d": 3 }, "e": [1] });
        let new = json!({ "a": 1, "b": { "d": 4 } });
        assert_eq!(changes(old, new), json!({ "b": { "c": null, "d": 4 }, "e": null }), "a may be newer by now");
        assert_eq!(changes(Value::Null, json!({ "a": 1 })), json!({ "a": 1 }));
    }
}
