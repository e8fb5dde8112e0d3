//! Decides which network a link uses. No I/O.
//!
//! A **lane** is a link's connections to one address. A link has one lane at a time. A change of lane ends all
//! connections of the old one, so no append waits on a dead network, and no rebuild stays on the slower one.

use std::net::SocketAddr;
use std::sync::Arc;

use ballast_rpc::{Endpoint, Tether};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::model::slowness::MoveBackoff;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Network {
    /// That of the address from the control plane.
    Primary,
    /// That of the address in the peer's probes.
    Storage,
}

/// `C` is a stream of Raft messages. Each connection is opened on first use.
pub(super) struct Lane<C> {
    pub(super) network: Network,
    pub(super) endpoint: Endpoint,
    pub(super) tether: Tether,
    pub(super) appends: Mutex<Option<Arc<C>>>,
    pub(super) control: Mutex<Option<Arc<C>>>,
    pub(super) bulk: Mutex<Option<Channel>>,
    pub(super) calls: Mutex<Option<Channel>>,
}

impl<C> Lane<C> {
    fn new(network: Network, endpoint: Endpoint) -> Arc<Self> {
        Arc::new(Self {
            network,
            endpoint,
            tether: Tether::default(),
            appends: Mutex::default(),
            control: Mutex::default(),
            bulk: Mutex::default(),
            calls: Mutex::default(),
        })
    }

    /// The first failure ends a lane on the storage network. One on the primary network is retried.
    pub(super) fn note_failure(&self) {
        if self.network == Network::Storage {
            self.tether.cut();
        }
    }
}

/// A link's lane, and the history that decides the next.
pub(super) struct Lanes<C> {
    primary: Endpoint,
    current: Arc<Lane<C>>,
    backoff: MoveBackoff,
    has_fallen_back: bool,
}

impl<C> Lanes<C> {
    pub(super) fn new(primary: Endpoint) -> Self {
        let current = Lane::new(Network::Primary, primary.clone());
        Self { primary, current, backoff: MoveBackoff::default(), has_fallen_back: false }
    }

    /// Falls back first, if the lane has ended.
    pub(super) fn current(&mut self) -> Arc<Lane<C>> {
        if self.current.tether.is_cut() {
            tracing::warn!(from = %self.current.endpoint, to = %self.primary, "falling back from the storage network");
            self.current = Lane::new(Network::Primary, self.primary.clone());
            self.has_fallen_back = true;
        }
        self.current.clone()
    }

    /// Whether the last use or test of the storage network failed.
    pub(super) fn has_fallen_back(&self) -> bool {
        self.has_fallen_back
    }

    /// Each failure of the storage network pauses I/O, so returns to it are spaced out. There is nothing to
    /// lose if the peer `is_silent` on the primary network.
    pub(super) fn is_test_due(&mut self, is_silent: bool, now: Instant) -> bool {
        self.current().network == Network::Primary && (is_silent || self.backoff.allows(now.into()))
    }

    pub(super) fn note_failed_test(&mut self) {
        self.has_fallen_back = true;
    }

    pub(super) fn move_to_storage(&mut self, address: SocketAddr, now: Instant) {
        tracing::info!(from = %self.primary, to = %address, "moving to the storage network");
        self.current.tether.cut();
        self.current = Lane::new(Network::Storage, Endpoint::Tcp(address.to_string()));
        self.backoff.record(now.into());
        self.has_fallen_back = false;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn link() -> (Lanes<()>, SocketAddr) {
        (Lanes::new("service:1".parse().unwrap()), "[fd00::1]:2".parse().unwrap())
    }

    #[test]
    fn a_failure_ends_only_the_storage_lane_that_had_it() {
        let (mut lanes, address) = link();
        let primary = lanes.current();
        primary.note_failure();
        assert!(!primary.tether.is_cut());
        lanes.move_to_storage(address, Instant::now());
        assert!(primary.tether.is_cut());
        let storage = lanes.current();
        assert_eq!(storage.endpoint.to_string(), "[fd00::1]:2");
        storage.note_failure();
        assert_eq!(lanes.current().endpoint, primary.endpoint);
        assert!(lanes.has_fallen_back());
        lanes.move_to_storage(address, Instant::now());
        storage.note_failure();
        assert_eq!(lanes.current().network, Network::Storage);
        assert!(!lanes.has_fallen_back());
    }

    #[test]
    fn a_flapping_storage_network_is_tried_less_often_unless_the_primary_is_down() {
        let (mut lanes, address) = link();
        let mut now = Instant::now();
        for pause in [10, 20, 40] {
            assert!(lanes.is_test_due(false, now));
            lanes.move_to_storage(address, now);
            assert!(!lanes.is_test_due(true, now));
            lanes.current().note_failure();
            assert!(lanes.is_test_due(true, now));
            assert!(!lanes.is_test_due(false, now + Duration::from_secs(pause - 1)));
            now += Duration::from_secs(pause);
        }
    }
}
