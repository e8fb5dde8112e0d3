//! The wall clock of the rewind window, which the simulator replaces.

use std::time::{SystemTime, UNIX_EPOCH};

/// Seconds since 1970.
pub(crate) fn now() -> u32 {
    #[cfg(feature = "sim")]
    if let Some(second) = simulated::SECOND.get() {
        return second;
    }
    u32::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()).unwrap_or(u32::MAX)
}

/// Lets a simulator control and check the rewind window.
#[cfg(feature = "sim")]
pub mod simulated {
    use std::cell::Cell;
    use std::ops::Range;

    use ballast_api::SnapshotId;

    use crate::model::rewind::point::Point;

    thread_local! {
        pub(super) static SECOND: Cell<Option<u32>> = const { Cell::new(None) };
    }

    /// Sets this thread's wall clock, in seconds since 1970.
    pub fn set_second(second: u32) {
        SECOND.set(Some(second));
    }

    /// The seconds whose start a pool's snapshot claims to show. `None` if it is not a point.
    pub fn seconds_of(snapshot: SnapshotId) -> Option<Range<u64>> {
        Point::of(snapshot).map(Point::seconds)
    }
}
