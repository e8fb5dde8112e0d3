//! Gathers what the cluster still has of each orphaned volume, and creates the rest.

use ballast_api::k8s::internal::orphan::{Found, Orphan, needs_its_volume};
use ballast_api::k8s::records::volume_id;
use ballast_api::k8s::{CStorPool, CStorVolume, labels};
use ballast_kubeutil::internal::contents;
use ballast_kubeutil::internal::reclaim::is_bound;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{StorageClass, VolumeAttachment};
use kube::ResourceExt as _;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::Run;
use super::objects::{name, rank};
use super::plan::{self, Facts};
use super::snapshot_names;
use super::standbys::is_standby;
use crate::error::Error;
use crate::mover::cluster::{POLL, unless, volume_name};

/// How often to look whether the operator has found the volumes' replicas.
const POLLS: u32 = 120;

/// Each volume that claims the name of another one's PVC, with that other volume.
fn rivals<'a>(objects: &[(&'a str, Value)]) -> Vec<(&'a str, &'a str)> {
    let claims = Vec::from_iter(objects.iter().filter(|(_, object)| object["kind"] == "PersistentVolumeClaim"));
    let rival = |(volume, claim): &&(&'a str, Value)| {
        let has_name =
            |other: &Value| ["namespace", "name"].iter().all(|key| other["metadata"][key] == claim["metadata"][key]);
        claims.iter().find(|(rival, other)| rival != volume && has_name(other)).map(|(rival, _)| (*volume, *rival))
    };
    claims.iter().filter_map(rival).collect()
}

impl Run<'_> {
    /// The orphaned volumes that the command is about.
    async fn orphans(&self) -> Result<Vec<(Found, Orphan)>, Error> {
        let records = self.records().await?.into_iter();
        let mut all: Vec<_> = records.filter_map(|(_, orphan)| Some((orphan.volume.clone()?, orphan))).collect();
        all.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
        let Some(wanted) = &self.args.volume else { return Ok(all) };
        all.retain(|(found, _)| found.name == *wanted || found.id.to_string() == *wanted);
        match all.len() {
            0 => Err(Error::Recovery(format!("no orphan is named {wanted}; see `kubectl ballast adopt --dry-run`"))),
            1 => Ok(all),
            _ => Err(Error::Recovery(ambiguity(wanted, &all))),
        }
    }

    async fn persistent_volumes(&self) -> Result<Vec<PersistentVolume>, Error> {
        self.cluster.list(&self.cluster.all(), "", |one| volume_name(one).is_some()).await
    }

    pub(super) async fn adopt_volumes(&mut self) -> Result<(), Error> {
        let (orphans, persistent) = (self.orphans().await?, self.persistent_volumes().await?);
        let attachments = self.cluster.list(&self.cluster.all::<VolumeAttachment>(), "", |_| true).await?;
        // Each with the name of its volume.
        let mut objects: Vec<(&str, Value)> = Vec::new();
        for (found, orphan) in &orphans {
            let planned = match orphans.iter().filter(|(other, _)| other.name == found.name).count() {
                1 => self.plan(found, orphan, (&persistent, &attachments)).await,
                _ => Err(Error::Recovery(ambiguity(&found.name, &orphans))),
            };
            match planned {
                Ok(planned) => objects.extend(planned.into_iter().map(|object| (found.name.as_str(), object))),
                Err(Error::Recovery(why)) => {
                    self.problems.push(format!("Volume {} is not adopted: {why}.", found.name))
                }
                Err(error) => return Err(error),
            }
        }
        for (volume, rival) in rivals(&objects) {
            self.problems.push(format!(
                "Volume {volume} is not adopted: volume {rival} had a PVC of the same name. Adopt the current one by its \
                 name, and the other with --as."
            ));
            objects.retain(|(own, _)| *own != volume);
        }
        snapshot_names::give_to_newest(&mut objects);
        let mut standbys = Vec::from_iter(objects.extract_if(.., |(_, object)| is_standby(object)));
        objects.sort_by_key(|(_, object)| rank(object));
        let mut failed = Vec::new();
        for (volume, object) in &mut objects {
            if failed.contains(volume) {
                continue;
            }
            if object["kind"] == "PersistentVolume" {
                self.bind(object).await?;
            }
            let mut created = self.create(object).await;
            if created.is_ok() && object["kind"] == "VolumeHistory" {
                created = self.attach_freeze(object, volume).await;
            }
            if let Err(error) = created {
                self.problems.push(format!("Volume {volume} is incomplete: {error}."));
                failed.push(*volume);
            }
        }
        standbys.retain(|(volume, _)| !failed.contains(volume));
        while let Some((_, standby)) = standbys.pop() {
            standbys.retain(|(_, other)| *other != standby);
            self.create_standby(&standby).await?;
        }
        objects.retain(|(volume, object)| {
            object["kind"] == "CStorVolume" && !failed.contains(volume) && !self.args.dry_run
        });
        self.await_volumes(objects.iter().map(|(volume, _)| *volume).collect()).await
    }

    async fn plan(
        &self,
        found: &Found,
        orphan: &Orphan,
        (persistent, attachments): (&[PersistentVolume], &[VolumeAttachment]),
    ) -> Result<Vec<Value>, Error> {
        match self.cluster.get(&self.cluster.within::<CStorVolume>(&self.namespace), &found.name).await? {
            Some(object) if object.metadata.deletion_timestamp.is_some() => {
                return Err(Error::Recovery(String::from(
                    "its CStorVolume is still being deleted; repeat the command",
                )));
            }
            Some(object) if volume_id(&object) != Some(found.id) => {
                return Err(Error::Recovery(String::from("another CStorVolume has its name")));
            }
            _ => {}
        }
        let surviving = persistent.iter().filter(|one| volume_name(one) == Some(&found.name));
        let own = surviving.clone().min_by_key(|one| !is_bound(one));
        // An attachment outlives a PersistentVolume that was removed by force.
        let is_own = |wanted: &String| {
            surviving.clone().any(|one| one.name_any() == *wanted)
                || orphan.all("PersistentVolume").any(|described| name(described) == wanted)
                || [found.name.clone(), format!("{}-nfs", found.name)].contains(wanted)
        };
        let attached =
            attachments.iter().filter(|one| one.spec.source.persistent_volume_name.as_ref().is_some_and(is_own));
        let class = self.args.class.clone().or_else(|| own?.spec.as_ref()?.storage_class_name.clone());
        let class = match class.filter(|name| !name.is_empty()) {
            Some(name) => self.cluster.get(&self.cluster.all::<StorageClass>(), &name).await?,
            None => None,
        };
        let facts = Facts {
            namespace: self.namespace.clone(),
            persistent: own.cloned(),
            nodes: attached.map(|one| one.spec.node_name.clone()).collect(),
            class,
            claim: self.args.claim.clone(),
            is_block: self.args.block,
        };
        let mut objects =
            plan::objects(orphan, found, &facts).map_err(|missing| Error::Recovery(missing.to_string()))?;
        for claim in objects.iter().filter(|object| object["kind"] == "PersistentVolumeClaim") {
            let holder = self.existing(claim).await?;
            if holder.is_some_and(|holder| holder["spec"]["volumeName"] != claim["spec"]["volumeName"]) {
                let why =
                    format!("another PVC has the name {}; delete that one, or choose a name with --as", name(claim));
                return Err(Error::Recovery(why));
            }
        }
        if objects.iter().any(is_standby) {
            self.require_standby_crd().await?;
        }
        self.keep_missing_snapshots(&mut objects).await?;
        Ok(objects)
    }

    /// Leaves out the snapshots whose objects have survived, and renames those whose names are taken.
    async fn keep_missing_snapshots(&self, objects: &mut Vec<Value>) -> Result<(), Error> {
        let mut returning = Vec::new();
        for content in objects.clone().iter().filter(|object| object["kind"] == "VolumeSnapshotContent") {
            let snapshot = json!({"kind": "VolumeSnapshot", "metadata": content["spec"]["volumeSnapshotRef"]});
            let is_in_use =
                self.existing(content).await?.is_some_and(|old| old["spec"]["volumeSnapshotRef"]["uid"].is_string());
            let holder = self.existing(&snapshot).await?;
            if is_in_use || holder.as_ref().is_some_and(|holder| snapshot_names::is_for(holder, content)) {
                objects.retain(|one| {
                    one != content && one["spec"]["source"]["volumeSnapshotContentName"] != name(content)
                });
            } else {
                if holder.is_some() {
                    snapshot_names::use_name_of_content(objects.iter_mut(), name(content));
                }
                let handle =
                    content["spec"]["source"]["snapshotHandle"].as_str().and_then(|handle| handle.split_once('@'));
                returning.extend(handle.map(|(_, snapshot)| snapshot.to_owned()));
            }
        }
        let returning = Vec::from_iter(returning.iter().map(String::as_str));
        objects.iter_mut().filter(|one| one["kind"] == "CStorVolume").for_each(|one| plan::ungroup(one, &returning));
        Ok(())
    }

    /// Points a PersistentVolume at its PVC. Without one it counts as released, and must not be reclaimed.
    async fn bind(&self, persistent: &mut Value) -> Result<(), Error> {
        let reference = persistent["spec"]["claimRef"].clone();
        let claim = match (reference["namespace"].as_str(), reference["name"].as_str()) {
            (Some(namespace), Some(claim)) => {
                self.cluster.get(&self.cluster.within::<PersistentVolumeClaim>(namespace), claim).await?
            }
            _ => None,
        };
        let names_it = |claim: &PersistentVolumeClaim| {
            claim.metadata.deletion_timestamp.is_none()
                && claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()) == Some(name(persistent))
        };
        match claim.filter(names_it) {
            Some(claim) => persistent["spec"]["claimRef"] = json!(kube::Resource::object_ref(&claim, &())),
            None => persistent["spec"]["persistentVolumeReclaimPolicy"] = json!("Retain"),
        }
        Ok(())
    }

    async fn await_volumes(&mut self, mut waiting: Vec<&str>) -> Result<(), Error> {
        let api = self.cluster.within::<CStorVolume>(&self.namespace);
        let mut unformed = Vec::new();
        for _ in 0..POLLS {
            if waiting.is_empty() {
                break;
            }
            sleep(POLL).await;
            let is_unformed = |one: &CStorVolume| {
                waiting.contains(&&*one.name_any()) && !one.status.as_ref().is_some_and(|status| status.formed)
            };
            unformed = self.cluster.list(&api, "", is_unformed).await?;
            waiting.retain(|name| unformed.iter().any(|one| one.name_any() == *name));
        }
        for volume in unformed {
            let message = volume.status.as_ref().map_or("the operator has not responded", |status| &status.message);
            self.problems.push(format!("Volume {} is not served yet: {message}.", volume.name_any()));
        }
        Ok(())
    }

    /// The kind and name of an object that needs the volume with this name.
    async fn user_of(&self, name: &str) -> Result<Option<String>, Error> {
        let needs_it = |one: &PersistentVolume| volume_name(one).is_some_and(|it| it == name) && needs_its_volume(one);
        if let Some(persistent) = self.persistent_volumes().await?.into_iter().find(needs_it) {
            return Ok(Some(format!("PersistentVolume {}", persistent.name_any())));
        }
        let list = async || contents::of_volume(&self.cluster.client, name).await;
        let found = self.cluster.call("list volumesnapshotcontents", list).await?;
        Ok(found.first().map(|content| format!("the snapshot of VolumeSnapshotContent {}", content.name)))
    }

    /// Has the pools delete an orphan, and returns its name.
    pub(super) async fn purge(&self) -> Result<String, Error> {
        let refuse = |why: String| Err(Error::Recovery(why));
        let Some((Found { id, name, pools, .. }, _)) = self.orphans().await?.pop() else { return Ok(String::new()) };
        let owner = self.cluster.get(&self.cluster.within::<CStorVolume>(&self.namespace), &name).await?;
        if owner.as_ref().is_some_and(|owner| volume_id(owner) == Some(id)) {
            return refuse(format!("volume {name} is no orphan"));
        }
        // An applied copy of the orphan's CStorVolume has its name too, but no data.
        let has_successor = owner.and_then(|owner| owner.status).is_some_and(|status| status.formed);
        if !has_successor && let Some(user) = self.user_of(&name).await? {
            return refuse(format!("{user} needs the volume; delete it first"));
        }
        if pools.is_empty() {
            return refuse(String::from("its pools are unknown; adopt them first"));
        }
        if !self.args.yes {
            return refuse(format!("this destroys the data of volume {name}; add --yes to confirm"));
        }
        let patch = json!({"metadata": {"annotations": {format!("{}{id}", labels::PENDING_DELETION): "true"}}});
        for pool in &pools {
            unless(&[404], self.cluster.merge(&self.cluster.all::<CStorPool>(), pool, &patch).await)?;
        }
        Ok(name)
    }
}

fn ambiguity(name: &str, all: &[(Found, Orphan)]) -> String {
    let ids = all.iter().filter(|(found, _)| found.name == name).map(|(found, _)| found.id.to_string());
    format!("several orphans are named {name}; choose one by its id: {}", Vec::from_iter(ids).join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_of_two_volumes_gets_a_name_that_both_had() {
        let claim = |namespace: &str| json!({"kind": "PersistentVolumeClaim", "metadata": {"namespace": namespace, "name": "data"}});
        let objects = [("old", claim("shop")), ("other", claim("test")), ("new", claim("shop"))];
        assert_eq!(rivals(&objects), [("old", "new"), ("new", "old")]);
    }
}
