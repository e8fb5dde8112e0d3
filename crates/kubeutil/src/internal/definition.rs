//! Tells a request to delete an object from the deletion of its CRD, which deletes all objects of the kind.

use kube::api::{ApiResource, DynamicObject, GroupVersionKind};
use kube::{Api, Client};

/// What is known of a CRD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Definition {
    /// It is not being deleted. If it is gone, so are its objects.
    Stays,
    /// It is being deleted.
    Terminating,
    /// This account may not read it.
    Forbidden,
}

/// Reads the CRD `PLURAL.GROUP`. The API server marks it before it deletes the first object.
pub async fn read(client: &Client, name: &str) -> kube::Result<Definition> {
    let kind = GroupVersionKind::gvk("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
    match Api::<DynamicObject>::all_with(client.clone(), &ApiResource::from_gvk(&kind)).get_opt(name).await {
        Ok(Some(found)) if found.metadata.deletion_timestamp.is_some() => Ok(Definition::Terminating),
        Ok(_) => Ok(Definition::Stays),
        Err(kube::Error::Api(status)) if status.code == 403 => Ok(Definition::Forbidden),
        Err(error) => Err(error),
    }
}
