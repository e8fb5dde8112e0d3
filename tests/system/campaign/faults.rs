//! The faults of a round. All but rot end with it.

use std::time::Duration;

use ballast_test_support::Rng;
use ballast_tests::process::{Signal, signal};
use ballast_tests::status::Status;

use crate::disks::Disks;
use crate::network::Network;

/// It leaves writes in the cache for a power loss to find, and keeps the load from taking all cores.
pub(crate) const NORMAL_FLUSH: Duration = Duration::from_millis(5);

/// The numbers are those of pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    PowerLoss(usize),
    PowerLossEverywhere,
    Kill(usize),
    Freeze(usize),
    KillTarget,
    Slow(usize),
    SlowEverywhere,
    /// The pool exchanges nothing with other pools.
    Partition(usize),
    /// The pool receives from other pools, but nothing that it sends arrives.
    OneWay(usize),
    ResetConnections,
    ReadErrors {
        pool: usize,
        every: u64,
    },
    /// The rig injects it, because it must know that another replica has the blocks.
    Rot,
}

impl Fault {
    /// `pools` lists a pool once for each chance that it has.
    pub(crate) fn choose(pools: &[usize], random: &mut Rng) -> Self {
        let pool = *random.pick(pools);
        match random.below(17) {
            0 | 1 => Self::PowerLoss(pool),
            2 => Self::PowerLossEverywhere,
            3 => Self::Kill(pool),
            4 => Self::Freeze(pool),
            5 => Self::KillTarget,
            6 => Self::Slow(pool),
            7 => Self::SlowEverywhere,
            8..12 => Self::ReadErrors { pool, every: *random.pick(&[1, 16, 256]) },
            12 => Self::Partition(pool),
            13 => Self::OneWay(pool),
            14 => Self::ResetConnections,
            _ => Self::Rot,
        }
    }
}

/// Dropping it ends the faults.
pub(crate) struct Injector<'a> {
    disks: &'a [Disks],
    network: &'a Network,
    /// The processes at the start of the round, without those that were killed since.
    status: Status,
}

impl<'a> Injector<'a> {
    pub(crate) fn new(disks: &'a [Disks], network: &'a Network, status: Status) -> Self {
        Self { disks, network, status }
    }

    fn signal(&mut self, name: &str, which: Signal) {
        self.status.pid(name).into_iter().for_each(|pid| signal(pid, which));
        self.status.processes.retain(|process| process.name != name || which != Signal::KILL);
    }

    pub(crate) fn inject(&mut self, fault: Fault, random: &mut Rng) {
        let all = 0..self.disks.len();
        match fault {
            Fault::PowerLoss(pool) => {
                self.disks[pool].media().cut_power(&mut Rng::new(random.next_u64()));
                self.inject(Fault::Kill(pool), random);
            }
            Fault::PowerLossEverywhere => all.for_each(|pool| self.inject(Fault::PowerLoss(pool), random)),
            Fault::Kill(pool) => self.signal(&format!("pool-{pool}"), Signal::KILL),
            Fault::Freeze(pool) => self.signal(&format!("pool-{pool}"), Signal::STOP),
            Fault::KillTarget => self.signal("target", Signal::KILL),
            Fault::Slow(pool) => self.disks[pool].media().flush_delay = Duration::from_millis(200 + random.below(1800)),
            Fault::SlowEverywhere => all.for_each(|pool| self.inject(Fault::Slow(pool), random)),
            Fault::ReadErrors { pool, every } => self.disks[pool].media().unreadable = Some(every),
            Fault::Partition(pool) => self.network.stall(all.flat_map(|other| [(pool, other), (other, pool)])),
            Fault::OneWay(pool) => self.network.stall(all.map(|other| (pool, other))),
            Fault::ResetConnections => self.network.reset(),
            Fault::Rot => {}
        }
    }
}

impl Drop for Injector<'_> {
    fn drop(&mut self) {
        self.network.heal();
        for (pool, disks) in self.disks.iter().enumerate() {
            self.signal(&format!("pool-{pool}"), Signal::CONT);
            let mut media = disks.media();
            media.is_off = false;
            media.unreadable = None;
            media.flush_delay = NORMAL_FLUSH;
        }
    }
}
