//! Versions of the protocol between pools.
//!
//! A pool reports its version in its status and when it accepts a peer connection. A new kind of
//! member, message or log entry gets a new version, and is used only once the members support it.

/// The version of this build. Pools that report none have version 0.
pub const CURRENT: u32 = 5;
/// The first version that serves `Rebuild`.
pub const DELTA_REBUILD: u32 = 1;
/// The first version that can be, or lead, a witness.
pub const WITNESS: u32 = 1;
/// The first version that responds to idle checks.
pub const IDLE_CHECK: u32 = 2;
/// The first version that serves `Integrity` and `Detour`, responds to probes, and accepts lost blocks.
pub const INTEGRITY: u32 = 3;
/// The first version that keeps a rewind window.
pub const REWIND: u32 = 4;
/// The first version that serves `Copies`, and tells an unreadable block from a missing one.
pub const AUDIT: u32 = 5;
