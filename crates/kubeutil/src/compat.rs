//! Released paths of items that have moved.

pub(crate) mod write {
    pub use crate::finalizer::{try_add as add_finalizer, try_remove as remove_finalizer};
}
