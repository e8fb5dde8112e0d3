//! `ballast dashboard` beside a `ballast up` that stops and starts, and ports that are taken.

use std::net::TcpListener;
use std::path::Path;

use anyhow::{Result, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::{skip_if, tools};

use super::background::Background;
use super::browser::{self, Browser};
use crate::support::{ballast, refused};

/// Also a valid file name. Parsed as HTML, it would create an element of class `injected`.
pub(crate) const MARKUP: &str = "\"'><img class=injected src=x onerror=alert(1)>&amp;";

/// One pool with one volume, `v`.
pub(crate) fn small() -> Options {
    Options { pools: 1, replicas: 1, pool_size: "384Mi", ..Options::with_volumes(&[("v", "64Mi")]) }
}

/// Starts `ballast dashboard` on a free port, and opens it.
pub(crate) fn attach(cluster: &Cluster, data_dir: &Path) -> Result<(Background, Browser)> {
    let mut command = process::bound(tools::ballast()?);
    command.args(["dashboard", "--listen", "127.0.0.1:0", "--data-dir"]).arg(data_dir);
    let server = Background::start(command, cluster.scratch().join("dashboard.log"))?;
    let page = Browser::open(&server.wait_line("Dashboard: ")?)?;
    page.wait_text("#health", "Healthy")?;
    Ok((server, page))
}

/// Waits for the banner, and checks that nothing on the page is green any more.
pub(crate) fn expect_stale(page: &Browser, reason: &str) -> Result<()> {
    page.wait_text("#banner", reason)?;
    ensure!(page.texts("#health")? == ["Unknown"], "stale data has a verdict");
    let colours =
        "return [...document.querySelectorAll('.badge.good, main .muted')].map((one) => getComputedStyle(one).color)";
    let colours: Vec<String> = serde_json::from_value(page.run(colours, &[])?)?;
    ensure!(colours.iter().all(|colour| *colour == colours[0]), "stale states are not grey: {colours:?}");
    Ok(())
}

pub(crate) fn storage_runs_when_the_port_is_taken() -> TestResult {
    let taken = TcpListener::bind("127.0.0.1:0")?;
    let address = taken.local_addr()?.to_string();
    let mut cluster = Cluster::stopped(small())?;
    refused(ballast(&cluster, "dashboard --listen 127.0.0.1:0"), "ballast is not running")?;

    let mut command = cluster.up_command()?;
    command.args(["--dashboard", &address]);
    let up = Background::start(command, cluster.scratch().join("up.log"))?;
    up.wait_line(&format!("cannot serve the dashboard on {address}"))?;
    cluster.wait_whole(WAIT_TIMEOUT)?;
    refused(ballast(&cluster, &format!("dashboard --listen {address}")), "choose another with --listen")?;
    Ok(Outcome::Passed)
}

/// Zooms in on the history of `v`, and runs the commands that the page shows.
fn paste_rewind_commands(cluster: &Cluster, page: &Browser) -> Result<()> {
    let paste = |flag: &str| {
        page.wait_text(".hint .command", flag)?;
        let line = page.texts(".hint .command")?.into_iter().find(|line| line.contains(flag)).unwrap_or_default();
        let script = format!(r#"ballast() {{ "$0" "$@"; }}; {line}"#);
        process::run(process::bound("sh").args(["-c", &script]).arg(tools::ballast()?), WAIT_TIMEOUT)
    };
    let click = |label| {
        page.wait_text(".controls button", label)?;
        let script = "[...document.querySelectorAll('button')].find((b) => b.textContent === arguments[0]).click()";
        page.run(script, &[label])
    };
    process::run(&mut cluster.ballast(&["volume", "set", "v", "--rewind-window", "1m"])?, WAIT_TIMEOUT)?;
    page.run("location.hash = '#/volumes/v'", &[])?;
    paste("--freeze")?;
    page.wait_text(".frozen", "Frozen")?;
    page.wait("span:has(> .frozen)", |texts| texts.iter().any(|text| !text.starts_with("Frozen · 0")))?;
    click("Zoom in")?;
    click("−1 s")?;
    ensure!(paste("--open")?.contains("clone v-at-"));
    page.screenshot("rewind")
}

pub(crate) fn markup_stays_text_and_stale_data_is_marked() -> TestResult {
    skip_if!(browser::missing());
    let mut cluster = Cluster::start(small())?;
    // The directory's name becomes the cluster's name, and part of error messages.
    let link = cluster.scratch().join(MARKUP);
    std::os::unix::fs::symlink(cluster.data_dir(), &link)?;
    let (server, page) = attach(&cluster, &link)?;
    page.wait_text(".brand", MARKUP)?;

    page.go("snapshots")?;
    page.wait_text(".empty", "No snapshots")?;
    page.screenshot("empty")?;
    process::run(&mut cluster.ballast(&["volume", "snapshot", "create", "v", MARKUP])?, WAIT_TIMEOUT)?;
    page.wait_text("td", MARKUP)?;
    ensure!(page.texts(".injected")?.is_empty(), "a name became markup");

    page.go("backups")?;
    let mut backup = cluster.ballast(&["backup", "create", "v", "--name", "first"])?;
    process::run(backup.arg("--repository").arg(cluster.scratch().join("repository")), WAIT_TIMEOUT)?;
    page.wait("tbody tr", |rows| rows.len() == 1 && rows[0].starts_with("first") && rows[0].contains("Completed"))?;

    paste_rewind_commands(&cluster, &page)?;

    page.go("")?;
    cluster.stop()?;
    page.wait_text("#banner", MARKUP)?;
    expect_stale(&page, "The cluster is unreachable")?;
    ensure!(page.texts(".injected")?.is_empty(), "a message became markup");
    page.screenshot("unreachable")?;

    cluster.up()?;
    page.wait_text("#health", "Healthy")?;
    ensure!(page.texts("#banner")?.is_empty(), "the banner outlasts its cause");
    page.expect_clean()?;

    drop(server);
    expect_stale(&page, "The dashboard server is not responding")?;
    Ok(Outcome::Passed)
}
