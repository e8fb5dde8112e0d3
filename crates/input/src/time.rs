//! Durations and past times, in whole seconds.

mod logged;

use jiff::{SignedDuration, Timestamp};

use crate::number::{Ambiguous, check_separators};
use crate::text::trim;

const MAX_BYTES: usize = 64;

/// Text that is not a duration or not a past time.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TimeError {
    /// The text has more than 64 bytes.
    #[error("a time or duration has at most {MAX_BYTES} characters")]
    TooLong,
    /// The text is not a duration.
    #[error("{0:?} is not a duration in whole seconds, minutes or hours, such as 90s, 15m or 1h")]
    Duration(String),
    /// The text is not a time.
    #[error(
        "{0:?} is not a time, or has a zone other than UTC, an offset or the local one; write one such as \
         '5 minutes ago', 2026-03-01T14:05:09Z or '2026-03-01 15:05:09+01:00'"
    )]
    Time(String),
    /// The time has not come yet.
    #[error("{0} is in the future")]
    Future(String),
    /// A number may have a separator between its thousands.
    #[error("{0}")]
    Ambiguous(Ambiguous),
}

fn normalise(text: &str) -> Result<String, TimeError> {
    if text.len() > MAX_BYTES {
        return Err(TimeError::TooLong);
    }
    Ok(trim(text).split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase())
}

/// The seconds of a duration such as `1h`, `90 s` or `1h30m`. `0` and `off` are 0.
pub fn duration(text: &str) -> Result<u64, TimeError> {
    let plain = normalise(text)?;
    if plain == "0" || plain == "off" {
        return Ok(0);
    }
    check_separators(text).map_err(TimeError::Ambiguous)?;
    let parsed = plain.parse::<SignedDuration>().ok().filter(|duration| duration.subsec_nanos() == 0);
    parsed.and_then(|duration| duration.as_secs().try_into().ok()).ok_or_else(|| TimeError::Duration(text.to_owned()))
}

/// A time no later than `now`, both in seconds since 1970: `5 minutes ago`, RFC 3339 with a zone, a time with
/// its zone as logs print it, or `@SECONDS`. A fraction of a second is dropped, which gives the earlier second.
pub fn past(text: &str, now: u64) -> Result<u64, TimeError> {
    let plain = normalise(text)?;
    let seconds = if let Some(span) = plain.strip_suffix(" ago") {
        match duration(span) {
            Ok(seconds) if span != "off" => now.checked_sub(seconds),
            Err(error @ TimeError::Ambiguous(_)) => return Err(error),
            _ => None,
        }
    } else if let Some(seconds) = plain.strip_prefix('@') {
        seconds.parse().ok()
    } else {
        let zoned = plain.replace(" utc", "z").replace(" +", "+").replace(" -", "-");
        let time = zoned.parse::<Timestamp>().ok().or_else(|| logged::parse(&plain, logged::local_zone));
        time.and_then(|time| time.as_second().try_into().ok())
    };
    match seconds {
        Some(seconds) if seconds <= now => Ok(seconds),
        Some(seconds) => Err(TimeError::Future(format(seconds))),
        None => Err(TimeError::Time(text.to_owned())),
    }
}

/// Seconds since 1970 as RFC 3339 in UTC, or as `@SECONDS` beyond the year 9999. [`past`] reads both.
pub fn format(seconds: u64) -> String {
    let time = i64::try_from(seconds).ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    time.map_or_else(|| format!("@{seconds}"), |time| time.to_string())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// 2026-03-01T14:05:09Z
    const NOW: u64 = 1_772_373_909;

    #[test]
    fn durations_need_a_unit_and_whole_seconds() {
        for (text, seconds) in [("1h", 3600), (" 90 s ", 90), ("1H30M", 5400), ("1.5h", 5400), ("Off", 0), ("0", 0)] {
            assert_eq!(duration(text), Ok(seconds), "{text}");
        }
        for text in ["", "60", "-1h", "1h ago", "500ms", "soon"] {
            assert_eq!(duration(text), Err(TimeError::Duration(text.to_owned())));
        }
    }

    #[test]
    fn times_are_relative_or_have_a_zone() {
        assert_eq!(past("5 Minutes  ago", NOW), Ok(NOW - 300));
        for text in ["2026-03-01T14:05:09.9Z", "2026-03-01 15:05:09 +01:00", "2026-03-01 14:05:09 UTC", "@1772373909"] {
            assert_eq!(past(text, NOW), Ok(NOW), "{text}");
        }
        for text in ["2026-03-01 14:05:09", "14:05", "5 minutes", "1969-01-01T00:00:00Z"] {
            assert_eq!(past(text, NOW), Err(TimeError::Time(text.to_owned())));
        }
        assert_eq!(past("@1772373910", NOW), Err(TimeError::Future("2026-03-01T14:05:10Z".to_owned())));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(38), ..ProptestConfig::default() })]

        #[test]
        fn a_formatted_time_reads_back(seconds in prop_oneof![0..NOW, any::<u64>()]) {
            prop_assert_eq!(past(&format(seconds), u64::MAX), Ok(seconds));
        }

        #[test]
        fn no_text_gives_a_future_time(text in "[-+@:.0-9a-zTZ é]{0,30}( ago)?") {
            prop_assert!(past(&text, NOW).ok().is_none_or(|seconds| seconds <= NOW));
        }
    }
}
