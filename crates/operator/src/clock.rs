//! Timestamps for status fields.

use jiff::Timestamp;

/// The current time in RFC 3339 format, with a resolution of one second.
pub fn now() -> String {
    format!("{:.0}", Timestamp::now())
}

/// The current time truncated to the minute, so that periodic timestamps cause few status writes.
pub fn this_minute() -> String {
    let seconds = Timestamp::now().as_second();
    let minute = Timestamp::from_second(seconds - seconds.rem_euclid(60)).unwrap_or_default();
    format!("{minute:.0}")
}
