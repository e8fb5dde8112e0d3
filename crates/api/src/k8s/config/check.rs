//! Rejects values that the API server would refuse later, when no event reaches their author.

use super::names::{is_label_key, is_label_value, is_subdomain};
use super::{Config, ConfigError, VolumeSettings};
use crate::k8s::quantity::parse_millis;

/// Like [`VolumeSettings::from_config`], with the stricter checks for a new volume.
pub fn volume(config: &Config) -> Result<VolumeSettings, ConfigError> {
    let settings = VolumeSettings::from_config(config)?;
    resources(config, "TargetResourceRequests", "TargetResourceLimits")?;
    tolerations(config, "TargetTolerations")?;
    config.placement_rules()?;
    config.spread_clones()?;
    config.pod_failover()?;
    config.pod_failover_delay()?;
    let is_label = |(key, value): (&String, &String)| is_label_key(key) && (value.is_empty() || is_label_value(value));
    if !settings.node_selector.iter().all(is_label) {
        return Err(config.invalid_value("TargetNodeSelector", "write valid Kubernetes labels"));
    }
    if settings.chap_secret.as_deref().is_some_and(|name| !is_subdomain(name)) {
        return Err(config.invalid_value("ChapSecret", "write the name of a Secret, in lower case"));
    }
    Ok(settings)
}

pub(super) fn resources(config: &Config, requests: &str, limits: &str) -> Result<(), ConfigError> {
    let max = amounts(config, limits)?;
    for (resource, amount) in amounts(config, requests)? {
        if max.iter().any(|(limited, limit)| *limited == resource && amount > *limit) {
            return Err(config.invalid_value(requests, &format!("{resource} must not exceed {limits}")));
        }
    }
    Ok(())
}

/// A setting's resources, in thousandths of their units.
pub(super) fn amounts(config: &Config, name: &str) -> Result<Vec<(String, u128)>, ConfigError> {
    let mut amounts = Vec::new();
    for (resource, quantity) in config.quantities(name)?.unwrap_or_default() {
        let standard = ["cpu", "memory", "ephemeral-storage"].contains(&resource.as_str());
        if !standard && !resource.contains('/') && !resource.starts_with("hugepages-") {
            return Err(config.invalid_value(name, "write cpu, memory or ephemeral-storage as the resource"));
        }
        let invalid =
            |_| config.invalid_value(name, &format!("write {resource} as a quantity such as 500m, 512Mi or 1G"));
        let amount = parse_millis(&quantity.0).map_err(invalid)?;
        amounts.push((resource, amount));
    }
    Ok(amounts)
}

pub(super) fn tolerations(config: &Config, name: &str) -> Result<(), ConfigError> {
    for toleration in config.tolerations(name)? {
        let fields = [&toleration.key, &toleration.operator, &toleration.value, &toleration.effect];
        let [key, operator, value, effect] = fields.map(|field| field.as_deref().unwrap_or_default());
        let problem = match operator {
            _ if !["", "NoSchedule", "PreferNoSchedule", "NoExecute"].contains(&effect) => {
                "effect must be NoSchedule, PreferNoSchedule or NoExecute"
            }
            _ if toleration.toleration_seconds.is_some() && effect != "NoExecute" => {
                "tolerationSeconds needs the effect NoExecute"
            }
            _ if !key.is_empty() && !is_label_key(key) => "key must be a valid label key",
            "Exists" if !value.is_empty() => "the operator Exists takes no value",
            "" | "Equal" if key.is_empty() => "a toleration without a key needs the operator Exists",
            "" | "Equal" if !value.is_empty() && !is_label_value(value) => "value must be a valid label value",
            "" | "Equal" | "Exists" => continue,
            _ => "operator must be Equal or Exists",
        };
        return Err(config.invalid_value(name, problem));
    }
    Ok(())
}
