//! Groups of replicas over real pools, in one program, which builds faster than many. `two_targets` has its own, for its log.
// Code of tests: a failed unwrap is a failed test.
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub)]

mod support;

mod all {
    mod damage;
    mod full;
    mod group;
    mod limits;
    mod log_store;
    mod membership;
    mod reverted;
    mod salvage;
    mod snapshots;
    mod standby;
    mod transfer;
    mod verify;
}
