//! A PVC's labels and Helm annotations, packed into a few labels of its backup.

use std::collections::BTreeMap;

use ballast_api::k8s::standby::{DRILL, STANDBY};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

type Labels = BTreeMap<String, String>;

/// Each holds `KEY=VALUE` pairs, separated by commas. Kubernetes allows neither character in a label.
const PACKS: [&str; 4] = ["pvcLabels.0", "pvcLabels.1", "pvcLabels.2", "pvcLabels.3"];
/// The number of labels that did not fit.
pub(crate) const OMITTED: &str = "pvcLabels.omitted";
/// The backup's label for each annotation without which Helm refuses to adopt a PVC.
const HELM: [(&str, &str); 2] =
    [("helmRelease", "meta.helm.sh/release-name"), ("helmNamespace", "meta.helm.sh/release-namespace")];
/// The repository's limit for a label's value, in bytes.
pub(crate) const MAX_VALUE: usize = 1024;
/// Labels with these prefixes are packed first, because placement and Helm depend on them.
const PREFERRED: [&str; 2] = ["openebs.io/", "app.kubernetes.io/"];

/// The labels to add to a backup of `claim`.
pub(crate) fn record(claim: &PersistentVolumeClaim) -> Labels {
    let mut labels: Vec<_> = claim.labels().iter().filter(|(key, _)| !is_transient(key)).collect();
    labels.sort_by_key(|(key, _)| !PREFERRED.iter().any(|prefix| key.starts_with(prefix)));
    let mut packs = PACKS.map(|key| (key.to_owned(), String::new()));
    let mut omitted = 0_usize;
    for (key, value) in labels {
        let pair = format!("{key}={value}");
        match packs.iter_mut().find(|(_, pack)| pack.len() + pair.len() < MAX_VALUE) {
            Some((_, pack)) => {
                if !pack.is_empty() {
                    pack.push(',');
                }
                pack.push_str(&pair);
            }
            None => omitted += 1,
        }
    }
    let mut recorded: Labels = packs.into_iter().filter(|(_, pack)| !pack.is_empty()).collect();
    if omitted > 0 {
        recorded.insert(OMITTED.to_owned(), omitted.to_string());
    }
    for (key, annotation) in HELM {
        if let Some(name) = claim.annotations().get(annotation).filter(|name| is_name(name)) {
            recorded.insert(key.to_owned(), name.clone());
        }
    }
    recorded
}

/// Adds what [`record`] returned to a new PVC. The labels that it already has take precedence.
pub(crate) fn apply(recorded: &Labels, claim: &mut PersistentVolumeClaim) {
    let pairs = PACKS.iter().filter_map(|key| recorded.get(*key)).flat_map(|pack| pack.split(','));
    for (key, value) in pairs.filter_map(|pair| pair.split_once('=')) {
        claim.labels_mut().entry(key.to_owned()).or_insert_with(|| value.to_owned());
    }
    for (key, annotation) in HELM {
        if let Some(name) = recorded.get(key) {
            claim.annotations_mut().insert(annotation.to_owned(), name.clone());
        }
    }
}

fn is_transient(key: &str) -> bool {
    key == STANDBY || key == DRILL
}

fn is_name(text: &str) -> bool {
    text.len() <= 253 && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}
