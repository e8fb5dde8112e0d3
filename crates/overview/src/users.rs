//! The pods that use each claim.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::model::Volume;

/// A pod that names a claim and has not finished. It is in the claim's namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct User {
    /// The pod's name.
    pub name: String,
    /// Absent until the pod is scheduled.
    pub node: Option<String>,
}

/// Pods by `NAMESPACE/CLAIM`. They are kept beside an overview, because a new field in [`Volume`] would
/// break the programs that construct one.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Users(pub(crate) BTreeMap<String, Vec<User>>);

impl Users {
    /// Empty for a volume without a claim.
    pub fn of(&self, volume: &Volume) -> &[User] {
        self.0.get(&volume.title()).map_or(&[], Vec::as_slice)
    }
}
