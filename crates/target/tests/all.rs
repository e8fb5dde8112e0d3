//! Integration tests of a target and its initiators over loopback. They share one binary to shorten
//! the build. The fuzz tests have their own binaries.
// In tests, a failed unwrap is a failed test.
#![allow(clippy::unwrap_used)]

mod common;

mod all {
    mod access;
    mod compliance;
    mod control;
    mod hosts;
    mod io;
    mod latency;
    mod limits;
    mod metrics;
    mod nvme;
    mod reservations;
    mod sessions;
}
