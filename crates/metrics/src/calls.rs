//! Counts and durations of CSI calls.

use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

use crate::Exporter;

/// In seconds. The sidecars give up after 150 s.
const BUCKETS: [f64; 12] = [0.01, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 150.0];

type Labels<const N: usize> = [(&'static str, String); N];

/// The calls that one CSI process has served.
#[derive(Debug)]
pub struct Calls {
    counts: Family<Labels<2>, Counter>,
    seconds: Family<Labels<1>, Histogram, fn() -> Histogram>,
}

impl Calls {
    /// Adds the series to `exporter`.
    pub fn new(exporter: &Exporter) -> Self {
        let calls =
            Self { counts: Family::default(), seconds: Family::new_with_constructor(|| Histogram::new(BUCKETS)) };
        let mut registry = exporter.registry();
        registry.register("ballast_csi_calls", "CSI calls by gRPC status code", calls.counts.clone());
        registry.register("ballast_csi_call_seconds", "Duration of CSI calls", calls.seconds.clone());
        calls
    }

    /// Records a call that has ended. `method` and `code` must come from small sets.
    pub fn record(&self, method: &str, code: &str, time: Duration) {
        self.counts.get_or_create(&[("method", method.to_owned()), ("code", code.to_owned())]).inc();
        self.seconds.get_or_create(&[("method", method.to_owned())]).observe(time.as_secs_f64());
    }
}
