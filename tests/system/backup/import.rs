//! `ballast volume import`.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::{initiator, skip_if, tools};

use super::rig::{MIB, Model, kill, missing_initiator, volume};

fn refuses(cluster: &Cluster, name: &str, file: &Path, expected: &str) -> Result<()> {
    let mut command = cluster.ballast(&["volume", "import", name, &file.to_string_lossy()])?;
    let output = process::run_any(&mut command, WAIT_TIMEOUT)?;
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success() && text.contains(expected), "no {expected:?} in: {text}");
    Ok(())
}

pub(crate) fn an_image_is_served_only_when_complete() -> TestResult {
    skip_if!(missing_initiator());
    let cluster = Cluster::start(Options::with_volumes(&[("disk", "1Mi")]))?;
    let (path, qcow2) = (cluster.scratch().join("disk.raw"), cluster.scratch().join("disk.qcow2"));
    let (mut model, file) = (Model::new(16 * MIB + 4096)?, File::create(&path)?);
    for range in [1000..3 * MIB, 16 * MIB - 5000..16 * MIB + 123] {
        let data = model.rng.bytes(range.len());
        file.write_all_at(&data, range.start as u64)?;
        model.bytes[range].copy_from_slice(&data);
    }

    let mut convert = tools::qemu_img().context("no qemu-img")?;
    process::run(convert.args(["convert", "-f", "raw", "-O", "qcow2"]).arg(&path).arg(&qcow2), WAIT_TIMEOUT)?;
    refuses(&cluster, "copy", &qcow2, "a qcow2 image")?;
    refuses(&cluster, "disk", &path, "exists")?;

    // With data in every MiB of 16 GiB, this import is still running when it is killed.
    let large = cluster.scratch().join("large.raw");
    let file = File::create(&large)?;
    (0..16 << 10).try_for_each(|index: u64| file.write_all_at(&[1], index << 20))?;
    let mut import = cluster.ballast(&["volume", "import", "copy", &large.to_string_lossy()])?.spawn()?;
    let is_listed = || volume(&cluster, &["list", "--output", "json"]).is_ok_and(|list| list.contains("import of"));
    let was_listed = process::wait_until(WAIT_TIMEOUT, is_listed);
    kill(&mut import)?;
    fs::remove_file(large)?;
    ensure!(was_listed && is_listed(), "the incomplete import is not explained");
    ensure!(initiator::capacity(&cluster.url("copy")).is_err(), "a partial import is served");

    volume(&cluster, &["import", "copy", &path.to_string_lossy()])?;
    model.expect(&cluster, "copy")?;
    Ok(Outcome::Passed)
}
