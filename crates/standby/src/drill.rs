//! Keeps a step while it is cloned.
//!
//! Only the follower may write the saved state, so a *hold* is a snapshot whose name has the step's key. The
//! follower commits a step before it looks for holds. A hold is therefore valid if its step is still the
//! current one afterwards.

use ballast_api::SnapshotId;

use crate::error::{Error, Result};
use crate::state::{HOLDS, State, Step, current};
use crate::status::read;
use crate::volume::{Volume, select, views};

const ATTEMPTS: u32 = 10;

/// Snapshots of a standby that show one instant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Held {
    /// In milliseconds since 1970, by the source's clock.
    pub instant_ms: u64,
    /// One for each volume.
    pub snapshots: Vec<SnapshotId>,
}

fn shown(states: &[State]) -> Result<&Step> {
    match states[0].until_ms {
        Some(until) if !states[0].has_arrived => Err(Error::NotRewound(until)),
        until => current(states, until).ok_or(Error::Empty),
    }
}

/// Keeps the standby's current state until [`release`], the next hold or the promotion. The follower goes on.
pub async fn hold(volumes: &[Volume]) -> Result<Held> {
    for _ in 0..ATTEMPTS {
        release(volumes).await?;
        let key = shown(&read(volumes).await?.1)?.key;
        volumes[0].take(&format!("{HOLDS}{key}")).await?;
        let (_, states) = read(volumes).await?;
        let step = shown(&states)?;
        if step.key == key {
            let snapshots = states.iter().filter_map(|state| Some(state.step(key)?.snapshot)).collect();
            return Ok(Held { instant_ms: step.instant_ms, snapshots });
        }
    }
    release(volumes).await?;
    Err(Error::Busy)
}

/// Ends any hold. Clones keep their data.
pub async fn release(volumes: &[Volume]) -> Result<()> {
    for (volume, view) in volumes.iter().zip(views(volumes).await?) {
        volume.delete(select(&view, HOLDS, |_, _| true)).await?;
    }
    Ok(())
}
