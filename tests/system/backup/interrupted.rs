//! `kill -9` of the command, of the S3 server and of a pool, at random points of a backup.

use std::thread;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process::PATIENCE;
use ballast_tests::runner::{self, Outcome, TestResult};
use ballast_tests::skip_if;

use crate::rig::{MIB, Model, NO_S3, S3, kill, missing_initiator, setting, snapshots};

const SIZE: usize = 128 * MIB;
/// More than a backup reads before its first pack is stored.
const READ_AHEAD: usize = 80 * MIB;

pub(crate) fn damages_nothing_and_resumes() -> TestResult {
    skip_if!(missing_initiator());
    let Some(mut s3) = S3::start()? else { return Ok(Outcome::Skipped(NO_S3.to_owned())) };
    let rounds = setting("BALLAST_BACKUP_ROUNDS", 1)?;
    runner::allow(PATIENCE * u32::try_from(rounds)?);
    let repository = s3.repository();
    let mut cluster = Cluster::start(Options::with_volumes(&[("disk", "128Mi")]))?;
    let mut model = Model::new(SIZE)?;
    model.scatter(&cluster)?;
    repository.run(&cluster, &["create", "disk", "--name", "earlier"])?;
    let earlier = model.clone();

    for round in 0..rounds {
        model.fill(&cluster, SIZE)?;
        let create = |cluster: &Cluster| repository.command(cluster, &["create", "disk"]);

        let mut backup = s3.stall(create(&cluster)?, MIB, cluster.scratch())?;
        repository.refuses(&cluster, &["create", "disk"], "already running")?;
        // It reads from the first replica.
        let pool = cluster.status()?.volume("disk").context("no volume")?.replicas[0].pool.clone();
        let pid = cluster.kill(&pool)?;
        s3.advance(&mut backup, READ_AHEAD + model.rng.index(16 * MIB), cluster.scratch())?;
        kill(&mut backup)?;
        s3.gate.open();
        repository.run(&cluster, &["verify"])?;
        let incomplete = repository.names(&cluster, "incomplete")?;
        let [name] = &incomplete[..] else { bail!("incomplete backups: {incomplete:?}") };
        repository.refuses(&cluster, &["restore", name, "copy"], name)?;
        cluster.wait_replaced(&pool, pid)?;

        // Writes after the first attempt do not belong to this backup.
        let expected = model.clone();
        model.scatter(&cluster)?;
        let mut backup = s3.stall(create(&cluster)?, MIB + model.rng.index(SIZE / 8), cluster.scratch())?;
        s3.server.kill();
        s3.gate.open();
        // Long enough for its requests to fail. It would retry until the server is back.
        thread::sleep(Duration::from_millis(300));
        kill(&mut backup)?;
        s3.server.restart();
        repository.run(&cluster, &["verify"])?;

        let created = repository.json(&cluster, &["create", "disk"])?;
        ensure!(created["name"] == *name && created["resumed_bytes"].as_u64() > Some(0), "round {round}: {created}");
        ensure!(repository.names(&cluster, "incomplete")?.is_empty());
        expected.expect_backup(&cluster, &repository, name)?;
    }
    earlier.expect_backup(&cluster, &repository, "earlier")?;
    let name = repository.json(&cluster, &["create", "disk"])?["name"].as_str().context("no name")?.to_owned();
    model.expect_backup(&cluster, &repository, &name)?;
    let kept = snapshots(&cluster)?;
    ensure!(kept.len() == 1, "{kept:?}");
    Ok(Outcome::Passed)
}
