//! The rewind window. `docs/internals/rewind.md` has the design.

pub(crate) mod ages;
pub(crate) mod catch_up;
pub(crate) mod clock;
pub(crate) mod expiry;
pub(crate) mod history;
pub(crate) mod note;
pub(crate) mod point;
pub(crate) mod recording;
pub(crate) mod space;
pub(crate) mod wipe;
