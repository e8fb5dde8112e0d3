//! Compares a standby with its repository, without a follower.

use ballast_backup::{Repository, Settings};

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

/// The instant of a state in the repository that is newer than the standby's and may have other data.
pub async fn newer_state(settings: &Settings, volumes: &[Volume], origins: &[Origin]) -> Result<Option<u64>> {
    let (repository, (_, states)) = (Repository::open(&with_store_timeout(settings)).await?, read(volumes).await?);
    let Some(step) = current(&states, None) else { return Ok(None) };
    let (mut position, mut instant_ms, mut has_changed) = (step.position, step.instant_ms, false);
    for count in 1..=MAX_SEGMENTS {
        let Some(own) = position else { break };
        let Some(segment) = repository.segment(own.next()).await? else { break };
        has_changed |= count == MAX_SEGMENTS;
        has_changed |= segment.volumes.iter().flat_map(|track| &track.increments).any(|it| !it.is_empty());
        (position, instant_ms) = (Some(segment.position), segment.taken_ms);
    }
    let (origins, mut catalog) = (pinned(origins, &states), Catalog::default());
    catalog.refresh(&repository, &Vec::from_iter(origins.iter().map(|origin| origin.prefix.clone()))).await?;
    let latest = catalog.latest(&origins).ok().map(|set| Route::to_backups(&set));
    let is_newer = |route: &Route| {
        let is_passed = position.zip(route.position).is_some_and(|(own, other)| own.includes(other));
        route.succeeds(position) || (route.instant_ms > instant_ms && !is_passed)
    };
    Ok(latest.filter(is_newer).map(|route| route.instant_ms).or(has_changed.then_some(instant_ms)))
}
