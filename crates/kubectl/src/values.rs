//! Parsers of the values that several flags share.

use ballast_api::k8s::class::csi::is_object_name;
use ballast_input::text::trim;
use ballast_input::time::{self, TimeError};
use ballast_overview::kubernetes::is_namespace_name;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ValueError {
    #[error("a name has lower-case letters, digits, dashes and dots")]
    Name,
    #[error("a namespace has 1 to 63 lower-case letters, digits and inner dashes")]
    Namespace,
    #[error("a suffix has 1 to 32 lower-case letters, digits and inner dashes")]
    Suffix,
    #[error("write OLD=NEW")]
    Mapping,
    #[error("write a time from 1s to 60m")]
    Range,
    #[error(transparent)]
    Time(#[from] TimeError),
}

pub(crate) fn object_name(text: &str) -> Result<String, ValueError> {
    let name = trim(text);
    is_object_name(name).then(|| name.to_owned()).ok_or(ValueError::Name)
}

pub(crate) fn namespace(text: &str) -> Result<String, ValueError> {
    let name = trim(text);
    is_namespace_name(name).then(|| name.to_owned()).ok_or(ValueError::Namespace)
}

pub(crate) fn suffix(text: &str) -> Result<String, ValueError> {
    namespace(text).ok().filter(|suffix| suffix.len() <= 32).ok_or(ValueError::Suffix)
}

pub(crate) fn mapping(text: &str) -> Result<(String, String), ValueError> {
    let (old, new) = text.split_once('=').ok_or(ValueError::Mapping)?;
    Ok((object_name(old)?, object_name(new)?))
}

/// A duration in seconds. A plain number counts seconds, as in kubectl's own `--request-timeout`.
pub(crate) fn duration(text: &str) -> Result<u64, TimeError> {
    trim(text).parse::<u32>().map(u64::from).or_else(|_| time::duration(text))
}

/// A duration of up to an hour.
pub(crate) fn seconds(text: &str) -> Result<u64, ValueError> {
    match duration(text)? {
        seconds @ 1..=3600 => Ok(seconds),
        _ => Err(ValueError::Range),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_are_a_duration_or_a_plain_number() {
        for (text, expected) in [("90", 90), ("90s", 90), ("60m", 3600), ("1m30s", 90), (" 1H\r", 3600)] {
            assert_eq!(seconds(text), Ok(expected), "{text}");
        }
        for text in ["", "0", "off", "61m", "-1s", "500ms", "1,000", "1,000s"] {
            assert!(seconds(text).is_err(), "{text}");
        }
    }

    #[test]
    fn names_lose_only_the_blanks_around_them() {
        assert_eq!(namespace("shop\r").unwrap(), "shop");
        assert_eq!(mapping("old = new").unwrap(), ("old".into(), "new".into()));
        assert!(["", "a b", "Db", "../db"].iter().all(|text| object_name(text).is_err()));
    }
}
