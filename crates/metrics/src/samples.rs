//! The values of one scrape.

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::sync::Arc;

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

type Label = Arc<(&'static str, String)>;
type Labels = Vec<Label>;

/// Series grouped by name. A series that is set twice keeps its last value.
#[derive(Debug, Default)]
pub struct Samples {
    families: BTreeMap<&'static str, Family>,
    /// Each of a volume's series repeats several.
    labels: HashSet<Label>,
}

#[derive(Debug)]
struct Family {
    help: &'static str,
    series: BTreeMap<Labels, f64>,
}

impl Samples {
    /// Starts series that share these labels.
    pub(crate) fn with(&mut self, labels: &[(&'static str, &str)]) -> Series<'_> {
        Series { samples: self, labels: Vec::new() }.and(labels)
    }

    pub(crate) fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, family) in &self.families {
            // The encoder appends the suffix of a counter itself.
            let counter = name.strip_suffix("_total");
            let kind = if counter.is_some() { MetricType::Counter } else { MetricType::Gauge };
            let mut encoder = encoder.encode_descriptor(counter.unwrap_or(name), family.help, None, kind)?;
            for (labels, value) in &family.series {
                let labels: Vec<_> = labels.iter().map(|label| (label.0, label.1.as_str())).collect();
                let encoder = encoder.encode_family(&labels)?;
                match counter {
                    Some(_) => ConstCounter::new(*value).encode(encoder)?,
                    None => ConstGauge::new(*value).encode(encoder)?,
                }
            }
        }
        Ok(())
    }
}

/// Adds series with the same labels.
pub(crate) struct Series<'a> {
    samples: &'a mut Samples,
    labels: Labels,
}

impl Series<'_> {
    /// Continues with more labels.
    pub(crate) fn and(mut self, labels: &[(&'static str, &str)]) -> Self {
        for &(key, value) in labels {
            let label = (key, value.to_owned());
            let shared = self.samples.labels.get(&label).cloned().unwrap_or_else(|| Arc::new(label));
            self.samples.labels.insert(shared.clone());
            self.labels.push(shared);
        }
        self
    }

    /// Sets a counter if `name` ends in `_total`, and otherwise a gauge. `None` leaves the series out.
    pub(crate) fn set(self, name: &'static str, help: &'static str, value: impl Value) -> Self {
        if let Some(value) = value.number() {
            let family = self.samples.families.entry(name).or_insert(Family { help, series: BTreeMap::new() });
            family.series.insert(self.labels.clone(), value);
        }
        self
    }

    /// Sets one gauge for each of `all`, as label `key`: 1 for `current`, and 0 for the others.
    pub(crate) fn one_of(
        mut self,
        name: &'static str,
        help: &'static str,
        (key, all): (&'static str, &[&str]),
        current: &str,
    ) -> Self {
        for value in all {
            self = self.and(&[(key, value)]).set(name, help, *value == current);
            self.labels.pop();
        }
        self
    }
}

/// What can be the value of a series.
pub(crate) trait Value {
    fn number(self) -> Option<f64>;
}

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl Value for $number {
            fn number(self) -> Option<f64> {
                Some(self as f64)
            }
        }
    )*};
}
numbers!(i32, i64, u64, usize);

impl Value for f64 {
    fn number(self) -> Option<f64> {
        Some(self)
    }
}

impl Value for bool {
    fn number(self) -> Option<f64> {
        Some(self.into())
    }
}

impl<T: Value> Value for Option<T> {
    fn number(self) -> Option<f64> {
        self?.number()
    }
}
