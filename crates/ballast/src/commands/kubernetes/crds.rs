//! `ballast crds`: prints the CRDs, writes them to files, or installs them.
//!
//! The chart runs `ballast crds --apply` before each installation and upgrade, because Helm never upgrades CRDs, and
//! Helm 4 overwrites them unchecked when it installs. CRDs of the same names from another product (OpenEBS cStor) are
//! replaced only with `--take-over`: their objects belong to controllers that would conflict with Ballast's.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use ballast_api::k8s;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt as _};
use serde_json::Value;

use super::causes::with_causes;
use crate::cli::CrdsArgs;
use crate::output::{print, progress};

/// The label that marks Ballast's own CRDs.
const PART_OF: (&str, &str) = ("app.kubernetes.io/part-of", "ballast");
/// Helm 4 applies `crds/` as "helm" at each installation, and would fail on a conflict with another field manager.
const FIELD_MANAGER: &str = "helm";
/// How long an applied CRD may take to become established.
const ESTABLISH_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
enum CrdsError {
    #[error("cannot write {path}: {error}; --dir must be an existing, writable directory")]
    Write { path: String, error: std::io::Error },
    #[error(
        "these CRDs exist but were not created by Ballast: {0}. OpenEBS cStor is probably installed, and it \
         cannot share a cluster with Ballast. Migrate its volumes, uninstall it and delete its CRDs. If only \
         its CRDs remain, replace them with `ballast crds --apply --take-over` (chart value: \
         crds.takeOver=true)"
    )]
    Foreign(String),
    #[error(
        "CRD {0} was accepted but is not established after {wait} s; see `kubectl describe crd {0}`",
        wait = ESTABLISH_TIMEOUT.as_secs()
    )]
    NotServed(String),
    #[error("API error while {doing} {name}: {}", with_causes(.error))]
    Server { doing: &'static str, name: String, error: kube::Error },
}

pub(super) async fn run(args: CrdsArgs) -> anyhow::Result<()> {
    if args.apply {
        let client = ballast_kubeutil::connect().await?;
        return Ok(apply(&client, &definitions()?, args.take_over).await?);
    }
    match &args.dir {
        None => Ok(print(&documents()?.into_values().collect::<String>())?),
        Some(dir) => write(dir),
    }
}

/// The definitions as they are installed.
fn definitions() -> anyhow::Result<Vec<CustomResourceDefinition>> {
    let finish = |mut crd: CustomResourceDefinition| {
        crd.labels_mut().insert(PART_OF.0.to_owned(), PART_OF.1.to_owned());
        let mut value = serde_json::to_value(crd)?;
        for version in value["spec"]["versions"].as_array_mut().into_iter().flatten() {
            let schema = &mut version["schema"]["openAPIV3Schema"];
            // `kubectl explain` shows this as the kind's description.
            schema["description"] = schema["properties"]["spec"]["description"].clone();
            drop_unsigned_formats(schema);
        }
        Ok(serde_json::from_value(value)?)
    };
    k8s::crds().into_iter().map(finish).collect()
}

/// Kubernetes does not support unsigned formats and warns about each at every installation. `minimum` already expresses
/// the constraint.
fn drop_unsigned_formats(schema: &mut Value) {
    match schema {
        Value::Object(fields) => {
            fields
                .retain(|name, value| name != "format" || !value.as_str().is_some_and(|text| text.starts_with("uint")));
            fields.values_mut().for_each(drop_unsigned_formats);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_unsigned_formats),
        _ => {}
    }
}

/// One YAML document per CRD, by file name.
fn documents() -> anyhow::Result<BTreeMap<String, String>> {
    let document = |crd: CustomResourceDefinition| {
        let yaml = serde_saphyr::to_string(&crd)?;
        let text = format!("---\n# Written by `ballast crds`; changes belong into crates/api/src/k8s.\n{yaml}");
        Ok((format!("{}_{}.yaml", crd.spec.group, crd.spec.names.plural), text))
    };
    definitions()?.into_iter().map(document).collect()
}

fn write(dir: &Path) -> anyhow::Result<()> {
    for (name, text) in documents()? {
        let path = dir.join(name);
        std::fs::write(&path, text).map_err(|error| CrdsError::Write { path: path.display().to_string(), error })?;
        progress(&format!("wrote {}", path.display()));
    }
    Ok(())
}

/// Whether the CRD may be applied: it does not exist, or Ballast created it.
fn is_ours(existing: Option<&CustomResourceDefinition>) -> bool {
    existing.is_none_or(|crd| crd.labels().get(PART_OF.0).is_some_and(|value| value == PART_OF.1))
}

pub(super) fn is_served(crd: &CustomResourceDefinition) -> bool {
    let conditions = crd.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    conditions.iter().any(|condition| condition.type_ == "Established" && condition.status == "True")
}

fn failed(doing: &'static str, name: &str) -> impl FnOnce(kube::Error) -> CrdsError {
    let name = name.to_owned();
    move |error| CrdsError::Server { doing, name, error }
}

async fn apply(client: &Client, wanted: &[CustomResourceDefinition], take_over: bool) -> Result<(), CrdsError> {
    let api: Api<CustomResourceDefinition> = Api::all(client.clone());
    let mut foreign = Vec::new();
    for crd in wanted {
        let name = crd.name_any();
        let existing = api.get_opt(&name).await.map_err(failed("reading", &name))?;
        if !is_ours(existing.as_ref()) {
            foreign.push(name);
        }
    }
    // Apply all or none, because neither product works with a mixed set of CRDs.
    if !foreign.is_empty() && !take_over {
        return Err(CrdsError::Foreign(foreign.join(", ")));
    }
    for crd in wanted {
        let name = crd.name_any();
        let params = PatchParams::apply(FIELD_MANAGER).force();
        api.patch(&name, &params, &Patch::Apply(crd)).await.map_err(failed("applying", &name))?;
        progress(&format!("applied {name}"));
    }
    for crd in wanted {
        wait_until_served(&api, &crd.name_any()).await?;
    }
    Ok(())
}

async fn wait_until_served(api: &Api<CustomResourceDefinition>, name: &str) -> Result<(), CrdsError> {
    let wait = async {
        loop {
            let existing = api.get_opt(name).await.map_err(failed("reading", name))?;
            if existing.as_ref().is_some_and(is_served) {
                return Ok(());
            }
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(ESTABLISH_TIMEOUT, wait).await.unwrap_or_else(|_| Err(CrdsError::NotServed(name.to_owned())))
}

#[cfg(test)]
mod tests;
