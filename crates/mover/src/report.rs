//! How a mover reports to the command that started its pod.
//!
//! Progress is one line of JSON on standard output, which the command reads from the pod's log. The outcome
//! is JSON in the container's termination message, which stays in the pod's status.

use std::io::Write as _;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

const INTERVAL: Duration = Duration::from_secs(2);
/// The kubelet keeps 4096 bytes of a termination message, and JSON needs up to six for each of these.
const MAX_MESSAGE: usize = 640;

/// How far a mover is. A total of zero is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Progress {
    /// A word for the user, such as `Copying`.
    pub stage: String,
    /// Bytes done in this stage.
    pub bytes: u64,
    /// Bytes at the end of this stage.
    pub total_bytes: u64,
    /// Directory entries done in this stage.
    pub files: u64,
    /// Directory entries at the end of this stage.
    pub total_files: u64,
    /// Where the copy is durable up to: an offset of a block device, or the number of a directory entry.
    pub checkpoint: u64,
}

impl Progress {
    /// The last progress line of a log.
    pub fn last_in(log: &str) -> Option<Self> {
        log.lines().rev().find_map(|line| serde_json::from_str(line).ok())
    }
}

/// What kind of failure ended a mover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Cause {
    /// The destination is too small.
    Full,
    /// The copy differs from its source.
    Mismatch,
    /// The pod lacks a privilege.
    Denied,
    /// The pod ended without an outcome: it was killed or evicted, or its node restarted.
    Interrupted,
    /// See the message.
    #[serde(other)]
    Other,
}

/// Why a mover failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct Failure {
    /// What the command branches on.
    pub cause: Cause,
    /// For the user. It may hold file names, so escape it for a terminal.
    pub message: String,
}

impl Failure {
    /// The middle of a long message is left out, because a path there is followed by the reason.
    pub fn new(cause: Cause, message: impl ToString) -> Self {
        let mut message = message.to_string();
        if message.len() > MAX_MESSAGE {
            let head = message.floor_char_boundary(MAX_MESSAGE / 2);
            message.replace_range(head..message.ceil_char_boundary(message.len() - MAX_MESSAGE / 2), "...");
        }
        Self { cause, message }
    }
}

/// Writes the termination message. The JSON of a success must fit in 4000 bytes.
pub fn write_outcome<T: Serialize>(file: &Path, outcome: &Result<T, Failure>) -> std::io::Result<()> {
    std::fs::write(file, serde_json::to_vec(outcome)?)
}

/// Reads a termination message. `None` if [`write_outcome`] did not write it.
pub fn read_outcome(message: &str) -> Option<Result<serde_json::Value, Failure>> {
    serde_json::from_str(message).ok()
}

/// Collects progress from any thread, and passes it on at most every two seconds.
pub struct Reporter {
    state: Mutex<(Progress, Instant)>,
    sink: Box<dyn Fn(&Progress) + Send + Sync>,
}

impl Reporter {
    /// Passes progress to `sink`.
    pub fn new(sink: impl Fn(&Progress) + Send + Sync + 'static) -> Self {
        Self { state: Mutex::new((Progress::default(), Instant::now())), sink: Box::new(sink) }
    }

    /// Prints progress for the command. A log that cannot be written does not stop the work.
    pub fn stdout() -> Self {
        Self::new(|progress| {
            if let Ok(line) = serde_json::to_string(progress) {
                _ = writeln!(std::io::stdout(), "{line}");
            }
        })
    }

    /// Begins a stage, with its counts at zero.
    pub fn stage(&self, stage: &str, total_bytes: u64, total_files: u64) {
        self.update(true, |progress| {
            *progress = Progress { stage: stage.to_owned(), total_bytes, total_files, ..Progress::default() };
        });
    }

    /// Counts finished work.
    pub fn add(&self, bytes: u64, files: u64) {
        self.update(false, |progress| {
            progress.bytes = progress.bytes.saturating_add(bytes);
            progress.files += files;
        });
    }

    /// Sets [`Progress::checkpoint`].
    pub fn checkpoint(&self, offset: u64) {
        self.update(true, |progress| progress.checkpoint = offset);
    }

    fn update(&self, at_once: bool, change: impl FnOnce(&mut Progress)) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut state.0);
        if at_once || state.1.elapsed() >= INTERVAL {
            state.1 = Instant::now();
            (self.sink)(&state.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(39), ..ProptestConfig::default() })]

        #[test]
        fn any_failure_fits_a_termination_message(text in "[\\x00-\\x1f]{0,900}\\PC{0,400}") {
            let failure = Failure::new(Cause::Full, text);
            let written = serde_json::to_string(&Err::<(), _>(&failure)).unwrap();
            prop_assert!(written.len() <= 4096);
            prop_assert_eq!(read_outcome(&written), Some(Err(failure)));
        }

        #[test]
        fn other_log_lines_do_not_hide_progress(noise in "\\PC{0,80}", bytes: u64) {
            let progress = Progress { bytes, ..Progress::default() };
            let log = format!("{noise}\n{}\n{noise}", serde_json::to_string(&progress).unwrap());
            prop_assert_eq!(Progress::last_in(&log), Some(progress));
        }
    }
}
