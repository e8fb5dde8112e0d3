//! A separator between thousands is never read as a decimal mark.

use ballast_input::time::{TimeError, duration, past};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

#[test]
fn clear_fractions_are_read_and_groups_of_digits_are_refused() {
    for (text, seconds) in [("1,5h", 5400), ("1.50h", 5400), ("0.125h", 450), ("1h, 100s", 3700), ("1000s", 1000)] {
        assert_eq!(duration(text), Ok(seconds), "{text}");
    }
    for text in ["1,000s", "7.000 s", "1,00s", "1,0000s", "1h 1,500m", "PT1,000S"] {
        assert!(matches!(duration(text), Err(TimeError::Ambiguous(_))), "{text}");
        assert!(matches!(past(&format!("{text} ago"), u64::MAX), Err(TimeError::Ambiguous(_))), "{text}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(52), ..ProptestConfig::default() })]

    #[test]
    fn no_grouped_number_is_a_duration(text in "[1-9][0-9]{0,2}[,.' _\u{a0}\u{202f}](000|500|[0-9]{3}) ?[smh]") {
        prop_assert!(duration(&text).is_err());
    }

    #[test]
    fn text_without_separators_is_never_ambiguous(text in "[0-9,.é s]{0,12}") {
        prop_assert!(ballast_input::number::check_separators(&text).is_ok() || text.contains([',', '.']));
    }
}
