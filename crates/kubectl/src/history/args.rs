//! The flags of `rewind` that leave the PVC's data as it is. Doc comments are the `--help` text.

use std::path::PathBuf;

use ballast_input::time::{self, TimeError};
use clap::Args;

use crate::values::duration;

const ONLY_WITH_TO: [&str; 3] = ["scale", "no_keep", "timeout"];
const OTHER_THAN_FIND: [&str; 4] = ["to", "freeze", "release", "open"];

// A doc comment here would replace the command's own in `--help`.
#[allow(missing_docs)]
#[derive(Clone, Debug, Args)]
pub struct Explore {
    /// Keep the history from expiring until it is released; do this first after a mistake
    #[arg(long, group = "action", conflicts_with_all = ONLY_WITH_TO)]
    pub(super) freeze: bool,
    /// Let frozen history expire again
    #[arg(long, group = "action", conflicts_with_all = ONLY_WITH_TO)]
    pub(super) release: bool,
    /// Create a temporary PVC with the data of that second
    #[arg(long, group = "action", conflicts_with_all = ONLY_WITH_TO, value_name = "TIME", value_parser = past)]
    pub(super) open: Option<u64>,
    /// Find the last good second by running this Pod on clones; exit status 0 is good, 1-124 bad, 125 skip
    #[arg(long, group = "action", conflicts_with_all = ONLY_WITH_TO, value_name = "FILE")]
    pub(super) find: Option<PathBuf>,
    /// With --find: the oldest second to check
    #[arg(long, conflicts_with_all = OTHER_THAN_FIND, value_name = "TIME", value_parser = past)]
    pub(super) from: Option<u64>,
    /// With --find: the newest second to check
    #[arg(long, conflicts_with_all = OTHER_THAN_FIND, value_name = "TIME", value_parser = past)]
    pub(super) until: Option<u64>,
    /// With --find: end the search if a pod has not finished in this time
    #[arg(long, conflicts_with_all = OTHER_THAN_FIND, default_value = "10m", value_name = "DURATION")]
    #[arg(value_parser = duration)]
    pub(super) check_timeout: u64,
}

impl Explore {
    pub(crate) fn is_requested(&self) -> bool {
        self.freeze || self.release || self.open.is_some() || self.find.is_some()
    }
}

/// A second that has begun, by this computer's clock.
pub(crate) fn past(text: &str) -> Result<u64, TimeError> {
    time::past(text, u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or_default())
}
