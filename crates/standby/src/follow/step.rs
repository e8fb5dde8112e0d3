//! Applies one route.
//!
//! ```text
//! mark the volumes as changing -> write -> take snapshots -> list them in every state -> prune
//! ```
//! A snapshot is not fenced, so it counts only once a state lists it.

use std::sync::atomic::{AtomicU8, Ordering};

use ballast_api::SnapshotId;
use ballast_backup::volume::Checkpoint;
use ballast_backup::{BackupInfo, Lineage, Progress, Repository, Runs, Settings};
use ballast_backup_volume::Error as CopyError;
use futures_util::future::try_join_all;

use super::route::Route;
use crate::catalog::Catalog;
use crate::error::{Error, Result};
use crate::group::Group;
use crate::seed::{self, PROMOTED_LABEL};
use crate::state::{Download, Key, STEPS, State, Step, current};
use crate::time::now_ms;
use crate::volume::views;

/// Bounds the size of the saved state.
const MAX_MISDATED: usize = 32;

/// Bounds the memory for downloads.
const VOLUMES_AT_ONCE: usize = 4;

pub(super) async fn apply(
    group: &mut Group,
    repository: &Repository,
    catalog: &Catalog,
    route: &Route,
    settings: &Settings,
) -> Result<()> {
    let short = route.legs.iter().zip(&group.writers).find(|(leg, writer)| leg.size() > writer.size());
    if let Some(needed) = short.map(|(leg, _)| leg.size()) {
        group.update(|index, state| state.needed_bytes = route.legs[index].size()).await?;
        return Err(Error::TooSmall(needed));
    }
    if let Some(index) = views(&group.volumes).await?.iter().position(|view| view.rebuild_outrun) {
        return Err(Error::Rebuilding(group.volumes[index].id));
    }
    let before = group.states().to_vec();
    let until_ms = before[0].until_ms;
    let mark = |_, state: &mut State| {
        state.clean = None;
        state.has_arrived = false;
    };
    group.update(mark).await?;

    let (from, mut written) = (current(&before, until_ms).map(|step| step.key), Vec::new());
    for first in (0..before.len()).step_by(VOLUMES_AT_ONCE) {
        let mut copies = Vec::new();
        for (index, state) in before.iter().enumerate().skip(first).take(VOLUMES_AT_ONCE) {
            let copy = Transfer { group, index, clean: state.clean, repository, catalog };
            copies.push(Box::pin(copy.run(route, from)));
        }
        written.extend(try_join_all(copies).await?);
    }

    let newest_ms = current(&before, None).map(|step| step.instant_ms);
    let keys = [Key::random(), Key::random()];
    let commit = |index: usize, state: &mut State| {
        let (leg, Written { anchor, end }) = (&route.legs[index], written[index]);
        let is_rewound = until_ms.is_some() && newest_ms > Some(route.instant_ms);
        if let (Some((snapshot, lineage)), Some(backup)) = (anchor, &leg.backup) {
            state.steps.push(Step { key: keys[0], is_rewound, ..spare_step(backup, snapshot, lineage) });
        }
        state.steps.extend(end.map(|snapshot| Step {
            key: keys[1],
            snapshot,
            instant_ms: route.instant_ms,
            backed_up: leg.backed_up.clone(),
            lineage: None,
            position: if route.is_cut { None } else { route.position },
            is_rewound,
            is_final: route.is_final,
        }));
        state.misdated.splice(..0, route.misdated.iter().cloned());
        state.misdated.truncate(MAX_MISDATED);
        state.source = Some(leg.source.clone());
        state.clean = state.steps.last().map(|step| step.key);
        state.applied_ms = now_ms();
        state.download = None;
        state.problem = None;
        state.traffic = settings.traffic();
    };
    group.update(commit).await?;
    group.prune(true).await
}

/// A step that can be a base, but is not the newest state.
fn spare_step(backup: &BackupInfo, snapshot: SnapshotId, lineage: Lineage) -> Step {
    Step {
        key: Key::random(),
        snapshot,
        instant_ms: backup.snapshot.taken_ms,
        backed_up: Some(backup.snapshot.snapshot_id.clone()),
        lineage: Some(lineage),
        position: backup.journal(),
        is_rewound: true,
        is_final: false,
    }
}

/// The snapshots after a route's backup, and after its increments.
#[derive(Clone, Copy, Default)]
struct Written {
    anchor: Option<(SnapshotId, Lineage)>,
    end: Option<SnapshotId>,
}

/// The writes to one volume.
struct Transfer<'a> {
    group: &'a Group,
    index: usize,
    /// The step that the volume equals at the start.
    clean: Option<Key>,
    repository: &'a Repository,
    catalog: &'a Catalog,
}

impl Transfer<'_> {
    fn state(&self) -> &State {
        &self.group.states()[self.index]
    }

    async fn run(self, route: &Route, from: Option<Key>) -> Result<Written> {
        let (leg, writer) = (&route.legs[self.index], &self.group.writers[self.index]);
        let (volume, mut written) = (&self.group.volumes[self.index], Written::default());
        if let Some(backup) = &leg.backup {
            let runs = self.repository.runs(backup).await?;
            if let Some((step, base)) = self.find_base(&runs).await? {
                self.return_to(step).await?;
                self.repository.advance(base, &runs, writer).await?;
            } else if let Some((step, base)) = self.find_shared_runs(backup, &runs, from) {
                self.return_to(step).await?;
                self.repository.advance(base, &runs, writer).await?;
                // A block that was written and trimmed again since those runs may be in none of the later ones.
                writer.erase_gaps(self.repository, backup).await?;
            } else {
                match Box::pin(self.copy_seed(backup, &runs)).await? {
                    Some(base) => self.repository.advance(base, &runs, writer).await?,
                    None => self.download(backup).await?,
                }
                if route.has_increments() {
                    // An interruption of the replay must not repeat the download.
                    let mut state = State { download: None, source: Some(leg.source.clone()), ..self.state().clone() };
                    state.steps.push(spare_step(backup, volume.take(STEPS).await?, runs.lineage()));
                    writer.save(state.encode()).await?;
                }
            }
            written.anchor = Some((volume.take(STEPS).await?, runs.lineage()));
        } else {
            self.return_to(from.and_then(|key| self.state().step(key)).ok_or(Error::Empty)?).await?;
        }
        if let (Some(position), true) = (route.position, route.has_increments()) {
            self.repository.replay(position, &leg.increments, writer).await?;
            written.end = Some(volume.take(STEPS).await?);
        }
        assert!(written.anchor.is_some() || written.end.is_some(), "a route has a backup or an increment");
        Ok(written)
    }

    /// The newest step that `runs` extend. If its runs were merged since, its backup has the new ones.
    async fn find_base(&self, runs: &Runs) -> Result<Option<(&Step, Lineage)>> {
        for step in self.state().steps.iter().rev() {
            if let Some(base) = step.lineage.filter(|base| runs.extends(*base)) {
                return Ok(Some((step, base)));
            }
            let own = self.catalog.backups().find(|backup| {
                step.backed_up.as_ref() == Some(&backup.snapshot.snapshot_id)
                    && self.state().source.as_ref() == Some(&backup.snapshot.volume_id)
            });
            let Some(own) = own else { continue };
            match self.repository.runs(own).await {
                Ok(own) if runs.extends(own.lineage()) => return Ok(Some((step, own.lineage()))),
                Err(error) if error.is_transient() => return Err(error.into()),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(None)
    }

    /// The current step, and the runs of a later checkpoint that are no newer than it. One journal is one history, so
    /// the checkpoint's other runs have all blocks that were written since those.
    fn find_shared_runs(&self, backup: &BackupInfo, runs: &Runs, from: Option<Key>) -> Option<(&Step, Lineage)> {
        let (step, passed) = (self.state().step(from?)?, self.state().passed.as_ref()?);
        let own = step.position.filter(|own| own.includes(passed.position))?;
        let base = passed.prefixes.iter().rfind(|prefix| runs.extends(**prefix))?;
        backup.journal()?.includes(own).then_some((step, *base))
    }

    /// Makes a new standby equal to the promoted state that `runs` extend, if its seed has that state.
    async fn copy_seed(&self, backup: &BackupInfo, runs: &Runs) -> Result<Option<Lineage>> {
        let is_new = self.state().steps.is_empty() && self.state().download.is_none();
        let Some(volume) = self.group.volumes[self.index].seed.as_deref().filter(|_| is_new) else { return Ok(None) };
        let mut own = self.catalog.backups().filter(|other| other.snapshot.volume_id == backup.snapshot.volume_id);
        let unused = |reason: &str| {
            tracing::warn!(seed = %volume.id, reason, "the seed cannot be used, so the whole volume is downloaded");
            Ok(None)
        };
        let Some((promoted, digest)) = own.find_map(|it| Some((it, it.labels.get(PROMOTED_LABEL)?))) else {
            return unused("the repository has no backup of a planned promotion");
        };
        let base = match self.repository.runs(promoted).await {
            Ok(base) if runs.extends(base.lineage()) => base.lineage(),
            Err(error) if error.is_transient() => return Err(error.into()),
            Ok(_) | Err(_) => return unused("the newer backups do not build on that of the promotion"),
        };
        match seed::copy(volume, &self.group.writers[self.index]).await {
            Ok(found) if found == *digest => Ok(Some(base)),
            Ok(_) => unused("its content is not the promoted state"),
            // Writes may still be in flight.
            Err(error @ (Error::PoolFull | Error::Copy(CopyError::Volume(_)))) => Err(error),
            Err(error) => unused(&error.to_string()),
        }
    }

    /// Any other write makes a download's checkpoint wrong.
    async fn forget_download(&self) -> Result<()> {
        Ok(self.group.writers[self.index].save(State { download: None, ..self.state().clone() }.encode()).await?)
    }

    /// Unlike a rollback, this is fenced and keeps the newer steps.
    async fn return_to(&self, step: &Step) -> Result<()> {
        if self.state().download.is_some() {
            self.forget_download().await?;
        }
        if self.clean != Some(step.key) {
            let volume = &self.group.volumes[self.index];
            let present = volume.take(STEPS).await?;
            self.group.writers[self.index].to_snapshot(step.snapshot, present).await?;
            volume.delete(vec![present]).await?;
        }
        Ok(())
    }

    async fn download(&self, backup: &BackupInfo) -> Result<()> {
        tracing::info!(backup = %backup.name, "reading a whole backup, because it extends no state of the standby");
        let earlier = self.state().download.as_ref().and_then(|download| Checkpoint::from_bytes(&download.checkpoint));
        if earlier.is_some_and(|checkpoint| !checkpoint.is_of(&backup.snapshot)) {
            self.forget_download().await?;
        }
        let percent = AtomicU8::new(0);
        let progress = |at: Progress| percent.store((at.done * 100 / at.total.max(1)) as u8, Ordering::Relaxed);
        let state = |checkpoint: Option<Checkpoint>| {
            let download = checkpoint.map(|checkpoint| Download {
                instant_ms: backup.snapshot.taken_ms,
                checkpoint: checkpoint.to_bytes(),
                percent: percent.load(Ordering::Relaxed),
            });
            State { download, problem: None, ..self.state().clone() }.encode()
        };
        Ok(self.group.writers[self.index].to_backup(self.repository, backup, earlier, &state, &progress).await?)
    }
}
