//! The process that freezes a file system and always thaws it: `ballast csi freeze-guard DEVICE`.
//!
//! The node plugin starts it in the file system's root directory, which also prevents an unmount. The plugin
//! moves it out of the container's control group and then writes one byte to its input. The guard freezes,
//! writes one byte, and thaws when its input ends or its time is up. The plugin's death ends the input too.

use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::freeze::LIMIT;

/// How many times a thaw is retried, a second apart, if `fsfreeze` cannot be started or is killed.
const THAW_RETRIES: u32 = 3600;

/// Why the file system was not frozen until its release.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GuardError {
    /// The directory is on another device.
    #[error("{0} is not mounted")]
    NotMounted(PathBuf),
    /// The kernel refused.
    #[error("{0}")]
    Refused(String),
    /// The freeze reached its time limit.
    #[error("the file system was thawed at the limit of {LIMIT:?}")]
    Lapsed,
    /// A system call failed, or `fsfreeze` did not run to its end.
    #[error("cannot run fsfreeze: {0}")]
    Io(#[from] io::Error),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Freeze,
    Thaw,
}

/// Succeeds only if the file system was frozen from the announcement until the input ended.
pub fn run(device: &Path) -> Result<(), GuardError> {
    let here = Path::new(".");
    check_mounted(device, here)?;
    io::stdin().read_exact(&mut [0])?;
    let (sender, release) = mpsc::channel();
    std::thread::Builder::new().spawn(move || {
        _ = io::copy(&mut io::stdin(), &mut io::sink());
        drop(sender);
    })?;
    // This fails only if the plugin is gone, which also releases the freeze.
    let announce = || _ = io::stdout().write_all(b"\n");
    hold(|action| fsfreeze(action, here), announce, &release, LIMIT)
}

fn hold(
    mut file_system: impl FnMut(Action) -> Result<(), GuardError>,
    announce: impl FnOnce(),
    release: &Receiver<()>,
    limit: Duration,
) -> Result<(), GuardError> {
    let began = Instant::now();
    let held = match file_system(Action::Freeze) {
        // Another program's freeze is not ours to end.
        Err(error @ GuardError::Refused(_)) => return Err(error),
        // The program may have been killed after the freeze.
        Err(error) => return file_system(Action::Thaw).and(Err(error)),
        Ok(()) => {
            announce();
            release.recv_timeout(limit.saturating_sub(began.elapsed())) != Err(RecvTimeoutError::Timeout)
        }
    };
    let mut thawed = file_system(Action::Thaw);
    for _ in 0..THAW_RETRIES {
        let Err(GuardError::Io(_)) = thawed else { break };
        std::thread::sleep(limit.min(Duration::from_secs(1)));
        thawed = file_system(Action::Thaw);
    }
    // The kernel refuses the thaw if somebody else has thawed the file system early.
    thawed.and(if held { Ok(()) } else { Err(GuardError::Lapsed) })
}

/// Without this check, a freeze after an unmount would stop the node's own disk.
pub(super) fn check_mounted(device: &Path, directory: &Path) -> Result<(), GuardError> {
    if directory.metadata()?.dev() == device.metadata()?.rdev() {
        return Ok(());
    }
    Err(GuardError::NotMounted(device.into()))
}

pub(super) fn fsfreeze(action: Action, directory: &Path) -> Result<(), GuardError> {
    let option = if action == Action::Freeze { "--freeze" } else { "--unfreeze" };
    let output = Command::new("fsfreeze").arg(option).arg(directory).stdin(Stdio::null()).output()?;
    match output.status.code() {
        Some(0) => Ok(()),
        Some(_) => Err(GuardError::Refused(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
        None => Err(io::Error::other(output.status.to_string()).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{Freeze, Thaw};
    use super::*;

    /// Returns the actions. The first ones get `results`.
    fn guard(is_released: bool, results: Vec<Result<(), GuardError>>) -> (Vec<Action>, Result<(), GuardError>) {
        let (sender, release) = mpsc::channel();
        let _plugin = (!is_released).then_some(sender);
        let (mut actions, mut results) = (Vec::new(), results.into_iter());
        let file_system = |action| {
            actions.push(action);
            results.next().unwrap_or(Ok(()))
        };
        let result = hold(file_system, || (), &release, Duration::from_millis(1));
        (actions, result)
    }

    #[test]
    fn a_freeze_is_always_thawed_and_counts_only_if_it_lasted() {
        let refused = || Err(GuardError::Refused(String::new()));
        let killed = || Err(io::Error::other("killed").into());
        assert!(matches!(guard(true, vec![]), (done, Ok(())) if done == [Freeze, Thaw]));
        assert!(matches!(guard(false, vec![]), (done, Err(GuardError::Lapsed)) if done == [Freeze, Thaw]));
        assert!(matches!(guard(true, vec![refused()]), (done, Err(_)) if done == [Freeze]));
        assert!(matches!(guard(true, vec![killed()]), (done, Err(_)) if done == [Freeze, Thaw]));
        assert!(matches!(guard(true, vec![Ok(()), refused()]), (done, Err(_)) if done == [Freeze, Thaw]));
        assert!(matches!(guard(true, vec![Ok(()), killed()]), (done, Ok(())) if done == [Freeze, Thaw, Thaw]));
    }

    #[test]
    fn a_directory_on_another_disk_is_not_frozen() {
        let directory = tempfile::tempdir().unwrap();
        assert!(matches!(check_mounted(Path::new("/dev/null"), directory.path()), Err(GuardError::NotMounted(_))));
    }
}
