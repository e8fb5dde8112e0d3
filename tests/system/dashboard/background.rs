//! A server process whose output goes to a file.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command};

use anyhow::{Context, Result};
use ballast_tests::process::{self, Signal, WAIT_TIMEOUT};
use ballast_tests::runner::leave_evidence;

/// Stopped when dropped.
pub(crate) struct Background {
    child: Child,
    log: PathBuf,
}

impl Background {
    pub(crate) fn start(mut command: Command, log: PathBuf) -> Result<Self> {
        let file = File::create(&log)?;
        Ok(Self { child: command.stdout(file.try_clone()?).stderr(file).spawn()?, log })
    }

    /// Waits for a complete line that contains `marker`, and returns what follows the marker.
    pub(crate) fn wait_line(&self, marker: &str) -> Result<String> {
        let rest = || Some(fs::read_to_string(&self.log).ok()?.split_once(marker)?.1.split_once('\n')?.0.to_owned());
        process::wait_until(WAIT_TIMEOUT, || rest().is_some());
        rest().with_context(|| format!("no '{marker}' in {}", self.log.display()))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        leave_evidence(process::tail(&self.log, 15));
        process::signal(self.child.id(), Signal::TERM);
        if !process::wait_until(WAIT_TIMEOUT, || self.child.try_wait().is_ok_and(|status| status.is_some())) {
            let _killed = self.child.kill().and_then(|()| self.child.wait());
        }
    }
}
