//! The memory budget that all sessions share.
//!
//! One session may buffer up to [`MAX_SESSION_DATA`], but a thousand sessions may not. A session's
//! allowance shrinks as the others use more. It never reaches zero: every session can always run
//! one command, so no session waits for another session's initiator.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::iscsi::session::MAX_SESSION_DATA;

/// A session's allowance in bytes when the budget is exhausted.
const MIN_ALLOWANCE: usize = 512 * 1024;

/// The limit and the current use of all sessions, in bytes.
#[derive(Debug)]
pub(super) struct Budget {
    limit: usize,
    used: AtomicUsize,
}

/// One session's use of the budget; released on drop.
#[derive(Debug)]
pub(super) struct Share {
    budget: Arc<Budget>,
    held: usize,
}

impl Budget {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, used: AtomicUsize::new(0) })
    }

    pub(super) fn share(self: &Arc<Self>) -> Share {
        Share { budget: self.clone(), held: 0 }
    }
}

impl Share {
    /// Records that the session holds `held` bytes, and returns its allowance.
    pub(super) fn update(&mut self, held: usize) -> usize {
        let used = &self.budget.used;
        // The counter synchronizes no other memory, so relaxed ordering is sufficient.
        let others = match held.checked_sub(self.held) {
            Some(0) => used.load(Ordering::Relaxed) - held,
            Some(more) => used.fetch_add(more, Ordering::Relaxed) - self.held,
            None => used.fetch_sub(self.held - held, Ordering::Relaxed) - self.held,
        };
        self.held = held;
        self.budget.limit.saturating_sub(others).clamp(MIN_ALLOWANCE, MAX_SESSION_DATA)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.held, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowance_shrinks_with_other_sessions_but_never_to_zero() {
        const MIB: usize = 1 << 20;
        let budget = Budget::new(100 * MIB);
        let (mut a, mut b) = (budget.share(), budget.share());
        assert_eq!(a.update(0), MAX_SESSION_DATA);
        assert_eq!(a.update(60 * MIB), MAX_SESSION_DATA, "a session's own use does not reduce its allowance");
        assert_eq!(b.update(0), 40 * MIB);
        assert_eq!(b.update(40 * MIB), 40 * MIB);
        assert_eq!(budget.share().update(0), MIN_ALLOWANCE);
        assert_eq!(a.update(10 * MIB), 60 * MIB);
        drop(a);
        drop(b);
        assert_eq!(budget.used.load(Ordering::Relaxed), 0);
    }
}
