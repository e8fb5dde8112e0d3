//! The provisioner in a simulated cluster.
// In tests, a failed unwrap is a test failure.
#![allow(clippy::unwrap_used)]

mod cluster;
mod faults;
mod provisioning;
