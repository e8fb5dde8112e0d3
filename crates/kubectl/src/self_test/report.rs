//! The result of a self-test. Only the message of a failure can name a node, a pool or an address.

use std::collections::BTreeMap;
use std::ops::Range;

use ballast_input::fold;
use ballast_mover::internal::{Latency, Written};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::StorageClass;
use serde::Serialize;
use tokio::time::Instant;

use crate::text::units::{duration, latency};
use crate::text::{Table, wrap};

/// The parameters of a class that explain its results, and name nothing in the cluster.
const SHOWN: [&str; 7] =
    ["replicaCount", "protocol", "fsType", "csi.storage.k8s.io/fstype", "targetReplicas", "rewindWindow", "maxIOPS"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Step {
    Create,
    RestartTarget,
    ChangeLeader,
    Snapshot,
    Expand,
    CleanUp,
}

impl Step {
    fn title(self) -> &'static str {
        match self {
            Self::Create => "Create and mount a volume",
            Self::RestartTarget => "Restart its target",
            Self::ChangeLeader => "Change its leader",
            Self::Snapshot => "Snapshot and clone it",
            Self::Expand => "Expand it",
            Self::CleanUp => "Clean up",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Verdict {
    Ok,
    Skipped,
    Failed,
}

#[derive(Debug, Serialize)]
struct Row {
    step: Step,
    result: Verdict,
    seconds: u64,
    /// `None` if no write of the step was among the test's slowest, or if the writer has not reported.
    longest_pause_ms: Option<u64>,
    detail: String,
    /// The numbers of the writes during the step.
    #[serde(skip)]
    writes: Range<u64>,
}

#[derive(Serialize)]
pub(super) struct Report<'a> {
    version: &'static str,
    node: Option<String>,
    parameters: BTreeMap<String, String>,
    steps: Vec<Row>,
    checked_writes: Option<u64>,
    read: Option<Latency>,
    write: Option<Latency>,
    #[serde(skip)]
    began: Instant,
    #[serde(skip)]
    progress: &'a dyn Fn(&str),
}

impl<'a> Report<'a> {
    pub(super) fn new(class: &StorageClass, progress: &'a dyn Fn(&str)) -> Self {
        let mut parameters = class.parameters.clone().unwrap_or_default();
        parameters.retain(|key, _| SHOWN.map(fold).contains(&fold(key)));
        Self {
            version: env!("CARGO_PKG_VERSION"),
            node: None,
            parameters,
            steps: Vec::new(),
            checked_writes: None,
            read: None,
            write: None,
            began: Instant::now(),
            progress,
        }
    }

    /// A step counts as failed until it passes.
    pub(super) fn begin(&mut self, step: Step) {
        (self.progress)(&format!("{}...", step.title()));
        self.began = Instant::now();
        let (result, detail) = (Verdict::Failed, String::new());
        self.steps.push(Row { step, result, seconds: 0, longest_pause_ms: None, detail, writes: 0..0 });
    }

    pub(super) fn pass(&mut self) {
        self.pass_with(0..0);
    }

    pub(super) fn pass_with(&mut self, writes: Range<u64>) {
        self.end(Verdict::Ok, String::new(), writes);
    }

    pub(super) fn skip(&mut self, why: &str) {
        self.end(Verdict::Skipped, why.to_owned(), 0..0);
    }

    pub(super) fn fail(&mut self, why: &impl ToString) {
        self.end(Verdict::Failed, why.to_string(), 0..0);
    }

    fn end(&mut self, result: Verdict, detail: String, writes: Range<u64>) {
        if let Some(row) = self.steps.last_mut() {
            *row = Row { result, seconds: self.began.elapsed().as_secs(), detail, writes, ..*row };
        }
    }

    pub(super) fn describe(&mut self, node: &Node) {
        self.node = node.status.as_ref().and_then(|status| status.node_info.as_ref()).map(|info| {
            let (system, kernel) = (&info.os_image, &info.kernel_version);
            format!("{system}, Linux {kernel}, {}, Kubernetes {}", info.architecture, info.kubelet_version)
        });
    }

    pub(super) fn measured(&mut self, written: Written) {
        for row in &mut self.steps {
            let during = written.slowest.iter().filter(|(number, _)| row.writes.contains(number));
            row.longest_pause_ms = during.map(|(_, milliseconds)| *milliseconds).max();
        }
        (self.checked_writes, self.read, self.write) = (Some(written.writes), Some(written.read), Some(written.write));
    }

    pub(super) fn failure(&self) -> Option<String> {
        let failed = self.steps.iter().find(|row| row.result == Verdict::Failed)?;
        Some(format!("the self-test has failed at the step \"{}\"", failed.step.title()))
    }

    pub(super) fn text(&self) -> String {
        let mut text = format!("Self-test of Ballast {}\n", self.version);
        if let Some(node) = &self.node {
            text += &wrap(0, &format!("Node: {node}"));
        }
        let parameters: Vec<String> = self.parameters.iter().map(|(key, value)| format!("{key}={value}")).collect();
        text += &wrap(
            0,
            &format!("Class: {}", if parameters.is_empty() { "defaults".into() } else { parameters.join(", ") }),
        );
        let mut table = Table::new(&["STEP", "RESULT", "TIME", "LONGEST PAUSE"], &[2, 3]);
        for row in &self.steps {
            let result = match row.result {
                Verdict::Ok => "ok",
                Verdict::Skipped => "skipped",
                Verdict::Failed => "failed",
            };
            let pause = latency(row.longest_pause_ms.map(|milliseconds| milliseconds as f64 / 1e3));
            table.row([row.step.title(), result, &duration(row.seconds), &pause]);
            table.note(&row.detail);
        }
        text += &format!("\n{table}");
        if let (Some(writes), Some(read), Some(write)) = (self.checked_writes, self.read, self.write) {
            let show = |microseconds: u64| latency(Some(microseconds as f64 / 1e6));
            text += &format!("\nAll {writes} writes were read back intact.\n");
            for (name, Latency { median_us, p99_us }) in [("read", read), ("write and flush", write)] {
                text += &format!("4 KiB {name}: median {}, 99th percentile {}\n", show(median_us), show(p99_us));
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_that_has_not_ended_is_a_failure() {
        let mut report = Report::new(&StorageClass::default(), &|_| {});
        report.begin(Step::Create);
        assert!(report.failure().is_some());
        report.pass();
        report.begin(Step::ChangeLeader);
        report.skip("one replica");
        assert_eq!(report.failure(), None);
        assert!(!report.text().contains("intact"), "the writer has not reported");
    }

    #[test]
    fn each_step_gets_the_longest_pause_among_its_own_writes() {
        let mut report = Report::new(&StorageClass::default(), &|_| {});
        for (step, writes) in [(Step::RestartTarget, 10..20), (Step::ChangeLeader, 20..30), (Step::Expand, 30..40)] {
            report.begin(step);
            report.pass_with(writes);
        }
        let latency = Latency { median_us: 1, p99_us: 2 };
        let slowest = vec![(19, 3000), (20, 400), (12, 50)];
        report.measured(Written { writes: 40, read: latency, write: latency, slowest });
        let pauses: Vec<_> = report.steps.iter().map(|row| row.longest_pause_ms).collect();
        assert_eq!(pauses, [Some(3000), Some(400), None]);
    }
}
