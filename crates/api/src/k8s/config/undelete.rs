//! The setting that keeps a deleted PVC's volume.

use ballast_input::time;

use super::{Config, ConfigError, KEEP_DELETED};

const DAY: u64 = 24 * 3600;
const MAX_DAYS: u64 = 90;

impl Config {
    /// For how many seconds the volume outlives its PVC; 0 if it does not.
    pub fn keep_deleted(&self) -> Result<u64, ConfigError> {
        let Some(text) = self.single(KEEP_DELETED)?.filter(|text| !text.eq_ignore_ascii_case("none")) else {
            return Ok(0);
        };
        let lower = text.to_ascii_lowercase();
        let seconds = match ["days", "day", "d"].iter().find_map(|unit| lower.strip_suffix(unit)?.trim().parse().ok()) {
            Some(days) => DAY.checked_mul(days),
            None => time::duration(&text).ok(),
        };
        seconds.filter(|seconds| *seconds <= MAX_DAYS * DAY).ok_or_else(|| {
            self.invalid_value(KEEP_DELETED, &format!("write a duration of at most {MAX_DAYS}d, such as 24h, or none"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_needs_a_unit_and_has_a_limit() {
        let read = |text: &str| Config::from_iter([(KEEP_DELETED.to_owned(), text.into())]).keep_deleted().ok();
        assert_eq!(["24h", "7d", "2 Days", "1 second", "None"].map(read), [DAY, 7 * DAY, 2 * DAY, 1, 0].map(Some));
        assert_eq!(["7", "91d", "-1d", "1,000d", "true"].map(read), [None; 5]);
    }
}
