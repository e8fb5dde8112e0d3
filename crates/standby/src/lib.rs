//! Keeps volumes at a second site up to date through a backup repository. `docs/internals/standby.md` has the design.
//!
//! At the source, [`ship`] adds a continuous backup to any scheduled ones. At the other site, [`follow`] applies
//! either kind to a group of standby volumes until [`promote`] ends that. These three move data, and need the
//! target certificate of each volume. The other functions also accept the control certificate.
//!
//! All state is in the volumes and the repository, so any call may be dropped and repeated. [`ship`] and [`follow`]
//! must be restarted when a volume's replicas move.

mod ancestry;
mod catalog;
mod drill;
mod error;
mod follow;
mod group;
mod promote;
mod seed;
mod ship;
mod state;
mod status;
mod time;
mod volume;

pub use catalog::{Catalog, Origin};
pub use drill::{Held, hold, release};
pub use error::{Cause, Error, Problem};
pub use follow::{FollowOptions, follow};
pub use promote::{Promoted, forget_promotion, promote, promoted};
pub use ship::{Report, ShipOptions, Shipment, retain_streams, ship, stream_prefix};
pub use status::{Status, status};
pub use time::{now_ms, rfc3339};
pub use volume::Volume;

/// For Ballast's other crates.
#[doc(hidden)]
pub mod internal {
    pub use crate::follow::{catch_up, newer_state};
    pub use crate::ship::{Control, has_diverged, has_shipped, ship_until};
}
