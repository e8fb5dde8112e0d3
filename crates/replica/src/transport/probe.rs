//! The probe: the first message on every connection between pools, and then one each second.
//!
//! Each pool reports the last journal position that it saw of the other, so that a pool detects
//! reverted disks before it votes or acknowledges anything. The probe also carries disk latency and the time,
//! and measures the link. A pool responds without waiting for its disk.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use ballast_api::control::Slowness;
use ballast_api::{PoolId, VolumeId};
use ballast_pool::{DiskLatency, Pool, PoolError, Stamp};
use ballast_rpc::Subnet;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::clock::{Clock, local_millis};
use crate::model::read_errors::ReadErrors;
use crate::model::rewind::space::{Sample, Space, SpaceMonitor};
use crate::model::slowness::{DiskVerdict, Lingering};

/// In place of a volume, this marks an idle check as a probe.
pub(crate) const ADDRESS: VolumeId = VolumeId::from_bytes([0xff; 16]);
/// A connection whose probe takes longer is closed. That also stops the heartbeats of a leader that
/// receives nothing, so the others can elect a new leader.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);
/// How long a refused duplicate is reported.
const DUPLICATE_LIFETIME: Duration = Duration::from_secs(30);
/// How long a pool reports that it has found its disks reverted.
const REVERSION_LIFETIME: Duration = Duration::from_secs(600);
const ROUND_TRIPS: usize = 3;
/// More than a jumbo frame, so that a network which drops full-sized packets fails the probe.
const PADDED_BYTES: usize = 10 << 10;
pub(super) const WRONG_POOL: &str = "another pool listens at this address";

/// A request or its response. Part of the wire format; later fields go at the end.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Probe {
    pool: [u8; 16],
    /// The sender's opening and last batch.
    stamp: (u64, u64),
    /// The receiver's opening and last batch, as the sender last saw them.
    seen: Option<(u64, u64)>,
    write_latency: Option<Duration>,
    read_latency: Option<Duration>,
    slowness: i32,
    /// In a response: another running pool has the requester's id.
    pub is_duplicate: bool,
    /// One more byte, which older pools omit if it is 0.
    #[serde(skip)]
    pub space: Space,
    /// It follows that byte, from protocol 5 on.
    #[serde(skip)]
    pub condition: Condition,
    /// The sender's own clock, in milliseconds since 1970. It follows the condition.
    #[serde(skip)]
    pub clock: Option<i64>,
    /// Where the sender listens on the storage network. It follows the clock, and is omitted if there is none.
    #[serde(skip)]
    storage_address: Option<SocketAddr>,
}

/// What a pool reports about its disks. Part of the wire format.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Condition {
    pub was_reverted: bool,
    /// See [`ReadErrors`].
    pub fails_reads: bool,
    /// See [`Pool::peak_latency`].
    pub peak_write: Option<Duration>,
    peak_read: Option<Duration>,
}

impl Probe {
    pub(crate) fn pool(&self) -> PoolId {
        PoolId::from_bytes(self.pool)
    }

    pub(crate) fn stamp(&self) -> Stamp {
        Stamp::new(self.stamp.0, self.stamp.1)
    }

    pub(crate) fn latency(&self) -> DiskLatency {
        DiskLatency::new(self.write_latency, self.read_latency)
    }

    /// The figures to compare another pool with. Load that hits all pools reaches their usual figures at
    /// different times, and would make one of them look slow.
    pub(crate) fn worst_latency(&self) -> DiskLatency {
        let worst = |usual: Option<Duration>, peak: Option<Duration>| usual.and(usual.max(peak));
        DiskLatency::new(
            worst(self.write_latency, self.condition.peak_write),
            worst(self.read_latency, self.condition.peak_read),
        )
    }

    pub(crate) fn slowness(&self) -> Slowness {
        Slowness::try_from(self.slowness).unwrap_or(Slowness::None)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        // Plain fields into a Vec cannot fail.
        let fields = (self, self.space.to_byte(), self.condition, self.clock);
        let encoded = match self.storage_address {
            None => postcard::to_stdvec(&fields),
            address => postcard::to_stdvec(&(fields, address)),
        };
        encoded.unwrap_or_default()
    }

    /// The padding is zeros, which decode as absent fields.
    pub(super) fn encode_padded(&self) -> Vec<u8> {
        let mut bytes = self.encode();
        bytes.resize(PADDED_BYTES, 0);
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (probe, rest) = postcard::take_from_bytes(bytes).ok()?;
        let (space, rest) = rest.split_first().unwrap_or((&0, &[]));
        let (condition, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
        let (clock, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
        let storage_address = postcard::from_bytes(rest).unwrap_or_default();
        Some(Self { space: Space::from_byte(*space), condition, clock, storage_address, ..probe })
    }
}

/// Builds and checks this pool's probes, for all links.
#[derive(Default)]
pub(crate) struct Prober {
    pool: OnceLock<Weak<Pool>>,
    state: Mutex<ProberState>,
    clock: Clock,
    pub(super) storage: OnceLock<StorageNetwork>,
}

/// The subnet for replication, and how to find this pool's present address in it.
pub(super) struct StorageNetwork {
    pub(super) subnet: Subnet,
    pub(super) locate: Box<dyn Fn() -> Option<SocketAddr> + Send + Sync>,
}

#[derive(Default)]
struct ProberState {
    slowness: DiskVerdict,
    refused_at: Option<Instant>,
    reverted_at: Option<Instant>,
    read_errors: ReadErrors,
    peers: Vec<PoolId>,
    space: SpaceMonitor,
}

impl Prober {
    /// Until this is called, no probes are sent.
    pub(crate) fn attach(&self, pool: &Arc<Pool>) {
        _ = self.pool.set(Arc::downgrade(pool));
    }

    fn state(&self) -> MutexGuard<'_, ProberState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pool(&self) -> Option<Arc<Pool>> {
        self.pool.get()?.upgrade()
    }

    pub(super) fn set_peers(&self, peers: Vec<PoolId>) {
        self.state().peers = peers;
    }

    pub(crate) fn slowness(&self) -> Slowness {
        self.state().slowness.get(Instant::now())
    }

    /// See [`DiskVerdict::observe`].
    pub(crate) fn observe(&self, comparisons: &[Slowness]) {
        self.state().slowness.observe(comparisons, Instant::now());
    }

    pub(crate) fn space(&self) -> Space {
        self.state().space.space()
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.clock
    }

    /// See [`SpaceMonitor::is_overdue`].
    pub(crate) fn is_space_overdue(&self) -> bool {
        self.state().space.is_overdue(Instant::now())
    }

    pub(crate) fn observe_space(&self, sample: Sample) {
        self.state().space.update(sample, Instant::now());
    }

    /// A write did not fit in this pool.
    pub(crate) fn note_no_space(&self) {
        self.state().space.note_refusal(Instant::now());
    }

    pub(crate) fn note_read_error(&self) {
        self.state().read_errors.record(Instant::now());
    }

    pub(crate) fn note_reversion(&self) {
        self.state().reverted_at = Some(Instant::now());
    }

    pub(crate) fn was_reverted(&self) -> bool {
        self.state().reverted_at.is_some_and(|at| at.elapsed() < REVERSION_LIFETIME)
    }

    pub(crate) fn condition(&self) -> Condition {
        let peak = self.pool().map(|pool| pool.peak_latency()).unwrap_or_default();
        let fails_reads = self.state().read_errors.is_failing(Instant::now());
        Condition { was_reverted: self.was_reverted(), fails_reads, peak_write: peak.write, peak_read: peak.read }
    }

    /// Whether a peer has recently refused this pool as a duplicate.
    pub(crate) fn is_duplicate(&self) -> bool {
        self.state().refused_at.is_some_and(|at| at.elapsed() < DUPLICATE_LIFETIME)
    }

    /// The message for `peer`.
    pub(crate) fn compose(&self, peer: PoolId) -> Option<Probe> {
        let pool = self.pool()?;
        let (fields, latency) = (|stamp: Stamp| (stamp.opening, stamp.batch), pool.latency());
        Some(Probe {
            pool: *pool.id().as_bytes(),
            stamp: fields(pool.stamp()),
            seen: pool.stamp_of(peer).map(fields),
            write_latency: latency.write,
            read_latency: latency.read,
            slowness: self.slowness().into(),
            is_duplicate: false,
            space: self.space(),
            condition: self.condition(),
            clock: Some(local_millis()),
            storage_address: self.storage.get().and_then(|storage| (storage.locate)()),
        })
    }

    /// The message for a pool that may not be `peer`. It omits that peer's stamp, from which another pool
    /// would conclude that its own disks were reverted.
    pub(super) fn compose_for_stranger(&self, peer: PoolId) -> Option<Probe> {
        Some(Probe { seen: None, ..self.compose(peer)? })
    }

    /// Checks what a peer has seen of this pool. Any loss is on record when this returns.
    pub(crate) async fn check(&self, probe: &Probe) -> Result<(), PoolError> {
        #[cfg(feature = "sim")]
        if crate::model::planted::Bug::UnnoticedReversion.is_planted() {
            return Ok(());
        }
        let (Some(pool), Some((opening, batch))) = (self.pool(), probe.seen) else { return Ok(()) };
        if pool.check_stamp(Stamp::new(opening, batch)).await? {
            self.note_reversion();
            tracing::error!(
                seen_by = %probe.pool(),
                "this pool has lost writes that it had acknowledged: its disks were reverted or copied; its replicas will be repaired"
            );
        }
        Ok(())
    }

    /// Records a response. Only a response may replace a peer's stamp, because only then has the
    /// peer checked the previous stamp.
    pub(super) fn note_response(&self, response: &Probe) {
        let was_duplicate = self.is_duplicate();
        let state = &mut *self.state();
        if response.is_duplicate {
            state.refused_at = Some(Instant::now());
            if !was_duplicate {
                tracing::error!("another running pool has this pool's id; stop the copy, and wipe its disks");
            }
        } else if let Some(pool) = self.pool() {
            pool.note_stamp(response.pool(), response.stamp(), &state.peers);
        }
    }
}

/// What the probes of one link have shown.
#[derive(Debug, Default)]
pub(crate) struct PeerHealth {
    last: Option<(Probe, Instant)>,
    round_trips: VecDeque<Duration>,
    /// The last probe failed.
    is_silent: bool,
    link: Lingering,
}

impl PeerHealth {
    pub(super) fn responded(&mut self, response: Probe, sent: Instant) {
        (self.last, self.is_silent) = (Some((response, Instant::now())), false);
        self.round_trips.push_back(sent.elapsed());
        self.round_trips.drain(..self.round_trips.len().saturating_sub(ROUND_TRIPS));
    }

    pub(super) fn failed(&mut self) {
        self.is_silent = true;
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.is_silent
    }

    pub(crate) fn has_responded_within(&self, time: Duration) -> bool {
        self.last.is_some_and(|(_, at)| !self.is_silent && at.elapsed() < time)
    }

    /// The last response, unless it is out of date.
    pub(crate) fn report(&self) -> Option<Probe> {
        self.last.filter(|_| self.has_responded_within(TIMEOUT)).map(|(probe, _)| probe)
    }

    /// From the last response of any age, because it is needed most when the primary network is down.
    pub(super) fn storage_address(&self) -> Option<SocketAddr> {
        self.last?.0.storage_address
    }

    /// The shortest recent round trip, so that one late response does not count.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.round_trips
            .iter()
            .min()
            .copied()
            .filter(|_| self.round_trips.len() == ROUND_TRIPS && self.report().is_some())
    }

    pub(crate) fn observe_link(&mut self, is_slow: bool) {
        self.link.observe(if is_slow { Slowness::Link } else { Slowness::None }, Instant::now());
    }

    pub(crate) fn is_link_slow(&self) -> bool {
        self.link.get(Instant::now()) != Slowness::None
    }

    /// The peer's own verdict on its disks, or else this pool's on the link.
    pub(crate) fn slowness(&self) -> Slowness {
        let disks = self.report().map(|report| report.slowness()).filter(|slowness| *slowness != Slowness::None);
        disks.unwrap_or(self.link.get(Instant::now()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_storage_address_and_padding_only_extend_the_probe_of_an_older_pool() {
        let plain = Probe { clock: Some(7), ..Probe::decode(&[0; 64]).unwrap() };
        let old = postcard::to_stdvec(&(plain, plain.space.to_byte(), plain.condition, plain.clock)).unwrap();
        assert_eq!(plain.encode(), old);
        for address in [None, Some("10.0.0.1:12000"), Some("[fd00::1]:12002")] {
            let probe = Probe { storage_address: address.map(|text| text.parse().unwrap()), ..plain };
            for bytes in [probe.encode(), probe.encode_padded()] {
                let (.., clock): (Probe, u8, Condition, Option<i64>) = postcard::from_bytes(&bytes).unwrap();
                assert_eq!(clock, Some(7));
                assert_eq!(Probe::decode(&bytes).unwrap().storage_address, probe.storage_address);
            }
            let whole = probe.encode();
            for length in old.len()..whole.len() {
                assert_eq!(Probe::decode(&whole[..length]).unwrap().storage_address, None);
            }
        }
    }
}
