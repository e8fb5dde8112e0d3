//! The web dashboard in headless Chromium. `BALLAST_SCREENSHOTS=DIR` also saves screenshots.

mod attached;
mod background;
mod browser;
mod large;
mod rebuild;
#[expect(dead_code, reason = "shared with the replication tests")]
#[path = "../replication/support.rs"]
mod support;

use std::process::ExitCode;

fn main() -> ExitCode {
    ballast_tests::runner::main(&[
        ("storage_runs_when_the_port_is_taken", attached::storage_runs_when_the_port_is_taken),
        ("markup_stays_text_and_stale_data_is_marked", attached::markup_stays_text_and_stale_data_is_marked),
        ("a_hundred_volumes_are_usable", large::a_hundred_volumes_are_usable),
        ("a_volume_goes_degraded_rebuilding_and_healthy", rebuild::a_volume_goes_degraded_rebuilding_and_healthy),
    ])
}
