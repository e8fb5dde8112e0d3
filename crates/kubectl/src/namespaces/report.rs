//! The plan and the result of `restore-namespace`, as text and JSON.

use serde_json::{Value, json};

use super::plan::{Item, Plan};
use super::requests::State;
use crate::text::units::{or_dash, size};
use crate::text::{Table, wrap};

#[derive(Default)]
pub(super) struct Report {
    pub(super) plans: Vec<Plan>,
    pub(super) warnings: Vec<String>,
    /// Failures that concern more than one PVC.
    pub(super) problems: Vec<String>,
}

fn known(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

impl Report {
    pub(super) fn items(&self) -> impl Iterator<Item = (&str, &Item)> {
        self.plans.iter().flat_map(|plan| plan.items.iter().map(move |item| (plan.namespace.as_str(), item)))
    }

    pub(super) fn count(&self, state: State) -> usize {
        self.plans.iter().map(|plan| plan.count(state)).sum()
    }

    pub(super) fn table(&self) -> String {
        if self.plans.is_empty() {
            return String::new();
        }
        let mut table = Table::new(&["NAMESPACE", "PVC", "SIZE", "CLASS", "INSTANT", "STATE"], &[2]);
        for (namespace, item) in self.items() {
            table.row([
                namespace.to_owned(),
                item.backup.name.clone(),
                size(u64::try_from(item.backup.size_bytes).ok().filter(|bytes| *bytes > 0)),
                or_dash(known(&item.class)),
                or_dash(known(&item.backup.snapshot_time)),
                format!("{:?}", item.state),
            ]);
            table.note(&item.message);
        }
        table.to_string()
    }

    pub(super) fn remarks(&self) -> String {
        let missing = self.plans.iter().filter(|plan| !plan.namespace_exists && plan.count(State::Planned) > 0);
        let missing = missing.map(|plan| format!("The plan creates namespace {}.", plan.namespace));
        let warnings = self.warnings.iter().map(|warning| format!("Warning: {warning}"));
        let problems = self.problems.iter().map(|problem| format!("Problem: {problem}"));
        missing.chain(warnings).chain(problems).map(|line| wrap(0, &line)).collect()
    }

    pub(super) fn json(&self) -> Value {
        let items = self.items().map(|(namespace, item)| {
            json!({
                "namespace": namespace,
                "pvc": item.backup.name,
                "size_bytes": (item.backup.size_bytes > 0).then_some(item.backup.size_bytes),
                "class": known(&item.class),
                "instant": known(&item.backup.snapshot_time),
                "group": known(&item.backup.group),
                "request": known(&item.request),
                "state": item.state,
                "message": known(&item.message),
            })
        });
        json!({"items": Vec::from_iter(items), "warnings": self.warnings, "problems": self.problems})
    }

    /// Why the exit status must report a failure.
    pub(super) fn failure(&self) -> Option<String> {
        let (failed, all) = (self.count(State::Failed), self.items().count());
        if failed > 0 {
            Some(format!("{failed} of {all} PVCs cannot be restored"))
        } else if !self.problems.is_empty() {
            Some(String::from("not everything can be restored; see the problems above"))
        } else if all == 0 {
            Some(String::from(
                "nothing to restore: the location's status lists no backups of PVCs, but it can be up to 11 minutes \
                 old; name the namespaces, or try again later",
            ))
        } else if self.count(State::Skipped) == all {
            Some(String::from("nothing to restore: all PVCs exist already"))
        } else {
            None
        }
    }
}
