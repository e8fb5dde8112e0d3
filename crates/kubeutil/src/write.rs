//! Server-side apply under one field manager.

use std::fmt::Debug;
use std::time::Duration;

use kube::Error;
use kube::api::{Api, Patch, PatchParams};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use crate::compat::write::*;

/// A conflict of an apply is one of timing and goes away when it is sent again.
const TRIES: u32 = 4;

/// Whether a request failed with this status.
pub fn is_status<T>(result: &Result<T, Error>, code: u16) -> bool {
    matches!(result, Err(Error::Api(status)) if status.code == code)
}

/// Server-side apply as one field manager, which takes the fields that it names.
#[derive(Clone, Debug)]
pub struct Applier {
    manager: String,
}

impl Applier {
    /// The name under which fields are owned.
    pub fn new(manager: &str) -> Self {
        Self { manager: manager.to_owned() }
    }

    /// The name, for other writes.
    pub fn manager(&self) -> &str {
        &self.manager
    }

    fn params(&self) -> PatchParams {
        PatchParams::apply(&self.manager).force()
    }

    /// Applies an object's own fields.
    pub async fn apply<K>(&self, api: &Api<K>, name: &str, config: &(impl Serialize + Debug)) -> Result<K, Error>
    where
        K: Clone + DeserializeOwned + Debug,
    {
        let (params, patch) = (self.params(), Patch::Apply(config));
        again(|| api.patch(name, &params, &patch)).await
    }

    /// Applies an object's status.
    pub async fn apply_status<K>(&self, api: &Api<K>, name: &str, config: &(impl Serialize + Debug)) -> Result<K, Error>
    where
        K: Clone + DeserializeOwned + Debug,
    {
        let (params, patch) = (self.params(), Patch::Apply(config));
        again(|| api.patch_status(name, &params, &patch)).await
    }
}

async fn again<T, F: Future<Output = Result<T, Error>>>(request: impl Fn() -> F) -> Result<T, Error> {
    for attempt in 1..TRIES {
        let result = request().await;
        if !is_status(&result, 409) {
            return result;
        }
        tokio::time::sleep(Duration::from_millis(50) * attempt).await;
    }
    request().await
}
