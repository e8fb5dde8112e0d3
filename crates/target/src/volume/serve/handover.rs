//! Passes a volume from a target that is stopping to its successor.
//!
//! 1. The old target keeps serving, and tells the leader that it is leaving. It closes each NVMe host's
//!    spare controller, which reconnects to the successor.
//! 2. The successor takes a new epoch, once the hosts can reach it.
//! 3. The old target drops its sessions, and the hosts retry their commands on the successor.
//!
//! The epoch fences the old target's commands in flight, as in any failover. So either target may die at any step.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_client::{RaftVolume, VolumeState};
use ballast_rpc::Endpoint;
use tokio::time::{Instant, sleep, timeout};

use super::owner::{OwnerLookup, Successor};

/// How often both targets query the leader during a handover.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a stopping target serves on.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it does so without a sign of its standby, which needs time to find a new leader.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a successor waits for the NVMe hosts. One that has a single path never arrives.
const HOSTS_TIMEOUT: Duration = Duration::from_secs(8);
/// iSCSI initiators do not connect in advance. A Service gets this long to drop the old target,
const OLD_ROUTE_DELAY: Duration = Duration::from_secs(1);
/// and this long to add a new one.
const NEW_ROUTE_DELAY: Duration = Duration::from_secs(3);
const REPORT_LIFETIME: Duration = Duration::from_secs(5);

const _: () = assert!(HOSTS_TIMEOUT.as_secs() < LEAVE_TIMEOUT.as_secs(), "the old target must outwait its successor");

/// Decides when a successor takes over from an owner that is leaving.
pub(super) struct Schedule {
    started: Instant,
    last_report: Instant,
    leaving_since: Option<Instant>,
}

impl Schedule {
    pub(super) fn new(now: Instant) -> Self {
        Self { started: now, last_report: now, leaving_since: None }
    }

    /// Whether the size and attachments that the leader last reported are too old to show to hosts.
    pub(super) fn is_stale(&self, now: Instant) -> bool {
        now - self.last_report >= REPORT_LIFETIME
    }

    /// Takes a report of the leader. `leaving`: the owner's NVMe hosts, if it is leaving.
    /// `ready`: the hosts with a path to this target.
    pub(super) fn is_due(&mut self, now: Instant, leaving: Option<&[String]>, ready: &BTreeSet<String>) -> bool {
        self.last_report = now;
        let Some(hosts) = leaving else {
            self.leaving_since = None;
            return false;
        };
        let waited = now - *self.leaving_since.get_or_insert(now);
        if hosts.is_empty() {
            waited >= OLD_ROUTE_DELAY && now - self.started >= NEW_ROUTE_DELAY
        } else {
            waited >= HOSTS_TIMEOUT || hosts.iter().all(|host| ready.contains(host))
        }
    }
}

/// Offers a volume to a successor, and returns whether one took it.
///
/// `expects_successor`: wait for one that has yet to start. `release_hosts` closes spare controllers and returns the
/// NVMe hosts, or `None` if the volume has no sessions.
pub(super) async fn leave(
    device: &RaftVolume,
    mut lookup: OwnerLookup,
    replicas: &[Endpoint],
    expects_successor: bool,
    release_hosts: impl Fn() -> Option<BTreeSet<String>>,
) -> bool {
    let offer = async {
        let mut last_sign = Instant::now();
        while let Some(hosts) = release_hosts() {
            let owner = lookup.find(replicas).await;
            let stats = device.stats();
            match owner {
                // During a reconnect, the newest epoch may be the one being granted to this target.
                _ if stats.state != VolumeState::Online => {}
                Some(owner) if owner.epoch > stats.epoch => return true,
                _ => {}
            }
            match lookup.leave(stats.epoch, hosts.into_iter().collect()).await {
                Successor::Present => last_sign = Instant::now(),
                Successor::Unknown if expects_successor || last_sign.elapsed() < STANDBY_TIMEOUT => {}
                Successor::Unknown | Successor::Unsupported => break,
            }
            sleep(POLL_INTERVAL).await;
        }
        false
    };
    tokio::select! {
        biased;
        () = device.fenced() => true,
        taken = timeout(LEAVE_TIMEOUT, offer) => taken.unwrap_or(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_waits_for_every_nvme_host_but_not_for_ever() {
        let (now, hosts) = (Instant::now(), ["a", "b"].map(String::from));
        let (one, both) = (BTreeSet::from([hosts[0].clone()]), BTreeSet::from(hosts.clone()));
        let mut schedule = Schedule::new(now);
        assert!(!schedule.is_due(now, None, &both), "the owner is not leaving");
        assert!(!schedule.is_due(now, Some(&hosts), &one));
        assert!(schedule.is_due(now, Some(&hosts), &both));
        assert!(schedule.is_due(now + HOSTS_TIMEOUT, Some(&hosts), &one));
    }

    #[test]
    fn a_successor_for_iscsi_waits_for_the_routes() {
        let (now, none) = (Instant::now(), BTreeSet::new());
        let mut schedule = Schedule::new(now);
        let mut is_due = |seconds, leaving| schedule.is_due(now + Duration::from_secs(seconds), leaving, &none);
        assert_eq!([0, 2, 3].map(|at| is_due(at, Some(&[]))), [false, false, true]);
        assert!(!is_due(4, None));
        assert_eq!([60, 61].map(|at| is_due(at, Some(&[]))), [false, true]);
    }
}
