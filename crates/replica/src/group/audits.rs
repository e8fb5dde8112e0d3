//! The audits that one member runs or has just finished. `audit.rs` performs them.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use ballast_api::Lba;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::scan::Unreadable;

/// Long enough for one audit to serve the change of voters and the deletion that follows it.
const PROOF_LIFETIME: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_secs(3);
/// The two times above start when a caller gets the report. A busy control plane may take this long to ask.
const DELIVERY_WAIT: Duration = Duration::from_secs(600);
const MAX_AUDITS: usize = 8;

/// The result of an audit.
#[derive(Clone, Debug)]
pub(super) struct Report {
    finished: Instant,
    delivered: OnceLock<Instant>,
    /// `None` if the replica could not be read to the end.
    unreadable: Option<Unreadable>,
    /// The replica's known damage that the audit has covered, in order.
    known: Vec<(Lba, u32)>,
}

impl Report {
    pub(super) fn new(unreadable: Option<Unreadable>, known: Vec<(Lba, u32)>) -> Self {
        Self { finished: Instant::now(), delivered: OnceLock::new(), unreadable, known }
    }

    pub(super) fn deliver(&self) -> Option<Unreadable> {
        self.delivered.get_or_init(Instant::now);
        self.unreadable.clone()
    }

    fn is_younger_than(&self, limit: Duration) -> bool {
        self.delivered.get().map_or(self.finished.elapsed() < DELIVERY_WAIT, |at| at.elapsed() < limit)
    }

    /// `known` is the replica's known damage now.
    fn is_current(&self, known: &[(Lba, u32)]) -> bool {
        if self.unreadable.as_ref().is_none_or(|unreadable| unreadable.missing > 0) {
            return self.is_younger_than(RETRY_AFTER);
        }
        self.is_younger_than(PROOF_LIFETIME) && known.iter().all(|block| self.known.binary_search(block).is_ok())
    }
}

struct Audit {
    leaving: BTreeSet<u64>,
    report: watch::Receiver<Option<Report>>,
    task: AbortHandle,
}

impl Drop for Audit {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Oldest first.
#[derive(Default)]
pub(super) struct Audits(Mutex<Vec<Audit>>);

impl Audits {
    fn all(&self) -> MutexGuard<'_, Vec<Audit>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The report of a current audit for the replicas `leaving`. Without one, it spawns `run`, which
    /// receives what the previous audit found.
    pub(super) fn get_or_start<F: Future<Output = Report> + Send + 'static>(
        &self,
        leaving: BTreeSet<u64>,
        known: &[(Lba, u32)],
        run: impl FnOnce(Option<Unreadable>) -> F,
    ) -> watch::Receiver<Option<Report>> {
        let mut all = self.all();
        let mut previous = None;
        if let Some(at) = all.iter().rposition(|audit| audit.leaving.is_superset(&leaving)) {
            let report = all[at].report.borrow().clone();
            match report {
                Some(report) if !report.is_current(known) => previous = report.unreadable,
                _ => return all[at].report.clone(),
            }
            all.remove(at);
        }
        if all.len() == MAX_AUDITS {
            all.remove(0);
        }
        let ((sender, report), work) = (watch::channel(None), run(previous));
        let task = tokio::spawn(async move { _ = sender.send(Some(work.await)) }).abort_handle();
        all.push(Audit { leaving, report: report.clone(), task });
        report
    }

    pub(super) fn cancel(&self) {
        self.all().clear();
    }
}
