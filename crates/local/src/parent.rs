//! Keeps children from outliving their supervisor.
//!
//! The supervisor sets `SUPERVISOR_PID` for each child. A child first sets its parent-death signal
//! (PR_SET_PDEATHSIG). The signal is SIGKILL, which cannot be blocked and from which a pool
//! recovers by design. If the parent died before that call, the parent's pid no longer matches the
//! variable.

use rustix::process::{Signal, getppid, set_parent_process_death_signal};

/// Environment variable with the pid of the supervisor.
pub(crate) const SUPERVISOR_PID: &str = "BALLAST_SUPERVISOR_PID";

/// The process cannot be tied to its supervisor.
#[derive(Debug, thiserror::Error)]
pub enum ParentError {
    /// The variable is not a number.
    #[error("{SUPERVISOR_PID}={0:?} is not a pid; unset it (only `ballast up` sets it, for its child processes)")]
    BadVariable(std::ffi::OsString),
    /// The parent died before the signal was set.
    #[error("the supervisor (pid {0}) that started this process has exited; run `ballast up` again")]
    Gone(u32),
    /// prctl failed.
    #[error("cannot set the parent-death signal: {0}")]
    Prctl(#[source] rustix::io::Errno),
}

/// Arranges for this process to be killed when its supervisor exits. Does nothing without a
/// supervisor.
pub fn die_with_supervisor() -> Result<(), ParentError> {
    let Some(value) = std::env::var_os(SUPERVISOR_PID) else {
        return Ok(());
    };
    let pid: u32 = match value.to_str().and_then(|text| text.parse().ok()) {
        Some(pid) => pid,
        None => return Err(ParentError::BadVariable(value)),
    };
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(ParentError::Prctl)?;
    let parent = getppid().map(|parent| parent.as_raw_nonzero().get());
    if parent.and_then(|parent| u32::try_from(parent).ok()) == Some(pid) { Ok(()) } else { Err(ParentError::Gone(pid)) }
}
