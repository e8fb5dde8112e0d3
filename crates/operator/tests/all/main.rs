//! The operator and a simulated cluster, in one program, which builds faster than many.
// Code of tests: a failed unwrap is a failed test.
#![allow(clippy::unwrap_used)]

mod environment;
mod killed;
mod lifecycle;
mod limits;
mod locality;
mod maintenance;
mod pool_cluster;
mod restoring;
mod support;
mod witness;
