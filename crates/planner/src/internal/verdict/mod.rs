//! Judges a volume and a pool. The local status, the CRDs and all that reads them only render the result.
//!
//! No type that describes an observation has a default: what was not seen is never taken to be good.

mod pool;
mod volume;

pub use self::pool::{PoolVerdict, judge_pool};
pub use self::volume::{Hold, Observed, Phase, Service, Stage, Target, Verdict, judge};

#[cfg(test)]
mod tests;
