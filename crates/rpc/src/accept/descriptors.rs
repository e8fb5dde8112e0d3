//! The process's limit on open files.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Child processes inherit the limit, and some programs loop over every possible descriptor.
const WANTED: u64 = 65_536;

/// Raises the soft limit on open files to the hard limit, or to 65,536 if that is lower. Call it before
/// any listener is created, because their limits are fractions of this one.
pub fn raise_descriptor_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.map_or(WANTED, |maximum| maximum.min(WANTED));
    if current.is_some_and(|current| current < wanted)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })
    {
        tracing::warn!(%error, ?current, "cannot raise the limit on open files");
    }
}

/// One part in `divisor` of the soft limit.
pub(super) fn share(divisor: u64) -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(limit / divisor).unwrap_or(usize::MAX).max(1)
}
