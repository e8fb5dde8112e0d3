//! Operations on a whole pool: creating, opening, extending, checking and erasing it.

pub(crate) mod add_device;
pub(crate) mod create;
pub(crate) mod initialize;
pub(crate) mod inspect;
mod load;
pub(crate) mod open;
pub(crate) mod ownership;
mod replay;
mod reserve;
mod resize;
pub(crate) mod wipe;
