//! Server-side apply under one field manager.

use std::fmt::Debug;
use std::time::Duration;

use kube::Error;
use kube::api::{Api, Patch, PatchParams};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use crate::compat::write::*;

/// A forced apply conflicts only when it races with another write, so it is retried.
const MAX_ATTEMPTS: u32 = 4;

/// Whether a request failed with this status.
pub fn is_status<T>(result: &Result<T, Error>, code: u16) -> bool {
    matches!(result, Err(Error::Api(status)) if status.code == code)
}

/// Forced server-side apply: the field manager takes ownership of every field that it sets.
#[derive(Clone, Debug)]
pub struct Applier {
    manager: String,
}

impl Applier {
    /// Creates an applier for the field manager `manager`.
    pub fn new(manager: &str) -> Self {
        Self { manager: manager.to_owned() }
    }

    /// The field manager's name, for use in other writes.
    pub fn manager(&self) -> &str {
        &self.manager
    }

    fn params(&self) -> PatchParams {
        PatchParams::apply(&self.manager).force()
    }

    /// Applies `config` to the object, excluding its status.
    pub async fn apply<K>(&self, api: &Api<K>, name: &str, config: &(impl Serialize + Debug)) -> Result<K, Error>
    where
        K: Clone + DeserializeOwned + Debug,
    {
        let (params, patch) = (self.params(), Patch::Apply(config));
        retry_on_conflict(|| api.patch(name, &params, &patch)).await
    }

    /// Applies an object's status.
    pub async fn apply_status<K>(&self, api: &Api<K>, name: &str, config: &(impl Serialize + Debug)) -> Result<K, Error>
    where
        K: Clone + DeserializeOwned + Debug,
    {
        let (params, patch) = (self.params(), Patch::Apply(config));
        retry_on_conflict(|| api.patch_status(name, &params, &patch)).await
    }
}

async fn retry_on_conflict<T, F: Future<Output = Result<T, Error>>>(request: impl Fn() -> F) -> Result<T, Error> {
    for attempt in 1..MAX_ATTEMPTS {
        let result = request().await;
        if !is_status(&result, 409) {
            return result;
        }
        tokio::time::sleep(Duration::from_millis(50) * attempt).await;
    }
    request().await
}
