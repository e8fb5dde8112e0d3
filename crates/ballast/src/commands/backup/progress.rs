//! The progress bar of the backup commands.

use std::io::IsTerminal;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use ballast_backup::{Phase, Progress};
use ballast_local::size::ByteSize;
use indicatif::{ProgressBar, ProgressStyle};

const TEMPLATE: &str = "{prefix} [{bar:24}] {percent:>3}%  {wide_msg}";

/// Draws on standard error if that is a terminal, and clears itself when dropped.
pub(super) struct Bar {
    bar: ProgressBar,
    /// What to call [`Phase::Restoring`].
    writing: &'static str,
    /// The current phase, and when it began.
    phase: Mutex<Option<(Phase, Instant)>>,
}

impl Bar {
    pub(super) fn new() -> Self {
        Self::writing("restoring")
    }

    pub(super) fn writing(writing: &'static str) -> Self {
        let bar = if std::io::stderr().is_terminal() { ProgressBar::no_length() } else { ProgressBar::hidden() };
        Self { bar, writing, phase: Mutex::new(None) }
    }

    pub(super) fn update(&self, progress: Progress) {
        let mut phase = self.phase.lock().unwrap_or_else(PoisonError::into_inner);
        let began = match *phase {
            Some((current, began)) if current == progress.phase => began,
            _ => {
                self.begin(progress.phase);
                phase.insert((progress.phase, Instant::now())).1
            }
        };
        self.bar.update(|state| {
            state.set_len(progress.total);
            state.set_pos(progress.done);
        });
        self.bar.set_message(transfer(progress.transferred_bytes, began.elapsed()));
    }

    fn begin(&self, phase: Phase) {
        let (label, template) = match phase {
            Phase::Waiting => ("waiting for another command to release its lock on the repository", "{prefix}"),
            Phase::Uploading => ("backing up", TEMPLATE),
            Phase::Restoring => (self.writing, TEMPLATE),
            Phase::Verifying => ("verifying", TEMPLATE),
            Phase::Compacting => ("compacting", TEMPLATE),
        };
        if phase == Phase::Waiting && self.bar.is_hidden() {
            tracing::warn!("{label}");
        }
        if let Ok(style) = ProgressStyle::with_template(template) {
            self.bar.set_style(style.progress_chars("=> "));
        }
        self.bar.set_prefix(label);
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

fn transfer(bytes: u64, elapsed: Duration) -> String {
    match elapsed.as_secs() {
        0 => ByteSize(bytes).to_string(),
        _ => format!("{}, {}/s", ByteSize(bytes), ByteSize((bytes as f64 / elapsed.as_secs_f64()) as u64)),
    }
}
