//! Injects process crashes and freezes in a seeded random order.
//!
//! The environment variables `PREFIX_SECONDS` and `PREFIX_SEED` set the duration and the seed. The seed is printed, and
//! reproduces the order of faults. At most one pool is down at a time, except when all processes are killed.

use std::env;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use ballast_test_support::Rng;

use crate::cluster::Cluster;
use crate::process::{Signal, WAIT_TIMEOUT, signal};
use crate::runner;

/// A fault to inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProcessFault {
    /// Kills a random pool.
    Pool,
    /// Kills the pool that leads the volume.
    Leader,
    /// Kills the target.
    Target,
    /// Kills the leader's pool and the target together.
    LeaderAndTarget,
    /// Suspends the leader's pool for one to five seconds, then resumes it.
    LeaderFrozen,
    /// Kills all processes, including the supervisor.
    Everything,
}

/// The released name.
pub use ProcessFault as Strike;
use ProcessFault::{Everything, Leader, LeaderAndTarget, LeaderFrozen, Pool, Target};

/// The relative frequency of each fault. The first round injects each once, so that a short run covers them all.
const WEIGHTS: [(ProcessFault, u64); 6] =
    [(Leader, 6), (Target, 4), (Pool, 4), (LeaderAndTarget, 2), (LeaderFrozen, 2), (Everything, 1)];

/// A series of injected faults.
pub struct Campaign {
    prefix: &'static str,
    seconds: u64,
    seed: u64,
    started: Instant,
    turn: usize,
    /// The seeded generator, which a test may also use for its own choices.
    pub random: Rng,
}

impl Campaign {
    /// Reads the duration and seed from the environment. The defaults are `seconds` and a seed from the clock.
    pub fn from_environment(prefix: &'static str, seconds: u64) -> Result<Self> {
        let setting = |name: &str| -> Result<Option<u64>> {
            let name = format!("{prefix}_{name}");
            let text = env::var(&name).ok();
            text.map(|text| text.parse().with_context(|| format!("{name}={text} is not a number"))).transpose()
        };
        let clock = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64 % 1_000_000;
        let seed = setting("SEED")?.unwrap_or(clock);
        let seconds = setting("SECONDS")?.unwrap_or(seconds);
        runner::allow(Duration::from_secs(seconds));
        Ok(Self { prefix, seconds, seed, started: Instant::now(), turn: 0, random: Rng::new(seed) })
    }

    /// The seed that determines the order of faults.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// The environment settings that reproduce this run.
    pub fn settings(&self) -> String {
        let Self { prefix, seconds, seed, .. } = self;
        format!("{prefix}_SEED={seed} {prefix}_SECONDS={seconds}")
    }

    /// Whether the first round is complete and the configured time has passed.
    pub fn is_over(&self) -> bool {
        self.turn >= WEIGHTS.len() && self.is_out_of_time()
    }

    /// Whether the configured time has passed.
    pub fn is_out_of_time(&self) -> bool {
        self.started.elapsed() >= Duration::from_secs(self.seconds)
    }

    /// Chooses the next fault.
    pub fn choose(&mut self) -> ProcessFault {
        let turn = self.turn;
        self.turn += 1;
        if let Some((fault, _)) = WEIGHTS.get(turn) {
            return *fault;
        }
        let mut left = self.random.below(WEIGHTS.iter().map(|(_, weight)| weight).sum());
        for (fault, weight) in WEIGHTS {
            if left < weight {
                return fault;
            }
            left -= weight;
        }
        Leader
    }

    /// Error context that names the current fault and the settings to reproduce it.
    pub fn place(&self, fault: ProcessFault) -> String {
        format!("fault {}: {fault:?}, {}", self.turn - 1, self.settings())
    }

    /// Injects a fault, and waits until the cluster is healthy again.
    pub fn inject(&mut self, cluster: &mut Cluster, volume: &str, fault: ProcessFault) -> Result<()> {
        inject(cluster, volume, fault, &mut self.random).with_context(|| self.place(fault))
    }

    /// The released name of [`Self::inject`].
    pub fn strike(&mut self, cluster: &mut Cluster, volume: &str, fault: ProcessFault) -> Result<()> {
        self.inject(cluster, volume, fault)
    }

    /// Sleeps for a random time of up to one second.
    pub fn breathe(&mut self) {
        std::thread::sleep(Duration::from_millis(self.random.below(1000)));
    }
}

fn inject(cluster: &mut Cluster, volume: &str, fault: ProcessFault, random: &mut Rng) -> Result<()> {
    // The volume may briefly have no leader if a busy machine has stalled it.
    let status = cluster.wait_whole(WAIT_TIMEOUT)?;
    let leader =
        status.volume(volume).and_then(|volume| volume.leader()).context("the volume has no leader")?.to_owned();
    let pools = status.pool_names();
    let victims = match fault {
        Pool => vec![pools[random.below(pools.len() as u64) as usize].clone()],
        Leader | LeaderFrozen => vec![leader],
        Target => vec!["target".to_owned()],
        LeaderAndTarget => vec![leader, "target".to_owned()],
        Everything => {
            cluster.kill_everything()?;
            return cluster.up();
        }
    };
    let mut pids = Vec::new();
    for name in &victims {
        pids.push((name, status.pid(name).with_context(|| format!("{name} does not run"))?));
    }
    if fault == LeaderFrozen {
        for (_, pid) in &pids {
            signal(*pid, Signal::STOP);
        }
        std::thread::sleep(Duration::from_millis(1000 + random.below(4000)));
        for (_, pid) in &pids {
            signal(*pid, Signal::CONT);
        }
        return cluster.wait_whole(WAIT_TIMEOUT).map(drop);
    }
    for (_, pid) in &pids {
        signal(*pid, Signal::KILL);
    }
    for (name, pid) in pids {
        cluster.wait_replaced(name, pid)?;
    }
    Ok(())
}
