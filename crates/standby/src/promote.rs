//! Turns a standby into ordinary volumes. It reads no repository and copies no data.
//!
//! ```text
//! record the step in every volume -> roll back to it -> delete the steps -> take the receipt -> clear the state
//! ```
//! A rollback is not fenced. Its snapshot is deleted before a target can write, so a late one finds nothing.

use ballast_api::control::StandbyView;
use ballast_api::standby::{PROMOTED_PREFIX, STANDBY_PREFIX};
use bytes::Bytes;

use crate::error::{Error, Result};
use crate::group::Group;
use crate::state::{Promotion, RECEIPTS, State, current};
use crate::status::read;
use crate::volume::{Volume, select, snapshots, views};

/// A finished promotion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Promoted {
    /// What the volumes show, in milliseconds since 1970 by the source's clock.
    pub instant_ms: u64,
    /// For each volume, whether it holds no data, so that it may be formatted.
    pub is_blank: Vec<bool>,
}

fn receipt(view: &StandbyView) -> Option<u64> {
    if !view.standby_state.is_empty() {
        return None;
    }
    snapshots(view, RECEIPTS).first()?.1.split_once('/')?.0.parse().ok()
}

fn choose(states: &[State], until_ms: Option<u64>) -> Result<Promotion> {
    if let Some(begun) = states.iter().find_map(|state| state.promotion) {
        return Ok(begun);
    }
    if let Some(until) = until_ms
        && !states.iter().any(|state| state.until_ms == until_ms && state.has_arrived)
    {
        return Err(Error::NotRewound(until));
    }
    current(states, until_ms).map(|step| Promotion { key: step.key, instant_ms: step.instant_ms }).ok_or(Error::Empty)
}

/// Makes the volumes show their newest whole state, and lets targets serve them. With `until_ms`, a follower must have
/// [reached](crate::Status::rewound_ms) that limit, and later states are discarded.
///
/// Stop the follower first, or this may have to be repeated. A repeated call keeps the first one's choice. If a volume
/// is lost, the rest of its group can be promoted without it.
pub async fn promote(volumes: &[Volume], until_ms: Option<u64>) -> Result<Promoted> {
    let (views, states) = read(volumes).await?;
    let unfinished = volumes.iter().cloned().zip(states).zip(&views).filter(|(_, view)| receipt(view).is_none());
    let (unfinished, states): (Vec<Volume>, Vec<State>) = unfinished.map(|(pair, _)| pair).unzip();
    if !unfinished.is_empty() {
        // A refusal must not fence the follower or a target.
        choose(&states, until_ms)?;
        Box::pin(finish(Group::take_over(unfinished).await?, until_ms)).await?;
    }
    promoted(volumes).await?.ok_or(Error::NotStandby(volumes[0].id))
}

async fn finish(mut group: Group, until_ms: Option<u64>) -> Result<()> {
    let promotion = choose(group.states(), until_ms)?;
    let steps = group.states().iter().map(|state| Some(state.step(promotion.key)?.snapshot));
    let steps = steps.collect::<Option<Vec<_>>>().ok_or(Error::Empty)?;
    group.update(|_, state| state.promotion = Some(promotion)).await?;
    let is_planned = group.states()[0].step(promotion.key).is_some_and(|step| step.is_final);
    for ((volume, state), snapshot) in group.volumes.iter().zip(group.states()).zip(steps) {
        if state.clean != Some(promotion.key) {
            volume.roll_back(snapshot).await?;
        }
    }
    group.update(|_, state| state.clean = Some(promotion.key)).await?;
    for (volume, writer) in group.volumes.iter().zip(&group.writers) {
        let view = volume.view().await?;
        let receipts = select(&view, RECEIPTS, |_, _| true);
        volume.delete(select(&view, STANDBY_PREFIX, |id, _| !receipts.contains(&id))).await?;
        if is_planned && snapshots(&view, PROMOTED_PREFIX).is_empty() {
            volume.take(PROMOTED_PREFIX.trim_end_matches('/')).await?;
        }
        if receipts.is_empty() {
            volume.take(&format!("{RECEIPTS}{}", promotion.instant_ms)).await?;
        }
        writer.save(Bytes::new()).await?;
    }
    Ok(())
}

/// The result of [`promote`], once that has finished for all volumes and until [`forget_promotion`].
pub async fn promoted(volumes: &[Volume]) -> Result<Option<Promoted>> {
    let views = views(volumes).await?;
    let is_blank = views.iter().map(|view| view.mapped_blocks == 0).collect();
    let instants = views.iter().map(receipt).collect::<Option<Vec<u64>>>();
    Ok(instants.map(|instants| Promoted { instant_ms: instants[0], is_blank }))
}

/// Deletes the snapshot that records a promotion. Call it once the result is stored elsewhere. It leaves a standby alone.
pub async fn forget_promotion(volumes: &[Volume]) -> Result<()> {
    for (volume, view) in volumes.iter().zip(views(volumes).await?) {
        if receipt(&view).is_some() {
            volume.delete(select(&view, STANDBY_PREFIX, |_, _| true)).await?;
        }
    }
    Ok(())
}
