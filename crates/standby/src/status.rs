//! Reads a standby's state without disturbing its follower.

use ballast_api::VolumeId;
use ballast_api::control::StandbyView;
use ballast_backup::Traffic;
use ballast_backup::volume::BLOCK;

use crate::error::{Error, Problem, Result};
use crate::state::{State, current};
use crate::volume::{Volume, views};

/// What a standby holds. It is empty before the follower's first start, and after the promotion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The volumes that the follower was started with.
    pub group: Vec<VolumeId>,
    /// The newest whole state, in milliseconds since 1970 by the source's clock.
    pub newest_ms: Option<u64>,
    /// The limit that the follower was last started with.
    pub until_ms: Option<u64>,
    /// Once the follower has come as close to that as it can: the instant that it has reached.
    pub rewound_ms: Option<u64>,
    /// The start of the continuous history in the repository. `None` for scheduled backups.
    pub earliest_ms: Option<u64>,
    /// The progress of a download of whole backups.
    pub percent: Option<u8>,
    /// For each volume, the size to which the caller must expand it, if any.
    pub needed_bytes: Vec<Option<u64>>,
    /// Why the follower did not advance in its last attempt, or else that blocks are lost.
    pub problem: Option<Problem>,
    /// The blocks of all volumes that no replica can read.
    pub lost_blocks: u64,
    /// The newest state has every write, because the source stopped or switched over while no host used it.
    pub is_final: bool,
    /// The follower's, since its start.
    pub traffic: Traffic,
}

pub(crate) fn states(volumes: &[Volume], views: &[StandbyView]) -> Result<Vec<State>> {
    let decode = |(volume, view): (&Volume, &StandbyView)| State::decode(volume.id, &view.standby_state);
    volumes.iter().zip(views).map(|pair| decode(pair).map(Option::unwrap_or_default)).collect()
}

/// The volumes are not read at one instant, so a step in between can make them seem to have none in common.
pub(crate) async fn read(volumes: &[Volume]) -> Result<(Vec<StandbyView>, Vec<State>)> {
    let mut attempts = 3;
    loop {
        let views = views(volumes).await?;
        let states = states(volumes, &views)?;
        attempts -= 1;
        if attempts == 0 || current(&states, None).is_some() || states.iter().any(|state| state.steps.is_empty()) {
            return Ok((views, states));
        }
    }
}

/// Asks the volumes' leaders, and waits about 15 s for each to be elected.
pub async fn status(volumes: &[Volume]) -> Result<Status> {
    let (views, states) = read(volumes).await?;
    let first = &states[0];
    let percents = states.iter().filter_map(|state| Some(usize::from(state.download.as_ref()?.percent)));
    let needed = |(state, view): (&State, &StandbyView)| {
        (state.needed_bytes > view.blocks * BLOCK).then_some(state.needed_bytes)
    };
    let rewound = if first.has_arrived { current(&states, first.until_ms) } else { None };
    let damaged = volumes.iter().zip(&views).find(|(_, view)| view.lost_blocks > 0);
    let lost = damaged.map(|(volume, view)| Error::LostBlocks { volume: volume.id, blocks: view.lost_blocks });
    Ok(Status {
        group: first.group.clone(),
        newest_ms: current(&states, None).map(|step| step.instant_ms),
        until_ms: first.until_ms,
        rewound_ms: rewound.map(|step| step.instant_ms),
        earliest_ms: first.earliest_ms,
        percent: percents.reduce(usize::saturating_add).map(|sum| (sum / states.len()) as u8),
        needed_bytes: states.iter().zip(&views).map(needed).collect(),
        problem: first.problem.clone().or(lost.as_ref().map(Problem::from)),
        lost_blocks: views.iter().map(|view| view.lost_blocks).sum(),
        is_final: current(&states, None).is_some_and(|step| step.is_final),
        traffic: first.traffic,
    })
}
