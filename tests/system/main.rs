//! The whole-system tests: real processes, real initiators and `kill -9`. A test is named `suite::test`.
//!
//! They print measurements and skip what a machine cannot run, so they use `ballast_tests::runner` instead of libtest.

mod backup;
mod campaign;
mod changed_blocks;
mod conformance;
mod dashboard;
mod database;
mod file_systems;
mod hosts;
mod idle;
mod io_cost;
mod kernel_initiator;
mod kernel_nvme;
mod kill_test;
mod metrics;
mod mixed_versions;
mod network;
mod power_loss;
mod replication;
mod restart;
mod snapshots;
mod support;
mod tools;
mod undo;
mod volume_roundtrip;
mod write_amplification;

use std::process::ExitCode;

use ballast_tests::mounted;
use ballast_tests::runner::{Selection, Suite};

/// Cheap ones come first, so that a broken build fails early.
const SUITES: &[Suite] = &[
    ("tools", tools::TESTS),
    ("volume_roundtrip", volume_roundtrip::TESTS),
    ("snapshots", snapshots::TESTS),
    ("changed_blocks", changed_blocks::TESTS),
    ("hosts", hosts::TESTS),
    ("undo", undo::TESTS),
    ("replication", replication::TESTS),
    ("network", network::TESTS),
    ("conformance", conformance::TESTS),
    ("restart", restart::TESTS),
    ("kill_test", kill_test::TESTS),
    ("campaign", campaign::TESTS),
    ("power_loss", power_loss::TESTS),
    ("kernel_initiator", kernel_initiator::TESTS),
    ("kernel_nvme", kernel_nvme::TESTS),
    ("file_systems", file_systems::TESTS),
    ("database", database::TESTS),
    ("write_amplification", write_amplification::TESTS),
    ("io_cost", io_cost::TESTS),
    ("idle", idle::TESTS),
    ("backup", backup::TESTS),
    ("metrics", metrics::TESTS),
    ("dashboard", dashboard::TESTS),
    ("mixed_versions", mixed_versions::TESTS),
];

/// These suites mount file systems, which must disappear when the process ends.
const MOUNTING_SUITES: [&str; 3] = ["campaign", "database", "file_systems"];

fn main() -> ExitCode {
    let selection = Selection::of_suites(SUITES);
    if MOUNTING_SUITES.iter().any(|suite| selection.runs_suite(suite))
        && let Err(error) = mounted::in_own_namespace()
    {
        eprintln!("{error:#}");
        return ExitCode::FAILURE;
    }
    let code = selection.run();
    backup::stop_s3();
    code
}
