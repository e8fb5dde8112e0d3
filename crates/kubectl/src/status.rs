//! `kubectl ballast status`

use std::collections::BTreeMap;

use ballast_overview::Overview;
use ballast_overview::model::{Component, Event, Gap, Health, Problem};
use serde::Serialize;

use crate::scope::Scope;
use crate::text::units::{age, size};
use crate::text::{Table, wrap};

/// The JSON output has all of them.
const SHOWN_PROBLEMS: usize = 10;
const SHOWN_FAILOVERS: usize = 5;

/// Objects by state, or `None` if they could not be listed.
type Counts = Option<BTreeMap<String, usize>>;

#[derive(Serialize)]
pub(crate) struct Summary<'a> {
    #[serde(skip)]
    overview: &'a Overview,
    cluster: &'a str,
    namespace: Option<&'a str>,
    health: Health,
    problems: &'a [Problem],
    /// Not read while the cluster is healthy.
    failovers: Option<Vec<Event>>,
    gaps: &'a [Gap],
    components: &'a [Component],
    nodes: Counts,
    pools: Counts,
    volumes: Counts,
    backups: Counts,
    /// Of the pools that respond.
    capacity_bytes: Option<u64>,
    used_bytes: Option<u64>,
}

impl<'a> Summary<'a> {
    pub(crate) fn of(overview: &'a Overview, failovers: Option<Vec<Event>>) -> Self {
        let count = |what: &str, states: Vec<String>| {
            let mut counts = BTreeMap::new();
            for state in states {
                *counts.entry(state).or_default() += 1;
            }
            overview.gaps.iter().all(|gap| gap.what != what).then_some(counts)
        };
        let space = || overview.pools.iter().filter_map(|pool| pool.capacity_bytes.zip(pool.used_bytes));
        Self {
            overview,
            cluster: &overview.cluster,
            namespace: overview.namespace.as_deref(),
            health: overview.health,
            problems: &overview.problems,
            failovers,
            gaps: &overview.gaps,
            components: &overview.components,
            nodes: count("nodes", overview.nodes.iter().map(|node| node.state.to_string()).collect()),
            pools: count("pools", overview.pools.iter().map(|pool| pool.state.to_string()).collect()),
            volumes: count("volumes", overview.volumes.iter().map(|volume| volume.state.to_string()).collect()),
            backups: count("backups", overview.backups.iter().map(|backup| backup.state.to_string()).collect()),
            capacity_bytes: space().map(|(capacity, _)| capacity).reduce(u64::saturating_add),
            used_bytes: space().map(|(_, used)| used).reduce(u64::saturating_add),
        }
    }
}

pub(crate) fn text(summary: &Summary<'_>) -> String {
    let components = summary.components.iter().map(|one| format!("{} {}/{}", one.name, one.ready, one.wanted));
    let components = components.collect::<Vec<_>>().join(", ");
    let space = match summary.capacity_bytes {
        Some(_) => format!("{} of {} used", size(summary.used_bytes), size(summary.capacity_bytes)),
        None => String::from("-"),
    };
    let mut table = Table::new(&[], &[]);
    table.row(["Health:", &summary.health.to_string()]);
    table.row(["Cluster:", &format!("{}, namespace {}", summary.cluster, summary.namespace.unwrap_or("-"))]);
    table.row(["Components:", if components.is_empty() { "-" } else { &components }]);
    table.row(["Nodes:", &counts(&summary.nodes)]);
    table.row(["Pools:", &counts(&summary.pools)]);
    table.row(["Space:", &space]);
    table.row(["Volumes:", &counts(&summary.volumes)]);
    table.row(["Backups:", &counts(&summary.backups)]);
    let mut text = table.to_string();
    let problems = summary.overview.digest();
    if !problems.is_empty() {
        text += "\nProblems:\n";
    }
    for problem in problems.iter().take(SHOWN_PROBLEMS) {
        text += &wrap(2, &problem.subject);
        text += &wrap(4, &problem.message);
        text.extend(problem.next_step.iter().map(|step| wrap(4, &format!("Next step: {step}"))));
    }
    text += &omitted(problems.len(), SHOWN_PROBLEMS);
    let failovers = summary.failovers.as_deref().unwrap_or_default();
    if !failovers.is_empty() {
        text += "\nRecent failovers:\n";
    }
    for event in failovers.iter().take(SHOWN_FAILOVERS) {
        let name = Scope(None).qualify(event.namespace.as_ref(), &event.object);
        let age = age(event.time_ms, summary.overview.collected_ms);
        text += &wrap(2, &format!("{} {name}", event.kind.to_lowercase()));
        text += &wrap(4, &format!("{} {age} ago: {}", event.reason, event.message));
    }
    text + &omitted(failovers.len(), SHOWN_FAILOVERS)
}

fn omitted(count: usize, shown: usize) -> String {
    match count.saturating_sub(shown) {
        0 => String::new(),
        more => format!("  and {more} more; see `kubectl ballast status -o json`\n"),
    }
}

fn counts(counts: &Counts) -> String {
    match counts {
        None => String::from("unknown"),
        Some(counts) if counts.is_empty() => String::from("none"),
        Some(counts) => counts.iter().map(|(state, count)| format!("{count} {state}")).collect::<Vec<_>>().join(", "),
    }
}
