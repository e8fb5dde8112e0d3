//! The settings for placement and pod failover.

use std::time::Duration;

use ballast_input::time;

use super::names::{is_label_key, is_label_value};
use super::{
    Config, ConfigError, FAILURE_DOMAIN, FAILURE_DOMAIN_REQUIRED, POD_FAILOVER, POD_FAILOVER_DELAY, POOL_SELECTOR,
    SPREAD_CLONES,
};
use crate::placement::{Labels, Rules};

const MAX_FAILOVER_DELAY: Duration = Duration::from_secs(3600);

impl Config {
    /// A volume's placement rules, without the allowed topologies, which are not a setting.
    pub fn placement_rules(&self) -> Result<Rules, ConfigError> {
        let failure_domain = self.single(FAILURE_DOMAIN)?;
        if failure_domain.as_deref().is_some_and(|key| !is_label_key(key)) {
            let problem = "write the key of one node label, for example topology.kubernetes.io/zone";
            return Err(self.invalid_value(FAILURE_DOMAIN, problem));
        }
        self.single(FAILURE_DOMAIN_REQUIRED)?;
        let pool_selector = selector(&self.single(POOL_SELECTOR)?.unwrap_or_default()).ok_or_else(|| {
            self.invalid_value(POOL_SELECTOR, "write each label once, as key=value, separated by commas")
        })?;
        let domain_required = self.flag(FAILURE_DOMAIN_REQUIRED)?;
        Ok(Rules { failure_domain, domain_required, pool_selector, topologies: Vec::new() })
    }

    /// Whether a clone prefers the pools with the fewest clones of the same origin.
    pub fn spread_clones(&self) -> Result<bool, ConfigError> {
        self.single(SPREAD_CLONES)?;
        self.flag(SPREAD_CLONES)
    }

    /// Whether the volume's pods may be failed over.
    pub fn pod_failover(&self) -> Result<bool, ConfigError> {
        Ok(self.single(POD_FAILOVER)?.is_none() || self.flag(POD_FAILOVER)?)
    }

    /// How long a node must be silent before the volume's pods are failed over; zero if it is not set.
    pub fn pod_failover_delay(&self) -> Result<Duration, ConfigError> {
        let Some(text) = self.single(POD_FAILOVER_DELAY)? else { return Ok(Duration::ZERO) };
        let delay = time::duration(&text).ok().map(Duration::from_secs).filter(|delay| *delay <= MAX_FAILOVER_DELAY);
        delay.ok_or_else(|| self.invalid_value(POD_FAILOVER_DELAY, "write a duration of at most 1h, such as 90s"))
    }

    /// Like [`Self::text`], which would read a list or a map as absent and so drop the rule.
    pub(super) fn single(&self, name: &str) -> Result<Option<String>, ConfigError> {
        if self.entries.get(name).is_some_and(|value| value.is_array() || value.is_object()) {
            return Err(self.invalid_value(name, "write a single value"));
        }
        Ok(self.text(name))
    }
}

/// Parses `key=value` or `key: value` pairs, separated by commas or newlines.
fn selector(text: &str) -> Option<Labels> {
    let mut labels = Labels::new();
    for pair in text.split([',', '\n']).map(str::trim).filter(|pair| !pair.is_empty()) {
        let (key, value) = pair.split_once("==").or_else(|| pair.split_once(['=', ':']))?;
        let (key, value) = (key.trim(), value.trim().trim_matches(['"', '\'']));
        let is_valid = is_label_key(key) && (value.is_empty() || is_label_value(value));
        if !is_valid || labels.insert(key.to_owned(), value.to_owned()).is_some() {
            return None;
        }
    }
    Some(labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(name: &str, value: impl Into<serde_json::Value>) -> Config {
        [(name.to_owned(), value.into())].into_iter().collect()
    }

    #[test]
    fn a_pool_selector_has_the_syntax_of_kubectl_or_of_yaml() {
        let wanted = Labels::from([("disk", "ssd"), ("x.io/fast", "true")].map(|(k, v)| (k.into(), v.into())));
        for text in ["disk=ssd,x.io/fast=true", " disk == ssd , x.io/fast=true,", "disk: ssd\r\nx.io/fast: \"true\"\n"]
        {
            assert_eq!(config(POOL_SELECTOR, text).placement_rules().unwrap().pool_selector, wanted, "{text}");
        }
    }

    #[test]
    fn a_rule_that_cannot_be_read_is_refused() {
        for text in ["ssd", "disk!=hdd", "disk in (ssd)", "a=1,a=2", "=x", "a=b c"] {
            assert!(config(POOL_SELECTOR, text).placement_rules().is_err(), "{text}");
        }
        assert!(config(FAILURE_DOMAIN, "rack,zone").placement_rules().is_err());
        assert!(config(FAILURE_DOMAIN, vec!["rack"]).placement_rules().is_err());
        assert!(config(FAILURE_DOMAIN_REQUIRED, "always").placement_rules().is_err());
        assert!(config(POD_FAILOVER, "never").pod_failover().is_err());
        for delay in ["soon", "61m", "-5s"] {
            assert!(config(POD_FAILOVER_DELAY, delay).pod_failover_delay().is_err(), "{delay}");
        }
    }

    #[test]
    fn any_selector_that_is_accepted_reads_back_the_same() {
        let alphabet: Vec<char> = "ab.-/=:, \n\"!é".chars().collect();
        let (mut state, mut accepted) = (1_u64, 0);
        let mut next = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            alphabet[(state >> 33) as usize % alphabet.len()]
        };
        for length in (0..20_000).map(|case| case % 9) {
            let text: String = (0..length).map(|_| next()).collect();
            let Some(labels) = selector(&text).filter(|labels| !labels.is_empty()) else { continue };
            let written: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
            assert_eq!(selector(&written.join(",")), Some(labels), "{text:?}");
            accepted += 1;
        }
        assert!(accepted > 100, "{accepted}");
    }

    #[test]
    fn pods_fail_over_unless_the_setting_is_false() {
        assert_eq!(Config::default().pod_failover(), Ok(true));
        assert_eq!(config(POD_FAILOVER, "false").pod_failover(), Ok(false));
    }
}
