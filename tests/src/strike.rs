//! Random kills of everything that can die, in an order that a seed decides.
//!
//! `PREFIX_SECONDS` and `PREFIX_SEED` in the environment say for how long and which order. The seed is printed, and the same
//! seed strikes in the same order again. Never more than one pool is down, except where everything goes at once.

use std::env;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use ballast_test_support::Rng;

use crate::cluster::Cluster;
use crate::process::{PATIENCE, Signal, signal};
use crate::runner;

/// What is struck.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Strike {
    /// A pool, whichever.
    Pool,
    /// The pool that leads the volume.
    Leader,
    /// The target.
    Target,
    /// The leader's pool and the target at the same moment.
    LeaderAndTarget,
    /// The leader's pool stands still for some seconds and then goes on as if nothing had been.
    LeaderFrozen,
    /// All processes, the supervisor included.
    Everything,
}

use Strike::{Everything, Leader, LeaderAndTarget, LeaderFrozen, Pool, Target};

/// How often each is taken; the first round has each once, so that a short run has them all.
const ODDS: [(Strike, u64); 6] =
    [(Leader, 6), (Target, 4), (Pool, 4), (LeaderAndTarget, 2), (LeaderFrozen, 2), (Everything, 1)];

/// A series of strikes.
pub struct Campaign {
    prefix: &'static str,
    seconds: u64,
    seed: u64,
    begun: Instant,
    turn: usize,
    /// Whatever else a test decides by the seed.
    pub random: Rng,
}

impl Campaign {
    /// As the environment wants it; else for `seconds` and by a new seed.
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
        Ok(Self { prefix, seconds, seed, begun: Instant::now(), turn: 0, random: Rng::new(seed) })
    }

    /// The number that decides the order.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// What to set for the same once more.
    pub fn settings(&self) -> String {
        let Self { prefix, seconds, seed, .. } = self;
        format!("{prefix}_SEED={seed} {prefix}_SECONDS={seconds}")
    }

    /// Are the time and the first round over?
    pub fn is_over(&self) -> bool {
        self.turn >= ODDS.len() && self.is_out_of_time()
    }

    /// Whether the configured time has passed.
    pub fn is_out_of_time(&self) -> bool {
        self.begun.elapsed() >= Duration::from_secs(self.seconds)
    }

    /// What comes next.
    pub fn choose(&mut self) -> Strike {
        let turn = self.turn;
        self.turn += 1;
        if let Some((strike, _)) = ODDS.get(turn) {
            return *strike;
        }
        let mut left = self.random.below(ODDS.iter().map(|(_, odds)| odds).sum());
        for (strike, odds) in ODDS {
            if left < odds {
                return strike;
            }
            left -= odds;
        }
        Leader
    }

    /// Where a failure happened: the strike and how to have it again.
    pub fn place(&self, what: Strike) -> String {
        format!("strike {}: {what:?}, {}", self.turn - 1, self.settings())
    }

    /// Strikes, and waits until everything is whole again.
    pub fn strike(&mut self, cluster: &mut Cluster, volume: &str, what: Strike) -> Result<()> {
        strike(cluster, volume, what, &mut self.random).with_context(|| self.place(what))
    }

    /// Lets up to a second pass.
    pub fn breathe(&mut self) {
        std::thread::sleep(Duration::from_millis(self.random.below(1000)));
    }
}

fn strike(cluster: &mut Cluster, volume: &str, what: Strike, random: &mut Rng) -> Result<()> {
    // Nobody leads for a moment when a busy machine has held up the leader.
    let status = cluster.wait_whole(PATIENCE)?;
    let leader =
        status.volume(volume).and_then(|volume| volume.leader()).context("the volume has no leader")?.to_owned();
    let pools = status.pool_names();
    let victims = match what {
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
    if what == LeaderFrozen {
        for (_, pid) in &pids {
            signal(*pid, Signal::STOP);
        }
        std::thread::sleep(Duration::from_millis(1000 + random.below(4000)));
        for (_, pid) in &pids {
            signal(*pid, Signal::CONT);
        }
        return cluster.wait_whole(PATIENCE).map(drop);
    }
    for (_, pid) in &pids {
        signal(*pid, Signal::KILL);
    }
    for (name, pid) in pids {
        cluster.wait_replaced(name, pid)?;
    }
    Ok(())
}
