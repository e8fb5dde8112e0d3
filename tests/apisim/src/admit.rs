//! Defaulting and validation, limited to the API server rules that affect a storage controller.

use std::net::Ipv4Addr;

use serde_json::{Value, json};

use crate::error::ApiError;
use crate::kinds::Kind;
use crate::store::{Key, Store};

/// Sets the default values of a new object.
pub(crate) fn defaults(store: &mut Store, kind: &Kind, object: &mut Value) {
    let mut default = |path: &[&str], value: Value| {
        let field = path.iter().fold(&mut *object, |field, name| &mut field[*name]);
        if field.is_null() {
            *field = value;
        }
    };
    match (kind.group.as_str(), kind.plural.as_str()) {
        ("", "namespaces") => default(&["status", "phase"], json!("Active")),
        ("", "persistentvolumes") => {
            default(&["spec", "persistentVolumeReclaimPolicy"], json!("Retain"));
            default(&["spec", "volumeMode"], json!("Filesystem"));
            default(&["status", "phase"], json!("Pending"));
        }
        ("", "persistentvolumeclaims") => {
            default(&["spec", "volumeMode"], json!("Filesystem"));
            default(&["status", "phase"], json!("Pending"));
        }
        ("", "pods") => default(&["status", "phase"], json!("Pending")),
        ("", "services") => {
            default(&["spec", "type"], json!("ClusterIP"));
            let address = Ipv4Addr::from_bits(Ipv4Addr::new(10, 96, 0, 0).to_bits() + store.next_cluster_ip);
            if object["spec"]["clusterIP"].is_null() {
                store.next_cluster_ip += 1;
                object["spec"]["clusterIP"] = json!(address.to_string());
                object["spec"]["clusterIPs"] = json!([address.to_string()]);
            }
        }
        ("apps", "deployments" | "statefulsets") => default(&["spec", "replicas"], json!(1)),
        ("storage.k8s.io", "storageclasses") => {
            default(&["reclaimPolicy"], json!("Delete"));
            default(&["volumeBindingMode"], json!("Immediate"));
        }
        _ => {}
    }
}

/// Preserves the server-assigned fields that an update omits.
pub(crate) fn preserve_assigned_fields(kind: &Kind, old: &Value, object: &mut Value) {
    if (kind.group.as_str(), kind.plural.as_str()) == ("", "services") {
        for field in ["clusterIP", "clusterIPs", "type"] {
            if object["spec"][field].is_null() {
                object["spec"][field] = old["spec"][field].clone();
            }
        }
    }
}

/// Validates the name, labels and annotations
/// (<https://kubernetes.io/docs/concepts/overview/working-with-objects/names/>).
pub(crate) fn check(key: &Key, object: &Value) -> Result<(), ApiError> {
    let invalid = |why: String| Err(ApiError::invalid(&key.kind.qualified_name(), &key.name, &why));
    let most = if key.kind == Kind::new("", "services") || key.kind == Kind::new("", "namespaces") { 63 } else { 253 };
    let plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    let part = |part: &str| {
        part.starts_with(plain) && part.ends_with(plain) && part.chars().all(|letter| plain(letter) || letter == '-')
    };
    // The names of RBAC objects need not be DNS names.
    let is_rbac = key.kind.group == "rbac.authorization.k8s.io";
    if !is_rbac && (key.name.len() > most || !key.name.split('.').all(part)) {
        return invalid(format!(
            "metadata.name: Invalid value: \"{}\": not a DNS name of up to {most} letters",
            key.name
        ));
    }
    for (name, value) in object["metadata"]["labels"].as_object().into_iter().flatten() {
        let is_valid = value.as_str().is_some_and(|value| value.is_empty() || is_label_token(value));
        let short = name.rsplit('/').next().unwrap_or_default();
        if !is_valid || !is_label_token(short) {
            return invalid(format!(
                "metadata.labels: Invalid value: {name}={value}: not up to 63 letters, digits, '-', '_' and '.'"
            ));
        }
    }
    for (name, value) in object["metadata"]["annotations"].as_object().into_iter().flatten() {
        if !value.is_string() {
            return invalid(format!("metadata.annotations: {name} is not a string"));
        }
    }
    Ok(())
}

fn is_label_token(text: &str) -> bool {
    let end = |letter: char| letter.is_ascii_alphanumeric();
    let inner = |letter: char| end(letter) || matches!(letter, '-' | '_' | '.');
    (1..=63).contains(&text.len()) && text.starts_with(end) && text.ends_with(end) && text.chars().all(inner)
}
