//! `kill -9` of the command, of the S3 server and of a pool, at random points of a backup.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process::WAIT_TIMEOUT;
use ballast_tests::runner::{self, TestResult};
use ballast_tests::skip_if;

use super::rig::{MIB, Model, S3, kill, setting, snapshots, with_s3};

const SIZE: usize = 128 * MIB;
/// More than a backup reads before its first pack is stored.
const READ_AHEAD: usize = 80 * MIB;

pub(crate) fn damages_nothing_and_resumes() -> TestResult {
    with_s3(|s3| interrupt(s3, "killed", 1, false))
}

pub(crate) fn survives_kills_of_the_server() -> TestResult {
    let rounds = setting("BALLAST_BACKUP_ROUNDS", 0)?;
    skip_if!((rounds == 0).then(|| "set BALLAST_BACKUP_ROUNDS; each restart of SeaweedFS takes 15 s".to_owned()));
    with_s3(|s3| interrupt(s3, "server-killed", rounds, true))
}

fn interrupt(s3: &mut S3<'_>, prefix: &str, rounds: u64, kills_server: bool) -> Result<()> {
    runner::allow(WAIT_TIMEOUT * u32::try_from(rounds)?);
    let repository = s3.repository(prefix);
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
        if kills_server {
            s3.server.kill();
            s3.gate.open();
            // Long enough for its requests to fail. It would retry until the server is back.
            thread::sleep(Duration::from_millis(300));
        }
        kill(&mut backup)?;
        s3.gate.open();
        if kills_server {
            s3.server.restart();
        }
        repository.run(&cluster, &["verify"])?;

        let created = repository.json(&cluster, &["create", "disk"])?;
        ensure!(created["name"] == *name && created["resumed_bytes"].as_u64() > Some(0), "round {round}: {created}");
        ensure!(repository.names(&cluster, "incomplete")?.is_empty());
        expected.expect_backup(&cluster, &repository, name)?;
        model.expect_backup(
            &cluster,
            &repository,
            created["followed_by"]["name"].as_str().context("no new backup")?,
        )?;
    }
    earlier.expect_backup(&cluster, &repository, "earlier")?;
    let name = repository.json(&cluster, &["create", "disk"])?["name"].as_str().context("no name")?.to_owned();
    model.expect_backup(&cluster, &repository, &name)?;
    let kept = snapshots(&cluster)?;
    ensure!(kept.len() == 1, "{kept:?}");
    Ok(())
}
