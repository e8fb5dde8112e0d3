//! The power goes away under a pool, again and again, and every write that was said to be durable is there.
//!
//! `kill -9` of a process leaves the system's page cache alone. Here a whole Linux guest is killed, with all it had not given to its disks.
//! The pool is the one of `crates/pool/examples/power_loss.rs`; it lies on a block device, and in a sparse file on ext4.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use ballast_test_support::Rng;
use ballast_tests::process::WAIT_TIMEOUT;
use ballast_tests::runner::{Outcome, Test, TestResult};
use ballast_tests::uml::{self, Guest, Network};
use ballast_tests::{scratch, skip_if, tools};

/// How often the power goes away.
const ROUNDS: u64 = 4;
const DISK_BYTES: u64 = 512 << 20;

pub(crate) const TESTS: &[Test] = &[
    ("durable_writes_survive_on_a_block_device", durable_writes_survive_on_a_block_device),
    ("durable_writes_survive_in_a_file", durable_writes_survive_in_a_file),
];

fn durable_writes_survive_on_a_block_device() -> TestResult {
    survive("", "/dev/ubdb")
}

fn durable_writes_survive_in_a_file() -> TestResult {
    let mount = "blkid /dev/ubdb > /run/kind || mkfs.ext4 -q /dev/ubdb || fail mkfs
        mount -t ext4 /dev/ubdb /run/mnt || fail mount";
    survive(mount, "/run/mnt/pool.img")
}

/// `prepare` is run in the guest before the pool on `device` is opened.
fn survive(prepare: &str, device: &str) -> TestResult {
    skip_if!(uml::lacking());
    let program = tools::example("ballast-pool", "power_loss")?;
    let seed = SystemTime::now().duration_since(UNIX_EPOCH)?.subsec_nanos();
    println!("power_loss: seed {seed} (when the power goes away)");
    let mut random = Rng::new(seed.into());
    let network = Network::new()?;
    let scratch = scratch::directory()?;
    let disk = scratch.path().join("disk");
    File::create(&disk)?.set_len(DISK_BYTES)?;
    let mut durable: Option<u64> = None;
    for round in 0..=ROUNDS {
        let before = durable.map_or(String::new(), |number| number.to_string());
        let script = format!("{prepare}\n{} {device} {before} 2>&1 || fail the pool", program.display());
        let mut guest = boot(&network, &script, scratch.path(), round, &disk)?;
        let checked = guest.wait_line("CHECKED ", WAIT_TIMEOUT)?;
        if round == ROUNDS {
            println!("power_loss: {checked} writes, {ROUNDS} times without power");
            break;
        }
        guest.wait_line("DURABLE ", WAIT_TIMEOUT)?;
        std::thread::sleep(Duration::from_millis(500 + random.below(3000)));
        let last = guest.cut_power("DURABLE ")?;
        durable = Some(last.parse().with_context(|| format!("no number: {last:?}"))?);
    }
    Ok(Outcome::Passed)
}

fn boot(network: &Network, script: &str, scratch: &Path, round: u64, disk: &Path) -> Result<Guest> {
    let directory = scratch.join(format!("guest-{round}"));
    fs::create_dir(&directory)?;
    Guest::boot_with(network, script, &directory, &[disk.to_owned()])
}
