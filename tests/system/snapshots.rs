//! Snapshots, clones and rollback as an administrator uses them, with images written by a real initiator; whatever dies between.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use ballast_test_support::Rng;
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, Test, TestResult};
use ballast_tests::{initiator, skip_if, tools};

const MIB: usize = 1 << 20;
const SIZE: usize = 48 * MIB;

pub(crate) const TESTS: &[Test] = &[("a_volume_keeps_what_its_snapshots_and_clones_had", snapshots_and_clones)];

/// An image that differs from the one before in some places only.
fn next_image(directory: &Path, image: &mut [u8], seed: u64) -> Result<PathBuf> {
    let mut random = Rng::new(seed);
    for _ in 0..60 {
        let length = 1 + random.below(256 << 10) as usize;
        let at = random.below((SIZE - length) as u64) as usize;
        image[at..at + length].copy_from_slice(&random.bytes(length));
    }
    let path = directory.join(format!("image-{seed}"));
    File::create(&path)?.write_all(image)?;
    Ok(path)
}

/// `ballast volume ...`
fn volume(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    process::run(&mut cluster.ballast(&[&["volume"], arguments].concat())?, WAIT_TIMEOUT)
}

fn snapshots_and_clones() -> TestResult {
    let no_qemu =
        || tools::qemu_img().is_none().then(|| "no qemu-img that knows iSCSI (scripts/install-tools.sh)".to_owned());
    skip_if!(no_qemu());
    let mut cluster = Cluster::start(Options::with_volumes(&[("disk", "48Mi")]))?;
    let scratch = cluster.scratch().to_owned();
    let mut contents = vec![0; SIZE];
    let mut images = Vec::new();
    for seed in 1..=3 {
        images.push(next_image(&scratch, &mut contents, seed)?);
        initiator::write_file(&images[seed as usize - 1], &cluster.url("disk"))?;
        volume(&cluster, &["snapshot", "create", "disk", &format!("day-{seed}")])?;
    }
    let list = volume(&cluster, &["snapshot", "list", "disk"])?;
    ensure!(
        ["day-1", "day-2", "day-3"].iter().all(|name| list.contains(name)),
        "not all snapshots are listed:\n{list}"
    );
    volume(&cluster, &["clone", "disk", "day-1", "copy"])?;
    initiator::expect_same(&images[0], &cluster.url("copy"), &scratch)?;
    initiator::expect_same(&images[2], &cluster.url("disk"), &scratch)?;

    // The clone goes its own way, and a clone of it as well.
    let other = next_image(&scratch, &mut contents, 4)?;
    initiator::write_file(&other, &cluster.url("copy"))?;
    volume(&cluster, &["snapshot", "create", "copy", "mine"])?;
    volume(&cluster, &["clone", "copy", "mine", "third"])?;
    cluster.kill_everything()?;
    cluster.up()?;
    initiator::expect_same(&images[2], &cluster.url("disk"), &scratch)?;
    initiator::expect_same(&other, &cluster.url("copy"), &scratch)?;
    initiator::expect_same(&other, &cluster.url("third"), &scratch)?;

    // Back to the second day: the third one would be lost, and that must be said.
    if volume(&cluster, &["snapshot", "rollback", "disk", "day-2"]).is_ok() {
        bail!("a newer snapshot was deleted without a word");
    }
    volume(&cluster, &["snapshot", "rollback", "disk", "day-2", "--delete-newer"])?;
    initiator::expect_same(&images[1], &cluster.url("disk"), &scratch)?;
    let list = volume(&cluster, &["snapshot", "list", "disk"])?;
    ensure!(list.contains("day-2") && !list.contains("day-3"), "the wrong snapshots are left:\n{list}");
    ensure!(list.contains("UNIQUE") && !list.contains('?'), "it is not known what each of them holds:\n{list}");

    // What the clones need stays when their origins go.
    let said = volume(&cluster, &["snapshot", "delete", "disk", "day-1"])?;
    ensure!(said.contains("clones are deleted (copy)"), "nobody is told what keeps the room: {said}");
    volume(&cluster, &["delete", "--yes", "disk"])?;
    volume(&cluster, &["delete", "--yes", "copy"])?;
    initiator::expect_same(&other, &cluster.url("third"), &scratch)?;
    cluster.stop()?;
    cluster.inspect_pools()?;
    Ok(Outcome::Passed)
}
