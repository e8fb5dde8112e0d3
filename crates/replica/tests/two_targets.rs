//! Repeated takeovers between live targets of one volume, under network faults. There must never be
//! two writers or a stale read.
//!
//! * `net` - proxies in front of and between the pools, which cut connections and delay data
//! * `target` - a target and its workload, on `RaftVolume`
//! * `rounds` - the schedule of takeovers and injected faults
//! * `history`, `checker` - the recorded calls, and their linearizability check
//! * `fenced` - the behaviour of a fenced target
//! * `slow` - groups whose members respond late
//!
//! `BALLAST_ROUNDS` sets the number of rounds. `BALLAST_SEED` repeats the injected faults of a run,
//! but not the order of events within a round. `RUST_LOG=two_targets=info` and `--nocapture` show
//! the rounds.
// In tests, a failed unwrap is a test failure.
#![allow(missing_docs, unreachable_pub, clippy::unwrap_used)]

mod support;

mod two_targets {
    mod checker;
    mod checker_tests;
    mod fenced;
    mod history;
    mod net;
    pub mod rounds;
    mod slow;
    mod target;
}

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use two_targets::rounds::{Lane, Stats};

/// Takes about a minute on two cores.
const ROUNDS: u64 = 160;
/// Groups that run concurrently, because a group spends much of each round waiting for an election.
const LANES: u64 = 2;

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn competing_targets_never_both_write_or_read_stale_data() {
    let clock = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos() as u64;
    let seed = env_number("BALLAST_SEED").unwrap_or_else(clock);
    let rounds = env_number("BALLAST_ROUNDS").unwrap_or(ROUNDS);
    println!("BALLAST_SEED={seed} BALLAST_ROUNDS={rounds}");
    let started = Instant::now();
    let lanes: Vec<_> = (0..LANES)
        .map(|lane| {
            let rounds = rounds / LANES + u64::from(lane < rounds % LANES);
            tokio::spawn(async move {
                let lane = Lane::new(seed.wrapping_add(lane)).await;
                lane.run(rounds).await
            })
        })
        .collect();
    let mut stats = Stats::default();
    let mut violations = Vec::new();
    for (n, lane) in lanes.into_iter().enumerate() {
        match lane.await {
            Ok((counted, found)) => {
                stats.add(&counted);
                violations.extend(found.into_iter().map(|what| format!("group {n}: {what}")));
            }
            Err(error) => violations.push(format!("group {n}: {error}")),
        }
    }
    println!("{stats} in {:.1} s", started.elapsed().as_secs_f64());
    assert!(violations.is_empty(), "BALLAST_SEED={seed} BALLAST_ROUNDS={rounds}:\n{}", violations.join("\n"));
}
