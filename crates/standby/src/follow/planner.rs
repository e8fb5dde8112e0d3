//! Chooses the next route. It never leads to an older state, or to another volume's.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use ballast_backup::{BackupInfo, BackupName, Position, Repository};
use tokio::time::Instant;

use super::doubt::doubt;
use super::route::{Route, Start};
use crate::ancestry::drop_misdated;
use crate::catalog::{Catalog, Origin};
use crate::error::{Cause, Error, Problem, Result};
use crate::state::{Key, State, Step, current};
use crate::time::is_in_future;

/// Times in polls, so that a test can shorten them together.
const LIST_EVERY: u32 = 10;
const LIST_IDLE_EVERY: u32 = 120;
/// An idle source writes a segment in less than this.
const IDLE_SEGMENT_WITHIN: u32 = 360;
const RETRY_DAMAGE_AFTER: u32 = 300;
/// For this long after a journal's last segment, a scheduled backup does not make the standby leave it.
const PREFER_JOURNAL_FOR: u32 = 30;
const SEGMENTS_PER_STEP: usize = 64;
/// The most segments that are read to get from a checkpoint past the current step.
const MAX_SEGMENTS: usize = 4096;

pub(super) struct Planner {
    origins: Vec<Origin>,
    poll: Duration,
    until_ms: Option<u64>,
    pub(super) catalog: Catalog,
    listed: Option<Instant>,
    last_segment: Option<Instant>,
    /// Nothing has changed for a while, so the source writes segments only rarely.
    is_idle: bool,
    damaged: HashMap<Start, (Instant, Problem)>,
    /// Since damage in a journal, segments are applied singly, so that all before it count.
    singly_since: Option<Instant>,
    /// A step that is dated in the future, and the backups that existed beside it.
    misdated: Option<(Key, HashSet<BackupName>)>,
    /// The route that is being planned or applied.
    attempt: Option<Start>,
    pub(super) earliest_ms: Option<u64>,
    /// The newest checkpoints that the standby had passed at the last listing. The caller takes them.
    pub(super) passed: Option<Vec<BackupInfo>>,
    /// What the last listing showed to be wrong.
    warning: Option<Problem>,
}

impl Planner {
    pub(super) fn new(origins: Vec<Origin>, poll: Duration, until_ms: Option<u64>) -> Self {
        Self {
            origins,
            poll,
            until_ms,
            catalog: Catalog::default(),
            listed: None,
            last_segment: None,
            is_idle: false,
            damaged: HashMap::new(),
            singly_since: None,
            misdated: None,
            attempt: None,
            earliest_ms: None,
            passed: None,
            warning: None,
        }
    }

    pub(super) fn failed(&mut self, error: &Error) {
        if let (Some(start), Cause::Damaged) = (self.attempt.take(), error.cause()) {
            match start {
                Start::Journal(_) if self.singly_since.is_none() => self.singly_since = Some(Instant::now()),
                _ => _ = self.damaged.insert(start, (Instant::now(), error.into())),
            }
        }
        if matches!(error, Error::Repository(ballast_backup::Error::NameTaken(_))) {
            self.catalog = Catalog::default();
        }
        self.list_again();
    }

    pub(super) fn list_again(&mut self) {
        self.listed = None;
    }

    /// Whether the journal has advanced within this many polls, or as recently as that of an idle source does.
    fn has_advanced_within(&self, polls: u32) -> bool {
        let polls = if self.is_idle { IDLE_SEGMENT_WITHIN } else { polls };
        self.last_segment.is_some_and(|at| at.elapsed() < self.poll * polls)
    }

    /// The next route, or else what keeps the standby from a newer state.
    pub(super) async fn next(&mut self, repository: &Repository, states: &[State], is_idle: bool) -> Result<Plan> {
        self.is_idle = is_idle;
        let (poll, list_every) = (self.poll, if is_idle { LIST_IDLE_EVERY } else { LIST_EVERY });
        self.damaged.retain(|_, (since, _)| since.elapsed() < poll * RETRY_DAMAGE_AFTER);
        self.singly_since.take_if(|since| since.elapsed() >= poll * RETRY_DAMAGE_AFTER);
        let origins = pinned(&self.origins, states);
        let (step, mut obstacle) = (current(states, self.until_ms), None);
        let is_due = self.listed.is_none_or(|at| at.elapsed() >= poll * list_every);
        if is_due {
            list(&mut self.catalog, repository, &origins, states).await?;
            self.listed = Some(Instant::now());
            let sets = self.catalog.sets(&origins).unwrap_or_default();
            let own = step.and_then(|step| step.position);
            let is_passed =
                |set: &&Vec<&BackupInfo>| own.zip(set[0].journal()).is_some_and(|(own, at)| own.includes(at));
            self.passed = sets.iter().rfind(is_passed).map(|set| set.iter().copied().cloned().collect());
            let first_ms = sets.iter().find(|set| set[0].journal().is_some()).map(|set| set[0].snapshot.taken_ms);
            // A standby stays a continuous one, with that limit on its lag, although its checkpoints have expired.
            self.earliest_ms = first_ms.or(own.and(step).map(|step| step.instant_ms));
        }
        if let Some(Step { position: Some(position), instant_ms, .. }) = step {
            let sources = origins.iter().map(|origin| origin.volume_id.clone().unwrap_or_default()).collect();
            let mut route = Route::from_step(*position, *instant_ms, sources);
            if self.may_try(&route, &mut obstacle) {
                route.extend(repository, self.at_most(SEGMENTS_PER_STEP), 0, self.until_ms).await?;
                if route.has_increments() && (self.until_ms.is_none() || route.instant_ms >= *instant_ms) {
                    if route.latest_ms > route.instant_ms {
                        list(&mut self.catalog, repository, &origins, states).await?;
                        route.misdated = self.misdated_beside(&route, &origins);
                    }
                    self.last_segment = Some(Instant::now());
                    self.warning = None;
                    return Ok(self.go(route));
                }
            }
        }
        if is_due {
            if let Some(route) = self.via_backups(repository, &origins, states, &mut obstacle).await? {
                self.listed = None;
                return Ok(self.go(route));
            }
            self.warning = obstacle.or_else(|| self.warn(&origins, step).as_ref().map(Problem::from));
            if self.warning.is_none() {
                self.warning = self.source_problem(repository, step.and_then(|step| step.position)).await?;
            }
        }
        Ok(Plan::Wait(self.warning.clone()))
    }

    /// The snapshots of the ordinary backups that are dated in the time that the source's clock has gone back over.
    fn misdated_beside(&self, route: &Route, origins: &[Origin]) -> Vec<String> {
        let dates = route.instant_ms + 1..=route.latest_ms;
        let backups = origins.iter().flat_map(|origin| self.catalog.named(origin));
        let misdated = backups.filter(|backup| backup.journal().is_none() && dates.contains(&backup.snapshot.taken_ms));
        misdated.map(|backup| backup.snapshot.snapshot_id.clone()).collect()
    }

    /// What the shipper has left at the end of a journal that has stalled.
    async fn source_problem(&self, repository: &Repository, position: Option<Position>) -> Result<Option<Problem>> {
        let has_stalled = !self.has_advanced_within(LIST_EVERY);
        let Some(position) = position.filter(|_| has_stalled && self.until_ms.is_none()) else { return Ok(None) };
        let message = repository.obstacle(position).await?.map(|text| text.replace(char::is_control, " "));
        Ok(message.map(|message| Problem::from(&Error::SourceFailing(message))))
    }

    fn at_most(&self, segments: usize) -> usize {
        if self.singly_since.is_some() { 1 } else { segments }
    }

    fn go(&mut self, route: Route) -> Plan {
        // A rewind may end only after a look at the backups.
        if self.until_ms.is_some() {
            self.listed = None;
        }
        Plan::Apply(route)
    }

    fn may_try(&mut self, route: &Route, obstacle: &mut Option<Problem>) -> bool {
        if let Some((_, problem)) = self.damaged.get(&route.start) {
            obstacle.get_or_insert_with(|| problem.clone());
            return false;
        }
        self.attempt = Some(route.start.clone());
        true
    }

    async fn via_backups(
        &mut self,
        repository: &Repository,
        origins: &[Origin],
        states: &[State],
        obstacle: &mut Option<Problem>,
    ) -> Result<Option<Route>> {
        let step = current(states, self.until_ms);
        let position = step.and_then(|step| step.position);
        let mut reached = step.map(|step| step.instant_ms);
        let mut sets = self.catalog.sets(origins)?;
        // A rewind asks for a date, so only there does a date overrule the order of the journals.
        if self.until_ms.is_none() {
            drop_misdated(&mut sets);
        }
        let ended = position.filter(|_| self.until_ms.is_none());
        let mut routes: Vec<Route> = sets.iter().map(|set| Route::to_backups(set)).collect();
        routes.retain(|route| self.until_ms.is_none_or(|until| route.instant_ms <= until));
        routes.retain(|route| {
            !route.position.zip(ended).is_some_and(|(other, own)| self.catalog.is_ancestor(other, own))
        });
        // A journal is followed whatever its dates. Either site's clock may be the wrong one, so only a backup that
        // appears later can replace such a step.
        if let Some(step) = step.filter(|step| is_in_future(step.instant_ms)) {
            self.misdated.take_if(|(key, _)| *key != step.key);
            let names = || (step.key, self.catalog.backups().map(|backup| backup.name.clone()).collect());
            let (_, known) = self.misdated.get_or_insert_with(names);
            routes.retain(|route| route.succeeds(ended) || route.backup().is_some_and(|it| !known.contains(&it.name)));
            reached = Some(states[0].applied_ms);
            obstacle.get_or_insert_with(|| Problem::from(&Error::Clock(step.instant_ms)));
        }
        let is_passed = |route: &Route| position.zip(route.position).is_some_and(|(own, other)| own.includes(other));
        let prefers_journal = self.until_ms.is_none() && self.has_advanced_within(PREFER_JOURNAL_FOR);
        let is_newer = |route: &Route| route.succeeds(ended) || (Some(route.instant_ms) > reached && !is_passed(route));
        let (mut newer, mut older): (Vec<Route>, Vec<Route>) = routes.into_iter().partition(is_newer);
        // An interrupted download comes first, or newer backups could keep it from ever finishing.
        let downloading = states.iter().find_map(|state| Some(state.download.as_ref()?.instant_ms));
        let is_resumed = |route: &Route| route.backup().map(|backup| backup.snapshot.taken_ms) == downloading;
        if step.is_some() {
            newer.sort_by_key(|route| (is_resumed(route), route.position.is_some()));
        } else {
            // A promotion may be waiting for the first step, so that must reach the newest state.
            newer.sort_by_key(is_resumed);
            if let Some((start, mut route)) =
                newer.iter().rev().find_map(|route| Some((route.position?, route.clone())))
            {
                route.start = Start::Journal(start);
                if self.may_try(&route, obstacle) {
                    route.extend(repository, self.at_most(MAX_SEGMENTS), u64::MAX, self.until_ms).await?;
                    newer.push(route);
                }
            }
            newer.sort_by_key(|route| (is_resumed(route), route.instant_ms));
        }
        while let Some(route) = newer.pop() {
            if (route.position.is_some() || !prefers_journal) && self.may_try(&route, obstacle) {
                return Ok(Some(route));
            }
        }
        // The journal of an older checkpoint may lead past the current step.
        older.retain(|route| route.position.is_some());
        let (Some(mut route), Some(reached)) = (older.pop(), reached) else { return Ok(None) };
        let Some(start) = route.position else { return Ok(None) };
        route.start = Start::Journal(start);
        if self.until_ms == Some(reached) || !self.may_try(&route, obstacle) {
            return Ok(None);
        }
        let Some(last) = repository.last_segment(start).await? else { return Ok(None) };
        // A date in the future does not show that the journal is newer than the current step.
        if last.taken_ms <= reached || is_in_future(last.taken_ms) {
            return Ok(None);
        }
        if let Some(own) = position.filter(|own| own.includes(start)) {
            if !own.includes(last.position) && repository.segment(own.next()).await?.is_none() {
                let missing = ballast_backup::Error::Missing { object: format!("journal/{}", own.next()) };
                *obstacle = Some(Problem::from(&missing.into()));
            }
            return Ok(None);
        }
        route.extend(repository, MAX_SEGMENTS, reached, self.until_ms).await?;
        Ok((route.instant_ms > reached).then_some(route))
    }

    fn warn(&self, origins: &[Origin], step: Option<&Step>) -> Option<Error> {
        let Some(step) = step else { return self.until_ms.map(Error::TooEarly) };
        let regrouped = || self.until_ms.is_none().then(|| self.regrouped(origins, step)).flatten();
        doubt(&self.catalog, origins, step, self.until_ms).or_else(regrouped)
    }

    /// Call it when no route exists. A member's newer journal then lacks some of the others.
    fn regrouped(&self, origins: &[Origin], step: &Step) -> Option<Error> {
        let own = step.position.filter(|_| origins.len() > 1)?;
        let has_left = |origin: &&Origin| {
            let newest = self.catalog.latest(std::slice::from_ref(origin)).map(|set| Route::to_backups(&set));
            newest.is_ok_and(|route| {
                let is_other_journal = route.position.is_some_and(|other| other.suffix() != own.suffix());
                is_other_journal && (route.succeeds(Some(own)) || route.instant_ms > step.instant_ms)
            })
        };
        origins.iter().find(has_left).map(|origin| Error::Regrouped(origin.title.clone()))
    }
}

/// Refreshes the catalog, without the backups that are known to be misdated.
pub(super) async fn list(
    catalog: &mut Catalog,
    repository: &Repository,
    origins: &[Origin],
    states: &[State],
) -> Result<()> {
    catalog.refresh(repository, &Vec::from_iter(origins.iter().map(|origin| origin.prefix.clone()))).await?;
    states.iter().for_each(|state| catalog.ignore(&state.misdated));
    Ok(())
}

/// The origins, each with the volume that its standby has taken.
pub(super) fn pinned(origins: &[Origin], states: &[State]) -> Vec<Origin> {
    let mut origins = origins.to_vec();
    for (origin, state) in origins.iter_mut().zip(states) {
        origin.volume_id = state.source.clone().or(origin.volume_id.take());
    }
    origins
}

pub(super) enum Plan {
    Apply(Route),
    Wait(Option<Problem>),
}
