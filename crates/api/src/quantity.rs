//! Parses sizes as Kubernetes writes them: "1Gi", "500M", "1.5e9". [`crate::size`] formats them.

/// A malformed or out-of-range quantity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a size: write a number and a unit, for example 512Mi, 10Gi or 20G")]
pub struct QuantityError(String);

/// The binary and decimal suffixes of Kubernetes' resource.Quantity, with their factors.
const UNITS: [(&str, u64); 12] = [
    ("Ki", 1 << 10),
    ("Mi", 1 << 20),
    ("Gi", 1 << 30),
    ("Ti", 1 << 40),
    ("Pi", 1 << 50),
    ("Ei", 1 << 60),
    ("k", 1_000),
    ("M", 1_000_000),
    ("G", 1_000_000_000),
    ("T", 1_000_000_000_000),
    ("P", 1_000_000_000_000_000),
    ("E", 1_000_000_000_000_000_000),
];

/// Bytes of a quantity, rounded up.
pub fn parse_bytes(text: &str) -> Result<u64, QuantityError> {
    u64::try_from(parse_scaled(text, 0)?).map_err(|_| QuantityError(text.to_owned()))
}

/// Thousandths of a quantity, rounded up.
pub fn parse_millis(text: &str) -> Result<u128, QuantityError> {
    parse_scaled(text, 3)
}

/// The quantity times 10 to the power of `scale`.
fn parse_scaled(text: &str, scale: i32) -> Result<u128, QuantityError> {
    let error = || QuantityError(text.to_owned());
    let trimmed = text.trim();
    let unit = UNITS.iter().find_map(|(unit, factor)| Some((trimmed.strip_suffix(unit)?, *factor, 0)));
    let (number, factor, exponent) = match unit {
        Some(found) => found,
        None => match trimmed.strip_suffix('m') {
            // Kubernetes writes fractions of a byte this way after arithmetic.
            Some(number) => (number, 1, -3),
            None => match trimmed.split_once(['e', 'E']) {
                Some((number, exponent)) => (number, 1, exponent.parse::<i32>().map_err(|_| error())?),
                None => (trimmed, 1, 0),
            },
        },
    };
    if !(-18..=18).contains(&exponent) {
        return Err(error());
    }
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if (whole.is_empty() && fraction.is_empty()) || !digits(whole) || !digits(fraction) || fraction.len() > 20 {
        return Err(error());
    }
    // Exact in 128 bits: value = digits * factor * 10^(exponent - places).
    let mantissa: u128 = format!("{whole}{fraction}").parse().map_err(|_| error())?;
    let power = scale + exponent - i32::try_from(fraction.len()).map_err(|_| error())?;
    let ten = 10u128.checked_pow(power.unsigned_abs()).ok_or_else(error)?;
    let times = |factor: u64| mantissa.checked_mul(u128::from(factor)).ok_or_else(error);
    if power >= 0 {
        return times(factor)?.checked_mul(ten).ok_or_else(error);
    }
    // Cancelling common powers of two keeps 8 EiB with 20 decimal places inside 128 bits.
    let common = factor.trailing_zeros().min(ten.trailing_zeros());
    Ok(times(factor >> common)?.div_ceil(ten >> common))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_quantities_parse_to_bytes_and_malformed_ones_fail() {
        for (text, bytes) in [
            ("0", 0),
            ("1Gi", 1 << 30),
            ("1.5Gi", 3 << 29),
            ("20G", 20_000_000_000),
            ("512Mi", 512 << 20),
            ("10737418240", 10_737_418_240),
            ("1e9", 1_000_000_000),
            ("1.5e3", 1500),
            ("1500m", 2),
            ("100k", 100_000),
            (".5Ki", 512),
        ] {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        for text in ["", "Gi", "-1Gi", "1 Gi", "1GB", "x", "1e99", "99999Ei", "1..2", "1.2.3", "0x10"] {
            assert!(parse_bytes(text).is_err(), "{text}");
        }
    }
}
