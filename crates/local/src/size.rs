//! Sizes on the command line: `10Gi`, `1.5T`, `512M`, `4096`.
//!
//! `Ki Mi Gi Ti Pi` are powers of 1024, `K M G T P` powers of 1000, an optional `B` may follow. A plain number counts
//! bytes. A fraction of a unit is rounded up to whole bytes.
//!
//! The value is computed by the Kubernetes quantity parser. This module only normalizes the
//! spelling: units ignore case here, so `1m` is a megabyte and not Kubernetes' thousandth.

use std::fmt;
use std::str::FromStr;

use ballast_api::quantity::parse_bytes;

/// A number of bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ByteSize(pub u64);

/// An invalid size.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SizeError {
    /// The number is missing or malformed.
    #[error("'{0}' is not a size; use a number and a unit, for example 512Mi, 10Gi or 1.5T")]
    Number(String),
    /// The unit is unknown.
    #[error(
        "'{unit}' in '{text}' is not a unit of size; use Ki, Mi, Gi, Ti, Pi (powers of 1024) or K, M, G, T, P \
         (powers of 1000)"
    )]
    Unit {
        /// The whole input.
        text: String,
        /// The unknown unit.
        unit: String,
    },
    /// Zero, more than 64 bits, or a fraction of a byte.
    #[error("size '{0}' must be a whole number of bytes between 1 and 8 EiB")]
    Range(String),
}

/// Units as Kubernetes spells them. The empty one is bytes.
const UNITS: [&str; 11] = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "k", "M", "G", "T", "P"];
const MAX_BYTES: u64 = 1 << 63;

impl FromStr for ByteSize {
    type Err = SizeError;

    fn from_str(text: &str) -> Result<Self, SizeError> {
        let trimmed = text.trim();
        let split = trimmed.find(|c: char| !(c.is_ascii_digit() || c == '.')).unwrap_or(trimmed.len());
        let (number, unit) = trimmed.split_at(split);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
        if whole.is_empty() || fraction.is_empty() || fraction.contains('.') {
            return Err(SizeError::Number(text.to_owned()));
        }
        let unit = unit.trim_start();
        let bare = unit.strip_suffix(['B', 'b']).unwrap_or(unit);
        let Some(unit) = UNITS.iter().find(|known| known.eq_ignore_ascii_case(bare)) else {
            return Err(SizeError::Unit { text: text.to_owned(), unit: unit.to_owned() });
        };
        let fraction = fraction.trim_end_matches('0');
        // A fraction of a byte means that the unit was forgotten.
        let whole_bytes = !unit.is_empty() || fraction.is_empty();
        match parse_bytes(&format!("{whole}.{fraction}{unit}")) {
            Ok(bytes @ 1..=MAX_BYTES) if whole_bytes => Ok(Self(bytes)),
            _ => Err(SizeError::Range(text.to_owned())),
        }
    }
}

impl fmt::Display for ByteSize {
    /// Uses the largest binary unit that leaves at least 1, with up to two decimals: `1.50 GiB`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&ballast_api::size::human(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<u64, SizeError> {
        text.parse::<ByteSize>().map(|size| size.0)
    }

    #[test]
    fn sizes_parse_with_binary_and_decimal_units() {
        assert_eq!(parse("4096"), Ok(4096));
        assert_eq!(parse("1Ki"), Ok(1024));
        assert_eq!(parse("10Gi"), Ok(10 << 30));
        assert_eq!(parse("10GiB"), Ok(10 << 30));
        assert_eq!(parse("10 gib"), Ok(10 << 30));
        assert_eq!(parse("2Ti"), Ok(2 << 40));
        assert_eq!(parse("1K"), Ok(1000));
        assert_eq!(parse("3M"), Ok(3_000_000));
        assert_eq!(parse("5GB"), Ok(5_000_000_000));
        assert_eq!(parse("1.5Gi"), Ok(3 << 29));
        assert_eq!(parse("0.5K"), Ok(500));
        assert_eq!(parse("0.01Gi"), Ok(10_737_419));
        assert_eq!(parse("7B"), Ok(7));
    }

    #[test]
    fn units_ignore_case_and_exclude_exponents_unlike_kubernetes() {
        assert_eq!(parse("1500m"), Ok(1_500_000_000));
        assert_eq!(parse("2k"), Ok(2000));
        assert_eq!(parse("1.000000000000000000000000"), Ok(1));
        for text in ["1e9", "1Ei", "1E"] {
            assert!(matches!(parse(text), Err(SizeError::Unit { .. })), "{text}");
        }
    }

    #[test]
    fn twenty_decimal_places_are_exact_up_to_the_limit() {
        assert_eq!(parse("8191.99999999999999999999Pi"), Ok(1 << 63));
        assert_eq!(parse("9223372036854775.00000000000000000001K"), Ok(9_223_372_036_854_775_001));
        assert!(matches!(parse("8192.00000000000000000001Pi"), Err(SizeError::Range(_))));
    }

    #[test]
    fn invalid_sizes_fail_with_the_matching_error() {
        for text in ["", "Gi", "-1", "1.2.3Gi", ".5Gi", "1.Gi", "a1", "+5"] {
            assert!(matches!(parse(text), Err(SizeError::Number(_))), "{text}");
        }
        for text in ["1X", "1Gigi", "1 Gi x", "1iB", "1BB"] {
            assert!(matches!(parse(text), Err(SizeError::Unit { .. })), "{text}");
        }
        for text in ["0", "0Gi", "1.5", "99999Pi", "99999999999999999999999999999999999999999999"] {
            assert!(matches!(parse(text), Err(SizeError::Range(_))), "{text}");
        }
    }

    #[test]
    fn sizes_display_in_the_largest_binary_unit() {
        assert_eq!(ByteSize(0).to_string(), "0 B");
        assert_eq!(ByteSize(1023).to_string(), "1023 B");
        assert_eq!(ByteSize(1 << 30).to_string(), "1 GiB");
        assert_eq!(ByteSize(3 << 29).to_string(), "1.50 GiB");
        assert_eq!(ByteSize(u64::MAX).to_string(), "16.00 EiB");
    }
}
