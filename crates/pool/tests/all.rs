//! What is seen of a pool from outside. One program, which builds and runs faster than many; `devices` has its own, because it counts what
//! the threads of the whole process do.
// Code of tests: a failed unwrap is a failed test.
#![allow(clippy::unwrap_used)]

mod support;

mod all {
    mod crash;
    mod create;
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
    mod scrub;
    mod snapshot_reader;
    mod threads;
    mod wrong_devices;
}
