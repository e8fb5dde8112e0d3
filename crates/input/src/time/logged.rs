//! Times with a zone, as `date`, systemd, Go, PostgreSQL and mail headers print them.

use std::path::Path;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::strtime;
use jiff::tz::{Offset, TimeZone};

const MAX_ZONE_FILE_BYTES: usize = 1 << 20;
/// The forms of a time without its zone. A weekday must agree with the date.
const FORMS: [&str; 10] = [
    "%Y-%m-%d %H:%M:%S%.f",
    "%a %Y-%m-%d %H:%M:%S%.f",
    "%Y/%m/%d %H:%M:%S%.f",
    "%a %b %d %H:%M:%S %Y",
    "%a %b %d %I:%M:%S %p %Y",
    "%a %d %b %H:%M:%S %Y",
    "%a %d %b %Y %H:%M:%S",
    "%a %d %b %Y %I:%M:%S %p",
    "%d %b %Y %H:%M:%S",
    "%d/%b/%Y:%H:%M:%S",
];

/// The zone of this process, from `TZ` or the system's setting.
pub(super) fn local_zone() -> Option<TimeZone> {
    let file = |path: &Path| TimeZone::tzif("local", &crate::text::read_bytes(path, MAX_ZONE_FILE_BYTES).ok()?).ok();
    match std::env::var("TZ") {
        Ok(name) => file(&Path::new("/usr/share/zoneinfo").join(name.trim_start_matches(':')))
            .or_else(|| TimeZone::posix(&name).ok()),
        Err(_) => file(Path::new("/etc/localtime")),
    }
}

fn offset(word: &str) -> Option<Offset> {
    if ["utc", "gmt", "z"].contains(&word) {
        return Some(Offset::UTC);
    }
    ["%z", "%:z", "%:::z"].into_iter().find_map(|form| strtime::parse(form, word).ok()?.offset())
}

fn civil(words: &[&str]) -> Option<DateTime> {
    let text = words.join(" ");
    FORMS.into_iter().find_map(|form| DateTime::strptime(form, &text).ok())
}

/// An abbreviation such as CST has several meanings, so it counts only if the local zone uses it at that time.
fn in_local_zone(time: DateTime, abbreviation: &str, zone: &TimeZone) -> Option<Timestamp> {
    let candidates =
        [zone.to_ambiguous_timestamp(time).earlier().ok()?, zone.to_ambiguous_timestamp(time).later().ok()?];
    let fits = |at: &Timestamp| {
        zone.to_datetime(*at) == time && zone.to_offset_info(*at).abbreviation().eq_ignore_ascii_case(abbreviation)
    };
    let mut fitting = candidates.into_iter().filter(fits);
    let first = fitting.next()?;
    fitting.all(|other| other == first).then_some(first)
}

/// Reads lower-case text whose words are separated by single spaces.
pub(super) fn parse(text: &str, local_zone: impl FnOnce() -> Option<TimeZone>) -> Option<Timestamp> {
    let mut words: Vec<&str> = text.split(' ').map(|word| word.trim_matches([',', '(', ')', '[', ']'])).collect();
    // Go appends the reading of its monotonic clock.
    words.pop_if(|word| word.starts_with("m="));
    // Go and mail headers repeat the offset as an abbreviation.
    if let [.., number, name] = words[..]
        && number.starts_with(['+', '-'])
        && (name == number || name.bytes().all(|byte| byte.is_ascii_alphabetic()))
    {
        words.pop();
    }
    // `date` puts the zone before the year.
    let is_year = |word: &str| word.len() == 4 && word.bytes().all(|byte| byte.is_ascii_digit());
    let zone = words.remove(words.len().checked_sub(if is_year(words.last()?) { 2 } else { 1 })?);
    let time = civil(&words)?;
    match offset(zone) {
        Some(offset) => offset.to_timestamp(time).ok(),
        None => in_local_zone(time, zone, &local_zone()?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_berlin(text: &str) -> Option<String> {
        parse(&text.to_lowercase(), || TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").ok()).map(|time| time.to_string())
    }

    #[test]
    fn the_times_of_common_logs_are_read() {
        for text in [
            "Sun Mar 1 14:05:09 UTC 2026",
            "Sun Mar 1 03:05:09 PM CET 2026",
            "Sun 1 Mar 17:05:09 +03 2026",
            "Sun 01 Mar 2026 02:05:09 PM UTC",
            "Sun, 01 Mar 2026 15:05:09 +0100",
            "Sun, 1 Mar 2026 06:05:09 -0800 (PST)",
            "Sun, 01 Mar 2026 14:05:09 GMT",
            "Sun 2026-03-01 15:05:09 CET",
            "2026-03-01 14:05:09 +0000 UTC",
            "2026-03-01 14:05:09 +0000 UTC m=+12.000034567",
            "2026-03-01 15:05:09.000 CET",
            "[01/Mar/2026:15:05:09 +0100]",
        ] {
            assert_eq!(in_berlin(text).as_deref(), Some("2026-03-01T14:05:09Z"), "{text}");
        }
    }

    #[test]
    fn an_abbreviation_must_be_that_of_the_local_zone_at_that_time() {
        assert_eq!(in_berlin("2026-10-25 02:30:00 CEST").as_deref(), Some("2026-10-25T00:30:00Z"));
        assert_eq!(in_berlin("2026-10-25 02:30:00 CET").as_deref(), Some("2026-10-25T01:30:00Z"));
        for text in [
            "2026-03-01 14:05:09 CST",
            "2026-03-01 14:05:09 CEST",
            "2026-03-29 02:30:00 CET",
            "Mon 2026-03-01 14:05:09 UTC",
            "Sun Mar 1 14:05:09 2026",
            "2026",
            "",
        ] {
            assert_eq!(in_berlin(text), None, "{text}");
        }
    }
}
