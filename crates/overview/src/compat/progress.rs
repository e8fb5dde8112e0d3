//! Reads the progress of a rebuild from a replica's status text. Use
//! [`ballast_api::health::ReplicaHealth::progress`] instead.

use crate::model::Rebuild;

/// The progress in the text of a [`ballast_api::health::ReplicaHealth`], if it is rebuilding or catching up.
pub fn parse(text: &str) -> Option<Rebuild> {
    let words: Vec<&str> = text.split([' ', ',']).filter(|word| !word.is_empty()).collect();
    let mebibytes = |word: &str| word.parse::<u64>().ok()?.checked_mul(1 << 20);
    match words.as_slice() {
        ["rebuilding", percent, rest @ ..] => {
            let percent = percent.strip_suffix('%')?.parse().ok().filter(|percent| *percent <= 100);
            let (remaining_bytes, eta_seconds) = match rest {
                [left, "MiB", "and", "about", eta, "s", "left"] => (mebibytes(left), eta.parse().ok()),
                _ => (None, None),
            };
            Some(Rebuild { percent, remaining_bytes, eta_seconds })
        }
        ["catching", "up", left, "MiB", ..] => Some(Rebuild { remaining_bytes: mebibytes(left), ..Rebuild::default() }),
        ["catching", "up", ..] => Some(Rebuild::default()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use ballast_api::control::Lag;
    use ballast_api::health::ReplicaHealth;
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    #[test]
    fn other_states_have_no_progress() {
        let stalled = ReplicaHealth::Stalled(String::from("rebuilding, 5%"));
        for health in [ReplicaHealth::Current, ReplicaHealth::Unreachable, ReplicaHealth::Probing, stalled] {
            assert_eq!(parse(&health.to_string()), None);
        }
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

        #[test]
        fn reads_what_the_operator_writes(percent in 0..=100u8, mib in 0..1u64 << 40, eta_seconds: Option<u64>) {
            let lag = Lag { bytes: mib << 20, eta_seconds, ..Lag::default() };
            let text = ReplicaHealth::Rebuilding { percent: percent.into(), lag }.to_string();
            let typed = ReplicaHealth::Rebuilding { percent: percent.into(), lag }.progress();
            prop_assert_eq!(parse(&text), typed.map(Rebuild::from));
            let remaining_bytes = eta_seconds.map(|_| lag.bytes);
            prop_assert_eq!(parse(&text), Some(Rebuild { percent: Some(percent), remaining_bytes, eta_seconds }));
            let text = ReplicaHealth::CatchingUp { entries: 1, lag: Some(lag) }.to_string();
            prop_assert_eq!(parse(&text), Some(Rebuild { remaining_bytes: Some(lag.bytes), ..Rebuild::default() }));
        }

        #[test]
        fn a_percentage_is_never_above_100(text in "rebuilding, -?[0-9]{0,4}%, [0-9]{0,25} MiB and about .{0,4} s left") {
            prop_assert!(parse(&text).and_then(|rebuild| rebuild.percent).is_none_or(|percent| percent <= 100));
        }
    }
}
