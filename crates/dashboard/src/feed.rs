//! One poll of the cluster, shared by all open pages. Requests read the last result and cause no poll of their own.

use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::rewind::{Timeline, Window};
use ballast_overview::command::{Flags, quote};
use ballast_overview::model::now_ms;
use ballast_overview::users::Users;
use ballast_overview::{IoSample, Overview};
use serde::Serialize;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::history::{Charts, History};
use crate::sampling::Sampling;
use crate::timelines::Timelines;

/// A page counts as open for this long after its last request.
const WATCHED_FOR: Duration = Duration::from_secs(10);
/// The extra pause between overviews while no page is open. Local events come from their differences.
const IDLE_PAUSE: Duration = Duration::from_secs(10);
/// A poll that takes longer is abandoned.
const POLL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the first request after an idle time waits for a new overview.
const WAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// The response of `/api/state`.
#[derive(Debug, Serialize)]
pub(crate) struct PageState {
    /// The server's clock, which the other times are compared with.
    now_ms: u64,
    /// The last overview of a reachable cluster. Left out, like `users`, if the page has this `revision`.
    overview: Option<Overview>,
    users: Option<Users>,
    revision: u64,
    /// Time since `overview` arrived, by a monotonic clock.
    age_ms: Option<u128>,
    /// Why the last poll failed.
    error: Option<String>,
    io: Charts,
    /// The selected volume's rewind window.
    rewind: Option<Window>,
    /// Its rewind command, to which the page appends an action such as `--freeze`.
    rewind_command: Option<String>,
    /// The state of the selected volume's NFS server, as text.
    nfs_server: Option<String>,
}

type Find<T> = dyn Fn(&str) -> Option<T> + Send + Sync;
type CurrentUsers = dyn Fn() -> Option<Users> + Send + Sync;

/// Finds a fact by the name of its volume. The wrapper keeps the auto traits of `Dashboard`.
pub(crate) struct Lookup<T>(AssertUnwindSafe<Box<Find<T>>>);

impl<T> Lookup<T> {
    pub(crate) fn new(find: impl Fn(&str) -> Option<T> + Send + Sync + 'static) -> Self {
        Self(AssertUnwindSafe(Box::new(find)))
    }
}

/// The facts about volumes that an overview lacks.
#[derive(Default)]
pub(crate) struct Lookups {
    pub(crate) windows: Option<Lookup<Window>>,
    pub(crate) nfs_servers: Option<Lookup<String>>,
    pub(crate) timelines: Option<Timelines>,
    pub(crate) users: Option<AssertUnwindSafe<Box<CurrentUsers>>>,
    pub(crate) sampling: Sampling,
    pub(crate) flags: Flags,
}

impl std::fmt::Debug for Lookups {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lookups").finish_non_exhaustive()
    }
}

fn find<T>(lookup: Option<&Lookup<T>>, volume: Option<&str>) -> Option<T> {
    (lookup?.0.0)(volume?)
}

#[derive(Default)]
struct Latest {
    overview: Option<(Overview, Instant)>,
    users: Option<Users>,
    /// Grows with each overview. It follows the clock, so that a restarted server does not repeat one.
    revision: u64,
    error: Option<String>,
    history: History,
    requested: Option<Instant>,
}

impl Latest {
    fn is_watched(&self) -> bool {
        self.requested.is_some_and(|at| at.elapsed() < WATCHED_FOR)
    }
}

/// The last results of the polls.
#[derive(Default)]
pub(crate) struct Feed {
    latest: Mutex<Latest>,
    /// A page was opened while none was open.
    opened: Notify,
    /// A poll for an overview ended.
    polled: Notify,
    lookups: Lookups,
}

impl Feed {
    pub(crate) fn new(lookups: Lookups) -> Self {
        Self { lookups, ..Self::default() }
    }

    fn latest(&self) -> MutexGuard<'_, Latest> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The current state, with the charts of `volume` or of the whole cluster.
    pub(crate) async fn state(&self, volume: Option<&str>, known: Option<u64>) -> PageState {
        if let Some(volume) = volume {
            self.lookups.sampling.record_view(volume);
        }
        let polled = self.polled.notified();
        let was_watched = {
            let mut latest = self.latest();
            let was_watched = latest.is_watched();
            latest.requested = Some(Instant::now());
            was_watched
        };
        if !was_watched {
            self.opened.notify_waiters();
            // After a timeout the page gets the old overview, and its age.
            let _elapsed = timeout(WAKE_TIMEOUT, polled).await;
        }
        let latest = self.latest();
        let (overview, users) = match &latest.overview {
            Some((overview, _)) if known != Some(latest.revision) => (Some(overview.clone()), latest.users.clone()),
            _ => (None, None),
        };
        PageState {
            now_ms: now_ms(),
            overview,
            users,
            revision: latest.revision,
            age_ms: latest.overview.as_ref().map(|(_, at)| at.elapsed().as_millis()),
            error: latest.error.clone(),
            io: latest.history.charts(volume),
            rewind: find(self.lookups.windows.as_ref(), volume),
            rewind_command: latest
                .overview
                .as_ref()
                .and_then(|(all, _)| rewind_command(all, volume?, &self.lookups.flags)),
            nfs_server: find(self.lookups.nfs_servers.as_ref(), volume),
        }
    }

    /// The timeline of a volume that is known to have a rewind window.
    pub(crate) async fn timeline(&self, volume: String) -> Result<Timeline, String> {
        find(self.lookups.windows.as_ref(), Some(&volume)).ok_or("the volume reports no rewind window")?;
        self.lookups.timelines.as_ref().ok_or("this dashboard has no source for them")?.get(volume).await
    }

    /// Keeps the overview current.
    pub(crate) async fn poll_overview(
        &self,
        interval: Duration,
        mut collect: impl AsyncFnMut() -> Overview,
    ) -> Infallible {
        loop {
            let begun = Instant::now();
            let result = match timeout(POLL_TIMEOUT, collect()).await {
                Ok(overview) => reachable(Overview { problems: overview.digest(), ..overview }),
                Err(_) => Err(format!("no response within {} s", POLL_TIMEOUT.as_secs())),
            };
            {
                let mut latest = self.latest();
                latest.error = result.as_ref().err().cloned();
                if let Ok(overview) = result {
                    self.lookups.sampling.set_volumes(&overview.volumes);
                    latest.users = self.lookups.users.as_ref().and_then(|current| (current.0)());
                    latest.revision = now_ms().max(latest.revision + 1);
                    latest.overview = Some((overview, Instant::now()));
                }
            }
            self.polled.notify_waiters();
            sleep(pause(interval, begun.elapsed())).await;
            let _elapsed = timeout(IDLE_PAUSE, self.watched()).await;
        }
    }

    /// Samples the I/O counters while a page is open.
    pub(crate) async fn poll_io(&self, interval: Duration, mut collect: impl AsyncFnMut() -> IoSample) -> Infallible {
        loop {
            if !self.latest().is_watched() {
                self.latest().history.pause();
                self.watched().await;
            }
            let begun = Instant::now();
            let sample = timeout(POLL_TIMEOUT, collect()).await.unwrap_or_default();
            self.latest().history.record(now_ms(), sample);
            sleep(pause(interval, begun.elapsed())).await;
        }
    }

    /// Waits until a page is open.
    async fn watched(&self) {
        // Created first: it sees every `notify_waiters` from here on.
        let opened = self.opened.notified();
        if !self.latest().is_watched() {
            opened.await;
        }
    }
}

/// `None` for a volume on Kubernetes that has no claim.
fn rewind_command(overview: &Overview, name: &str, flags: &Flags) -> Option<String> {
    let volume = overview.volumes.iter().find(|volume| volume.name == name)?;
    let command = match (&volume.pvc, &volume.namespace) {
        (Some(pvc), Some(namespace)) => {
            format!("kubectl ballast rewind {} --namespace {}", quote(pvc), quote(namespace))
        }
        _ if overview.namespace.is_some() => return None,
        _ => format!("ballast volume rewind {}", quote(name)),
    };
    Some(flags.complete(&command))
}

/// Keeps polls `interval` apart, and gives a slow cluster at least half of it to rest.
fn pause(interval: Duration, poll: Duration) -> Duration {
    interval.saturating_sub(poll).max(interval / 2)
}

/// Tells an empty cluster from one that could not be read.
fn reachable(overview: Overview) -> Result<Overview, String> {
    match overview.gaps.iter().find(|gap| gap.essential) {
        Some(gap) if overview.pools.is_empty() && overview.volumes.is_empty() => {
            Err(format!("{}: {}", gap.what, gap.why))
        }
        _ => Ok(overview),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use ballast_overview::model::{Gap, Volume};

    use super::*;

    #[test]
    fn the_rewind_command_selects_the_cluster() {
        let command = |volume, flags| {
            rewind_command(&Overview { volumes: vec![volume], ..Overview::default() }, "v", &flags).unwrap()
        };
        let local = Volume { name: "v".to_owned(), ..Volume::default() };
        let claimed = Volume { pvc: Some("db".to_owned()), namespace: Some("shop".to_owned()), ..local.clone() };
        assert_eq!(command(local, Flags::local("/a b")), "ballast volume rewind v --data-dir='/a b'");
        let flags = Flags::new(None, Some("prod"), None);
        assert_eq!(command(claimed, flags), "kubectl ballast rewind db --namespace shop --context=prod");
    }

    #[tokio::test]
    async fn pages_share_one_poll() {
        let (feed, overviews, samples) = (Feed::default(), Cell::new(0), Cell::new(0));
        let hour = Duration::from_secs(3600);
        let overview = async || {
            overviews.set(overviews.get() + 1);
            Overview::default()
        };
        let io = async || {
            samples.set(samples.get() + 1);
            IoSample::default()
        };
        let pages = async {
            for _ in 0..100 {
                assert!(feed.state(None, None).await.overview.is_some());
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            biased;
            () = pages => {}
            never = feed.poll_overview(hour, overview) => match never {},
            never = feed.poll_io(hour, io) => match never {},
        }
        assert_eq!((overviews.get(), samples.get()), (1, 1));
    }

    #[tokio::test]
    async fn a_large_overview_is_sent_once_and_sampled_in_part() {
        let users: Box<CurrentUsers> = Box::new(|| Some(Users::default()));
        let feed = Feed::new(Lookups { users: Some(AssertUnwindSafe(users)), ..Lookups::default() });
        let volumes: Vec<_> = (0..5000).map(|n| Volume { name: n.to_string(), ..Volume::default() }).collect();
        let overview = async || Overview { volumes: volumes.clone(), ..Overview::default() };
        let page = async {
            let first = feed.state(None, Some(0)).await;
            assert!(first.overview.is_some() && first.users.is_some());
            for volume in &volumes[4900..] {
                let next = feed.state(Some(&volume.name), Some(first.revision)).await;
                assert!(next.overview.is_none() && next.users.is_none());
                assert!(feed.lookups.sampling.includes(&volume.name));
            }
        };
        tokio::select! {
            biased;
            () = page => {}
            never = feed.poll_overview(Duration::from_secs(3600), overview) => match never {},
        }
        assert_eq!(volumes.iter().filter(|volume| feed.lookups.sampling.includes(&volume.name)).count(), 216);
    }

    #[tokio::test]
    async fn an_unreachable_cluster_keeps_its_last_overview_beside_the_error() {
        let (feed, reached) = (Feed::default(), Cell::new(true));
        let overview = async || {
            let gap = Gap { what: "pools".to_owned(), why: "refused".to_owned(), essential: !reached.get() };
            Overview { cluster: format!("reached: {}", reached.get()), gaps: vec![gap], ..Overview::default() }
        };
        let page = async {
            for now_reached in [true, false, true] {
                reached.set(now_reached);
                feed.polled.notified().await;
                let state = feed.state(None, None).await;
                assert_eq!(state.overview.unwrap().cluster, "reached: true");
                assert_eq!(state.error.as_deref(), (!now_reached).then_some("pools: refused"));
            }
        };
        feed.latest().requested = Some(Instant::now());
        tokio::select! {
            biased;
            () = page => {}
            never = feed.poll_overview(Duration::from_millis(2), overview) => match never {},
        }
    }
}
