//! The rules that say where a volume's replicas may be.

use std::collections::BTreeMap;

/// The labels of a pool or a node.
pub type Labels = BTreeMap<String, String>;

/// One term of a StorageClass's `allowedTopologies`. A node matches if it has one of the values of
/// each key.
pub type Topology = BTreeMap<String, Vec<String>>;

/// The node label that defines failure domains unless a volume names another.
pub const DEFAULT_FAILURE_DOMAIN: &str = "topology.kubernetes.io/zone";

/// Whether a volume's data follows the node that uses it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum DataLocality {
    /// It does not. This applies to a volume without the setting.
    #[default]
    Off,
    /// One replica follows, as a part of rebalancing.
    Follow,
    /// The only replica follows, even without rebalancing, and even if that duplicates shared blocks.
    Strict,
}

/// The placement rules of one volume. The default allows every pool, and prefers different zones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rules {
    /// A node label. Nodes with the same value can fail together.
    pub failure_domain: Option<String>,
    /// Whether each replica needs a failure domain of its own.
    pub domain_required: bool,
    /// Labels that a pool must have. A pool inherits the labels that it lacks from its node.
    pub pool_selector: Labels,
    /// A pool's node must match one of these, unless there are none.
    pub topologies: Vec<Topology>,
}

impl Rules {
    /// The node label that defines the failure domains.
    pub fn domain_key(&self) -> &str {
        self.failure_domain.as_deref().unwrap_or(DEFAULT_FAILURE_DOMAIN)
    }

    /// The failure domain of a node; `None` if it lacks the label.
    pub fn domain_of<'a>(&self, node: &'a Labels) -> Option<&'a str> {
        node.get(self.domain_key()).map(String::as_str).filter(|domain| !domain.is_empty())
    }

    /// Whether the node is in the allowed topologies.
    pub fn allows_node(&self, node: &Labels) -> bool {
        let has = |(key, values): (&String, &Vec<String>)| node.get(key).is_some_and(|value| values.contains(value));
        self.topologies.is_empty() || self.topologies.iter().any(|term| term.iter().all(has))
    }

    /// Whether a pool on `node` matches the pool selector.
    pub fn selects_pool(&self, pool: &Labels, node: &Labels) -> bool {
        self.pool_selector.iter().all(|(key, value)| pool.get(key).or_else(|| node.get(key)) == Some(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels<const N: usize>(pairs: [(&str, &str); N]) -> Labels {
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
    }

    #[test]
    fn a_node_must_match_every_key_of_one_topology_term() {
        let values = |key: &str, values: &[&str]| (key.to_owned(), values.iter().map(|v| (*v).to_owned()).collect());
        let topologies = vec![[values("zone", &["a", "b"]), values("os", &["x"])].into(), [values("n", &["1"])].into()];
        let rules = Rules { topologies, ..Rules::default() };
        assert!(rules.allows_node(&labels([("zone", "b"), ("os", "x")])) && rules.allows_node(&labels([("n", "1")])));
        assert!(!rules.allows_node(&labels([("zone", "b")])) && !rules.allows_node(&labels([("n", "2")])));
        assert!(Rules::default().allows_node(&Labels::new()));
    }

    #[test]
    fn the_label_of_a_pool_overrides_that_of_its_node() {
        let rules = Rules { pool_selector: labels([("disk", "ssd")]), ..Rules::default() };
        let (ssd, hdd, none) = (labels([("disk", "ssd")]), labels([("disk", "hdd")]), Labels::new());
        assert!(rules.selects_pool(&none, &ssd) && rules.selects_pool(&ssd, &hdd));
        assert!(!rules.selects_pool(&hdd, &ssd) && !rules.selects_pool(&none, &none));
    }
}
