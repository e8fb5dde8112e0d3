//! Text for a terminal: no control characters, and no line wider than [`WIDTH`].

mod escape;
mod table;
pub(crate) mod units;

pub use self::escape::{escape, json};
pub use self::table::{Table, WIDTH, wrap};
