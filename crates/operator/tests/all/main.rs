//! Tests of the operator against a simulated cluster. They share one binary, which builds faster
//! than many.
// In tests, a failed unwrap is a test failure.
#![allow(clippy::unwrap_used)]

mod advice;
mod audit;
mod carelessness;
mod dormant;
mod drain;
mod environment;
mod failover;
mod fairness;
mod fault_injection;
mod follow;
mod idle;
mod kept;
mod lifecycle;
mod limits;
mod locality;
mod maintenance;
mod nvme;
mod orphans;
mod placement;
mod pool_cluster;
mod providers;
mod rebalance;
mod replacement;
mod restoring;
mod rewind;
mod salvage;
mod scale_down;
mod shares;
mod storage_network;
mod support;
mod witness;
mod worker_certificates;
