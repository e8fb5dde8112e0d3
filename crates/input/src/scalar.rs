//! Booleans and numbers in JSON values.

use serde_json::Value;

use crate::text;

/// A boolean, which may be quoted.
pub fn flag(value: &Value) -> Option<bool> {
    value.as_bool().or_else(|| text::flag(value.as_str()?))
}

/// A whole number, which may be quoted or end in `.0`.
pub fn number(value: &Value) -> Option<u64> {
    let exact = |float: &f64| float.fract() == 0.0 && (0.0..(1u64 << f64::MANTISSA_DIGITS) as f64).contains(float);
    let float = || value.as_f64().filter(exact).map(|float| float as u64);
    value.as_u64().or_else(float).or_else(|| text::trim(value.as_str()?).parse().ok())
}
