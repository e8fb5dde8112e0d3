//! Scheduled backups that show one instant.
//!
//! ```text
//! create the VolumeBackups as pending -> take the group with their uids as ids -> release each
//! ```
//!
//! The first release commits the attempt. Without one, its backups are deleted, the sweeper removes their
//! snapshots, and the next attempt gets new uids.

use std::collections::{HashMap, HashSet};

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::backup::extended::{GROUP, GROUP_PENDING, VolumeBackup, VolumeSchedule};
use ballast_api::k8s::labels::REVERT_WRITING;
use ballast_api::rewind::MAX_GROUP_MEMBERS;
use ballast_rpc::group_snapshot::Member;
use kube::ResourceExt as _;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use serde_json::json;

use crate::controllers::context::Context;
use crate::controllers::error::Error;
use crate::controllers::volumes;
use crate::model::{COMPLETED, names, phase_of};

/// Makes one attempt, and leaves no backup after a refusal.
pub(super) async fn create(
    context: &Context,
    schedule: &VolumeSchedule,
    wanted: Vec<(VolumeBackup, CStorVolume)>,
) -> Result<(), Error> {
    let mut created = Vec::new();
    let result = attempt(context, schedule, wanted, &mut created).await;
    for backup in &created {
        if result.is_ok() { release(context, backup).await? } else { delete(context, backup).await? }
    }
    result
}

async fn attempt(
    context: &Context,
    schedule: &VolumeSchedule,
    wanted: Vec<(VolumeBackup, CStorVolume)>,
    created: &mut Vec<VolumeBackup>,
) -> Result<(), Error> {
    if wanted.len() > MAX_GROUP_MEMBERS {
        return Err(Error::Failed(format!("spec.group allows at most {MAX_GROUP_MEMBERS} PVCs")));
    }
    let volume_names: Vec<String> = wanted.iter().map(|(_, volume)| volume.name_any()).collect();
    let mut leaders = Vec::new();
    for (_, volume) in &wanted {
        let leader = volumes::leader(context, volume).await?;
        leaders.push(leader.parse().map_err(|error| Error::Blocked(format!("pool {leader}: {error}")))?);
    }
    let group = format!("{}/{}", wanted.len(), context.services.now());
    let mut members = Vec::new();
    for ((mut backup, volume), leader) in wanted.into_iter().zip(leaders) {
        backup.annotations_mut().extend([(GROUP.into(), group.clone()), (GROUP_PENDING.into(), "true".into())]);
        let backup = context.beside::<VolumeBackup>(schedule).create(&PostParams::default(), &backup).await?;
        let uid = backup.uid().unwrap_or_default();
        created.push(backup);
        let snapshot = uid.parse().map_err(|_| Error::Failed(format!("uid {uid} is not a UUID")))?;
        members.push(Member::new(volumes::id(&volume)?, leader, snapshot, names::snapshot(snapshot)));
    }
    context.services.take_group(&members).await?;
    // A revert may have begun to write since the volumes were read.
    for name in &volume_names {
        let volume = context.own::<CStorVolume>().get_opt(name).await?;
        if volume.is_some_and(|volume| volume.annotations().contains_key(REVERT_WRITING)) {
            return Err(Error::Waiting(format!("volume {name} is being reverted")));
        }
    }
    Ok(())
}

/// Completes or removes the attempts that were interrupted. `backups` are all of one schedule.
pub(super) async fn recover(context: &Context, backups: &[VolumeBackup]) -> Result<(), Error> {
    let is_pending = |backup: &VolumeBackup| backup.annotations().contains_key(GROUP_PENDING);
    let committed: HashSet<&String> = backups.iter().filter(|backup| !is_pending(backup)).filter_map(group).collect();
    for backup in backups {
        match group(backup) {
            Some(group) if is_pending(backup) && committed.contains(group) => release(context, backup).await?,
            Some(_) if is_pending(backup) => delete(context, backup).await?,
            _ => {}
        }
    }
    Ok(())
}

/// The uids of the backups whose group lacks a completed member. `usable` excludes purged and damaged ones.
pub(super) fn incomplete<'a>(usable: impl Iterator<Item = &'a VolumeBackup>) -> HashSet<String> {
    let mut groups: HashMap<&String, Vec<String>> = HashMap::new();
    for backup in usable.filter(|backup| phase_of(backup) == COMPLETED) {
        if let Some(group) = group(backup) {
            groups.entry(group).or_default().extend(backup.uid());
        }
    }
    groups.retain(|group, uids| !group.starts_with(&format!("{}/", uids.len())));
    groups.into_values().flatten().collect()
}

fn group(backup: &VolumeBackup) -> Option<&String> {
    backup.annotations().get(GROUP)
}

async fn release(context: &Context, backup: &VolumeBackup) -> Result<(), Error> {
    let patch = Patch::Merge(json!({"metadata": {"uid": backup.uid(), "annotations": {GROUP_PENDING: null}}}));
    context.beside::<VolumeBackup>(backup).patch(&backup.name_any(), &PatchParams::default(), &patch).await?;
    Ok(())
}

async fn delete(context: &Context, backup: &VolumeBackup) -> Result<(), Error> {
    let same = DeleteParams::default().preconditions(Preconditions { uid: backup.uid(), resource_version: None });
    context.beside::<VolumeBackup>(backup).delete(&backup.name_any(), &same).await?;
    context.sweep.notify_one();
    Ok(())
}
