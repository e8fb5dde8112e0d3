//! Compares a standby with its repository, whatever its follower says.

use ballast_backup::volume::BLOCK;
use ballast_backup::{BackupName, Position, Repository, Segment, Settings, Track};

use super::doubt::{doubt, may_be_newer};
use super::planner::{list, pinned};
use super::route::Route;
use crate::catalog::{Catalog, Origin};
use crate::error::{Error, Result};
use crate::state::current;
use crate::status::read;
use crate::time::with_store_timeout;
use crate::volume::Volume;

/// A longer journal counts as changed, without being read to its end.
const MAX_SEGMENTS: usize = 64;

/// The instant of a state in the repository that is newer than the standby's and may have other data. It fails if
/// a backup that the standby cannot follow may be such a state.
pub async fn newer_state(settings: &Settings, volumes: &[Volume], origins: &[Origin]) -> Result<Option<u64>> {
    let (repository, (views, states)) = (Repository::open(&with_store_timeout(settings)).await?, read(volumes).await?);
    let Some(step) = current(&states, None) else { return Ok(None) };
    let origins = pinned(origins, &states);
    let changes = |track: &Track| {
        let own = origins.iter().zip(&views).find(|(origin, _)| origin.volume_id.as_ref() == Some(&track.volume_id));
        own.is_some_and(|(_, view)| track.increments.iter().any(|it| !it.is_empty() || it.size > view.blocks * BLOCK))
    };
    let (mut position, mut instant_ms, mut has_changed) = (step.position, step.instant_ms, false);
    let mut damage = None;
    for count in 1..=MAX_SEGMENTS {
        let Some(own) = position else { break };
        let segment = match next_segment(&repository, own).await {
            Ok(Some(segment)) => segment,
            Ok(None) => break,
            Err(error) if error.is_damage() => {
                damage = Some(error.into());
                break;
            }
            Err(error) => return Err(error.into()),
        };
        has_changed |= count == MAX_SEGMENTS || segment.volumes.iter().any(changes);
        let segment =
            if count == MAX_SEGMENTS { repository.last_segment(own).await?.unwrap_or(segment) } else { segment };
        (position, instant_ms) = (Some(segment.position), segment.taken_ms);
    }
    let mut catalog = Catalog::default();
    list(&mut catalog, &repository, &origins, &states).await?;
    // The wrong repository has nothing newer either.
    if let Some(first) = origins.first().filter(|_| !has_changed && catalog.damaged().is_empty())
        && origins.iter().all(|origin| catalog.named(origin).is_empty())
    {
        return Err(damage.unwrap_or_else(|| Error::NoBackup(first.title.clone())));
    }
    // Each volume on its own, because the source's group may have changed.
    let latest = origins.chunks(1).filter_map(|origin| Some(Route::to_backups(&catalog.latest(origin).ok()?)));
    let is_newer = |route: &Route| {
        let is_passed = position.zip(route.position).is_some_and(|(own, other)| own.includes(other));
        route.succeeds(position) || (route.instant_ms > instant_ms && !is_passed)
    };
    let mut newer_ms = None;
    for route in Vec::from_iter(latest.filter(is_newer)) {
        // A checkpoint is only the start of what its journal has.
        let last = match route.position {
            Some(start) => repository.last_segment(start).await?,
            None => None,
        };
        newer_ms = newer_ms.max(Some(last.map_or(route.instant_ms, |segment| segment.taken_ms)));
    }
    // An intact backup does not make up for the segments that are later still.
    if let Some(own) = position.filter(|_| damage.is_some() && newer_ms.is_some()) {
        newer_ms = newer_ms.max(repository.last_segment(own).await.ok().flatten().map(|last| last.taken_ms));
    }
    newer_ms = newer_ms.or(has_changed.then_some(instant_ms));
    // An ordinary backup has no position, but the journal of an earlier checkpoint may lead past it.
    let sets = catalog.sets(&origins).unwrap_or_default();
    if let Some(start) = sets.iter().rev().find_map(|set| set[0].journal()).filter(|_| position.is_none()) {
        let last_ms = repository.last_segment(start).await?.map(|segment| segment.taken_ms);
        newer_ms = newer_ms.max(last_ms.filter(|last_ms| *last_ms > instant_ms));
    }
    if damage.is_none() {
        damage = damaged_backup(&repository, &catalog, &origins, position, instant_ms).await?;
    }
    if damage.is_none() {
        damage = lost_checkpoint(&repository, &origins, position, instant_ms).await?;
    }
    match damage.or_else(|| doubt(&catalog, &origins, step, None)) {
        Some(error) if newer_ms.is_none() => Err(error),
        _ => Ok(newer_ms),
    }
}

/// A damaged backup that may come after the end of the journal, or after a step without one. A name that a user has
/// chosen tells neither the volume nor the date, so only the repository's inventory can rule it out.
async fn damaged_backup(
    repository: &Repository,
    catalog: &Catalog,
    origins: &[Origin],
    end: Option<Position>,
    end_ms: u64,
) -> Result<Option<Error>> {
    for origin in origins {
        let Some(id) = origin.volume_id.as_ref().filter(|_| !catalog.damaged().is_empty()) else { continue };
        let (known, later) = (repository.known_backups(id).await?, catalog.damaged_between(origin, end_ms, None));
        let may_be_later = |name: &&BackupName| {
            let is_chosen = !origin.has_default_name(name) && !catalog.is_default_name(name);
            match (known.iter().find(|it| it.name == **name), end) {
                (Some(backup), _) if backup.snapshot_id.is_none() => false,
                (_, None) => is_chosen,
                (_, Some(end)) if name.as_str().ends_with(&end.suffix()) => false,
                (Some(backup), Some(_)) => backup.taken_ms > end_ms,
                (None, Some(_)) => is_chosen || later.contains(name),
            }
        };
        if let Some(name) = catalog.damaged().iter().find(may_be_later) {
            return Ok(Some(may_be_newer(name)));
        }
    }
    Ok(None)
}

/// The missing checkpoint of another journal that has a later state of one of the volumes.
async fn lost_checkpoint(
    repository: &Repository,
    origins: &[Origin],
    end: Option<Position>,
    end_ms: u64,
) -> Result<Option<Error>> {
    let is_own = |track: &Track| origins.iter().any(|origin| origin.volume_id.as_ref() == Some(&track.volume_id));
    let is_later = |last: &Segment| {
        let is_followed = end.is_some_and(|end| end.suffix() == last.position.suffix());
        !is_followed && last.taken_ms > end_ms && last.volumes.iter().any(is_own)
    };
    let last = repository.stranded_segments().await?.into_iter().find(is_later);
    Ok(last
        .map(|last| ballast_backup::Error::Missing { object: format!("backups/*{}", last.position.suffix()) }.into()))
}

/// `None` at the end of the journal. A gap before its end is damage.
async fn next_segment(repository: &Repository, own: Position) -> Result<Option<Segment>, ballast_backup::Error> {
    if let Some(segment) = repository.segment(own.next()).await? {
        return Ok(Some(segment));
    }
    if repository.last_segment(own).await?.is_none_or(|last| own.includes(last.position)) {
        return Ok(None);
    }
    // The source may have appended it just now.
    let missing = || ballast_backup::Error::Missing { object: format!("journal/{}", own.next()) };
    repository.segment(own.next()).await?.ok_or_else(missing).map(Some)
}
