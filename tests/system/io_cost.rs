//! Bounds the task polls, allocations and copies of a 4 KiB I/O at depth 1, over all server processes.

use std::time::{Duration, Instant};

use anyhow::ensure;
use ballast_tests::cost::{Cost, Meter};
use ballast_tests::runner::{Outcome, Test, TestResult};
use ballast_tests::{skip_if, tools};

const WRITE: Cost = Cost { polls: 40.0, allocations: 140.0, copied_kib: 64.0 };
const READ: Cost = Cost { polls: 8.0, allocations: 10.0, copied_kib: 16.0 };
/// One round within the bounds is enough, because timers and checkpoints add work that depends on the elapsed time.
const ROUNDS: u32 = 10;
/// If I/O takes longer on average, the leader's commit timer fires between writes.
const SLOW_IO: Duration = Duration::from_millis(6);
/// The bounds are for an I/O that takes at most this long.
const FAST_IO: Duration = Duration::from_millis(3);
/// Timers poll by the clock, so a slower I/O counts more of their polls. With `iobench --rate`, a write counts 39.9 polls
/// at 3.3 ms and 40.5 at 5.9 ms.
const TIMER_POLLS_PER_SECOND: f64 = 250.0;
const TMPFS: rustix::fs::FsWord = 0x0102_1994;

pub(crate) const TESTS: &[Test] = &[("small_io_stays_within_its_budget", small_io_stays_within_its_budget)];

fn small_io_stays_within_its_budget() -> TestResult {
    skip_if!(tools::missing_for_own());
    if rustix::fs::statfs(std::env::temp_dir())?.f_type == TMPFS {
        return Ok(Outcome::Skipped("tmpfs has no asynchronous reads; set TMPDIR to a directory on a disk".to_owned()));
    }
    let Some(mut meter) = Meter::start(1)? else {
        return Ok(Outcome::Skipped("needs root and a kernel with uprobes".to_owned()));
    };
    for (kind, ops, bound) in [("randwrite", 500, WRITE), ("randread", 3000, READ)] {
        let (mut is_within, mut fastest) = (false, Duration::MAX);
        for _ in 0..ROUNDS {
            let began = Instant::now();
            let cost = meter.measure(kind, "4k", 1, ops)?;
            let each = began.elapsed() / ops;
            fastest = fastest.min(each);
            println!("io_cost: {kind} takes {cost}, in {each:.1?}");
            ensure!(cost.polls >= bound.polls / 2.0, "too few polls; a probed function may have been renamed");
            is_within = cost.polls - extra_timer_polls(each) <= bound.polls
                && cost.allocations <= bound.allocations
                && cost.copied_kib <= bound.copied_kib;
            if is_within {
                break;
            }
        }
        if !is_within && fastest > SLOW_IO {
            return Ok(Outcome::Skipped(format!("an I/O takes {fastest:?} here, so timers distort the counts")));
        }
        ensure!(is_within, "{kind} exceeds {bound}");
    }
    Ok(Outcome::Passed)
}

/// The polls that timers add to an I/O which takes `each` instead of [`FAST_IO`]. It stays below one, so that it cannot
/// stand in for a whole hand-off.
fn extra_timer_polls(each: Duration) -> f64 {
    (each.clamp(FAST_IO, SLOW_IO) - FAST_IO).as_secs_f64() * TIMER_POLLS_PER_SECOND
}
