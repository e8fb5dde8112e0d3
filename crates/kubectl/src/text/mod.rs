//! Text for a terminal: no control characters, and no line wider than [`WIDTH`] unless it holds a command.

mod escape;
mod table;
#[cfg(feature = "kubernetes")]
pub(crate) mod units;

pub use self::escape::{escape, json};
pub use self::table::{Table, WIDTH, wrap};
