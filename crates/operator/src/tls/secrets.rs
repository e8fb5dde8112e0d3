//! The Secrets that hold credentials, and how pods mount them. Pure builders.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::time::Duration;

use ballast_api::VolumeId;
use ballast_api::k8s::{CStorVolume, labels};
use ballast_rpc::tls::{Files, Role};
use k8s_openapi::ByteString;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Secret, SecretVolumeSource, Volume, VolumeMount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt as _;

use super::authority::KeyedCertificate;
use super::plan::{Issued, Policy, Rollout};
use crate::api::digest;
use crate::objects::{GUARD_APP, NFS_APP, env, is_rolled_out, metadata, owner_reference, text_map};
use crate::options::Options;

pub(super) const OWN_CA: &str = "ballast-ca";
const DIRECTORY: &str = "/etc/ballast/tls";
const VOLUME: &str = "tls";

const SINCE: &str = "openebs.io/tls-since";
const ISSUED: &str = "openebs.io/tls-issued";
const LIFETIME: &str = "openebs.io/tls-lifetime";
/// Digests of the CA certificate and of the certificate's names.
const ISSUER: &str = "openebs.io/tls-issuer";
const SUBJECT: &str = "openebs.io/tls-subject";
/// The backup controllers' annotation on a worker's Deployment: its volumes' ids, separated by commas.
const WORKER_VOLUMES: &str = "openebs.io/worker-volumes";

/// The identity that a Secret's certificate is issued to.
pub(super) struct Holder {
    pub(super) secret: String,
    pub(super) role: Role,
    pub(super) volumes: Vec<VolumeId>,
    owner: Option<OwnerReference>,
}

impl Holder {
    pub(super) fn control() -> Self {
        Self { secret: String::from("ballast-tls-control"), role: Role::Control, volumes: Vec::new(), owner: None }
    }

    pub(super) fn pools() -> Self {
        Self { secret: String::from("ballast-tls-pool"), role: Role::Pool, volumes: Vec::new(), owner: None }
    }

    pub(super) fn target(volume: &CStorVolume, id: VolumeId) -> Self {
        let secret = format!("{}-target-tls", volume.name_any());
        Self { secret, role: Role::Target, volumes: vec![id], owner: Some(owner_reference(volume)) }
    }

    /// A pod that ships, follows or promotes a group has the rights of each member's target.
    pub(super) fn worker(deployment: &Deployment) -> Option<Self> {
        if deployment.metadata.deletion_timestamp.is_some() {
            return None;
        }
        let ids = deployment.annotations().get(WORKER_VOLUMES)?.split(',');
        let volumes = ids.map(|id| id.parse().ok()).collect::<Option<Vec<VolumeId>>>()?;
        let secret = format!("{}-tls", deployment.name_any());
        Some(Self { secret, role: Role::Target, volumes, owner: Some(owner_reference(deployment)) })
    }

    fn subject(&self) -> String {
        if self.volumes.is_empty() {
            return self.role.dns_name().to_owned();
        }
        self.volumes.iter().map(Role::volume_name).collect::<Vec<_>>().join(",")
    }
}

/// A certificate with the annotations that describe it.
pub(super) struct Leaf {
    pub(super) pair: KeyedCertificate,
    pub(super) issued: Issued,
    issuer: String,
}

impl Leaf {
    pub(super) fn new(pair: KeyedCertificate, issued: Issued, authority: &str) -> Self {
        Self { pair, issued, issuer: digest(&authority.into()) }
    }

    /// `None` if the Secret has no complete certificate for this holder.
    pub(super) fn read(secret: &Secret, holder: &Holder, authority: &str) -> Option<Self> {
        let annotation = |key: &str| secret.annotations().get(key);
        annotation(SUBJECT).filter(|subject| **subject == holder.subject())?;
        let issuer = annotation(ISSUER)?.clone();
        let issued = Issued {
            at: annotation(ISSUED)?.parse().ok()?,
            lifetime: Duration::from_secs(annotation(LIFETIME)?.parse().ok()?),
            by_current: issuer == digest(&authority.into()),
        };
        Some(Self { pair: pair(secret)?, issued, issuer })
    }

    pub(super) fn files(&self, policy: &Policy) -> Files {
        let KeyedCertificate { certificate, key } = self.pair.clone();
        Files { authorities: policy.authorities.clone(), certificate, key, mode: policy.mode }
    }
}

fn text(secret: &Secret, key: &str) -> Option<String> {
    String::from_utf8(secret.data.as_ref()?.get(key)?.0.clone()).ok()
}

fn data<const N: usize>(entries: [(&str, &str); N]) -> Option<BTreeMap<String, ByteString>> {
    Some(entries.into_iter().map(|(key, value)| (key.to_owned(), ByteString(value.into()))).collect())
}

pub(super) fn pair(secret: &Secret) -> Option<KeyedCertificate> {
    Some(KeyedCertificate { certificate: text(secret, "tls.crt")?, key: text(secret, "tls.key")? })
}

pub(super) fn policy(secret: &Secret) -> Option<Policy> {
    Some(Policy {
        mode: text(secret, "mode")?.parse().ok()?,
        authorities: text(secret, "ca.crt")?,
        since: secret.annotations().get(SINCE)?.parse().ok()?,
    })
}

pub(super) fn authority(options: &Options, ca: &KeyedCertificate) -> Secret {
    Secret {
        metadata: metadata(options, OWN_CA, []),
        data: data([("tls.crt", &ca.certificate), ("tls.key", &ca.key)]),
        type_: Some(String::from("kubernetes.io/tls")),
        ..Secret::default()
    }
}

pub(super) fn credentials(options: &Options, holder: &Holder, leaf: &Leaf, policy: &Policy) -> Secret {
    let mut metadata = metadata(options, &holder.secret, []);
    metadata.owner_references = holder.owner.clone().map(|owner| vec![owner]);
    metadata.annotations = Some(text_map([
        (SINCE, &policy.since.to_string()),
        (ISSUED, &leaf.issued.at.to_string()),
        (LIFETIME, &leaf.issued.lifetime.as_secs().to_string()),
        (ISSUER, &leaf.issuer),
        (SUBJECT, &holder.subject()),
    ]));
    let data = data([
        ("ca.crt", &policy.authorities),
        ("tls.crt", &leaf.pair.certificate),
        ("tls.key", &leaf.pair.key),
        ("mode", &policy.mode.to_string()),
    ]);
    Secret { metadata, data, type_: Some(String::from("kubernetes.io/tls")), ..Secret::default() }
}

/// Gives a Deployment's pod the holder's credentials.
pub(super) fn mount(deployment: &mut Deployment, holder: &Holder) {
    let Some(pod) = &mut deployment.spec.template.spec else { return };
    let source = SecretVolumeSource { secret_name: Some(holder.secret.clone()), ..SecretVolumeSource::default() };
    let volume = Volume { name: VOLUME.to_owned(), secret: Some(source), ..Volume::default() };
    pod.volumes.get_or_insert_default().push(volume);
    for container in &mut pod.containers {
        container.env.get_or_insert_default().push(env("BALLAST_TLS_DIR", DIRECTORY));
        container.volume_mounts.get_or_insert_default().push(VolumeMount {
            name: VOLUME.to_owned(),
            mount_path: DIRECTORY.to_owned(),
            read_only: Some(true),
            ..VolumeMount::default()
        });
    }
}

pub(super) fn rollout(deployments: impl Iterator<Item = impl Deref<Target = Deployment>>) -> Rollout {
    let mut rollout = Rollout::default();
    // These call no pool or target, and never get credentials.
    let needs_none = |app: &String| [NFS_APP, GUARD_APP].contains(&app.as_str());
    for deployment in deployments.filter(|found| !found.labels().get(labels::APP).is_some_and(needs_none)) {
        // A worker follows the mode by itself, and one that cannot start must not keep TLS permissive.
        if deployment.annotations().contains_key(WORKER_VOLUMES) {
            continue;
        }
        let mut volumes = deployment.spec.template.spec.iter().flat_map(|pod| pod.volumes.iter().flatten());
        if !volumes.any(|volume| volume.name == VOLUME) {
            rollout.without += 1;
            continue;
        }
        rollout.with += 1;
        rollout.updating += usize::from(!is_rolled_out(&deployment));
    }
    rollout
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nfs_servers_and_drain_guards_do_not_keep_tls_permissive() {
        let without_credentials = |app| {
            let mut deployment = Deployment::default();
            deployment.metadata.labels = Some(text_map([(labels::APP, app)]));
            rollout([&deployment].into_iter()).without
        };
        assert_eq!([NFS_APP, GUARD_APP, "cstor-pool"].map(without_credentials), [0, 0, 1]);
    }
}
