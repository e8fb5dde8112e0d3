//! A local cluster on [`Disks`], with the volume `v` under a checked load.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ballast_api::Frontend;
use ballast_test_support::Rng;
use ballast_tests::cluster::{Cluster, Options, own_portal};
use ballast_tests::load::{CheckedLoad, LoadOptions, Report, verify_again};
use ballast_tests::process::{self, Signal, WAIT_TIMEOUT as TIMEOUT};
use ballast_tests::standby::Worker;
use ballast_tests::targets::Pair;
use ballast_tests::tools;
use fuser::BackgroundSession;

use super::clocks::Clocks;
use super::coverage::Handovers;
use super::disks::{Disks, Media};
use super::faults::{Fault, Injector, NORMAL_FLUSH};
use super::fuse::{PoolDirectory, file_name};
use super::network::Network;

/// The disks of each pool, and the legs of each mirror.
const POOLS: [(u64, u64); 4] = [(1, 1), (2, 1), (2, 2), (1, 1)];
const POOL_BYTES: u64 = 768 << 20;
const SPAN: u64 = 8 << 20;

/// What the volume held at one time: the name of a copy of the load's table.
#[derive(Clone)]
pub(crate) struct Contents(pub(crate) String);

pub(crate) struct Rig {
    /// `None` while an operation needs the volume unused.
    load: Option<CheckedLoad>,
    /// Commands that write to the pools beside the load.
    pub(crate) workers: Vec<Worker>,
    options: LoadOptions,
    pub(crate) cluster: Cluster,
    mounts: Vec<BackgroundSession>,
    disks: Vec<Disks>,
    network: Network,
    pub(crate) clocks: Clocks,
    /// Only this pool rots, so that the damage of several rounds cannot add up to a loss.
    rotting: usize,
    /// Oldest first. Each snapshot has the name of its contents.
    pub(crate) snapshots: Vec<Contents>,
    recorded: u64,
    /// That of `v` and of its copies.
    pub(crate) protocol: Frontend,
    has_standby: bool,
    handovers: HashMap<Frontend, Handovers>,
}

fn pool_number(name: &str) -> Option<usize> {
    name.strip_prefix("pool-")?.parse().ok()
}

fn expect_right_data(report: &Report) -> Result<()> {
    ensure!(report.lost + report.wrong + report.torn + report.stuck == 0, "wrong data, or a stuck command: {report:?}");
    Ok(())
}

impl Rig {
    pub(crate) fn start(seed: u64, protocol: Frontend, has_standby: bool, has_storage: bool) -> Result<Self> {
        // A small cache, so that reads reach the disks.
        let options = Options {
            pools: POOLS.len() as u32,
            pool_size: "128Mi",
            arguments: &["--cache", "1Mi"],
            protocol: Some(protocol),
            standby: has_standby.then(own_portal),
            ..Options::with_volumes(&[("v", "16Mi")])
        };
        let cluster = Cluster::stopped(options)?;
        let options = LoadOptions {
            depth: 2,
            may_grow: true,
            ..LoadOptions::new(cluster.load_url("v", protocol), seed, SPAN, cluster.scratch())
        };
        let (mounts, disks, snapshots) = Default::default();
        let network = Network::start(&cluster.data_dir(), POOLS.len(), has_storage)?;
        let rotting = seed as usize % POOLS.len();
        let clocks = Clocks::create(cluster.scratch())?;
        let mut rig = Self {
            load: None,
            workers: Vec::new(),
            options,
            cluster,
            mounts,
            disks,
            network,
            clocks,
            rotting,
            snapshots,
            recorded: 0,
            protocol,
            has_standby,
            handovers: HashMap::new(),
        };
        for pool in 0..POOLS.len() {
            rig.mount_disks(pool)?;
            rig.create_pool(pool)?;
        }
        rig.up()?;
        rig.load = Some(CheckedLoad::start(&rig.options)?);
        rig.load()?.wait_progress(500, TIMEOUT)?;
        rig.hand_over()?;
        Ok(rig)
    }

    fn pair(&self) -> Result<Option<Pair>> {
        self.has_standby.then(|| Pair::find(&self.cluster, "v")).transpose()
    }

    /// A handover under load and without faults, so that even a short run completes one over each protocol it uses.
    pub(crate) fn hand_over(&mut self) -> Result<()> {
        let Some(pair) = self.pair()? else { return Ok(()) };
        let before = self.load()?.stats()?;
        pair.hand_over()?;
        let after = self.load()?.wait_progress(100, TIMEOUT)?;
        ensure!(after.errors == before.errors, "I/O failed during a handover: {after:?}");
        self.cluster.wait_replaced(pair.serving.name, pair.serving.pid).map(drop)
    }

    fn up(&mut self) -> Result<()> {
        let mut up = self.cluster.up_command()?;
        self.clocks.attach(&mut up)?;
        self.network.configure(&mut up)?;
        self.cluster.spawn_command(up)?;
        self.cluster.wait_whole(TIMEOUT)?;
        self.wait_online()
    }

    fn wait_online(&self) -> Result<()> {
        let is_online = || self.cluster.pools().is_ok_and(|pools| pools.iter().all(|pool| pool.state == "Online"));
        ensure!(process::wait_until(TIMEOUT, is_online), "a pool did not recover: {:?}", self.cluster.pools());
        Ok(())
    }

    /// The pool's directory is a link to it, because `pool remove` refuses a mount point.
    fn mount_point(&self, pool: usize) -> PathBuf {
        self.cluster.scratch().join(format!("disks/pool-{pool}"))
    }

    fn mount_disks(&mut self, pool: usize) -> Result<()> {
        let (count, legs) = POOLS[pool];
        let (path, disks) = (self.mount_point(pool), Disks::default());
        fs::create_dir_all(&path)?;
        let files = PoolDirectory { disks: disks.clone(), count, disk_bytes: POOL_BYTES * legs / count };
        self.mounts
            .push(fuser::spawn_mount(files, &path, &fuser::Config::default()).context("cannot mount the disks")?);
        self.disks.push(disks);
        Ok(())
    }

    fn create_pool(&self, pool: usize) -> Result<()> {
        let (count, legs) = POOLS[pool];
        let (name, pools) = (format!("pool-{pool}"), self.cluster.data_dir().join("pools"));
        let path = pools.join(&name);
        fs::create_dir_all(pools)?;
        symlink(self.mount_point(pool), &path).with_context(|| format!("cannot link the directory of {name}"))?;
        let mut create = Command::new(tools::ballast()?);
        create.args(["pool", "create", "--name", &name, "--sides", &legs.to_string()]);
        (0..count).for_each(|disk| _ = create.arg("--device").arg(path.join(file_name(disk))));
        process::run(&mut create, TIMEOUT)?;
        self.disks[pool].media().flush_delay = NORMAL_FLUSH;
        Ok(())
    }

    /// Wipes the disks of a removed pool and creates a new one on them. Only a restart of the cluster adds a pool.
    pub(crate) fn replace_pool(&mut self, pool: usize) -> Result<()> {
        let now = self.record()?;
        self.log_out()?;
        self.cluster.stop()?;
        *self.disks[pool].media() = Media::default();
        self.create_pool(pool)?;
        self.up()?;
        // A standby refuses logins until it has found the owner.
        self.pair()?;
        self.log_in(&now)
    }

    pub(crate) fn load(&mut self) -> Result<&mut CheckedLoad> {
        self.load.as_mut().context("the load is stopped")
    }

    pub(crate) fn command(&self, line: &str) -> Result<Command> {
        let mut command = self.cluster.ballast(&line.split(' ').collect::<Vec<_>>())?;
        command.env("BALLAST_BACKUP_REPOSITORY", self.cluster.scratch().join("backups"));
        Ok(command)
    }

    /// Runs `ballast` with the words of `line`, until it succeeds. A pool may still be starting or catching up.
    pub(crate) fn run(&self, line: &str) -> Result<String> {
        let (mut command, mut result) = (self.command(line)?, Ok(String::new()));
        process::wait_until(TIMEOUT, || {
            result = process::run(&mut command, 2 * TIMEOUT).inspect_err(|_| sleep(Duration::from_secs(1)));
            result.is_ok()
        });
        result
    }

    /// The pools that hold a replica of `v`, the leader first.
    pub(crate) fn holders(&mut self) -> Result<Vec<usize>> {
        let status = self.cluster.wait_whole(TIMEOUT)?;
        let mut replicas = status.volume("v").context("the volume is gone")?.replicas.clone();
        replicas.sort_by_key(|replica| replica.role != "leader");
        Ok(replicas.iter().filter_map(|replica| pool_number(&replica.pool)).collect())
    }

    /// Runs a command during faults, and waits for the cluster to recover. Returns whether it succeeded.
    pub(crate) fn attempt(&mut self, line: &str, random: &mut Rng) -> Result<bool> {
        Ok(self.run_during_faults(line, random)?.status.success())
    }

    /// Like [`Self::attempt`], but returns the command's output.
    pub(crate) fn run_during_faults(&mut self, line: &str, random: &mut Rng) -> Result<Output> {
        self.network.attach()?;
        let holders = self.holders()?;
        let pools = [&holders[..1], &holders[..1], &holders, &Vec::from_iter(0..POOLS.len())].concat();
        let faults: Vec<_> =
            (0..2 + random.below(2)).map(|_| Fault::choose(&pools, self.network.has_storage(), random)).collect();
        println!("campaign: `{line}` with replicas on {holders:?} during {faults:?}");
        for fault in [Fault::Rot, Fault::MetadataRot, Fault::RestoredDisks] {
            if faults.contains(&fault) {
                self.damage(fault, random)?;
            }
        }
        let pair = self.pair()?;
        let (mut command, status) = (self.command(line)?, self.cluster.status()?);
        let interrupts = faults.iter().any(|fault| matches!(fault, Fault::InterruptedHandover { .. }));
        let stops_target = interrupts || faults.contains(&Fault::Handover);
        let (output, exit, has_interrupted) = scope(|scope| {
            let leaving = if stops_target { pair.as_ref() } else { None };
            let watcher = scope.spawn(move || leaving.map(Pair::wait_for_exit));
            let mut injector = Injector::new(&self.disks, &self.network, status, pair.as_ref());
            let (before, after) = faults.split_at(random.index(faults.len()));
            before.iter().for_each(|fault| injector.inject(*fault, random));
            let running = scope.spawn(|| process::run_any(&mut command, 2 * TIMEOUT));
            for fault in after {
                sleep(Duration::from_millis(random.below(1000) >> random.below(4)));
                injector.inject(*fault, random);
            }
            sleep(Duration::from_millis(1000 + random.below(5000)));
            let has_interrupted = injector.has_interrupted;
            drop(injector);
            let output = running.join().expect("the command's thread does not panic");
            (output, watcher.join().expect("the watcher does not panic"), has_interrupted)
        });
        let output = output?;
        // A target without sessions just exits.
        if let Some(is_handed_over) = exit.transpose()?
            && self.load.is_some()
        {
            let handovers = self.handovers.entry(self.protocol).or_default();
            if interrupts {
                handovers.interrupted.count(has_interrupted);
            } else {
                handovers.completed.count(is_handed_over);
            }
        }
        self.wait_online()?;
        // The command may have removed that pool, whose disks are then wiped.
        if faults.contains(&Fault::MetadataRot)
            && self.cluster.status()?.pid(&format!("pool-{}", self.rotting)).is_some()
        {
            // Otherwise a later round could damage the other copy of the same page.
            let pool = format!("--pool pool-{}", self.rotting);
            self.run(&format!("pool scrub start {pool}"))?;
            let has_ended = || self.run(&format!("pool scrub status {pool}")).is_ok_and(|text| text.contains("idle"));
            ensure!(process::wait_until(2 * TIMEOUT, has_ended), "the scrub did not end");
        }
        Ok(output)
    }

    /// Like [`Self::attempt`], but repeats a failed command once the faults have ended.
    pub(crate) fn complete(&mut self, line: &str, random: &mut Rng) -> Result<()> {
        if !self.attempt(line, random)? {
            self.run(line)?;
        }
        Ok(())
    }

    /// Damages a pool whose blocks another replica has too.
    fn damage(&mut self, fault: Fault, random: &mut Rng) -> Result<()> {
        let earlier = (fault == Fault::RestoredDisks).then(|| self.disks[self.rotting].media().clone());
        if earlier.is_some() {
            sleep(Duration::from_millis(random.below(3000)));
        }
        // A write in flight may have only one copy.
        let was_running = self.load.as_ref().is_some_and(|load| !load.is_paused());
        self.load.as_mut().map(CheckedLoad::pause).transpose()?;
        self.workers.iter().for_each(|worker| worker.signal(Signal::STOP));
        // Time for all replicas to apply the last write, and for the pools to exchange their stamps.
        sleep(Duration::from_millis(1500));
        let status = self.cluster.wait_whole(TIMEOUT)?;
        let is_redundant = status.volumes.iter().all(|volume| {
            volume.replicas.len() > 1
                && volume.replicas.windows(2).all(|pair| pair[0].applied_index == pair[1].applied_index)
        });
        let mut media = self.disks[self.rotting].media();
        match (fault, earlier) {
            _ if !is_redundant => println!("campaign: no {fault:?}, because a block may have only one copy"),
            (_, Some(earlier)) => {
                let pid = status.pid(&format!("pool-{}", self.rotting));
                pid.into_iter().for_each(|pid| process::signal(pid, Signal::KILL));
                media.restore(earlier);
            }
            (Fault::MetadataRot, _) => media.rot_metadata(random),
            _ => media.rot(50 + random.below(200)),
        }
        drop(media);
        self.workers.iter().for_each(|worker| worker.signal(Signal::CONT));
        if was_running {
            self.load()?.resume()?;
        }
        Ok(())
    }

    fn table(&self, contents: &Contents) -> PathBuf {
        self.cluster.scratch().join(format!("{}.state", contents.0))
    }

    /// Pauses the load, and records what the volume holds.
    pub(crate) fn record(&mut self) -> Result<Contents> {
        self.load()?.pause()?;
        self.recorded += 1;
        let contents = Contents(format!("s{}", self.recorded));
        fs::copy(&self.options.state, self.table(&contents))?;
        Ok(contents)
    }

    pub(crate) fn write_more(&mut self) -> Result<()> {
        self.load()?.resume()?;
        self.load()?.wait_progress(100, TIMEOUT).map(drop)
    }

    pub(crate) fn log_out(&mut self) -> Result<()> {
        expect_right_data(&self.load.take().context("the load is stopped")?.finish()?)
    }

    /// Starts the load again, paused, on a volume that must hold `contents`.
    pub(crate) fn log_in(&mut self, contents: &Contents) -> Result<()> {
        fs::copy(self.table(contents), &self.options.state)?;
        self.cluster.wait_whole(TIMEOUT)?;
        self.options.url = self.cluster.load_url("v", self.protocol);
        self.load = Some(CheckedLoad::start(&self.options.to_verify())?);
        Ok(())
    }

    /// Reads all of `v`, and resumes the load.
    pub(crate) fn check_volume(&mut self) -> Result<()> {
        self.cluster.wait_whole(TIMEOUT)?;
        let (before, after) = (self.load()?.pause()?, self.load()?.verify_all()?);
        expect_right_data(&after)?;
        ensure!(after.errors == before.errors, "the last good copy of a block was destroyed: {after:?}");
        self.write_more()
    }

    /// Reads all of a volume, which must hold `contents`.
    pub(crate) fn compare(&self, volume: &str, contents: &Contents) -> Result<()> {
        let options = LoadOptions {
            url: self.cluster.load_url(volume, self.protocol),
            state: self.table(contents),
            ..self.options.to_verify()
        };
        verify_again(&options)?.expect_clean().with_context(|| format!("in the volume {volume}"))
    }

    /// Reads all of the volume with the name of `contents`, and deletes it.
    pub(crate) fn check_copy(&mut self, contents: &Contents) -> Result<()> {
        self.cluster.wait_whole(TIMEOUT)?;
        self.compare(&contents.0, contents)?;
        self.run(&format!("volume delete {} --yes", contents.0)).map(drop)
    }

    pub(crate) fn check_snapshot(&mut self, snapshot: &Contents) -> Result<()> {
        self.cluster.wait_whole(TIMEOUT)?;
        self.run(&format!("volume clone v {0} {0}", snapshot.0))?;
        self.check_copy(snapshot)
    }

    pub(crate) fn finish(&mut self) -> Result<()> {
        self.log_out()?;
        std::mem::take(&mut self.snapshots).iter().try_for_each(|snapshot| self.check_snapshot(snapshot))?;
        self.run("volume verify v")?;
        self.network.check_use()?;
        println!("campaign: handovers during faults: {:?}", self.handovers);
        self.handovers.values().try_for_each(Handovers::check)?;
        self.cluster.stop()
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        // The pools must end before their disks, and the mounts before their directory.
        self.load = None;
        _ = self.cluster.kill_everything();
        self.mounts.clear();
    }
}
