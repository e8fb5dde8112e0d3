//! The rewind window. `docs/internals/rewind.md` has the design.

pub(crate) mod catch_up;
pub(crate) mod expiry;
pub(crate) mod note;
pub(crate) mod point;
pub(crate) mod space;
