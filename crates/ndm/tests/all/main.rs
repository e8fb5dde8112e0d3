//! Tests the node disk manager on fake nodes and real loop devices.
// In test code, a failed unwrap just fails the test.
#![allow(clippy::unwrap_used)]

mod cluster;
mod devices;
mod identity;
mod loop_devices;
mod support;
