//! Linux's NVMe/TCP host and nvme-cli, in a User-Mode Linux guest. The steps are functions of `kernel_nvme.sh`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ballast_api::{Frontend, nvme};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process::{Signal, WAIT_TIMEOUT, run, run_any, signal, wait_until};
use ballast_tests::runner::{Outcome, Test, TestResult};
use ballast_tests::targets::{Pair, Target};
use ballast_tests::uml::{self, Guest, Network};
use ballast_tests::{scratch, skip_if, tools};

const GUEST: &str = include_str!("kernel_nvme.sh");
const HOST_NQN: &str = "nqn.2016-09.io.ballast.tests:guest";
const VOLUME: &str = "v";

pub(crate) const TESTS: &[Test] = &[
    ("the_test_client_works_with_the_kernels_target", the_test_client_works_with_the_kernels_target),
    ("ext4_survives_growth_a_reset_and_a_killed_target", ext4_survives_growth_a_reset_and_a_killed_target),
    ("only_a_host_with_the_right_keys_connects", only_a_host_with_the_right_keys_connects),
    ("targets_hand_a_volume_over_under_load", targets_hand_a_volume_over_under_load),
];

fn modules() -> Result<String> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/uml-nvme.sh");
    Ok(run(Command::new(script).arg("--cached"), WAIT_TIMEOUT)?.trim().to_owned())
}

fn lacking() -> Option<String> {
    let unbuilt = || modules().is_err().then(|| "the NVMe modules are not built (scripts/uml-nvme.sh)".to_owned());
    uml::lacking().or_else(|| tools::missing(&["nvme", "jq"])).or_else(tools::missing_for_own).or_else(unbuilt)
}

struct Host {
    guest: Guest,
    directory: PathBuf,
}

impl Host {
    fn boot(network: &Network, scratch: &Path) -> Result<Self> {
        let directory = scratch.join("guest");
        fs::create_dir(&directory)?;
        fs::copy(tools::own_alone("pauses")?, directory.join("pauses"))?;
        let (modules, nqn, address) = (modules()?, Frontend::Nvme.qualify(VOLUME), uml::portal().ip());
        let script = format!("NVME_MODULES='{modules}' HOST_NQN={HOST_NQN} NQN={nqn} ADDRESS={address}\n{GUEST}");
        Ok(Self { guest: Guest::boot(network, &script, &directory)?, directory })
    }

    fn run(&mut self, step: &str) -> Result<String> {
        self.guest.ask(step, 2 * WAIT_TIMEOUT).with_context(|| format!("in the guest: {step}"))
    }

    fn report_pause(&mut self, event: &str) -> Result<()> {
        println!("{event}: PAUSE longest {} s", self.run("longest_pause")?);
        Ok(())
    }

    fn check_identity(&mut self, cluster: &Cluster) -> Result<()> {
        let volume: serde_json::Value = serde_json::from_str(&ballast(cluster, "volume show v -o json")?)?;
        self.run(&format!("check_identity '{}' {}", nvme::MODEL, volume["id"])).map(drop)
    }

    /// Waits until the host has one live controller on each target, with the ANA state of that target's role.
    fn wait_for_paths(&mut self, cluster: &Cluster) -> Result<Pair> {
        let pair = Pair::find(cluster, VOLUME)?;
        let paths = [(0, "target"), (1, "standby")].map(|(cable, name)| {
            let state = if pair.serving.name == name { "optimized" } else { "inaccessible" };
            format!("{} live {state}", uml::portal_at(cable).ip())
        });
        self.run(&format!("eventually prints paths '{}'", paths.join(" ")))?;
        Ok(pair)
    }
}

impl Drop for Host {
    /// The guest ends with its dmesg and processes, which a failed test prints as part of the console.
    fn drop(&mut self) {
        if fs::write(self.directory.join("end"), "").is_ok() {
            _ = self.guest.wait_line("GUEST-END ", WAIT_TIMEOUT);
        }
    }
}

fn options(network: &Network) -> Options {
    Options {
        pool_size: "1Gi",
        portal: uml::portal(),
        network: Some(network.name().to_owned()),
        protocol: Some(Frontend::Nvme),
        ..Options::with_volumes(&[(VOLUME, "64Mi")])
    }
}

fn ballast(cluster: &Cluster, line: &str) -> Result<String> {
    run(&mut cluster.ballast(&Vec::from_iter(line.split(' ')))?, WAIT_TIMEOUT)
}

/// So that a failure of the campaign over NVMe/TCP is Ballast's, and not the client's.
fn the_test_client_works_with_the_kernels_target() -> TestResult {
    skip_if!(lacking());
    let (network, scratch) = (Network::new()?, scratch::directory()?);
    let mut host = Host::boot(&network, scratch.path())?;
    for tool in ["checkload", "iobench"] {
        fs::copy(tools::own(tool)?, host.directory.join(tool))?;
    }
    host.run("start_nvmet; check_own_client")?;
    Ok(Outcome::Passed)
}

fn ext4_survives_growth_a_reset_and_a_killed_target() -> TestResult {
    skip_if!(lacking());
    let network = Network::new()?;
    let mut cluster = Cluster::start(Options { arguments: &["--initiator", HOST_NQN], ..options(&network) })?;
    let mut host = Host::boot(&network, cluster.scratch())?;
    host.run("check_discovery")?;
    // Linux refuses a target that does not grant the requested digests.
    host.run("accepted --hdr-digest; accepted --data-digest; connect --hdr-digest --data-digest")?;
    host.check_identity(&cluster)?;
    host.run("check_pages 64")?;
    host.run("check_data")?;
    host.run("start_load")?;
    ballast(&cluster, "volume grow v 96Mi")?;
    host.run("take_growth 96; longest_pause; reset")?;
    host.report_pause("controller reset")?;
    let pid = cluster.kill("target")?;
    cluster.wait_replaced("target", pid)?;
    host.report_pause("target killed")?;
    host.run("finish_load")?;

    let mut change = cluster.ballast(&["volume", "set", VOLUME, "--protocol", "iscsi"])?;
    ensure!(!run_any(&mut change, WAIT_TIMEOUT)?.status.success(), "the protocol changed under a host");
    host.run("disconnect")?;
    ensure!(
        wait_until(WAIT_TIMEOUT, || run(&mut change, WAIT_TIMEOUT).is_ok()),
        "the unused volume keeps its protocol"
    );
    host.run("refused")?;
    cluster.stop()?;
    cluster.inspect_pools()?;
    Ok(Outcome::Passed)
}

fn only_a_host_with_the_right_keys_connects() -> TestResult {
    skip_if!(lacking());
    let (network, scratch, accounts) = (Network::new()?, scratch::directory()?, scratch::directory()?);
    let chap = Some(accounts.path().to_owned());
    let mut cluster = Cluster::stopped(Options { pools: 1, replicas: 1, chap, ..options(&network) })?;
    let mut host = Host::boot(&network, scratch.path())?;
    let mut generate = |arguments: &str| host.run(&format!("nvme gen-dhchap-key {arguments}"));
    let wrong = generate("")?;
    // The command of the manual.
    let derive = |password: &str| format!("--secret \"$(printf %s {password} | sha256sum | cut -c 1-64)\"");
    let plain = ["password-of-the-host", "password-of-the-target"].map(String::from);
    let derived = [generate(&derive(&plain[0]))?, generate(&derive(&plain[1]))?];
    let transformed = [generate("--hmac 1 --nqn $HOST_NQN")?, generate("--hmac 3 --nqn $NQN")?];

    for ([password, password_in], [key, target_key]) in [(&plain, &derived), (&transformed, &transformed)] {
        let set = |name: &str, value: &str| fs::write(accounts.path().join(format!("node.session.auth.{name}")), value);
        set("username", "host")?;
        set("password", password)?;
        set("username_in", "target")?;
        set("password_in", password_in)?;
        cluster.up()?;
        host.run(&format!("accepted --dhchap-secret {key} --dhchap-ctrl-secret {target_key}"))?;
        host.run("refused")?;
        host.run(&format!("refused --dhchap-secret {wrong}"))?;
        host.run(&format!("refused --dhchap-secret {key} --dhchap-ctrl-secret {wrong}"))?;
        host.run(&format!("accepted --dhchap-secret {key}"))?;
        cluster.stop()?;
    }
    Ok(Outcome::Passed)
}

fn targets_hand_a_volume_over_under_load() -> TestResult {
    skip_if!(lacking());
    let network = Network::new()?;
    let mut cluster = Cluster::start(Options { standby: Some(uml::portal_at(1)), ..options(&network) })?;
    let mut host = Host::boot(&network, cluster.scratch())?;
    for line in ballast(&cluster, "volume show v")?.lines().filter(|line| line.contains("nvme connect")) {
        host.run(line)?;
    }
    host.wait_for_paths(&cluster)?;
    host.run("eventually has_disk")?;
    host.check_identity(&cluster)?;
    host.run("start_load")?;
    for _ in 0..2 {
        let pair = host.wait_for_paths(&cluster)?;
        host.run("longest_pause")?;
        pair.hand_over()?;
        host.report_pause("handover")?;
    }
    for (role, kills_successor) in [("old", false), ("new", true)] {
        let Pair { serving, standby } = host.wait_for_paths(&cluster)?;
        host.run("longest_pause")?;
        // The successor is frozen, so that the handover cannot end before the kill.
        signal(standby.pid, Signal::STOP);
        signal(serving.pid, Signal::TERM);
        std::thread::sleep(Duration::from_millis(300));
        signal(if kills_successor { standby.pid } else { serving.pid }, Signal::KILL);
        signal(standby.pid, Signal::CONT);
        cluster.wait_replaced(serving.name, serving.pid)?;
        host.report_pause(&format!("{role} target killed during a handover"))?;
    }
    let pair = host.wait_for_paths(&cluster)?;
    host.run("finish_load")?;
    let has_no_extra = |target: &Target| target.status().is_ok_and(|status| status.sessions <= 1);
    let is_clean = wait_until(WAIT_TIMEOUT, || has_no_extra(&pair.serving) && has_no_extra(&pair.standby));
    ensure!(is_clean, "a target has kept an old controller");
    let began = Instant::now();
    cluster.stop()?;
    println!("with a host on both targets, Ballast stopped in {:.1} s", began.elapsed().as_secs_f64());
    host.run("disconnect")?;
    cluster.inspect_pools()?;
    Ok(Outcome::Passed)
}
