//! Compiles the JSON decoders of Kubernetes' large types once, for every crate that depends on this one.
//!
//! A decoder is generated for each pair of type and input, in each crate that uses it. At the optimisation levels
//! of the control plane (0 and 1), rustc reuses an instance that a dependency already has.

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::{StorageClass, VolumeAttachment};
use kube::api::WatchEvent;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Like [`serde_json::from_value`], but through the decoder for text, which the Kubernetes client needs anyway.
pub fn from_value<K: DeserializeOwned>(value: Value) -> serde_json::Result<K> {
    serde_json::from_str(&value.to_string())
}

/// Decodes as the client does for a response and for a watch.
fn decodes<K: DeserializeOwned>(text: &str) -> bool {
    serde_json::from_str::<K>(text).is_ok() || serde_json::from_str::<WatchEvent<K>>(text).is_ok()
}

/// Never called. It is public so that the instances are compiled into this crate.
#[doc(hidden)]
pub static SHARED_DECODERS: [fn(&str) -> bool; 8] = [
    decodes::<Deployment>,
    decodes::<Job>,
    decodes::<Node>,
    decodes::<PersistentVolume>,
    decodes::<PersistentVolumeClaim>,
    decodes::<Pod>,
    decodes::<StorageClass>,
    decodes::<VolumeAttachment>,
];
