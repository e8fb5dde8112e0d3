//! Tests of the pool's public API. One binary builds and runs faster than many. `devices` is
//! separate because it measures the threads of the whole process.
// In tests, a failed unwrap is a failed test.
#![allow(clippy::unwrap_used)]

mod support;

mod all {
    mod crash;
    mod create;
    mod defrag;
    mod direct_reads;
    mod dirty;
    mod discard;
    mod equal_crcs;
    mod faults;
    mod files;
    mod full;
    mod grow;
    mod log;
    mod mirror;
    mod model;
    mod resilver;
    mod rolling_snapshots;
    mod scrub;
    mod snapshot_reader;
    mod threads;
    mod wrong_devices;
}
