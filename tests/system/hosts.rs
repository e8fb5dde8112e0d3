//! A client that is paused while its volume gets other contents. libiscsi then reconnects with a new ISID.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, ChildStdout, Stdio};

use anyhow::{Context as _, Result, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process::{self, Signal, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, Test, TestResult};
use ballast_tests::{skip_if, tools};

use crate::support::{ballast, expect_patterns, io, no_qemu, refused, wait_status};

pub(crate) const TESTS: &[Test] = &[
    ("a_paused_client_cannot_write_to_other_contents", a_paused_client_cannot_write_to_other_contents),
    ("a_killed_client_does_not_keep_a_new_one_out", a_killed_client_does_not_keep_a_new_one_out),
];

/// A qemu-io that stays attached. It is killed when dropped.
struct Client(Child, BufReader<ChildStdout>);

impl Client {
    fn attach(cluster: &Cluster) -> Result<Self> {
        let mut qemu = tools::qemu("qemu-io").context("no qemu-io")?;
        let mut child =
            qemu.args(["-f", "raw", &cluster.url("v")]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(child.stdout.take().context("no output")?);
        Ok(Self(child, output))
    }

    /// Fills the first MiB. Returns whether that succeeded.
    fn write(&mut self, pattern: u8) -> Result<bool> {
        writeln!(self.0.stdin.as_mut().context("no input")?, "write -P {pattern} 0 1M")?;
        let mut lines = self.1.by_ref().lines().map_while(Result::ok);
        Ok(lines
            .find(|line| line.contains("wrote") || line.contains("failed"))
            .context("qemu-io has ended")?
            .contains("wrote"))
    }

    /// Pauses the client, and has the target forget its session.
    fn go_absent(&self, cluster: &mut Cluster) -> Result<()> {
        process::signal(self.0.id(), Signal::STOP);
        cluster.stop()?;
        cluster.up()?;
        expect_host(cluster, "absent")
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

fn expect_host(cluster: &Cluster, state: &str) -> Result<()> {
    let has = |host: &serde_json::Value| host["state"] == state;
    wait_status(cluster, &format!("a host is {state}"), |status| {
        status["volumes"][0]["hosts"].as_array().is_some_and(|hosts| hosts.iter().any(has))
    })
    .map(drop)
}

fn start() -> Result<Cluster> {
    let cluster = Cluster::start(Options { pools: 1, replicas: 1, ..Options::with_volumes(&[("v", "16Mi")]) })?;
    ballast(&cluster, "volume snapshot create v empty")?;
    Ok(cluster)
}

fn a_paused_client_cannot_write_to_other_contents() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start()?;
    let changes: [&[&str]; 3] = [
        &["volume revert v --snapshot empty --no-keep"],
        &["volume snapshot rollback v empty --delete-newer"],
        &["volume delete v --yes", "volume create v 16Mi"],
    ];
    for commands in changes {
        let mut client = Client::attach(&cluster)?;
        ensure!(client.write(1)?, "a new attachment was refused");
        client.go_absent(&mut cluster)?;
        process::signal(client.0.id(), Signal::CONT);
        ensure!(client.write(2)?, "a reconnect to the same contents was refused");
        client.go_absent(&mut cluster)?;
        commands.iter().try_for_each(|command| ballast(&cluster, command).map(drop))?;
        cluster.wait_whole(WAIT_TIMEOUT)?;
        expect_host(&cluster, "refused")?;
        // Another client with the same initiator name comes and goes meanwhile.
        expect_patterns(&cluster.url("v"), &[0])?;
        process::signal(client.0.id(), Signal::CONT);
        ensure!(!client.write(3)?, "the old attachment wrote after {commands:?}");
        expect_patterns(&cluster.url("v"), &[0])?;
    }
    cluster.stop()?;
    Ok(Outcome::Passed)
}

fn a_killed_client_does_not_keep_a_new_one_out() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start()?;
    let mut client = Client::attach(&cluster)?;
    client.write(1)?;
    expect_host(&cluster, "connected")?;
    drop(client);
    expect_host(&cluster, "absent")?;
    ballast(&cluster, "volume revert v --snapshot empty --no-keep")?;
    io(&cluster.url("v"), "write -P 2", 1..2)?;
    expect_patterns(&cluster.url("v"), &[0, 2])?;

    let status = wait_status(&cluster, "only the old attachment is listed", |status| {
        status["volumes"][0]["hosts"][0]["state"] == "refused"
    })?;
    let readmit = format!("volume readmit v {}", status["volumes"][0]["hosts"][0]["name"].as_str().context("no name")?);
    ballast(&cluster, &readmit)?;
    refused(ballast(&cluster, &readmit), "no refused or absent host")?;

    let mut client = Client::attach(&cluster)?;
    client.write(1)?;
    drop(client);
    expect_host(&cluster, "absent")?;
    ballast(&cluster, &readmit)?;
    wait_status(&cluster, "the absent host is forgotten", |status| status["volumes"][0]["hosts"][0].is_null())?;
    cluster.stop()?;
    Ok(Outcome::Passed)
}
