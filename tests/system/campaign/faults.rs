//! The faults of a round. All but damage to the disks end with it.

use std::time::Duration;

use ballast_test_support::Rng;
use ballast_tests::process::{Signal, alive, signal};
use ballast_tests::status::Status;
use ballast_tests::targets::Pair;

use super::disks::Disks;
use super::network::Network;

/// It leaves writes in the cache for a power loss to find, and keeps the load from taking all cores.
pub(crate) const NORMAL_FLUSH: Duration = Duration::from_millis(5);

/// The numbers are those of pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    PowerLoss(usize),
    PowerLossEverywhere,
    Kill(usize),
    Freeze(usize),
    /// Kills the target that serves the volume.
    KillTarget,
    /// Sends SIGTERM to that target. Without a standby, that is a plain restart.
    Handover,
    /// The same, and then kills one of the two targets.
    InterruptedHandover {
        kills_successor: bool,
    },
    Slow(usize),
    SlowEverywhere,
    /// The pool exchanges nothing with other pools.
    Partition(usize),
    /// The pool receives from other pools, but nothing that it sends arrives.
    OneWay(usize),
    ResetConnections,
    /// The storage network drops everything.
    CutStorage,
    /// No pool reaches this one's address on the storage network.
    CutStorageTo(usize),
    /// Only the storage network works.
    CutPrimary,
    ReadErrors {
        pool: usize,
        every: u64,
    },
    /// The rig injects it, because it must know that another replica has the blocks.
    Rot,
    /// Likewise, for pages of the metadata store.
    MetadataRot,
    /// Likewise. A pool is killed, and returns with its disks as they were some seconds before.
    RestoredDisks,
}

impl Fault {
    /// `pools` lists a pool once for each chance that it has.
    pub(crate) fn choose(pools: &[usize], has_storage: bool, random: &mut Rng) -> Self {
        let pool = *random.pick(pools);
        match random.below(if has_storage { 31 } else { 25 }) {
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
            15 | 16 => Self::Handover,
            17 | 18 => Self::InterruptedHandover { kills_successor: random.percent(50) },
            19 | 20 => Self::Rot,
            21 | 22 => Self::MetadataRot,
            23 | 24 => Self::RestoredDisks,
            _ => *random.pick(&[Self::CutStorage, Self::CutStorageTo(pool), Self::CutPrimary]),
        }
    }
}

/// Dropping it ends the faults.
pub(crate) struct Injector<'a> {
    disks: &'a [Disks],
    network: &'a Network,
    /// The processes at the start of the round, without those that were killed since.
    status: Status,
    /// The names of the serving target and its successor.
    targets: [&'static str; 2],
    /// Whether a kill has hit a handover that was still running.
    pub(crate) has_interrupted: bool,
}

impl<'a> Injector<'a> {
    pub(crate) fn new(disks: &'a [Disks], network: &'a Network, status: Status, pair: Option<&Pair>) -> Self {
        let targets = pair.map_or(["target", "standby"], |pair| [pair.serving.name, pair.standby.name]);
        Self { disks, network, status, targets, has_interrupted: false }
    }

    fn signal(&mut self, name: &str, which: Signal) {
        self.status.pid(name).into_iter().for_each(|pid| signal(pid, which));
        self.status.processes.retain(|process| process.name != name || which != Signal::KILL);
    }

    pub(crate) fn inject(&mut self, fault: Fault, random: &mut Rng) {
        let all = 0..self.disks.len();
        let [serving, successor] = self.targets;
        match fault {
            Fault::PowerLoss(pool) => {
                self.disks[pool].media().cut_power(&mut Rng::new(random.next_u64()));
                self.inject(Fault::Kill(pool), random);
            }
            Fault::PowerLossEverywhere => all.for_each(|pool| self.inject(Fault::PowerLoss(pool), random)),
            Fault::Kill(pool) => self.signal(&format!("pool-{pool}"), Signal::KILL),
            Fault::Freeze(pool) => self.signal(&format!("pool-{pool}"), Signal::STOP),
            Fault::KillTarget => self.signal(serving, Signal::KILL),
            Fault::Handover => self.signal(serving, Signal::TERM),
            Fault::InterruptedHandover { kills_successor } => {
                self.signal(serving, Signal::TERM);
                std::thread::sleep(Duration::from_millis(20 + (random.below(1000) >> random.below(4))));
                self.has_interrupted |= self.status.pid(serving).is_some_and(alive);
                self.signal(if kills_successor { successor } else { serving }, Signal::KILL);
            }
            Fault::Slow(pool) => self.disks[pool].media().flush_delay = Duration::from_millis(200 + random.below(1800)),
            Fault::SlowEverywhere => all.for_each(|pool| self.inject(Fault::Slow(pool), random)),
            Fault::ReadErrors { pool, every } => self.disks[pool].media().unreadable = Some(every),
            Fault::Partition(pool) => {
                self.inject(Fault::OneWay(pool), random);
                self.network.stall(all.map(|other| (other, pool)));
            }
            Fault::OneWay(pool) => {
                // The storage network's relays cannot tell the senders apart.
                self.inject(Fault::CutStorage, random);
                self.network.stall(all.map(|other| (pool, other)));
            }
            Fault::CutStorage => self.network.stall_storage(all),
            Fault::CutStorageTo(pool) => self.network.stall_storage([pool]),
            Fault::CutPrimary => self.network.stall(all.clone().flat_map(|from| all.clone().map(move |to| (from, to)))),
            Fault::ResetConnections => self.network.reset(),
            Fault::Rot | Fault::MetadataRot | Fault::RestoredDisks => {}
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
