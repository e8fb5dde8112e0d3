//! The settings of a class with the provisioner `openebs.io/provisioner-iscsi`.

use std::collections::BTreeMap;

use ballast_input::resembles;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;

use crate::Frontend;
use crate::k8s::config::typed::{self, Typed};
use crate::k8s::config::{ConfigError, PROTOCOL, bounds};
use crate::k8s::frontend::Obstacle;
use crate::k8s::labels;

/// Settings that the provisioner refuses.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SettingsError {
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A setting requests encryption.
    #[error("encryption needs the CSI driver: use a StorageClass with the provisioner cstor.csi.openebs.io")]
    Encrypted,
}

/// The settings in a claim's annotations, over those in the class's annotation, over the class's
/// parameters. [`check::volume`](crate::k8s::config::check::volume) validates the result.
pub fn settings(class: &StorageClass, claim_annotations: &BTreeMap<String, String>) -> Result<Typed, SettingsError> {
    let annotation = |annotations: &BTreeMap<String, String>| {
        typed::read_volume(annotations.get(labels::CONFIG).map_or("", String::as_str))
    };
    let parameters = typed::read_parameters(&class.parameters.clone().unwrap_or_default())?;
    let (of_class, of_claim) = (annotation(class.annotations())?, annotation(claim_annotations)?);
    let mut warnings = [parameters.warnings, of_class.warnings, of_claim.warnings].concat();
    for name in parameters.config.names().filter(|name| of_class.config.names().any(|other| other == *name)) {
        if parameters.config.text(name) != of_class.config.text(name) {
            warnings.push(format!("parameter {name} is ignored: the StorageClass's annotation also sets it"));
        }
    }
    if class.allow_volume_expansion == Some(true) {
        warnings.push(String::from("allowVolumeExpansion has no effect: Kubernetes expands only CSI volumes"));
    }
    let config = bounds::merge(of_claim.config, of_class.config.over(parameters.config))?;
    let is_on = |name: &str| config.text(name).is_some_and(|value| !value.eq_ignore_ascii_case("false"));
    if config.names().any(|name| typed::ENCRYPTION.iter().any(|word| resembles(name, word)) && is_on(name)) {
        return Err(SettingsError::Encrypted);
    }
    let is_nvme = |name: &str| config.text(name).is_some_and(|value| value.parse::<Frontend>() == Ok(Frontend::Nvme));
    if config.names().any(|name| name.eq_ignore_ascii_case(PROTOCOL) && is_nvme(name)) {
        warnings.push(Obstacle::InTree.to_string());
    }
    Ok(Typed { config, warnings })
}
