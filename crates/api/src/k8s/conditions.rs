//! The conditions whose reason is a [`Cause`].
//!
//! Each type here names a problem, and is present with the status "True" while the problem lasts.
//! Only a volume's [`READ_ONLY`] is always present. Operators that predate these types write none.

use super::Condition;
use crate::Cause;

/// A volume or pool refuses new writes.
pub const READ_ONLY: &str = "ReadOnly";
/// A volume does not serve I/O.
pub const UNAVAILABLE: &str = "Unavailable";
/// A volume has lost blocks, or replicas that differ.
pub const DAMAGED: &str = "Damaged";
/// A pool, or a member of a volume, is much slower than its peers.
pub const SLOW: &str = "Slow";
/// A pool, a replica or a volume's target is not healthy.
pub const IMPAIRED: &str = "Impaired";
/// A volume's replicas are not where its placement rules want them.
pub const MISPLACED: &str = "Misplaced";
/// The clock of a pool's node is wrong.
pub const CLOCK_SKEW: &str = "ClockSkew";
/// A pool replicates outside the configured storage network.
pub const NETWORK_FALLBACK: &str = "NetworkFallback";

/// A condition that is "True" because of `cause`.
pub fn problem(type_: &str, cause: Cause, message: impl Into<String>) -> Condition {
    Condition::new(type_, "True", cause.as_str(), message)
}

/// The causes in an object's conditions. A cause may occur more than once.
pub fn causes(conditions: &[Condition]) -> impl Iterator<Item = Cause> {
    // The reason of "Ready" is the phase.
    let others = conditions.iter().filter(|condition| condition.type_ != "Ready");
    others.filter_map(|condition| Cause::from_name(&condition.reason))
}

/// Whether one of an object's conditions has this cause.
pub fn has_cause(conditions: &[Condition], cause: Cause) -> bool {
    causes(conditions).any(|found| found == cause)
}

/// Whether a volume refuses new writes. `None` if an older operator wrote its conditions.
pub fn is_read_only(conditions: &[Condition]) -> Option<bool> {
    conditions.iter().find(|condition| condition.type_ == READ_ONLY).map(|condition| condition.status == "True")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn phases_messages_and_unknown_reasons_are_not_causes() {
        let mut conditions = vec![
            Condition::ready("Rebuilding", &["Healthy"], "new writes are refused"),
            Condition::new(IMPAIRED, "True", "FromALaterVersion", "PoolFull"),
        ];
        assert_eq!((causes(&conditions).count(), is_read_only(&conditions)), (0, None));
        conditions.push(problem(READ_ONLY, Cause::PoolFull, ""));
        assert_eq!(Vec::from_iter(causes(&conditions)), [Cause::PoolFull]);
        assert_eq!(is_read_only(&conditions), Some(true));
    }
}
