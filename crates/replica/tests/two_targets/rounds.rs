//! The rounds of one group. Each injects a fault, starts a new target while the old target keeps
//! running, and then heals the network so that the delayed bytes arrive.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ballast_test_support::Rng;
use tokio::time::{sleep, timeout};

use super::checker::check;
use super::history::History;
use super::net::{FAULTS, Fault, HOSTS, Net, POOLS};
use super::target::Target;
use crate::support::Group;

/// Far longer than the few seconds that a healed group needs to serve its volume.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Long enough to elect a new leader after the old leader is isolated.
const ELECTION: Duration = Duration::from_millis(4000);
/// The number of rounds for which an old target keeps running.
const LINGER: u64 = 2;
/// The history is checked at this interval, in rounds, and at the end.
const CHECK_INTERVAL: u64 = 50;

/// Counters for the summary of a run.
#[derive(Default)]
pub struct Stats {
    rounds: u64,
    take_overs: u64,
    leaders: u64,
    calls: u64,
    unacknowledged: u64,
    late: u64,
}

impl Stats {
    pub fn add(&mut self, other: &Self) {
        self.rounds += other.rounds;
        self.take_overs += other.take_overs;
        self.leaders += other.leaders;
        self.calls += other.calls;
        self.unacknowledged += other.unacknowledged;
        self.late += other.late;
    }
}

impl fmt::Display for Stats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rounds, take_overs, leaders, calls, unacknowledged, late } = self;
        write!(
            f,
            "{rounds} rounds, {take_overs} take-overs, {leaders} changes of leader, {calls} calls completed, {unacknowledged} writes \
             unacknowledged, {late} KiB from targets delivered late"
        )
    }
}

/// One group, its network and its running targets.
pub struct Lane {
    group: Group,
    net: Net,
    random: Rng,
    history: Arc<History>,
    /// The running targets, each with the round in which it started.
    targets: Vec<(u64, Target)>,
    leader: Option<usize>,
    stats: Stats,
}

impl Lane {
    pub async fn new(seed: u64) -> Self {
        let mut group = Group::new(POOLS).await;
        let net = Net::around(&mut group).await;
        Self {
            group,
            net,
            random: Rng::new(seed),
            history: Arc::default(),
            targets: Vec::new(),
            leader: None,
            stats: Stats::default(),
        }
    }

    /// Runs all rounds, or stops at the first violation.
    pub async fn run(mut self, rounds: u64) -> (Stats, Vec<String>) {
        self.start(0, 0);
        let mut violations = self.settle().await;
        for round in 1..=rounds {
            if violations.is_empty() {
                violations = self.round(round).await;
            }
            if violations.is_empty() && round % CHECK_INTERVAL == 0 {
                violations = self.check_history();
            }
            if !violations.is_empty() {
                violations.insert(0, format!("round {round}"));
                break;
            }
            self.stats.rounds += 1;
        }
        for (_, target) in std::mem::take(&mut self.targets) {
            target.end().await;
        }
        violations.extend(self.check_history());
        let (events, owners, _) = self.history.recorded();
        self.stats.take_overs = owners.iter().filter(|owner| owner.last > 0).count() as u64;
        self.stats.calls = events.iter().filter(|event| event.end.is_some()).count() as u64;
        self.stats.unacknowledged = events.len() as u64 - self.stats.calls;
        self.stats.late = self.net.late_bytes() >> 10;
        self.group.stop().await;
        (self.stats, violations)
    }

    fn check_history(&self) -> Vec<String> {
        for (_, target) in &self.targets {
            self.history.note_epoch(target.number, target.epoch());
        }
        let (events, owners, mut violations) = self.history.recorded();
        violations.extend(check(&events, &owners));
        violations.truncate(20);
        violations
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random.below(limit as u64) as usize
    }

    /// Sleeps for a random time of up to `max_ms` milliseconds.
    async fn pause(&mut self, max_ms: u64) {
        sleep(Duration::from_micros(self.random.below(max_ms * 1000))).await;
    }

    fn start(&mut self, round: u64, host: usize) {
        let target = Target::start(&self.history, &self.net, self.group.volume, host, &mut self.random);
        self.targets.push((round, target));
    }

    /// The target with the newest epoch.
    fn owner(&self) -> Option<&Target> {
        let newest = self.targets.iter().map(|(_, target)| target).filter(|target| target.is_open());
        newest.max_by_key(|target| target.epoch())
    }

    async fn round(&mut self, round: u64) -> Vec<String> {
        let host = self.owner().map_or(0, |owner| owner.host);
        let leader = self.leader.unwrap_or(0);
        let isolated = self.inject_fault(host, leader);
        self.pause(40).await;
        if self.below(4) == 0 {
            // The delayed bytes arrive while the old target still owns the volume and has retried
            // the same requests.
            self.net.heal_hosts();
            self.pause(20).await;
        }
        // The new target usually starts on the other host, and sometimes beside the old target.
        // Sometimes two start together.
        let next = if self.below(5) == 0 { host } else { 1 - host };
        self.start(round, next);
        if self.below(6) == 0 {
            self.pause(10).await;
            self.start(round, 1 - next);
        }
        let open_timeout = if isolated { ELECTION } else { Duration::from_millis(50 + self.random.below(150)) };
        let new = self.targets.len() - 1;
        let open = async {
            while !self.targets[new].1.is_open() {
                sleep(Duration::from_millis(2)).await;
            }
        };
        _ = timeout(open_timeout, open).await;
        // Both targets are running, and one may be cut off.
        self.pause(60).await;
        if self.below(2) == 0 {
            self.net.heal_hosts();
            self.pause(20).await;
            self.net.heal_pools();
        } else {
            self.net.heal_pools();
            self.pause(20).await;
            self.net.heal_hosts();
        }
        self.pause(30).await;
        tracing::info!(round, isolated, "healed");
        let violations = self.settle().await;
        tracing::info!(round, ?violations, "settled");
        self.retire(round).await;
        tracing::info!(round, "over");
        violations
    }

    /// Injects a random fault. Returns whether the leader may be isolated from the other pools.
    fn inject_fault(&mut self, host: usize, leader: usize) -> bool {
        let fault = FAULTS[self.below(FAULTS.len())];
        let kind = self.below(12);
        tracing::info!(kind, ?fault, host, leader, "injecting a fault");
        match kind {
            // The old target's link to the leader.
            0..=2 => self.net.inject_at_host(host, leader, fault),
            // All links of the old target, with the same fault or with different faults.
            3 => (0..POOLS).for_each(|pool| self.net.inject_at_host(host, pool, fault)),
            4 => {
                for pool in 0..POOLS {
                    let fault = FAULTS[self.below(FAULTS.len())];
                    self.net.inject_at_host(host, pool, fault);
                }
            }
            // Random links of both hosts.
            5..=6 => {
                for _ in 0..3 {
                    let (host, pool) = (self.below(HOSTS), self.below(POOLS));
                    let fault = FAULTS[self.below(FAULTS.len())];
                    self.net.inject_at_host(host, pool, fault);
                }
            }
            // Random links between pools.
            7..=8 => {
                for _ in 0..2 {
                    let (from, to) = (self.below(POOLS), self.below(POOLS));
                    let fault = FAULTS[self.below(FAULTS.len())];
                    self.net.inject_between_pools(from, to, fault);
                }
            }
            // A partition with the leader and the old target on one side, and everything else on
            // the other.
            9..=10 => {
                let fault = if self.below(2) == 0 { Fault::Cut } else { Fault::Hold };
                for pool in (0..POOLS).filter(|pool| *pool != leader) {
                    self.net.inject_between_pools(leader, pool, fault);
                    self.net.inject_between_pools(pool, leader, fault);
                    self.net.inject_at_host(host, pool, Fault::Cut);
                }
                self.net.inject_at_host(1 - host, leader, Fault::Cut);
                return true;
            }
            _ => {}
        }
        false
    }

    /// Waits until one of the targets serves the healed volume.
    async fn settle(&mut self) -> Vec<String> {
        let serve = async {
            loop {
                if self.targets.iter().all(|(_, target)| target.is_fenced()) {
                    return Err("no target serves the volume: all targets are fenced".to_owned());
                }
                if let Some(owner) = self.owner().filter(|owner| !owner.is_fenced())
                    && owner.read_all().await
                {
                    return Ok(owner.leader());
                }
                sleep(Duration::from_millis(2)).await;
            }
        };
        let leader = match timeout(TIMEOUT, serve).await {
            Ok(Ok(leader)) => leader.and_then(|pool| self.net.number(pool)),
            Ok(Err(violation)) => return vec![violation],
            Err(_) => return vec![format!("no target serves the healed volume within {TIMEOUT:?}")],
        };
        if leader.is_some() && leader != self.leader {
            self.stats.leaders += u64::from(self.leader.is_some());
            self.leader = leader;
        }
        Vec::new()
    }

    /// Stops the old targets that have run for [`LINGER`] rounds.
    async fn retire(&mut self, round: u64) {
        let owner = self.owner().map(|owner| owner.number);
        let all = std::mem::take(&mut self.targets);
        let is_over = |(started, target): &(u64, Target)| Some(target.number) != owner && started + LINGER <= round;
        let (over, rest): (Vec<_>, Vec<_>) = all.into_iter().partition(is_over);
        self.targets = rest;
        for (_, target) in over {
            target.end().await;
        }
    }
}
