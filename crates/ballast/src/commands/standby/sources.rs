//! Chooses the source volume of each standby volume. The first start pins it.

use anyhow::{anyhow, bail, ensure};
use ballast_api::VolumeId;
use ballast_backup::volume::SnapshotInfo;
use ballast_backup::{Repository, Settings};
use ballast_local::standby::{NewStandby, Placement, StandbyRecord};
use ballast_standby::{Catalog, Error, Origin};

use crate::cli::standby::{FollowArgs, MemberArg};

fn origin(source: &str, id: Option<String>) -> Origin {
    let mut origin = Origin::default();
    origin.title = format!("volume {source}");
    origin.volume_name = Some(source.to_owned());
    origin.volume_id = id;
    origin
}

pub(super) fn pinned(record: &StandbyRecord) -> Origin {
    origin(&record.source, Some(record.source_id.clone()))
}

fn requested(member: &MemberArg, existing: &[Placement]) -> anyhow::Result<Origin> {
    let name = &member.name;
    let Some(volume) = existing.iter().find(|volume| volume.name == *name) else {
        return Ok(origin(member.source.as_deref().unwrap_or(name.as_str()), None));
    };
    let Some(record) = &volume.standby else {
        bail!("volume {name} already exists and is not a standby; choose another name with NAME=SOURCE");
    };
    ensure!(
        member.source.as_ref().is_none_or(|source| *source == record.source),
        "volume {name} is a standby of {}, and cannot change its source; choose another name",
        record.source
    );
    Ok(pinned(record))
}

/// The volumes to create. It reads the repository only if there are any, so a standby can restart during an outage.
pub(super) async fn missing(
    args: &FollowArgs,
    settings: &Settings,
    existing: &[Placement],
    seeds: &[VolumeId],
) -> anyhow::Result<Vec<NewStandby>> {
    let origins = args.volumes.iter().map(|member| requested(member, existing));
    let mut origins = origins.collect::<anyhow::Result<Vec<Origin>>>()?;
    let is_complete = existing.len() == origins.len();
    let mut catalog = Catalog::default();
    if !is_complete {
        catalog.refresh(&Repository::open(settings).await?, &[String::new()]).await?;
    }
    for id in &args.source_ids {
        pin(&mut origins, &catalog, &id.to_string())?;
    }
    if is_complete {
        return Ok(Vec::new());
    }
    let backups = catalog.latest(&origins).map_err(|error| match error {
        Error::Ambiguous { .. } | Error::EmptySuccessor { .. } => anyhow!("{error}, with --source-id"),
        _ => anyhow!("there is nothing to follow: {error}"),
    })?;
    let mut new = Vec::new();
    for (member, backup) in args.volumes.iter().zip(backups) {
        if existing.iter().all(|volume| volume.name != member.name) {
            let source = backup.snapshot.clone();
            ensure!(
                seeds.iter().all(|seed| seed.to_string() != source.volume_id),
                "the backups of {} in this repository are those of the seed itself; to fail back, name the other site's repository",
                source.volume_name.escape_debug()
            );
            if let Some(earlier) = args.to.and_then(|to| earlier_volume(&catalog, &source, to.saturating_mul(1000))) {
                bail!(
                    "at that time, {} was another volume than it is now; add --source-id {earlier} to rewind that one",
                    source.volume_name.escape_debug()
                );
            }
            new.push(NewStandby::new(member.name.clone(), source.size, source.volume_name, source.volume_id));
        }
    }
    Ok(new)
}

/// The volume that had this one's name at `until_ms`, if only that has a backup from then.
fn earlier_volume(catalog: &Catalog, own: &SnapshotInfo, until_ms: u64) -> Option<VolumeId> {
    let named = catalog.backups().map(|backup| &backup.snapshot).filter(|it| it.volume_name == own.volume_name);
    let early = Vec::from_iter(named.filter(|snapshot| snapshot.taken_ms <= until_ms));
    let newest = early.iter().max_by_key(|snapshot| snapshot.taken_ms)?;
    early.iter().all(|snapshot| snapshot.volume_id != own.volume_id).then(|| newest.volume_id.parse().ok())?
}

/// Gives `id` to the origin under whose name that volume is backed up.
fn pin(origins: &mut [Origin], catalog: &Catalog, id: &str) -> anyhow::Result<()> {
    let fits = |origin: &Origin| match &origin.volume_id {
        Some(pinned) => pinned == id,
        None => catalog.backups().any(|backup| {
            backup.snapshot.volume_id == id && origin.volume_name.as_ref() == Some(&backup.snapshot.volume_name)
        }),
    };
    let Some(index) = origins.iter().position(fits) else {
        bail!("--source-id {id} matches no backup of these volumes, or the standby already follows another volume");
    };
    origins[index].volume_id = Some(id.to_owned());
    Ok(())
}
