//! Compares a standby with its repository, without a follower.

use ballast_backup::volume::BLOCK;
use ballast_backup::{Repository, Settings, Track};

use super::doubt::doubt;
use super::planner::pinned;
use super::route::Route;
use crate::catalog::{Catalog, Origin};
use crate::error::Result;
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
    for count in 1..=MAX_SEGMENTS {
        let Some(own) = position else { break };
        let Some(segment) = repository.segment(own.next()).await? else { break };
        has_changed |= count == MAX_SEGMENTS || segment.volumes.iter().any(changes);
        (position, instant_ms) = (Some(segment.position), segment.taken_ms);
    }
    let mut catalog = Catalog::default();
    catalog.refresh(&repository, &Vec::from_iter(origins.iter().map(|origin| origin.prefix.clone()))).await?;
    // Each volume on its own, because the source's group may have changed.
    let latest = origins.chunks(1).filter_map(|origin| Some(Route::to_backups(&catalog.latest(origin).ok()?)));
    let is_newer = |route: &Route| {
        let is_passed = position.zip(route.position).is_some_and(|(own, other)| own.includes(other));
        route.succeeds(position) || (route.instant_ms > instant_ms && !is_passed)
    };
    let newer_ms = latest.filter(is_newer).map(|route| route.instant_ms).max().or(has_changed.then_some(instant_ms));
    match doubt(&catalog, &origins, step, None) {
        Some(error) if newer_ms.is_none() => Err(error),
        _ => Ok(newer_ms),
    }
}
