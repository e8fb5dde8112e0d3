//! Lets an object go without what it stands for, and leaves a record for `kubectl ballast adopt`.

use ballast_api::k8s::internal::orphan::{self, Orphan, portable};
use ballast_kubeutil::internal::definition::{self, Definition};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use serde_json::json;

use crate::api::{self, Object};
use crate::context::Context;
use crate::error::Error;
use crate::objects::{metadata, text_map};

/// The state of the CRD of `K`.
pub(crate) async fn definition<K: Object>(context: &Context) -> Result<Definition, Error> {
    Ok(definition::read(&context.client, &format!("{}.{}", K::plural(&()), K::group(&()))).await?)
}

/// Whether all objects of this kind are being deleted with their CRD.
pub(crate) async fn is_kind_terminating<K: Object>(context: &Context) -> Result<bool, Error> {
    Ok(definition::<K>(context).await? == Definition::Terminating)
}

/// Whether Ballast's namespace is being deleted, with every object in it.
pub(crate) async fn is_namespace_terminating(context: &Context) -> Result<bool, Error> {
    let namespace = Api::<Namespace>::all(context.client.clone()).get(&context.options.namespace).await?;
    Ok(namespace.metadata.deletion_timestamp.is_some())
}

/// The name of the ConfigMap for the orphan with this id.
pub(crate) fn record_name(id: impl std::fmt::Display) -> String {
    format!("ballast-orphan-{id}")
}

/// Writes the record of an orphan, unless the namespace is being deleted.
pub(crate) async fn record(id: impl std::fmt::Display, orphan: &Orphan, context: &Context) -> Result<(), Error> {
    let name = record_name(id);
    let wanted = ConfigMap {
        metadata: metadata(&context.options, &name, [(orphan::LABEL, "true")]),
        data: Some(text_map([(orphan::FILE, json!(orphan).to_string().as_str())])),
        ..ConfigMap::default()
    };
    let current = context.unpacked(&context.config_maps, &name);
    match api::ensure(&api::namespaced(&context.client, &context.options.namespace), &wanted, current.as_deref()).await
    {
        Err(_) if is_namespace_terminating(context).await? => Ok(()),
        result => Ok(result.map(drop)?),
    }
}

/// Records an object that is being deleted with its CRD.
pub(crate) async fn record_object(object: &impl Object, context: &Context) -> Result<(), Error> {
    let orphan = Orphan { objects: vec![portable(object)], ..Orphan::default() };
    record(object.uid().unwrap_or_default(), &orphan, context).await
}

/// Keeps the garbage collector from deleting the selected dependents of `owner`.
pub(crate) async fn disown<K: Object>(api: Api<K>, which: &ListParams, owner: &impl Object) -> Result<(), Error> {
    for dependent in api::list(&api, which).await? {
        if dependent.owner_references().iter().any(|reference| Some(&reference.uid) == owner.meta().uid.as_ref()) {
            api::merge(&api, &dependent.name_any(), &json!({ "metadata": { "ownerReferences": null } })).await?;
        }
    }
    Ok(())
}
