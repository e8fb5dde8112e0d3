//! Lost disks, full pools and the commands that recover from them, under `ballast up`.

mod full;
mod health;
mod support;

use std::process::ExitCode;

fn main() -> ExitCode {
    ballast_tests::runner::main(&[
        ("a_stalled_rebuild_is_degraded_and_says_why", health::a_stalled_rebuild_is_degraded_and_says_why),
        ("two_replicas_tolerate_no_loss", health::two_replicas_tolerate_no_loss),
        ("a_full_pool_accepts_overwrites", full::a_full_pool_accepts_overwrites),
    ])
}
