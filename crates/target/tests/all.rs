//! A target and its initiators over loopback, in one program, which builds faster than many. Those with random input have their own.
// Code of tests: a failed unwrap is a failed test.
#![allow(clippy::unwrap_used)]

mod common;

mod all {
    mod access;
    mod compliance;
    mod control;
    mod io;
    mod latency;
    mod limits;
    mod metrics;
    mod reservations;
    mod sessions;
}
