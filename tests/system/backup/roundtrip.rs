//! Full and incremental backups, and restores on another cluster.

use std::fs;

use anyhow::{Result, ensure};
use ballast_tests::cluster::{Cluster, Options};

use super::rig::{MIB, Model, Repository, S3, names, snapshots, volume};

pub(crate) fn backups_outlive_their_cluster(s3: &mut S3<'_>) -> Result<()> {
    let repository = s3.repository("roundtrip");
    // Two replicas, so that one pool has only a witness.
    let cluster = Cluster::start(Options { replicas: 2, ..Options::with_volumes(&[("disk", "24Mi")]) })?;
    let mut model = Model::new(24 * MIB)?;
    model.fill(&cluster, 16 * MIB)?;
    volume(&cluster, &["snapshot", "create", "disk", "mine"])?;
    let first = model.clone();
    model.scatter(&cluster)?;
    let created = repository.json(&cluster, &["create", "disk", "--name", "one", "--snapshot", "mine"])?;
    ensure!(created["base_snapshot_id"].is_null() && created["data_bytes"] == 16 * MIB, "{created}");
    repository.run(&cluster, &["create", "disk", "--name", "two"])?;

    volume(&cluster, &["grow", "disk", "32Mi"])?;
    model.bytes.resize(32 * MIB, 0);
    let written = model.scatter(&cluster)?;
    let created = repository.json(&cluster, &["create", "disk", "--name", "three"])?;
    let read = created["data_bytes"].as_u64();
    ensure!(created["base_snapshot_id"].is_string() && read.is_some_and(|read| read <= written), "{created}");

    repository.refuses(&cluster, &["create", "disk", "--name", "three"], "already exists")?;
    repository.refuses(&cluster, &["create", "disk", "--snapshot", "none"], "has no snapshot none")?;
    repository.refuses(&cluster, &["create", "other"], "there is no volume other")?;
    repository.refuses(&cluster, &["restore", "one", "disk"], "volume disk already exists")?;
    let kept = snapshots(&cluster)?;
    ensure!(kept == ["mine", created["snapshot"]["snapshot_name"].as_str().unwrap_or_default()], "{kept:?}");
    model.expect(&cluster, "disk")?;

    repository.run(&cluster, &["delete", "two"])?;
    let history = fs::read_to_string(cluster.data_dir().join("backups/history.json"))?;
    ensure!(names(&serde_json::from_str(&history)?) == ["one", "three"], "{history}");
    drop(cluster);

    let mut cluster = Cluster::start(Options::with_volumes(&[("other", "4Mi")]))?;
    ensure!(repository.names(&cluster, "backups")? == ["one", "three"]);
    repository.run(&cluster, &["verify"])?;
    repository.run(&cluster, &["restore", "three", "disk"])?;
    model.expect(&cluster, "disk")?;
    cluster.kill_everything()?;
    first.expect_backup(&cluster, &repository, "one")?;
    cluster.up()?;
    model.expect(&cluster, "disk")?;

    // Only two commands have the passphrase, because deriving the key is slow in a debug build.
    let directory = cluster.scratch().join("encrypted");
    let encrypted = Repository::directory(&directory).encrypted();
    encrypted.run(&cluster, &["create", "disk", "--name", "again"])?;
    Repository::directory(&directory).refuses(&cluster, &["restore", "again", "copy"], "passphrase")?;
    model.expect_backup(&cluster, &encrypted, "again")?;
    Ok(())
}
