//! The follower: keeps a group of volumes equal to the newest state of their sources in a repository.

mod behind;
mod doubt;
mod planner;
mod route;
mod step;
mod wake;

use std::convert::Infallible;
use std::time::Duration;

use ballast_api::VolumeId;
use ballast_backup::internal::Hold;
use ballast_backup::{Repository, Settings};
use tokio::time::{Instant, sleep};

pub use self::behind::newer_state;
use self::planner::{Plan, Planner};
use self::route::Route;
pub use self::wake::catch_up;
use crate::catalog::Origin;
use crate::error::{Cause, Error, Problem, Result};
use crate::group::{Group, is_blank};
use crate::state::{PassedRuns, State, current};
use crate::status::states;
use crate::time::{backoff, with_store_timeout};
use crate::volume::{Volume, views};

/// Times in polls. After the first without a change, the follower looks at the repository only once in the second.
const IDLE_AFTER: u32 = 300;
const IDLE_POLL: u32 = 60;

/// How to follow.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FollowOptions {
    /// Goes to the newest state at or before this instant, in milliseconds since 1970, and stays there. The newest
    /// state that the standby had is kept too.
    pub until_ms: Option<u64>,
    /// The pause between two looks at a journal. Backups are listed every tenth time. The default is a second.
    /// After 300 pauses without a change, the pause is 60 times as long.
    pub poll: Duration,
}

impl Default for FollowOptions {
    fn default() -> Self {
        Self { until_ms: None, poll: Duration::from_secs(1) }
    }
}

/// Follows until it is dropped. The volumes must be blank or this standby's, and have no target. They show one
/// instant, and stay with the source volumes of their first step.
///
/// It returns only an error with the cause [`Cause::Refused`]. It retries all others, and shows them in the
/// [`status`](crate::status()). The caller expands a volume when that asks for it.
pub async fn follow(settings: &Settings, members: Vec<(Volume, Origin)>, options: &FollowOptions) -> Error {
    let (volumes, origins) = members.into_iter().unzip();
    let planner = Planner::new(origins, options.poll, options.until_ms);
    let hold = Hold::default();
    let (changed_at, own) = (Instant::now(), with_store_timeout(settings));
    let mut follower = Follower { settings: own, volumes, options, planner, hold, changed_at, failures: 0 };
    let mut problem = None;
    loop {
        let Err(error) = Box::pin(follower.run(problem.as_ref())).await;
        follower.hold.release().await;
        if error.cause() == Cause::Refused {
            return error;
        }
        let found = Problem::redacted(&error, settings);
        tracing::warn!(error = found.message, "the standby cannot advance");
        follower.planner.failed(&error);
        follower.failures += 1;
        problem = Some(found);
        sleep(options.poll).await;
    }
}

struct Follower<'a> {
    settings: Settings,
    volumes: Vec<Volume>,
    options: &'a FollowOptions,
    planner: Planner,
    /// Keeps the journal from expiring, from the start of a checkpoint's download until the standby has caught up.
    hold: Hold,
    /// When it last started, applied a change or was woken.
    changed_at: Instant,
    /// Since the last success.
    failures: u32,
}

impl Follower<'_> {
    fn is_idle(&self) -> bool {
        self.changed_at.elapsed() >= self.options.poll * IDLE_AFTER
    }

    /// `problem` has ended the previous run.
    async fn run(&mut self, problem: Option<&Problem>) -> Result<Infallible> {
        let mut group = self.open(problem).await?;
        if self.failures > 1 {
            sleep(backoff(self.options.poll, self.failures - 1)).await;
        }
        let repository = Repository::open(&self.settings).await?;
        loop {
            let plan = self.planner.next(&repository, group.states(), self.is_idle()).await?;
            let earliest_ms = self.planner.earliest_ms;
            if group.states()[0].earliest_ms != earliest_ms {
                group.update(|_, state| state.earliest_ms = earliest_ms).await?;
            }
            self.note_passed_runs(&mut group, &repository).await?;
            match plan {
                Plan::Apply(route) => self.apply(&mut group, &repository, &route).await?,
                Plan::Wait(problem) => {
                    self.hold.release().await;
                    self.wait(&mut group, problem).await?;
                }
            }
            self.failures = 0;
        }
    }

    async fn apply(&mut self, group: &mut Group, repository: &Repository, route: &Route) -> Result<()> {
        if route.backup().is_some() && route.position.is_some() && self.hold.is_empty() {
            for leg in &route.legs {
                repository.hold(&mut self.hold, &leg.source).await?;
            }
        }
        step::apply(group, repository, &self.planner.catalog, route, &self.settings).await?;
        if route.has_changes() {
            self.changed_at = Instant::now();
        }
        if route.backup().is_some() || !route.is_at_end {
            return Ok(());
        }
        // Beside a busy source, the follower may never have to wait.
        self.hold.release().await;
        if self.is_idle() {
            self.wait(group, None).await?;
        } else if group.states()[0].is_idle {
            group.update(|_, state| state.is_idle = false).await?;
        }
        Ok(())
    }

    async fn note_passed_runs(&mut self, group: &mut Group, repository: &Repository) -> Result<()> {
        let checkpoints = self.planner.passed.take().unwrap_or_default();
        let Some(position) = checkpoints.first().and_then(|checkpoint| checkpoint.journal()) else { return Ok(()) };
        if group.states()[0].passed.as_ref().is_some_and(|passed| passed.position == position) {
            return Ok(());
        }
        let mut all = Vec::new();
        for checkpoint in &checkpoints {
            // They only save a download, and the next checkpoint has them too.
            let Ok(runs) = repository.runs(checkpoint).await else { return Ok(()) };
            all.push(PassedRuns { position, prefixes: runs.prefixes() });
        }
        group.update(|index, state| state.passed = Some(all[index].clone())).await
    }

    async fn wait(&mut self, group: &mut Group, problem: Option<Problem>) -> Result<()> {
        let (until_ms, is_idle, traffic) = (self.options.until_ms, self.is_idle(), self.settings.traffic());
        let has_arrived = until_ms.is_some() && problem.is_none() && current(group.states(), until_ms).is_some();
        let is_shown =
            |state: &State| (&state.problem, state.has_arrived, state.is_idle) == (&problem, has_arrived, is_idle);
        if is_idle || !group.states().iter().all(is_shown) {
            let note = |_, state: &mut State| {
                state.problem.clone_from(&problem);
                state.has_arrived = has_arrived;
                state.is_idle = is_idle;
                state.traffic = traffic;
            };
            group.update(note).await?;
        }
        for _ in 0..if is_idle { IDLE_POLL } else { 1 } {
            sleep(self.options.poll).await;
            if is_idle && wake::clear(&self.volumes[0]).await? {
                self.changed_at = Instant::now();
                self.planner.list_again();
                break;
            }
            group.yield_to_full_pool().await?;
        }
        Ok(())
    }

    async fn open(&self, problem: Option<&Problem>) -> Result<Group> {
        let views = views(&self.volumes).await?;
        if let Some(index) = views.iter().position(|view| view.standby_state.is_empty() && !is_blank(view)) {
            return Err(Error::NotStandby(self.volumes[index].id));
        }
        let ids: Vec<VolumeId> = self.volumes.iter().map(Volume::id).collect();
        check(&ids, &states(&self.volumes, &views)?)?;
        let mut group = Group::take_over(self.volumes.clone()).await?;
        check(&ids, group.states())?;
        let begin = |_, state: &mut State| {
            state.group.clone_from(&ids);
            state.has_arrived &= state.until_ms == self.options.until_ms;
            state.until_ms = self.options.until_ms;
            state.problem = problem.cloned();
            state.is_idle = false;
            state.traffic = self.settings.traffic();
        };
        group.update(begin).await?;
        group.prune(problem.is_none_or(|problem| problem.cause != Cause::PoolFull)).await?;
        Ok(group)
    }
}

fn check(ids: &[VolumeId], states: &[State]) -> Result<()> {
    if let Some(index) = states.iter().position(|state| state.promotion.is_some()) {
        return Err(Error::NotStandby(ids[index]));
    }
    let is_same = |group: &[VolumeId]| group.len() == ids.len() && group.iter().all(|id| ids.contains(id));
    if states.iter().all(|state| state.group.is_empty() || is_same(&state.group)) {
        Ok(())
    } else {
        Err(Error::Members)
    }
}
