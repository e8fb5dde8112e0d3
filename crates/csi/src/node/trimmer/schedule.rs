//! Decides when a volume is trimmed. The state is on its CStorVolume, so it follows the volume between nodes.

use ballast_api::k8s::config::{Config, ConfigError};
use ballast_api::k8s::records::Record;
use ballast_api::k8s::{CStorVolume, labels};
use data_encoding::HEXLOWER;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// Each new value of this annotation asks for one trim.
const REQUEST: &str = "openebs.io/trim";
const DAY_SECONDS: i64 = 24 * 3600;

/// The last completed trim.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Trimmed {
    at: String,
    /// A digest of the request that was current when the trim began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    request: Option<String>,
}

impl Record for Trimmed {
    const KEY: &'static str = "openebs.io/trimmed";
}

impl Trimmed {
    /// `volume` is the object as it was before the trim, so a later request still counts.
    pub(super) fn new(volume: &CStorVolume, now: Timestamp) -> Self {
        Self { at: format!("{now:.0}"), request: request(volume) }
    }
}

/// A digest of the latest request.
pub(super) fn request(volume: &CStorVolume) -> Option<String> {
    volume.annotations().get(REQUEST).map(|text| HEXLOWER.encode(&Sha256::digest(text)[..8]))
}

pub(super) fn is_due(volume: &CStorVolume, now: Timestamp) -> Result<bool, ConfigError> {
    // An extra trim does no harm, and replaces a malformed record.
    let last = Trimmed::read(volume).ok().flatten();
    if request(volume).is_some_and(|request| last.as_ref().is_none_or(|last| last.request != Some(request))) {
        return Ok(true);
    }
    let config = Config::parse(volume.annotations().get(labels::CONFIG).map_or("", String::as_str))?;
    let Some(days) = config.trim_interval_days()? else { return Ok(false) };
    let since = last.and_then(|last| last.at.parse::<Timestamp>().ok());
    let since = since.or(volume.creation_timestamp().map(|time| time.0)).unwrap_or_default();
    // A time far in the future comes from a wrong clock, and must not suspend the schedule.
    Ok((now.as_second() - since.as_second()).abs() >= i64::from(days) * DAY_SECONDS)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    use super::*;

    fn day(number: i64) -> Timestamp {
        Timestamp::from_second((20_000 + number) * DAY_SECONDS).unwrap()
    }

    fn volume(interval: &str) -> CStorVolume {
        let mut volume = CStorVolume::new("v", Default::default());
        volume.metadata.creation_timestamp = Some(Time(day(0)));
        annotate(&mut volume, labels::CONFIG, &format!("[{{name: TrimIntervalDays, value: '{interval}'}}]"));
        volume
    }

    fn annotate(volume: &mut CStorVolume, key: &str, value: &str) {
        volume.annotations_mut().insert(key.into(), value.into());
    }

    fn trimmed_days(volume: &mut CStorVolume, days: std::ops::Range<i64>) -> Vec<i64> {
        let mut trim = |now| is_due(volume, now).unwrap().then(|| Trimmed::new(volume, now).write(volume));
        days.filter(|number| trim(day(*number)).is_some()).collect()
    }

    #[test]
    fn the_interval_counts_from_creation_and_then_from_the_last_trim() {
        assert_eq!(trimmed_days(&mut volume("7"), 0..22), [7, 14, 21]);
        assert_eq!(trimmed_days(&mut volume("7"), 30..40), [30, 37]);
        assert!(trimmed_days(&mut volume("none"), 0..400).is_empty());
        assert!(trimmed_days(&mut CStorVolume::new("old", Default::default()), 0..400).is_empty());
        assert!(is_due(&volume("weekly"), day(9)).is_err());
    }

    #[test]
    fn each_request_gives_one_trim() {
        let mut volume = volume("none");
        annotate(&mut volume, REQUEST, "first");
        assert_eq!(trimmed_days(&mut volume, 0..3), [0]);
        annotate(&mut volume, REQUEST, "second");
        let in_flight = Trimmed::new(&volume, day(3));
        annotate(&mut volume, REQUEST, "third");
        in_flight.write(&mut volume);
        assert_eq!(trimmed_days(&mut volume, 3..6), [3]);
    }

    #[test]
    fn a_wrong_record_does_not_suspend_the_schedule() {
        for record in ["garbage", r#"{"at": "noon"}"#, r#"{"at": "2999-01-01T00:00:00Z"}"#] {
            let mut volume = volume("7");
            annotate(&mut volume, Trimmed::KEY, record);
            assert_eq!(trimmed_days(&mut volume, 8..16), [8, 15], "{record}");
        }
    }
}
