//! The page with a mock of a large Kubernetes cluster: `large.js` rewrites the server's responses.

use anyhow::ensure;
use ballast_tests::cluster::Cluster;
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::skip_if;

use super::attached::{MARKUP, attach, expect_stale, small};
use super::browser::{self, Browser};

/// WebDriver's codes of two keys.
const TAB: &str = "\u{e004}";
const ENTER: &str = "\u{e007}";
const SECTIONS: [&str; 7] = ["volumes", "pools", "nodes", "backups", "snapshots", "events", ""];

pub(crate) fn a_hundred_volumes_are_usable() -> TestResult {
    skip_if!(browser::missing());
    let cluster = Cluster::start(small())?;
    let (_server, page) = attach(&cluster, &cluster.data_dir())?;
    page.run(include_str!("large.js"), &[])?;
    page.wait_text("#health", "Critical")?;
    for section in SECTIONS {
        page.go(section)?;
        page.screenshot(&format!("large-{}", if section.is_empty() { "overview" } else { section }))?;
    }
    page.wait_text(".pool-row .badge", "Nearly full")?;

    page.go("volumes")?;
    let states = page.texts("tbody .badge")?;
    ensure!(states.len() == 100 && states[..4] == ["Offline", "Degraded", "Rebuilding", "Healthy"], "{states:?}");

    // From the filter to a volume with the keyboard alone. The focus outlasts a refresh.
    page.press("/DATA-7 degraded")?;
    page.wait("tbody a", |names| names == ["shop/data-70"])?;
    page.press(TAB)?;
    page.run("mock.cause = 'changed'", &[])?;
    page.wait_text("tbody", "changed")?;
    page.press(ENTER)?;
    page.wait_text("h1", "shop/data-70")?;
    page.wait_text("td", "node-2")?;
    page.screenshot("large-volume")?;
    pages_name_nodes_claims_and_pods(&page)?;
    lists_are_bounded_with_5000_volumes(&page)?;

    let background = || page.run("return getComputedStyle(document.documentElement).backgroundColor", &[]);
    let light = background()?;
    page.run("document.querySelector('.theme').click()", &[])?;
    ensure!(background()? != light, "the theme did not change");

    page.run("mock.suffix = arguments[0]", &[MARKUP])?;
    page.wait_text(".brand", MARKUP)?;
    for section in SECTIONS {
        page.go(section)?;
        page.wait_text("main", MARKUP)?;
        ensure!(page.texts(".injected")?.is_empty(), "text became markup in '{section}'");
    }
    page.run("document.querySelector('tbody a').click()", &[])?;
    page.wait_text("h1", MARKUP)?;
    ensure!(page.texts(".injected")?.is_empty(), "text became markup on a volume's page");
    page.run("document.querySelector('tbody a').click()", &[])?;
    page.wait_text("h1", &format!("node-2{MARKUP}"))?;
    ensure!(page.texts(".injected")?.is_empty(), "text became markup on a node's page");

    page.run("mock.suffix = ''", &[])?;
    page.go("")?;
    page.wait(".brand span", |names| names == ["production"])?;
    page.screenshot("large-dark")?;
    every_view_fits_a_phone(&page)?;

    page.run("mock.ageMs = 60000", &[])?;
    expect_stale(&page, "The data is out of date")?;
    page.expect_clean()?;

    page.run("Object.assign(mock, {ageMs: 0, overrides: {volumes: null}})", &[])?;
    page.wait_text("main", "Cannot display the data")?;
    Ok(Outcome::Passed)
}

/// Starts on the page of `shop/data-70`.
fn pages_name_nodes_claims_and_pods(page: &Browser) -> anyhow::Result<()> {
    page.wait_text("td", "db-70")?;
    page.go("events")?;
    let subjects =
        ["shop/data-70", "analytics/data-69 and 6 more volumes", "shop/db-2", "analytics/data-61 (target-0)"];
    page.wait(".event div > [title]", |found| found == subjects)?;
    page.go("nodes")?;
    page.wait("tbody tr:first-child td + td", |cells| cells == ["Offline", "zone-a", "fast-2", "75", "25"])?;
    page.run("document.querySelector('tbody a').click()", &[])?;
    page.wait_text(".cause", "failing over shop/db-70")?;
    page.wait(".event .name", |names| names == ["shop/db-2"])?;
    page.wait("tbody tr", |rows| rows.len() == 25 + 75)?;
    page.screenshot("large-node")?;
    page.run("mock.overrides = {nodes: []}", &[])?;
    page.wait_text(".heading .badge", "Unknown")
}

fn lists_are_bounded_with_5000_volumes(page: &Browser) -> anyhow::Result<()> {
    page.go("")?;
    let problems = "Array(5000).fill({severity: 'Critical', subject: 'volume', message: 'Offline'})";
    page.run(&format!("Object.assign(mock, {{count: 5000, overrides: {{problems: {problems}}}}})"), &[])?;
    page.wait(".problems li", |problems| problems.len() == 55)?;
    page.go("pools")?;
    page.wait_text("h3", "Replicas (3750)")?;
    page.wait(".chip", |chips| chips.len() == 4 * 62)?;
    page.go("volumes")?;
    page.wait("tbody tr", |rows| rows.len() == 300)?;
    page.press("/db-4998")?;
    page.wait("tbody a", |names| names == ["shop/data-4998"])?;
    page.run("Object.assign(mock, {count: 100, overrides: {}})", &[])?;
    page.go("")
}

/// Ends on the overview.
fn every_view_fits_a_phone(page: &Browser) -> anyhow::Result<()> {
    page.run(include_str!("clipped.js"), &[])?;
    let fits = |view: &str| {
        for width in [400, 320] {
            page.resize(width, 800)?;
            let clipped = page.run("return clipped()", &[])?;
            ensure!(clipped == serde_json::json!([]), "'{view}' is clipped at {width} px: {clipped}");
        }
        page.screenshot(&format!("phone-{view}"))
    };
    page.run("location.hash = '#/volumes/pvc-70'", &[])?;
    page.wait_text("h1", "shop/data-70")?;
    fits("volume")?;
    page.run("location.hash = '#/nodes/node-2'", &[])?;
    page.wait_text("h1", "node-2")?;
    fits("node")?;
    for section in SECTIONS {
        page.go(section)?;
        fits(if section.is_empty() { "overview" } else { section })?;
    }
    page.wait_text(".chip .state", "Offline")
}
