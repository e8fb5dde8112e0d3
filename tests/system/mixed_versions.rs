//! One group whose members run this version and the last release, under a load that checks every sector.
//!
//! `OLD_BALLAST` names the release's binary. `tests/mixed-versions.sh` builds that, and runs these tests.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use ballast_api::VolumeId;
use ballast_api::control::TransferLeadershipRequest;
use ballast_rpc::tls::Role;
use ballast_rpc::{Endpoint, control};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::load::{CheckedLoad, LoadOptions};
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, Test, TestResult};
use ballast_tests::{skip_if, tools};
use serde_json::Value;

use crate::support::{
    ballast, expect_patterns, io, no_qemu, plug_in, pool_with, replica, start, unplug, wait_converged, wait_status,
};

pub(crate) const TESTS: &[Test] = &[
    ("a_group_works_under_an_old_leader", || works_under(Version::Old)),
    ("a_group_works_under_a_new_leader", || works_under(Version::New)),
    ("the_release_opens_what_this_version_wrote", the_release_opens_what_this_version_wrote),
];

const NO_RELEASE: &str = "OLD_BALLAST is not set; run tests/mixed-versions.sh";

/// More commands than can be in flight.
const PROGRESS: u64 = 200;

/// A failover or a membership change, given the leader's pool.
type Step = fn(&mut Rig, &str) -> Result<()>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    Old,
    New,
}

/// Any three of the four pools have both versions.
fn version_of(pool: &str) -> Version {
    if matches!(pool, "pool-0" | "pool-2") { Version::Old } else { Version::New }
}

fn works_under(leader: Version) -> TestResult {
    skip_if!(tools::missing_for_own().or_else(no_qemu));
    let Some(old) = std::env::var_os("OLD_BALLAST") else { return Ok(Outcome::Skipped(NO_RELEASE.to_owned())) };
    let mut rig = Rig::start(old.into(), leader)?;
    let steps: [(&str, Step); 6] = [
        ("a failover", Rig::restart),
        ("a rebuild of a follower", Rig::rebuild_follower),
        ("the replacement of a follower", |rig, _| rig.drain(&rig.follower()?)),
        ("the replacement of the leader", Rig::drain),
        ("a change to two replicas and a witness, and back", Rig::scale_down_and_up),
        ("a failover of the changed group", Rig::restart),
    ];
    for (name, step) in steps {
        let pool = rig.lead()?;
        println!("{name}, led by {pool} ({leader:?})");
        step(&mut rig, &pool).and_then(|()| rig.check()).context(name)?;
    }
    rig.finish()?;
    Ok(Outcome::Passed)
}

/// The pools have a clone that was rebuilt onto its origin's blocks, and the pin of a wipe.
fn the_release_opens_what_this_version_wrote() -> TestResult {
    skip_if!(no_qemu());
    let Some(old) = std::env::var_os("OLD_BALLAST") else { return Ok(Outcome::Skipped(NO_RELEASE.to_owned())) };
    let mut cluster = start(2, 1)?;
    io(&cluster.url("v"), "write -P 1", 0..16)?;
    for line in ["volume snapshot create v s", "volume clone v s w", "volume set v --rewind-window 1m"] {
        ballast(&cluster, line)?;
    }
    io(&cluster.url("w"), "write -P 2", 1..2)?;
    let first = pool_with(&mut cluster, "leader")?;
    ballast(&cluster, &format!("pool drain {first}"))?;
    let rewind = |status: &Value| status["volumes"][0]["rewind"].clone();
    wait_status(&cluster, "history is recorded", |status| rewind(status)["available"][0].is_object())?;
    io(&cluster.url("v"), "write -P 3", 0..16)?;
    wait_status(&cluster, "the wipe is pinned", |status| rewind(status)["before_wipe_s"].is_u64())?;
    cluster.kill_everything()?;

    for program in [Some(PathBuf::from(old)), None] {
        cluster.program = program;
        cluster.up()?;
        ballast(&cluster, "volume clone v s check")?;
        io(&cluster.url("v"), "read -P 3", 0..16)?;
        expect_patterns(&cluster.url("w"), &[1, 2, 1])?;
        io(&cluster.url("check"), "read -P 1", 0..16)?;
        ballast(&cluster, "volume delete check --yes")?;
        cluster.stop()?;
        cluster.inspect_pools()?;
    }
    Ok(Outcome::Passed)
}

/// `ballast up` starts each process from the path of its own program, so replacing that file selects the version.
struct Rig {
    load: CheckedLoad,
    cluster: Cluster,
    leader: Version,
}

fn binary(cluster: &Cluster, version: Version) -> PathBuf {
    cluster.scratch().join(format!("{version:?}"))
}

fn install(cluster: &Cluster, version: Version) -> Result<PathBuf> {
    let (next, program) = (cluster.scratch().join("next"), cluster.scratch().join("ballast"));
    // A rename does nothing if both names are links to one file.
    _ = fs::remove_file(&next);
    fs::hard_link(binary(cluster, version), &next)?;
    fs::rename(next, &program)?;
    Ok(program)
}

impl Rig {
    /// The release creates the pools and the volume. The target has the version that the leader lacks.
    fn start(old: PathBuf, leader: Version) -> Result<Self> {
        let options = Options { pools: 4, pool_size: "384Mi", ..Options::with_volumes(&[("v", "64Mi")]) };
        let mut cluster = Cluster::stopped(options)?;
        ensure!(fs::read(&old)? != fs::read(tools::ballast()?)?, "OLD_BALLAST is the binary under test");
        fs::copy(old, binary(&cluster, Version::Old))?;
        fs::copy(tools::ballast()?, binary(&cluster, Version::New))?;
        cluster.program = Some(install(&cluster, Version::Old)?);
        cluster.up()?;
        let options = LoadOptions { depth: 8, ..LoadOptions::new(cluster.url("v"), 1, 16 << 20, cluster.scratch()) };
        let mut rig = Self { load: CheckedLoad::start(&options)?, cluster, leader };
        rig.restart("pool-1")?;
        rig.restart("pool-3")?;
        if leader == Version::Old {
            rig.restart_as("target", Version::New)?;
        }
        Ok(rig)
    }

    fn restart(&mut self, pool: &str) -> Result<()> {
        self.restart_as(pool, version_of(pool))
    }

    fn restart_as(&mut self, process: &str, version: Version) -> Result<()> {
        install(&self.cluster, version)?;
        let pid = self.cluster.kill(process)?;
        self.load.wait_progress(PROGRESS, WAIT_TIMEOUT)?;
        self.cluster.wait_replaced(process, pid).map(drop)
    }

    /// Transfers the leadership to the other version and back. Returns the leader's pool.
    fn lead(&mut self) -> Result<String> {
        let other = self.pool_where(|version| version != self.leader)?;
        self.transfer_to(&other)?;
        let pool = self.pool_where(|version| version == self.leader)?;
        self.transfer_to(&pool)?;
        Ok(pool)
    }

    fn transfer_to(&mut self, pool: &str) -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let attempt = || {
            let status: Value = serde_json::from_str(&ballast(&self.cluster, "status -o json")?)?;
            let leader = self.cluster.status()?.volumes[0].leader().context("no leader")?.to_owned();
            let volume: VolumeId = status["volumes"][0]["id"].as_str().context("no volume id")?.parse()?;
            let replica = replica(&status, pool)["replica"].as_u64().context("no replica id")?;
            let request = TransferLeadershipRequest { volume: volume.to_bytes(), replica, ..Default::default() };
            let endpoint = Endpoint::Unix(self.cluster.data_dir().join(format!("run/{leader}.sock")));
            let call = async |channel| control::pool(channel).transfer_leadership(request).await;
            runtime.block_on(control::call(Role::Pool, &endpoint, WAIT_TIMEOUT, call))?;
            anyhow::Ok(())
        };
        // A transfer is refused while the successor lacks a write.
        let mut result = Ok(());
        process::wait_until(WAIT_TIMEOUT, || {
            result = attempt();
            result.is_ok()
        });
        result.with_context(|| format!("cannot transfer the leadership to {pool}"))?;
        self.load.wait_progress(PROGRESS, WAIT_TIMEOUT)?;
        let status = self.cluster.wait_whole(WAIT_TIMEOUT)?;
        ensure!(status.volumes[0].leader() == Some(pool), "{pool} does not lead: {status:?}");
        Ok(())
    }

    fn pool_where(&self, is_wanted: impl Fn(Version) -> bool) -> Result<String> {
        let replicas = self.cluster.status()?.volumes.remove(0).replicas;
        let mut pools = replicas.into_iter().map(|replica| replica.pool);
        pools.find(|pool| is_wanted(version_of(pool))).context("the group does not mix versions")
    }

    /// A follower of the other version.
    fn follower(&self) -> Result<String> {
        self.pool_where(|version| version != self.leader)
    }

    /// The follower misses more writes than the log keeps.
    fn rebuild_follower(&mut self, leader: &str) -> Result<()> {
        let follower = self.follower()?;
        install(&self.cluster, version_of(&follower))?;
        unplug(&self.cluster, &follower)?;
        let is_purged = process::wait_until(WAIT_TIMEOUT, || {
            io(&self.cluster.url("v"), "write -P 5", 32..48).is_ok() && self.needs_rebuild(leader).unwrap_or(false)
        });
        ensure!(is_purged, "the log still has the entries that {follower} lacks");
        plug_in(&self.cluster, &follower)?;
        self.cluster.wait_whole(WAIT_TIMEOUT)?;
        io(&self.cluster.url("v"), "read -P 5", 32..48)
    }

    fn needs_rebuild(&self, leader: &str) -> Result<bool> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let endpoint = Endpoint::Unix(self.cluster.data_dir().join(format!("run/{leader}.sock")));
        let call = async |channel| control::pool(channel).status(ballast_api::control::Empty {}).await;
        let status = runtime.block_on(control::call(Role::Pool, &endpoint, WAIT_TIMEOUT, call))?;
        let mut members = status.replicas.iter().flat_map(|replica| &replica.members);
        Ok(members.any(|member| member.lag.is_some_and(|lag| lag.needs_rebuild)))
    }

    fn drain(&mut self, pool: &str) -> Result<()> {
        ballast(&self.cluster, &format!("pool drain {pool}"))?;
        let status = self.cluster.wait_whole(WAIT_TIMEOUT)?;
        ensure!(status.volumes[0].replicas.iter().all(|replica| replica.pool != pool), "{pool} kept its replica");
        ballast(&self.cluster, &format!("pool drain {pool} --cancel")).map(drop)
    }

    fn scale_down_and_up(&mut self, _leader: &str) -> Result<()> {
        for replicas in [2, 3] {
            ballast(&self.cluster, &format!("volume scale v --replicas {replicas}"))?;
            self.load.wait_progress(PROGRESS, WAIT_TIMEOUT)?;
        }
        Ok(())
    }

    /// Every sector is right, the replicas agree, and each pool still runs its version.
    fn check(&mut self) -> Result<()> {
        self.load.wait_progress(PROGRESS, WAIT_TIMEOUT)?;
        self.load.pause()?;
        self.load.verify_all()?.expect_clean()?;
        wait_converged(&self.cluster)?;
        ballast(&self.cluster, "volume verify v")?;
        let status = self.cluster.wait_whole(WAIT_TIMEOUT)?;
        for pool in status.pool_names() {
            let running = fs::metadata(format!("/proc/{}/exe", status.pid(&pool).context("no process")?))?;
            let expected = fs::metadata(binary(&self.cluster, version_of(&pool)))?;
            ensure!(running.ino() == expected.ino(), "{pool} runs the wrong version");
        }
        self.load.resume().map(drop)
    }

    /// The upgrade is undone: the release serves what both versions wrote.
    fn finish(mut self) -> Result<()> {
        self.load.pause()?;
        self.cluster.stop()?;
        self.cluster.inspect_pools()?;
        install(&self.cluster, Version::Old)?;
        self.cluster.up()?;
        self.load.resume()?;
        self.load.wait_progress(PROGRESS, WAIT_TIMEOUT)?;
        self.load.pause()?;
        self.load.verify_all()?;
        self.load.finish()?.expect_clean()
    }
}
