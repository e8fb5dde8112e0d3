//! The shipper: uploads a group's changes every few seconds, and a checkpoint every few minutes.
//!
//! Each run starts its own journal with a checkpoint, so no two processes ever write the same one.

mod capture;
mod checkpoint;
mod horizon;
mod lineage;
mod options;
mod pace;
mod promoted;
mod segment;
mod shipment;

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use ballast_backup::{Position, Repository, Settings};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::capture::Capture;
pub use self::capture::{has_shipped, prefix as stream_prefix, retain_streams};
use self::checkpoint::Checkpoints;
use self::horizon::Horizon;
use self::lineage::Lineage;
pub use self::options::{Control, Report, ShipOptions};
use self::pace::Pace;
use self::segment::Marks;
pub use self::shipment::Shipment;
use crate::error::{Cause, Error, Problem, Result};
use crate::time::{backoff, now_ms, with_store_timeout};
use crate::volume::{Volume, select, views};

/// After this many failures of one upload, the run ends and the repository is opened again.
const ATTEMPTS: u32 = 8;
/// The shipper looks for recorded damage after this many intervals, with its next upload.
const DAMAGE_CHECK_INTERVALS: u32 = 12;
/// A report does not wait longer for the pools.
const USAGE_TIMEOUT: Duration = Duration::from_secs(1);

/// Backs the volumes up as a group until it is dropped, and creates the repository if there is none. `on_report` is
/// called after each upload and each failure. It returns only an error with the cause [`Cause::Refused`].
pub async fn ship(
    settings: &Settings,
    shipments: &[Shipment],
    options: &ShipOptions,
    on_report: &(dyn Fn(&Report) + Sync),
) -> Error {
    let (_never, control) = watch::channel(Control::default());
    let result = ship_until(settings, shipments, options, on_report, control).await;
    result.expect_err("only a stop ends the shipper without an error")
}

/// Like [`ship`], until [`Control::stop`] is set.
pub async fn ship_until(
    settings: &Settings,
    shipments: &[Shipment],
    options: &ShipOptions,
    on_report: &(dyn Fn(&Report) + Sync),
    control: watch::Receiver<Control>,
) -> Result<(), Error> {
    let shipper = Shipper {
        settings: with_store_timeout(settings),
        shipments,
        volumes: shipments.iter().map(|shipment| shipment.volume.clone()).collect(),
        prefix: capture::prefix(&options.stream),
        options,
        on_report,
        progress: watch::Sender::new(Report::default()),
        end: Mutex::default(),
        control,
        was_written: AtomicBool::new(false),
        was_opened: AtomicBool::new(false),
    };
    let mut failures = 0;
    loop {
        let before = shipper.progress.borrow().instant_ms;
        let Err(error) = Box::pin(shipper.run()).await else { return Ok(()) };
        if error.cause() == Cause::Refused {
            return Err(error);
        }
        failures = if shipper.progress.borrow().instant_ms == before { failures + 1 } else { 0 };
        shipper.failed(error, failures).await?;
    }
}

/// Whether another source has uploaded newer states of this volume to `stream`, so that a shipper would be refused.
pub async fn has_diverged(repository: &Repository, shipment: Shipment, stream: &str) -> Result<bool> {
    let (volume, prefix) = (shipment.volume.clone(), capture::prefix(stream));
    let before = capture::positions(&volume.view().await?, &prefix);
    if before.is_empty() {
        return Ok(false);
    }
    match (Checkpoints { repository, shipments: &[shipment], stream }).lineages().await {
        // The newer uploads are the volume's own if its shipper has taken a snapshot meanwhile.
        Err(Error::Diverged(_)) => Ok(capture::positions(&volume.view().await?, &prefix).last() == before.last()),
        result => result.map(|_| false),
    }
}

struct Shipper<'a> {
    settings: Settings,
    shipments: &'a [Shipment],
    volumes: Vec<Volume>,
    prefix: String,
    options: &'a ShipOptions,
    on_report: &'a (dyn Fn(&Report) + Sync),
    /// The newest stored instant, and why the last expiry has failed.
    progress: watch::Sender<Report>,
    end: Mutex<Option<JournalEnd>>,
    control: watch::Receiver<Control>,
    /// A volume has changed although it was said to be unused.
    was_written: AtomicBool,
    /// The repository has existed. If it has vanished, it may only be unmounted, and must not be replaced.
    was_opened: AtomicBool,
}

/// Where a standby that is up to date waits.
struct JournalEnd {
    repository: Repository,
    position: Position,
    has_obstacle: bool,
}

/// The checkpoints whose snapshots are still needed.
struct Bases {
    complete: Capture,
    pending: Option<Capture>,
}

impl Shipper<'_> {
    fn control(&self) -> Control {
        *self.control.borrow()
    }

    async fn wait(&self, until: Instant) {
        let mut control = self.control.clone();
        tokio::select! {
            () = sleep_until(until) => {}
            true = async { control.wait_for(|control| control.stop).await.is_ok() } => {}
        }
    }

    fn note_end(&self, repository: &Repository, position: Position) {
        let end = JournalEnd { repository: repository.clone(), position, has_obstacle: false };
        *self.end.lock().unwrap_or_else(PoisonError::into_inner) = Some(end);
    }

    async fn stored(&self, repository: &Repository, position: Position, instant_ms: u64, is_final: bool) {
        self.note_end(repository, position);
        self.progress.send_modify(|report| (report.instant_ms, report.is_final) = (Some(instant_ms), is_final));
        self.report(None).await;
    }

    async fn report(&self, failure: Option<&Problem>) {
        if let Ok(Ok(views)) = timeout(USAGE_TIMEOUT, views(&self.volumes)).await {
            self.progress.send_modify(|report| report.snapshot_bytes = views.iter().map(|it| it.snapshot_bytes).sum());
        }
        let mut report = self.progress.borrow().clone();
        report.problem = failure.cloned().or(report.problem);
        report.is_final &= !self.was_written.load(Ordering::Relaxed);
        report.traffic = self.settings.traffic();
        (self.on_report)(&report);
    }

    /// Reports the error, and waits for the next attempt. After a stop there is none.
    async fn failed(&self, error: Error, failures: u32) -> Result<()> {
        if self.control().stop {
            return Err(error);
        }
        let problem = Problem::redacted(&error, &self.settings);
        tracing::warn!(error = problem.message, "the continuous backup cannot advance");
        self.report(Some(&problem)).await;
        if matches!(problem.cause, Cause::VolumeUnavailable | Cause::Paused) {
            self.tell_standbys(&problem).await;
        }
        self.wait(Instant::now() + backoff(self.options.interval, failures)).await;
        Ok(())
    }

    async fn tell_standbys(&self, problem: &Problem) {
        let first = |end: &mut JournalEnd| {
            (!std::mem::replace(&mut end.has_obstacle, true)).then(|| (end.repository.clone(), end.position))
        };
        let end = self.end.lock().unwrap_or_else(PoisonError::into_inner).as_mut().and_then(first);
        let Some((repository, position)) = end else { return };
        let post = async {
            repository.check_mounted().await?;
            repository.post_obstacle(position, &problem.message).await
        };
        if let Err(error) = post.await {
            tracing::debug!(%error, "cannot tell the standbys why the continuous backup does not advance");
        }
    }

    /// Succeeds only after a stop.
    async fn run(&self) -> Result<()> {
        let settings = &self.settings;
        let repository = match self.was_opened.load(Ordering::Relaxed) {
            true => Repository::open(settings).await?,
            false => Repository::open_or_init(settings).await?,
        };
        self.was_opened.store(true, Ordering::Relaxed);
        let checkpoints =
            Checkpoints { repository: &repository, shipments: self.shipments, stream: &self.options.stream };
        let mut lineages = Box::pin(self.recover(&checkpoints)).await?;
        checkpoints.note_earlier_backups(&mut lineages).await?;
        for shipment in self.shipments {
            Box::pin(promoted::back_up(&repository, shipment)).await?;
        }
        let control = self.control();
        let first = capture::take(&self.volumes, &self.prefix, Position::start()).await?;
        let instant_ms = checkpoints.create(&first, &lineages).await?;
        self.stored(&repository, first.position, instant_ms, false).await;
        for shipment in self.shipments {
            promoted::release(shipment).await?;
        }
        // Only a segment can be final.
        if control.stop && !control.is_unused {
            return Ok(());
        }
        let bases = watch::Sender::new(Bases { complete: first.clone(), pending: None });
        let journal = first.position;
        tokio::select! {
            result = Box::pin(self.write_segments(&repository, (first, control), &bases)) => result?,
            Err(error) = Box::pin(self.write_checkpoints(&checkpoints, &lineages, instant_ms, &bases)) => return Err(error),
        }
        checkpoints.check_any_is_left(journal).await
    }

    /// Finishes an interrupted checkpoint, and removes all that earlier runs have left but the next one's base and the
    /// evidence of its lineage.
    async fn recover(&self, checkpoints: &Checkpoints<'_>) -> Result<Vec<Lineage>> {
        let (repository, mut lineages) = (checkpoints.repository, checkpoints.lineages().await?);
        if self.progress.borrow().instant_ms.is_none()
            && let Some(last) = lineages.first().and_then(Lineage::last)
        {
            let newest = repository.last_segment(last).await.ok().flatten();
            self.note_end(repository, newest.map_or(last, |segment| segment.position));
        }
        let (mut complete, unfinished) = checkpoints.known().await?;
        if let Some(interrupted) = capture::find(&self.volumes, &self.prefix, &unfinished).await? {
            match self.checkpoint(checkpoints, &lineages, &interrupted).await {
                Ok(instant_ms) => self.stored(repository, interrupted.position, instant_ms, false).await,
                Err(Error::Repository(error)) if error.is_transient() => return Err(error.into()),
                Err(error @ Error::Pools { .. }) => return Err(error),
                // The next snapshot may lack the block that cannot be read.
                Err(error) => self.failed(error, 0).await?,
            }
            (complete, lineages) = (checkpoints.known().await?.0, checkpoints.lineages().await?);
        }
        let bases = capture::newest(&self.volumes, &self.prefix, &complete).await?;
        capture::prune(&self.volumes, &self.prefix, &bases, &Vec::from_iter(lineages.iter().map(Lineage::last)))
            .await?;
        if !unfinished.is_empty()
            && let Err(error) = checkpoints.delete_abandoned().await
        {
            self.failed(error, 0).await?;
        }
        Ok(lineages)
    }

    async fn checkpoint(&self, checkpoints: &Checkpoints<'_>, lineages: &[Lineage], capture: &Capture) -> Result<u64> {
        let mut failures = 0;
        loop {
            self.check_exist([capture; 2]).await?;
            match checkpoints.create(capture, lineages).await {
                Err(error) if failures + 1 < ATTEMPTS => self.failed(error, failures).await?,
                result => return result,
            }
            failures += 1;
        }
    }

    /// `previous` is what the caller had set when the capture `last` began.
    async fn write_segments(
        &self,
        repository: &Repository,
        (mut last, mut previous): (Capture, Control),
        bases: &watch::Sender<Bases>,
    ) -> Result<()> {
        let mut captured_at = Instant::now();
        let (start, mut pace) = (last.position, Pace::new(self.options.idle_after, captured_at));
        loop {
            let (next, control) = match self.capture_after(&last, bases, captured_at + self.options.interval).await {
                Ok(captured) => captured,
                Err(error) => {
                    self.failed(error, 0).await?;
                    continue;
                }
            };
            captured_at = Instant::now();
            self.check_exist([&last, &next]).await?;
            // The upload reports the error.
            let differs = segment::differs(&self.volumes, &last, &next).await.unwrap_or(true);
            self.was_written.fetch_or(differs && previous.is_unused, Ordering::Relaxed);
            if differs || control.stop {
                pace.note_change(captured_at);
            }
            if !pace.is_segment_due(captured_at) {
                continue;
            }
            let needs_repair = self.progress.borrow().problem.as_ref().is_some_and(|it| it.cause == Cause::Damaged);
            let is_due = pace.is_checkpoint_due(captured_at, self.options.checkpoint_interval(&next), needs_repair);
            let marks = Marks {
                is_checkpoint: is_due && !control.stop && bases.borrow().pending.is_none(),
                is_final: control.is_unused && !self.was_written.load(Ordering::Relaxed),
            };
            let instant_ms = self.upload(repository, (&last, &next), marks).await?;
            segment::check_previous(repository, Some(last.position).filter(|position| *position != start)).await?;
            self.stored(repository, next.position, instant_ms, marks.is_final).await;
            if control.stop {
                return Ok(());
            }
            pace.note_upload(captured_at, marks.is_checkpoint);
            if marks.is_checkpoint {
                bases.send_modify(|bases| bases.pending = Some(next.clone()));
            }
            (last, previous) = (next, control);
        }
    }

    async fn upload(&self, repository: &Repository, (last, next): (&Capture, &Capture), marks: Marks) -> Result<u64> {
        let mut failures = 0;
        loop {
            match segment::upload(repository, &self.volumes, (last, next), marks).await {
                Err(error) if failures + 1 < ATTEMPTS => self.failed(error, failures).await?,
                result => return result,
            }
            self.check_exist([last, next]).await?;
            failures += 1;
        }
    }

    /// Also returns what the caller had set when the capture began.
    async fn capture_after(
        &self,
        last: &Capture,
        bases: &watch::Sender<Bases>,
        at: Instant,
    ) -> Result<(Capture, Control)> {
        let keep: Vec<_> = {
            let bases = bases.borrow();
            [last, &bases.complete].into_iter().chain(&bases.pending).flat_map(|it| it.snapshots.clone()).collect()
        };
        capture::prune(&self.volumes, &self.prefix, &keep, &[]).await?;
        self.wait(at).await;
        let control = self.control();
        Ok((capture::take(&self.volumes, &self.prefix, last.position.next()).await?, control))
    }

    /// A rollback, a salvage or a full pool deletes snapshots, and then only a new journal can go on.
    async fn check_exist(&self, captures: [&Capture; 2]) -> Result<()> {
        for (index, view) in views(&self.volumes).await?.iter().enumerate() {
            let held = select(view, &self.prefix, |_, _| true);
            if !captures.iter().all(|capture| held.contains(&capture.snapshots[index])) {
                let reason = "the snapshot of the last upload was deleted by a rollback, a salvage or a full pool";
                return Err(self.volumes[index].failure(reason));
            }
        }
        Ok(())
    }

    async fn write_checkpoints(
        &self,
        checkpoints: &Checkpoints<'_>,
        lineages: &[Lineage],
        mut instant_ms: u64,
        bases: &watch::Sender<Bases>,
    ) -> Result<Infallible> {
        let first = bases.borrow().complete.clone();
        // If that date is unknown, earlier runs stay until this one has filled the history.
        let earlier_ms = checkpoints.newest_before(first.position).await.unwrap_or_default();
        let stopped_ms = earlier_ms.saturating_add(self.options.checkpoint_interval(&first).as_millis() as u64);
        let mut horizon = Horizon::new(Instant::now(), instant_ms, stopped_ms.min(now_ms()));
        loop {
            let history = self.options.history(&bases.borrow().complete);
            let expired = checkpoints.expire(horizon.start_ms(history), first.position).await;
            self.progress.send_modify(|report| {
                report.problem = expired.as_ref().err().map(|error| Problem::redacted(error, &self.settings))
            });
            let (position, mut watched) = (bases.borrow().complete.position, bases.subscribe());
            let pending = tokio::select! {
                pending = async { watched.wait_for(|it| it.pending.is_some()).await.map(|it| it.pending.clone()) } => pending,
                never = self.watch_for_damage(checkpoints, position, instant_ms) => match never {},
            };
            let Ok(Some(capture)) = pending else { unreachable!("the sender is borrowed, so the wait cannot fail") };
            let captured_at = Instant::now();
            instant_ms = self.checkpoint(checkpoints, lineages, &capture).await?;
            horizon.note_checkpoint(captured_at, instant_ms);
            bases.send_replace(Bases { complete: capture, pending: None });
        }
    }

    /// Makes damage in the newest checkpoint, or its loss, the shipper's problem, for which even an idle group gets a new one.
    async fn watch_for_damage(&self, checkpoints: &Checkpoints<'_>, position: Position, instant_ms: u64) -> Infallible {
        loop {
            sleep(self.options.interval * DAMAGE_CHECK_INTERVALS).await;
            // Each upload changes the report.
            _ = self.progress.subscribe().changed().await;
            if let Err(error) = checkpoints.check_recorded_damage(position, instant_ms).await
                && error.cause() == Cause::Damaged
            {
                self.progress.send_modify(|report| report.problem = Some(Problem::redacted(&error, &self.settings)));
                self.report(None).await;
            }
        }
    }
}
