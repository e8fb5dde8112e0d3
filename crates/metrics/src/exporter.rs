//! The registry of one process.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::UNIX_EPOCH;

use ballast_api::build::Build;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, prometheus_text};
use prometheus_client::registry::Registry;

use crate::Samples;

/// The metrics of one process. Clones share them.
#[derive(Clone, Debug)]
pub struct Exporter {
    registry: Arc<Mutex<Registry>>,
    /// The length of the last scrape. Growing a text of many MiB would briefly double it.
    length: Arc<AtomicUsize>,
}

impl Exporter {
    /// Starts with the series that every process has.
    pub fn new(component: &'static str) -> Self {
        let exporter = Self { registry: Arc::default(), length: Arc::default() };
        let started = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let build = Build::current().labels();
        exporter.collect(move |samples| {
            samples
                .with(&[("component", component)])
                .set("ballast_start_time_seconds", "When the process started, in Unix time.", started)
                .and(&build.each_ref().map(|(name, value)| (*name, value.as_str())))
                .set("ballast_build_info", "Always 1.", 1);
        });
        exporter
    }

    /// Calls `source` at each scrape. Two sources must not use the same series name.
    pub fn collect(&self, source: impl Fn(&mut Samples) + Send + Sync + 'static) {
        self.registry().register_collector(Box::new(Source(Box::new(source))));
    }

    /// Adds `ballast_leader`, which is 0 until [`Leadership::acquired`].
    pub fn leadership(&self) -> Leadership {
        let leads = Arc::new(AtomicBool::new(false));
        let flag = leads.clone();
        self.collect(move |samples| {
            samples.with(&[]).set("ballast_leader", "1 if this process holds its Lease.", flag.load(Ordering::Relaxed));
        });
        Leadership(leads)
    }

    /// All series in Prometheus' text format 0.0.4.
    pub fn render(&self) -> String {
        let mut text = String::with_capacity(self.length.load(Ordering::Relaxed) / 8 * 9);
        if let Err(error) = prometheus_text::encode(&mut text, &self.registry()) {
            tracing::error!(%error, "cannot encode the metrics");
        }
        self.length.store(text.len(), Ordering::Relaxed);
        text
    }

    pub(crate) fn registry(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a controller is the active one. It exits when it loses its Lease, so this never goes back.
#[derive(Debug)]
pub struct Leadership(Arc<AtomicBool>);

impl Leadership {
    /// Records that this process holds the Lease.
    pub fn acquired(self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Source(Box<dyn Fn(&mut Samples) + Send + Sync>);

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Source")
    }
}

impl Collector for Source {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut samples = Samples::default();
        self.0(&mut samples);
        samples.encode(encoder)
    }
}
