//! Tests of replica groups on real pools, in one binary because that builds faster than many.
//! `two_targets` is separate so that it has its own log.
// In tests, a failed unwrap is a test failure.
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub)]

mod support;

mod all {
    mod damage;
    mod full;
    mod group;
    mod limits;
    mod log_store;
    mod membership;
    mod released;
    mod reverted;
    mod rewind;
    mod salvage;
    mod snapshots;
    mod standby;
    mod storage_network;
    mod transfer;
    mod verify;
}
