//! What one step applies: optionally a set of backups, and then part of a journal.

use ballast_backup::{BackupInfo, Increment, Position, Repository, Segment};

use crate::ancestry::Ancestry;
use crate::error::Result;

/// One volume's part of a route.
#[derive(Clone, Default)]
pub(super) struct Leg {
    /// The UUID of its source.
    pub(super) source: String,
    /// Without one, the route starts at the current step.
    pub(super) backup: Option<BackupInfo>,
    pub(super) increments: Vec<Increment>,
    /// See [`crate::state::Step::backed_up`].
    pub(super) backed_up: Option<String>,
}

impl Leg {
    pub(super) fn size(&self) -> u64 {
        let sizes = self.increments.iter().map(|increment| increment.size);
        sizes.chain(self.backup.as_ref().map(|backup| backup.snapshot.size)).max().unwrap_or(0)
    }
}

/// What a route reads, as the key under which damage is remembered.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Start {
    Backup(String),
    Journal(Position),
}

#[derive(Clone)]
pub(super) struct Route {
    pub(super) start: Start,
    pub(super) legs: Vec<Leg>,
    pub(super) instant_ms: u64,
    /// The latest date on the way. It is after `instant_ms` only if the source's clock went back.
    pub(super) latest_ms: u64,
    /// See [`crate::state::State::misdated`].
    pub(super) misdated: Vec<String>,
    /// The last whole segment.
    pub(super) position: Option<Position>,
    /// It ends inside the next segment, so the journal cannot continue it.
    pub(super) is_cut: bool,
    /// The journal had no further segment.
    pub(super) is_at_end: bool,
    /// See [`Segment::is_final`].
    pub(super) is_final: bool,
}

impl Route {
    pub(super) fn to_backups(set: &[&BackupInfo]) -> Self {
        let leg = |backup: &&BackupInfo| Leg {
            source: backup.snapshot.volume_id.clone(),
            backup: Some((*backup).clone()),
            increments: Vec::new(),
            backed_up: Some(backup.snapshot.snapshot_id.clone()),
        };
        Self {
            start: Start::Backup(set[0].name.to_string()),
            legs: set.iter().map(leg).collect(),
            instant_ms: set[0].snapshot.taken_ms,
            latest_ms: set[0].snapshot.taken_ms,
            misdated: Vec::new(),
            position: set[0].journal(),
            is_cut: false,
            is_at_end: false,
            is_final: false,
        }
    }

    pub(super) fn from_step(position: Position, instant_ms: u64, sources: Vec<String>) -> Self {
        let legs = sources.into_iter().map(|source| Leg { source, ..Leg::default() }).collect();
        Self {
            start: Start::Journal(position),
            legs,
            instant_ms,
            latest_ms: instant_ms,
            misdated: Vec::new(),
            position: Some(position),
            is_cut: false,
            is_at_end: false,
            is_final: false,
        }
    }

    /// The first volume's backup. The others have the same instant and journal.
    pub(super) fn backup(&self) -> Option<&BackupInfo> {
        self.legs[0].backup.as_ref()
    }

    /// Whether its journal has replaced that of `position`.
    pub(super) fn succeeds(&self, position: Option<Position>) -> bool {
        self.backup().zip(position).is_some_and(|(backup, position)| Ancestry::of(backup).has(position))
    }

    pub(super) fn has_increments(&self) -> bool {
        self.legs.iter().any(|leg| !leg.increments.is_empty())
    }

    pub(super) fn has_changes(&self) -> bool {
        self.backup().is_some() || self.legs.iter().flat_map(|leg| &leg.increments).any(|it| !it.is_empty())
    }

    /// Adds up to `limit` segments. It ends at the first checkpoint after `newer_than`, which so becomes an anchor.
    pub(super) async fn extend(
        &mut self,
        repository: &Repository,
        limit: usize,
        newer_than: u64,
        until_ms: Option<u64>,
    ) -> Result<()> {
        for _ in 0..limit {
            let Some(position) = self.position else { break };
            let segment = match repository.segment(position.next()).await {
                Ok(Some(segment)) => segment,
                Err(error) if !self.has_increments() || !error.is_damage() => return Err(error.into()),
                Err(_) => break,
                Ok(None) => {
                    self.is_at_end = true;
                    break;
                }
            };
            if !self.add(&segment, until_ms)? || (segment.checkpoint && segment.taken_ms > newer_than) {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether all of the segment was added.
    fn add(&mut self, segment: &Segment, until_ms: Option<u64>) -> Result<bool> {
        let tracks = self.legs.iter().map(|leg| segment.volumes.iter().find(|track| track.volume_id == leg.source));
        let tracks = tracks.collect::<Option<Vec<_>>>().ok_or_else(|| ballast_backup::Error::Corrupt {
            object: format!("journal/{}", segment.position),
            reason: String::from("it lacks a volume of its checkpoint"),
        })?;
        let Some(until) = until_ms.filter(|until| *until < segment.taken_ms) else {
            for (leg, track) in self.legs.iter_mut().zip(tracks) {
                leg.increments.extend(&track.increments);
                leg.backed_up = segment.checkpoint.then(|| track.snapshot_id.clone());
            }
            self.instant_ms = segment.taken_ms;
            self.latest_ms = self.latest_ms.max(segment.taken_ms);
            self.position = Some(segment.position);
            self.is_final = segment.is_final;
            return Ok(true);
        };
        // The seconds of different volumes do not show one instant, so a group ends between segments.
        if let ([leg], [track]) = (&mut self.legs[..], &tracks[..]) {
            let shown = track.increments.iter().enumerate().filter_map(|(at, increment)| {
                let (first, last) = increment.seconds?;
                (first * 1000 <= until).then_some((until.min(last * 1000), at))
            });
            if let Some((instant_ms, at)) = shown.max().filter(|(instant_ms, _)| *instant_ms > self.instant_ms) {
                leg.increments.extend(&track.increments[..=at]);
                leg.backed_up = None;
                self.instant_ms = instant_ms;
                self.is_cut = true;
                self.is_final = false;
            }
        }
        Ok(false)
    }
}
