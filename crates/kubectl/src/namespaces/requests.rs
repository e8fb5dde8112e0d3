//! Creates VolumeRestores and VolumeStandbys, and gives both kinds one view.

use ballast_api::k8s::backup::extended::{VolumeRestore, VolumeRestoreSpec};
use ballast_api::k8s::backup_source::LatestBackup;
use ballast_api::k8s::revert::{COMPLETED, FAILED};
use ballast_api::k8s::standby::{Phase, StandbyClaim, VolumeStandby, VolumeStandbySpec};
use k8s_openapi::NamespaceResourceScope;
use kube::ResourceExt as _;
use serde::Serialize;

use super::args::RestoreNamespace;
use crate::error::Error;
use crate::mover::cluster::{Cluster, Object};

/// Label of the objects that this command creates.
const OWN: &str = "openebs.io/restore-namespace";
/// Annotation on a VolumeRestore: the backups that were chosen for its PVC's group, as JSON.
const CHOSEN: &str = "openebs.io/chosen-backups";
/// The values of `status.reason` with which a standby never advances again.
const STOPPED: [&str; 2] = ["SourceReplaced", "ClaimLost"];

/// The state of one PVC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) enum State {
    Planned,
    Restoring,
    Restored,
    Standby,
    Skipped,
    Failed,
}

/// What a VolumeRestore or VolumeStandby does for one PVC.
pub(super) struct Request {
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) is_own: bool,
    /// Whether it takes the data from where this command would.
    pub(super) has_same_source: bool,
    pub(super) claim: String,
    /// Empty until the PVC has been created.
    pub(super) claim_uid: String,
    pub(super) class: Option<String>,
    pub(super) chosen: Vec<LatestBackup>,
    pub(super) state: State,
    /// Whether it is a standby that keeps its data, but no longer follows.
    pub(super) has_stopped: bool,
    pub(super) instant: Option<String>,
    pub(super) percent: i64,
    pub(super) message: String,
}

impl Request {
    pub(super) fn is_finished(&self) -> bool {
        matches!(self.state, State::Restored | State::Failed)
    }
}

/// The requests of one namespace, of the kind that the arguments select.
pub(super) struct Requests<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) args: &'a RestoreNamespace,
    pub(super) namespace: &'a str,
}

impl Requests<'_> {
    pub(super) async fn list(&self) -> Result<Vec<Request>, Error> {
        let cluster = self.cluster;
        if self.args.follow {
            let all = cluster.list(&cluster.within::<VolumeStandby>(self.namespace), "", |_| true).await?;
            return Ok(all.iter().flat_map(|standby| self.view_standby(standby)).collect());
        }
        let all = cluster.list(&cluster.within::<VolumeRestore>(self.namespace), OWN, |_| true).await?;
        Ok(all.iter().map(|restore| self.view_restore(restore)).collect())
    }

    fn view_restore(&self, restore: &VolumeRestore) -> Request {
        let status = restore.status.clone().unwrap_or_default();
        let chosen: Vec<LatestBackup> =
            restore.annotations().get(CHOSEN).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        Request {
            name: restore.name_any(),
            uid: restore.uid().unwrap_or_default(),
            is_own: true,
            has_same_source: restore.spec.location == self.args.location,
            claim: restore.spec.claim_name.clone(),
            claim_uid: status.claim_uid.clone(),
            class: restore.spec.storage_class_name.clone(),
            instant: chosen.first().map(|backup| backup.snapshot_time.clone()),
            chosen,
            has_stopped: false,
            state: match status.phase.as_str() {
                COMPLETED => State::Restored,
                FAILED => State::Failed,
                _ => State::Restoring,
            },
            percent: status.percent,
            message: status.message.clone(),
        }
    }

    fn view_standby(&self, standby: &VolumeStandby) -> Vec<Request> {
        let status = standby.status.clone().unwrap_or_default();
        let view = |claim: &StandbyClaim| {
            let created = status.claims.iter().find(|created| created.name == claim.name);
            Request {
                name: standby.name_any(),
                uid: standby.uid().unwrap_or_default(),
                is_own: standby.labels().contains_key(OWN),
                has_same_source: standby.spec.location == self.args.location
                    && claim.source_claim.as_ref().is_none_or(|source| *source == claim.name)
                    && claim.source_namespace.as_deref().is_none_or(|source| source == self.namespace),
                claim: claim.name.clone(),
                claim_uid: created.map(|created| created.uid.clone()).unwrap_or_default(),
                class: claim.storage_class_name.clone(),
                chosen: Vec::new(),
                has_stopped: STOPPED.contains(&status.reason.as_str()),
                state: match status.phase {
                    Phase::Pending => State::Restoring,
                    Phase::Promoted => State::Restored,
                    Phase::Failed => State::Failed,
                    _ => State::Standby,
                },
                instant: status.instant.clone(),
                percent: status.percent,
                message: status.message.clone(),
            }
        };
        standby.spec.claims.iter().map(view).collect()
    }

    /// `group` includes `backup`.
    pub(super) async fn restore(
        &self,
        name: &str,
        replaces: Option<&str>,
        backup: &LatestBackup,
        group: &[&LatestBackup],
    ) -> Result<(), Error> {
        let mut restore = VolumeRestore::new(name, VolumeRestoreSpec::default());
        restore.spec.location.clone_from(&self.args.location);
        restore.spec.stored_name.clone_from(&backup.stored_name);
        restore.spec.claim_name.clone_from(&backup.name);
        restore.spec.storage_class_name = self.args.new_class(&backup.storage_class_name);
        restore.spec.restore_metadata = Some(true);
        restore.annotations_mut().insert(CHOSEN.to_owned(), serde_json::to_string(group)?);
        self.create(restore, replaces).await
    }

    pub(super) async fn follow(
        &self,
        name: &str,
        replaces: Option<&str>,
        members: &[&LatestBackup],
    ) -> Result<(), Error> {
        let mut standby = VolumeStandby::new(name, VolumeStandbySpec::default());
        standby.spec.location.clone_from(&self.args.location);
        for backup in members {
            let mut claim = StandbyClaim::default();
            claim.name.clone_from(&backup.name);
            claim.storage_class_name = self.args.new_class(&backup.storage_class_name);
            standby.spec.claims.push(claim);
        }
        self.create(standby, replaces).await
    }

    /// `replaces` is the uid of a finished object of the same name. Deleting that deletes no data.
    async fn create<K>(&self, mut object: K, replaces: Option<&str>) -> Result<(), Error>
    where
        K: Object<Scope = NamespaceResourceScope>,
    {
        let api = self.cluster.within::<K>(self.namespace);
        if let Some(uid) = replaces {
            let mut old = object.clone();
            old.meta_mut().uid = Some(uid.to_owned());
            self.cluster.delete(&api, &old).await?;
        }
        object.labels_mut().insert(OWN.to_owned(), String::from("true"));
        self.cluster.create(&api, &object, false).await
    }
}
