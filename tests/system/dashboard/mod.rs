//! The web dashboard in headless Chromium. `BALLAST_SCREENSHOTS=DIR` also saves screenshots.

mod attached;
mod background;
mod browser;
mod large;
mod rebuild;

use ballast_tests::runner::Test;

pub(crate) const TESTS: &[Test] = &[
    ("storage_runs_when_the_port_is_taken", attached::storage_runs_when_the_port_is_taken),
    ("markup_stays_text_and_stale_data_is_marked", attached::markup_stays_text_and_stale_data_is_marked),
    ("a_hundred_volumes_are_usable", large::a_hundred_volumes_are_usable),
    ("a_volume_goes_degraded_rebuilding_and_healthy", rebuild::a_volume_goes_degraded_rebuilding_and_healthy),
];
