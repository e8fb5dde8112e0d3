//! Restores that fail or are killed.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::initiator;
use ballast_tests::process::{self, WAIT_TIMEOUT};

use super::rig::{MIB, Model, Repository, S3, kill, volume};

const SIZE: usize = 24 * MIB;
/// The data in a full pack.
const PACK: usize = 15 * MIB;

/// The volume `copy` exists, and nothing can get at its contents.
fn expect_withheld(cluster: &Cluster) -> Result<()> {
    let list = volume(cluster, &["list", "--output", "json"])?;
    let volumes: Vec<serde_json::Value> = serde_json::from_str(&list)?;
    let copy = volumes.iter().find(|volume| volume["name"] == "copy").context("the volume is not listed")?;
    let detail = copy["detail"].as_str().unwrap_or_default();
    ensure!(copy["state"] == "Offline" && detail.contains("restore of backup one is incomplete"), "{copy}");
    // The other volume shows that the target is up.
    ensure!(process::wait_until(WAIT_TIMEOUT, || initiator::capacity(&cluster.url("disk")).is_ok()));
    ensure!(initiator::capacity(&cluster.url("copy")).is_err(), "a partial restore is served");
    ensure!(volume(cluster, &["snapshot", "create", "copy", "early"]).is_err(), "a partial restore can be cloned");
    Ok(())
}

fn files(directory: &Path) -> Result<Vec<(u64, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        found.extend(if path.is_dir() { files(&path)? } else { vec![(path.metadata()?.len(), path)] });
    }
    Ok(found)
}

fn with_damaged_objects(cluster: &Cluster, model: &Model) -> Result<()> {
    let directory = cluster.scratch().join("repository");
    let repository = Repository::directory(&directory);
    repository.run(cluster, &["create", "disk", "--name", "one"])?;
    let (_, pack) = files(&directory)?.into_iter().max().context("the repository is empty")?;
    let (object, intact) = (pack.strip_prefix(&directory)?.to_string_lossy(), fs::read(&pack)?);
    let mut corrupt = intact.clone();
    corrupt[intact.len() / 2] ^= 1;
    let image = cluster.scratch().join("partial.img");
    for content in [Some(corrupt), None] {
        content.map_or_else(|| fs::remove_file(&pack), |content| fs::write(&pack, content))?;
        repository.refuses(cluster, &["verify"], &object)?;
        repository.refuses(cluster, &["restore", "one", "copy"], &object)?;
        expect_withheld(cluster)?;
        repository.refuses(cluster, &["restore", "one", "--to-file", &image.to_string_lossy()], &object)?;
        ensure!(!image.exists(), "a partial image is left");
    }
    let salvaged = cluster.scratch().join("salvaged.img");
    let output =
        repository.output(cluster, &["restore", "one", "--skip-damaged", "--to-file", &salvaged.to_string_lossy()])?;
    ensure!(output.contains(&format!("{PACK} bytes at offset 0")), "{output}");
    ensure!(fs::read(&salvaged)? == [&vec![0; PACK], &model.bytes[PACK..]].concat(), "{output}");
    repository.run(cluster, &["create", "disk", "--name", "two"])?;
    model.expect_backup(cluster, &repository, "two")?;

    fs::write(&pack, intact)?;
    for destination in [&["copy"][..], &["--to-file", &image.to_string_lossy()]] {
        let output = repository.output(cluster, &[&["restore", "one"], destination].concat())?;
        ensure!(output.contains("resumed"), "{output}");
    }
    ensure!(fs::read(&image)? == model.bytes, "the resumed image differs");
    model.expect(cluster, "copy")?;
    volume(cluster, &["delete", "--yes", "copy"])?;
    ensure!(files(&cluster.data_dir().join("restores"))?.is_empty(), "markers of deleted volumes are left");
    Ok(())
}

pub(crate) fn a_partial_restore_is_never_served(s3: &mut S3<'_>) -> Result<()> {
    let mut cluster = Cluster::start(Options::with_volumes(&[("disk", "24Mi")]))?;
    let mut model = Model::new(SIZE)?;
    model.fill(&cluster, SIZE)?;
    with_damaged_objects(&cluster, &model)?;

    let repository = s3.repository("restore");
    repository.run(&cluster, &["create", "disk", "--name", "one"])?;
    let command = repository.command(&cluster, &["restore", "one", "copy"])?;
    let mut restore = s3.stall(command, SIZE * 3 / 4, cluster.scratch())?;
    expect_withheld(&cluster)?;
    kill(&mut restore)?;
    s3.gate.open();
    expect_withheld(&cluster)?;

    // Also without the registry, which is only a cache.
    cluster.kill_everything()?;
    fs::remove_dir_all(cluster.data_dir().join("registry"))?;
    cluster.spawn()?;
    let has_recovered = || {
        let status = cluster.status().ok();
        status.is_some_and(|status| {
            status.volume("disk").is_some_and(|disk| disk.state == "Healthy") && status.volume("copy").is_some()
        })
    };
    ensure!(process::wait_until(WAIT_TIMEOUT, has_recovered), "{:?}", cluster.status());
    expect_withheld(&cluster)?;

    repository.run(&cluster, &["restore", "one", "copy"])?;
    cluster.wait_whole(WAIT_TIMEOUT)?;
    model.expect(&cluster, "copy")?;
    repository.refuses(&cluster, &["restore", "one", "copy"], "volume copy already exists")?;
    Ok(())
}
