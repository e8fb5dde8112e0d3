//! Rate limits of a volume's I/O.

use std::num::NonZeroU32;

/// The rates at which a volume's target starts reads and writes, over all its sessions. The default
/// is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct IoLimits {
    /// Commands per second, whatever their size.
    pub iops: Option<NonZeroU32>,
    /// MiB per second, read and written together.
    pub mib_per_second: Option<NonZeroU32>,
}

impl IoLimits {
    /// The highest value that a setting accepts for either limit.
    pub const MAX: u32 = 10_000_000;
    /// The key of [`Self::iops`] in a target's volumes file, and its CSI parameter.
    pub const IOPS_KEY: &str = "maxIOPS";
    /// The key of [`Self::mib_per_second`] in a target's volumes file, and its CSI parameter.
    pub const MIB_PER_SECOND_KEY: &str = "maxMiBPerSecond";

    /// `None` and 0 mean unlimited.
    pub fn new(iops: Option<u32>, mib_per_second: Option<u32>) -> Self {
        Self { iops: iops.and_then(NonZeroU32::new), mib_per_second: mib_per_second.and_then(NonZeroU32::new) }
    }
}
