//! Backups to a share that is not mounted.

use std::fs;

use anyhow::ensure;
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::runner::{Outcome, TestResult};

use super::rig::Repository;

pub(crate) fn a_missing_repository_is_replaced_only_on_request() -> TestResult {
    let cluster = Cluster::start(Options::with_volumes(&[("disk", "1Mi"), ("other", "1Mi")]))?;
    let [path, share, second] = ["repo", "share", "second"].map(|name| cluster.scratch().join(name));
    let repository = Repository::directory(&path);
    ensure!(repository.output(&cluster, &["create", "disk"])?.contains("created a new repository"));

    fs::rename(&path, &share)?;
    repository.refuses(&cluster, &["create", "other"], "--new-repository")?;
    fs::create_dir(&path)?;
    fs::remove_file(cluster.data_dir().join("backups/history.json"))?;
    repository.refuses(&cluster, &["create", "disk"], "--new-repository")?;
    // This fails unless the mount point is still empty.
    fs::rename(&share, &path)?;
    ensure!(repository.output(&cluster, &["create", "disk"])?.contains("incremental"));

    fs::rename(&path, &share)?;
    repository.run(&cluster, &["create", "disk", "--name", "elsewhere", "--new-repository"])?;
    fs::rename(&path, second)?;
    fs::rename(&share, &path)?;
    ensure!(repository.output(&cluster, &["create", "disk"])?.contains("lacks backup elsewhere"));
    Ok(Outcome::Passed)
}
