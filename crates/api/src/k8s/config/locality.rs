//! The settings that make a volume's data follow its pod.

use std::time::Duration;

use ballast_input::{fold, text, time};

use super::{Config, ConfigError, DATA_LOCALITY, DATA_LOCALITY_DELAY};
use crate::placement::DataLocality;

const FOLLOW_DELAY: Duration = Duration::from_secs(300);
const STRICT_DELAY: Duration = Duration::from_secs(60);
const MAX_DELAY_S: u64 = 24 * 3600;

impl Config {
    /// The volume's mode. Longhorn's names are aliases, and so are booleans, because YAML may read `off` as one.
    pub fn data_locality(&self) -> Result<DataLocality, ConfigError> {
        let Some(value) = self.single(DATA_LOCALITY)? else { return Ok(DataLocality::Off) };
        match (fold(&value).as_str(), text::flag(&value)) {
            ("disabled" | "none", _) | (_, Some(false)) => Ok(DataLocality::Off),
            ("follow" | "besteffort", _) | (_, Some(true)) => Ok(DataLocality::Follow),
            ("strict" | "strictlocal", _) => Ok(DataLocality::Strict),
            _ => Err(self.invalid_value(DATA_LOCALITY, "write off, follow or strict")),
        }
    }

    /// How long an attachment must last before the data follows it. Also validates [`Self::data_locality`].
    pub fn data_locality_delay(&self) -> Result<Duration, ConfigError> {
        let default = if self.data_locality()? == DataLocality::Strict { STRICT_DELAY } else { FOLLOW_DELAY };
        let Some(value) = self.single(DATA_LOCALITY_DELAY)? else { return Ok(default) };
        match time::duration(&value) {
            Ok(seconds @ 1..=MAX_DELAY_S) => Ok(Duration::from_secs(seconds)),
            _ => Err(self.invalid_value(DATA_LOCALITY_DELAY, "write a duration from 1s to 24h, such as 10m")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(name: &str, value: &str) -> Config {
        Config::parse(&format!("[{{name: {name}, value: {value}}}]")).unwrap()
    }

    #[test]
    fn each_mode_and_alias_is_read_in_any_letter_case_and_refused_with_an_extra_letter() {
        let mut state = 1_u64;
        let mut below = |limit: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as usize % limit
        };
        let names = [
            ("off", DataLocality::Off),
            ("disabled", DataLocality::Off),
            ("follow", DataLocality::Follow),
            ("best-effort", DataLocality::Follow),
            ("strict", DataLocality::Strict),
            ("strict-local", DataLocality::Strict),
        ];
        for (name, mode) in names.into_iter().cycle().take(300) {
            let mut typed: String = name.chars().map(|c| [c, c.to_ascii_uppercase()][below(2)]).collect();
            assert_eq!(config(DATA_LOCALITY, &typed).data_locality(), Ok(mode), "{typed}");
            typed.insert(below(name.len()), char::from(b'a' + below(26) as u8));
            assert!(config(DATA_LOCALITY, &typed).data_locality().is_err(), "{typed}");
        }
        assert_eq!(Config::default().data_locality(), Ok(DataLocality::Off));
        assert!(config(DATA_LOCALITY, "[follow]").data_locality().is_err());
    }

    #[test]
    fn the_delay_is_bounded_and_its_default_depends_on_the_mode() {
        assert_eq!(config(DATA_LOCALITY, "follow").data_locality_delay(), Ok(FOLLOW_DELAY));
        assert_eq!(config(DATA_LOCALITY, "strict").data_locality_delay(), Ok(STRICT_DELAY));
        assert_eq!(config(DATA_LOCALITY_DELAY, "90s").data_locality_delay(), Ok(Duration::from_secs(90)));
        for value in ["0", "'off'", "25h", "-5s", "soon", "[1m]"] {
            assert!(config(DATA_LOCALITY_DELAY, value).data_locality_delay().is_err(), "{value}");
        }
    }
}
