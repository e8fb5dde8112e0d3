//! The parser of Kubernetes' quantities. It is defined in [`crate::quantity`], because local mode uses it too.

pub use crate::compat::quantity::*;
pub use crate::quantity::{QuantityError, parse_bytes, parse_millis};
