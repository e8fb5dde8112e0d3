//! The result of `export`, as text and as JSON. No I/O.

use serde::Serialize;

use super::args::Export;
use super::inventory::Inventory;
use super::preflight::{Finding, left_behind};
use super::readiness::{obstacles, version_problem};
use super::record::Claim;
use super::space::{Need, Source, Space};
use crate::text::units::{or_dash, size};
use crate::text::{Table, wrap};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) enum State {
    /// Copied and verified in this run.
    Exported,
    /// Compared with an earlier export in this run.
    Unchanged,
    /// It has an export, which a dry run does not read.
    Unchecked,
    NotExported,
    Changed,
    Damaged,
    InUse,
    Failed,
}

pub(super) struct Outcome {
    pub(super) state: State,
    pub(super) detail: String,
    /// Of the export, without holes and compression.
    pub(super) data_bytes: Option<u64>,
}

impl Outcome {
    pub(super) fn new(state: State, detail: impl Into<String>) -> Self {
        Self { state, detail: detail.into(), data_bytes: None }
    }

    pub(super) fn is_verified(&self) -> bool {
        matches!(self.state, State::Exported | State::Unchanged)
    }
}

#[derive(Serialize)]
struct Row {
    namespace: String,
    name: String,
    class: Option<String>,
    size_bytes: u64,
    state: State,
    detail: String,
    #[serde(flatten)]
    need: Need,
}

#[derive(Serialize)]
struct Kubernetes {
    version: Option<String>,
    supported: bool,
}

#[derive(Serialize)]
pub(super) struct Report {
    claims: Vec<Row>,
    space: Space,
    kubernetes: Kubernetes,
    left_behind: Vec<Finding>,
    pub(super) safe_to_remove_cstor: bool,
}

impl Report {
    pub(super) fn new(arguments: &Export, inventory: &Inventory, claims: &[Claim], outcomes: Vec<Outcome>) -> Self {
        debug_assert_eq!(claims.len(), outcomes.len());
        let all_are_verified = outcomes.iter().all(Outcome::is_verified);
        let (mut rows, mut space) = (Vec::new(), Space::default());
        for (claim, Outcome { state, detail, data_bytes }) in claims.iter().zip(outcomes) {
            let need = space.add(inventory, claim, data_bytes);
            let Claim { namespace, name, class, capacity: size_bytes, .. } = claim.clone();
            rows.push(Row { namespace, name, class, size_bytes, state, detail, need });
        }
        let selected: Vec<&str> = claims.iter().map(|claim| claim.uid.as_str()).collect();
        let mut findings = left_behind(inventory, &selected);
        findings.extend(obstacles(arguments, inventory, &space));
        findings.sort_by_key(|finding| !finding.blocks);
        Self {
            claims: rows,
            space,
            kubernetes: Kubernetes {
                version: inventory.version.clone(),
                supported: version_problem(inventory).is_none(),
            },
            safe_to_remove_cstor: all_are_verified && findings.iter().all(|finding| !finding.blocks),
            left_behind: findings,
        }
    }

    pub(super) fn text(&self) -> String {
        let mut sections = match self.claims.is_empty() {
            true => vec![String::from("No PVC is selected.\n")],
            false => vec![self.claims_text(), self.space_text()],
        };
        if let Kubernetes { version: Some(version), supported: true } = &self.kubernetes {
            sections.push(wrap(0, &format!("Kubernetes {version} is new enough for Ballast.")));
        }
        for (blocks, heading) in [(true, "Blocks the removal of cStor:"), (false, "Also note:")] {
            let findings = self.left_behind.iter().filter(|finding| finding.blocks == blocks);
            let lines: String =
                findings.map(|finding| wrap(2, &format!("{}: {}", finding.object, finding.detail))).collect();
            if !lines.is_empty() {
                sections.push(format!("{heading}\n{lines}"));
            }
        }
        let verdict = match (self.safe_to_remove_cstor, self.claims.is_empty()) {
            (true, true) => "This cluster has no data in cStor.",
            (true, false) => "It is safe to remove cStor, as long as no pod uses these PVCs again.",
            (false, _) => "It is NOT safe to remove cStor.",
        };
        format!("{}\n{verdict}\n", sections.join("\n"))
    }

    fn claims_text(&self) -> String {
        let mut table = Table::new(&["PVC", "CLASS", "SIZE", "STATE", "DATA", "REPLICAS"], &[2, 4, 5]);
        for Row { namespace, name, class, size_bytes, state, detail, need } in &self.claims {
            let mark = if need.data_bytes_from == Source::Export { "" } else { "~" };
            table.row([
                format!("{namespace}/{name}"),
                or_dash(class.as_ref()),
                size(Some(*size_bytes)),
                format!("{state:?}"),
                format!("{mark}{}", size(Some(need.data_bytes))),
                or_dash(need.replicas),
            ]);
            table.note(detail);
        }
        table.to_string()
    }

    fn space_text(&self) -> String {
        let Space { data_bytes, needed_bytes, pools, .. } = &self.space;
        let mut text = format!("Ballast does not compress: one copy of the data needs {}", size(Some(*data_bytes)));
        if needed_bytes > data_bytes {
            text += &format!(", and today's replicas need {}", size(Some(*needed_bytes)));
        }
        if self.claims.iter().any(|row| row.need.data_bytes_from != Source::Export) {
            text += ". A size with ~ is an estimate until the PVC is exported";
        }
        let text = wrap(0, &format!("{text}."));
        let mut table = Table::new(&["POOL", "NEEDED", "USABLE"], &[1, 2]);
        for (name, pool) in pools {
            table.row([name.clone(), size(Some(pool.needed_bytes)), size(pool.usable_bytes)]);
        }
        if pools.is_empty() { text } else { format!("{text}\n{table}") }
    }
}

pub(super) fn with_warnings(detail: String, warnings: &[String]) -> String {
    warnings.iter().fold(detail, |text, warning| text + "; warning: " + warning)
}
