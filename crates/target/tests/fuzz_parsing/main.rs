//! Fuzzes the layers without I/O: framing, login, text, commands and the session.
//!
//! Each case is a short scenario derived from one seed. It generates valid PDUs or CDBs and then
//! mutates them. For any input, nothing may panic, every accepted request must get exactly one
//! response unless its session ends, and memory use must stay bounded.
//!
//! Case `i` has the seed `BALLAST_FUZZ_SEED + i`, so a failed case can be run alone:
//!
//! ```text
//! BALLAST_FUZZ_CASES=10000000 cargo test --release -p ballast-target --test fuzz_parsing -- --nocapture
//! BALLAST_FUZZ_CASES=1 BALLAST_FUZZ_SEED=4711 cargo test --release -p ballast-target --test fuzz_parsing   # rerun one case
//! ```
//! Set `CARGO_PROFILE_RELEASE_OVERFLOW_CHECKS=true` to detect arithmetic overflow in a release build.
#![allow(unreachable_pub)]

mod cdb;
mod framing;
mod login;
mod model;
mod pdus;
mod random;
mod rig;
mod session;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use random::Coverage;

const CASES: u64 = 200_000;
/// Cases that a thread takes at a time.
const CHUNK: u64 = 256;
/// Allowed growth of resident memory after the first tenth of the cases. The allocator retains
/// freed memory in two or more arenas.
const GROWTH: u64 = 32 << 20;

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap_or_else(|_| panic!("{name}={value} is not a number")))
}

/// Resident memory in bytes.
fn resident() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("statm of this process");
    let pages: u64 = statm.split(' ').nth(1).and_then(|n| n.parse().ok()).expect("resident pages");
    pages * 4096
}

/// Prints the seed if the case panics.
struct Case(u64);

impl Drop for Case {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the case that failed: BALLAST_FUZZ_CASES=1 BALLAST_FUZZ_SEED={}", self.0);
        }
    }
}

fn run_case(seed: u64, coverage: &mut Coverage) {
    let case = Case(seed);
    let rng = &mut random::for_case(seed);
    match rng.below(10) {
        0 => framing::run(rng, coverage),
        1 => login::run_text(rng, coverage),
        2 => login::run(rng, coverage),
        3 | 4 => cdb::run(rng, coverage),
        _ => session::run(rng, coverage),
    }
    drop(case);
}

/// Runs `cases` on all processors.
fn run_cases(first_seed: u64, cases: std::ops::Range<u64>) -> Coverage {
    let next = AtomicU64::new(cases.start);
    let work = || {
        let mut coverage = Coverage::default();
        loop {
            let from = next.fetch_add(CHUNK, Ordering::Relaxed);
            if from >= cases.end {
                return coverage;
            }
            for i in from..cases.end.min(from + CHUNK) {
                run_case(first_seed.wrapping_add(i), &mut coverage);
            }
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let all: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        let mut sum = Coverage::default();
        for thread in all {
            sum.add(thread.join().expect("no case may panic"));
        }
        sum
    })
}

#[test]
fn fuzzed_input_causes_no_panic_lost_response_or_memory_growth() {
    let seed = setting("BALLAST_FUZZ_SEED").unwrap_or(1);
    let cases = setting("BALLAST_FUZZ_CASES").unwrap_or(CASES);
    println!("{cases} cases from BALLAST_FUZZ_SEED={seed}");
    let start = Instant::now();
    let mut coverage = run_cases(seed, 0..cases / 10);
    let early = resident();
    coverage.add(run_cases(seed, cases / 10..cases));
    let late = resident();
    println!("{:.1?}; resident after a tenth {} KiB, in the end {} KiB", start.elapsed(), early >> 10, late >> 10);
    println!("{coverage}");
    assert!(cases < 1000 || late <= early + GROWTH, "memory grew from {early} to {late} bytes");
    if cases >= 10_000 {
        coverage.assert_reached(&[
            "framing: whole PDUs",
            "framing: bad header digest",
            "framing: bad data digest",
            "framing: too long",
            "login: full feature phase",
            "login: full feature phase by CHAP",
            "login: refused",
            "text: pairs",
            "cdb: good",
            "cdb: check condition",
            "session: command completed",
            "session: solicited write",
            "session: broken write",
            "session: aborted before it ran",
            "session: aborted while it ran",
            "session: waited for memory",
            "session: rejected",
            "session: ended by an error",
            "session: logged out",
            "session: drained",
            "session: text response",
        ]);
    }
}
