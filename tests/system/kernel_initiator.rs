//! The Linux kernel's initiator (open-iscsi in a User-Mode Linux guest): login, ext4 and xfs, fio with checksums, while
//! leaders and the target are killed underneath, paths are cut and the volumes grow. The file systems stay read-write,
//! nothing in them is wrong, and after the death of a target no write waits for ten seconds.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ballast_tests::cluster::{Cluster, Options, iqn};
use ballast_tests::process::{Signal, WAIT_TIMEOUT, run, signal, wait_until};
use ballast_tests::runner::{Outcome, Test, TestResult};
use ballast_tests::tgt::Tgt;
use ballast_tests::uml::{self, Guest, Network};
use ballast_tests::{skip_if, tools};

const GUEST: &str = include_str!("kernel_initiator.sh");

/// No write may take as long when the target was killed, in seconds.
const TOO_LONG: f64 = 10.0;

pub(crate) const TESTS: &[Test] = &[
    ("the_guest_works_on_a_foreign_target", the_guest_works_on_a_foreign_target),
    ("file_systems_survive_killed_leaders_and_targets", file_systems_survive_killed_leaders_and_targets),
    ("two_paths_survive_killed_targets_and_a_cut_cable", two_paths_survive_killed_targets_and_a_cut_cable),
    ("a_target_that_stands_by_takes_over", a_target_that_stands_by_takes_over),
];

/// Why these tests cannot run here, if they cannot.
fn lacking() -> Option<String> {
    uml::lacking().or_else(|| tools::missing(&["gcc", "multipath", "multipathd", "udevadm"]))
}

/// Boots a guest that uses volumes, each an iSCSI name, a file system and its digests, and waits until it does I/O.
fn boot(network: &Network, scratch: &Path, portals: &[SocketAddr], volumes: &[[&str; 3]]) -> Result<Guest> {
    let directory = scratch.join("guest");
    fs::create_dir(&directory)?;
    fs::copy(tools::own_alone("pauses")?, directory.join("pauses"))?;
    let portals: Vec<String> = portals.iter().map(SocketAddr::to_string).collect();
    let volumes: Vec<String> = volumes.iter().map(|volume| volume.join("=")).collect();
    let script = format!("PORTALS=\"{}\"\nVOLUMES=\"{}\"\n{GUEST}", portals.join(" "), volumes.join(" "));
    let mut guest = Guest::boot(network, &script, &directory)?;
    guest.wait_line("PHASE io", 2 * WAIT_TIMEOUT)?;
    Ok(guest)
}

/// Asks the guest how long its writes stood still since the last time, says it, and returns the seconds.
fn report_pause(guest: &mut Guest, fault: &str) -> Result<f64> {
    let mut longest = 0.0_f64;
    for pause in guest.ask("longest_pauses", WAIT_TIMEOUT)?.lines() {
        longest = longest.max(pause.parse().with_context(|| format!("no number of seconds: {pause:?}"))?);
    }
    let remark = if longest < TOO_LONG { "" } else { " (LONG)" };
    println!("{fault}: PAUSE longest {longest:.1} s{remark}");
    Ok(longest)
}

/// Kills a process of the cluster, waits until all is whole again, and looks at the pause.
fn kill_and_recover(cluster: &mut Cluster, guest: &mut Guest, victim: &str) -> Result<()> {
    std::thread::sleep(Duration::from_secs(1));
    let pid = cluster.kill(victim)?;
    cluster.wait_replaced(victim, pid)?;
    let pause = report_pause(guest, &format!("{victim} killed"))?;
    let is_target = ["target", "standby"].contains(&victim);
    ensure!(!is_target || pause < TOO_LONG, "a write took {pause:.1} s when the {victim} was killed");
    Ok(())
}

/// The pool that holds a volume's leader.
fn leader(cluster: &mut Cluster, volume: &str) -> Result<String> {
    let status = cluster.wait_whole(WAIT_TIMEOUT)?;
    let leader = status.volume(volume).and_then(|volume| volume.leader());
    leader.map(str::to_owned).with_context(|| format!("{volume} has no leader"))
}

/// Lets the guest look at what it has written, and end. It must have said all of `expected` by then.
fn finish(mut guest: Guest, expected: &[&str]) -> Result<()> {
    guest.ask("enough", WAIT_TIMEOUT)?;
    let reconnects = guest.wait_line("RECONNECTS ", 4 * WAIT_TIMEOUT)?;
    ensure!(reconnects != "0", "the guest did not notice that its target died");
    for line in expected {
        ensure!(guest.has_said(line), "the guest did not say {line:?}");
    }
    guest.finish(WAIT_TIMEOUT)
}

/// So that a failure of the next tests is Ballast's and not the guest's.
fn the_guest_works_on_a_foreign_target() -> TestResult {
    skip_if!(lacking().or_else(|| tools::missing(&["tgtd", "tgtadm"])));
    let network = Network::new()?;
    let portals = [uml::portal_at(0), uml::portal_at(1)];
    let mut tgt = Tgt::start_at(512 << 20, &portals, Some(network.name()))?;
    let mut guest = boot(&network, tgt.scratch(), &portals, &[[tgt.iqn(), "ext4", "None"]])?;
    println!("{}", wait_for_paths(&mut guest, 2)?);
    tgt.kill()?;
    tgt.up()?;
    report_pause(&mut guest, "tgtd killed")?;
    finish(guest, &[])?;
    Ok(Outcome::Passed)
}

/// Makes a volume larger while it is in use.
fn grow(cluster: &Cluster, volume: &str, size: &str) -> Result<()> {
    run(&mut cluster.ballast(&["volume", "grow", volume, size])?, WAIT_TIMEOUT).map(drop)
}

fn file_systems_survive_killed_leaders_and_targets() -> TestResult {
    skip_if!(lacking());
    let network = Network::new()?;
    let mut options = Options::with_volumes(&[("files", "256Mi"), ("wide", "512Mi")]);
    options.portal = uml::portal();
    options.network = Some(network.name().to_owned());
    let mut cluster = Cluster::start(options)?;
    let volumes = [[&iqn("files"), "ext4", "None"], [&iqn("wide"), "xfs", "CRC32C"]];
    let mut guest = boot(&network, cluster.scratch(), &[uml::portal()], &volumes)?;
    for round in 0..3 {
        for volume in ["files", "wide"] {
            let victim = leader(&mut cluster, volume)?;
            kill_and_recover(&mut cluster, &mut guest, &victim)?;
        }
        kill_and_recover(&mut cluster, &mut guest, "target")?;
        if round == 0 {
            grow(&cluster, "files", "384Mi")?;
            grow(&cluster, "wide", "768Mi")?;
        }
    }
    finish(guest, &["GROWN ext4 to 402653184", "GROWN xfs to 805306368"])?;
    cluster.stop()?;
    cluster.inspect_pools()?;
    Ok(Outcome::Passed)
}

/// Waits until the guest has so many active paths, and returns what `multipath -ll` says then.
fn wait_for_paths(guest: &mut Guest, count: u32) -> Result<String> {
    guest.ask(&format!("wait_for_paths {count}"), 2 * WAIT_TIMEOUT)
}

/// Pulls the second of the guest's two cables, and puts it in again when the volume has gone on without it. The pause is the
/// initiator's: some 10 s until it takes a silent connection for dead, 5 s more until it takes the other path.
fn cut_a_cable(network: &Network, guest: &mut Guest) -> Result<()> {
    network.plug(1, false)?;
    wait_for_paths(guest, 1)?;
    report_pause(guest, "one path cut")?;
    network.plug(1, true)?;
    wait_for_paths(guest, 2).map(drop)
}

fn two_paths_survive_killed_targets_and_a_cut_cable() -> TestResult {
    skip_if!(lacking());
    let network = Network::new()?;
    let portals = [uml::portal_at(0), uml::portal_at(1)];
    let mut options = Options::with_volumes(&[("shared", "256Mi")]);
    options.portal = portals[0];
    options.more_portals = portals[1..].to_vec();
    options.network = Some(network.name().to_owned());
    let mut cluster = Cluster::start(options)?;
    let mut guest = boot(&network, cluster.scratch(), &portals, &[[&iqn("shared"), "ext4", "None"]])?;
    let listed = guest.ask(&format!("iscsiadm -m discovery -t sendtargets -p {}", portals[0]), WAIT_TIMEOUT)?;
    for portal in portals {
        ensure!(listed.contains(&portal.to_string()), "discovery does not tell of {portal}:\n{listed}");
    }
    println!("before:\n{}", wait_for_paths(&mut guest, 2)?);
    let victim = leader(&mut cluster, "shared")?;
    kill_and_recover(&mut cluster, &mut guest, &victim)?;
    kill_and_recover(&mut cluster, &mut guest, "target")?;
    wait_for_paths(&mut guest, 2)?;
    cut_a_cable(&network, &mut guest)?;
    kill_and_recover(&mut cluster, &mut guest, "target")?;
    println!("after:\n{}", wait_for_paths(&mut guest, 2)?);
    finish(guest, &[])?;
    cluster.stop()?;
    cluster.inspect_pools()?;
    Ok(Outcome::Passed)
}

/// Whether this one of two targets serves the volumes.
fn serves(cluster: &Cluster, name: &str) -> Result<bool> {
    let control = format!("unix:{}/run/{name}.sock", cluster.data_dir().display());
    let said =
        run(&mut cluster.ballast(&["volume", "stats", "--output", "json", "--target", &control])?, WAIT_TIMEOUT)?;
    let volumes: serde_json::Value = serde_json::from_str(&said).with_context(|| said.clone())?;
    Ok(volumes[0]["kinds"].as_array().is_some_and(|kinds| !kinds.is_empty()))
}

/// The initiator knows one address only, which is that of the second target, as a Service's would be. Whichever of the two serves
/// is killed, again and again; the other one, or the new process, goes on.
fn a_target_that_stands_by_takes_over() -> TestResult {
    skip_if!(lacking());
    let network = Network::new()?;
    let mut options = Options::with_volumes(&[("files", "256Mi")]);
    options.portal = uml::portal_at(0);
    options.standby = Some(uml::portal_at(1));
    options.network = Some(network.name().to_owned());
    let mut cluster = Cluster::start(options)?;
    let mut guest = boot(&network, cluster.scratch(), &[uml::portal_at(1)], &[[&iqn("files"), "ext4", "None"]])?;
    let epoch = |cluster: &Cluster| -> Result<u64> {
        let status = cluster.status()?;
        status.volume("files").and_then(|volume| volume.epoch).context("nobody serves the volume")
    };
    let first = epoch(&cluster)?;
    for victim in ["target", "standby", "target", "standby"] {
        kill_and_recover(&mut cluster, &mut guest, victim)?;
    }
    // At least one of the two served at any time, and both were killed twice.
    let takeovers = epoch(&cluster)? - first;
    ensure!(takeovers >= 2, "the volume changed hands {takeovers} times");

    // A process that stands still closes no connection. Only of the first one: the initiator comes back to the second's address.
    while !serves(&cluster, "target")? {
        kill_and_recover(&mut cluster, &mut guest, "standby")?;
    }
    let pid = cluster.status()?.pid("target").context("the target does not run")?;
    let before = epoch(&cluster)?;
    signal(pid, Signal::STOP);
    let taken = wait_until(WAIT_TIMEOUT, || epoch(&cluster).is_ok_and(|now| now > before));
    ensure!(taken, "nobody takes over from a target that stands still");
    report_pause(&mut guest, "target frozen")?;
    signal(pid, Signal::CONT);
    let gave_way = wait_until(WAIT_TIMEOUT, || serves(&cluster, "target").is_ok_and(|serves| !serves));
    ensure!(gave_way, "the target goes on as if nothing had been");
    finish(guest, &[])?;
    cluster.stop()?;
    cluster.inspect_pools()?;
    Ok(Outcome::Passed)
}
