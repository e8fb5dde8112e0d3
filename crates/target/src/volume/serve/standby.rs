//! Failover between the targets of a volume.
//!
//! ```text
//! +--> standby --no owner for OWNER_GRACE--> active --another target took over--+
//! +-----------------------------------------------------------------------------+
//! ```
//! The leader reports the current [`Owner`], but only the volume's log grants ownership. A wrong
//! decision here therefore costs initiators a reconnect, and never loses data. If two targets take
//! over concurrently, one yields and returns to standby. Failover contacts only the pools, so it
//! works while the Kubernetes API is down. A standby also takes over from an owner that is [leaving](handover).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::replica::WatchReply;
use ballast_api::{Epoch, VolumeId};
use ballast_client::{RaftVolume, VolumeState};
use ballast_rpc::Endpoint;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::handover::{self, Schedule};
use super::owner::{Owner, OwnerLookup};

/// How often a standby queries the leader.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// An owner that is absent for this long has failed. A live owner reconnects sooner after a change
/// of leader, because the election does not count towards this time.
const OWNER_GRACE: Duration = Duration::from_secs(2);

/// How often the active target verifies its ownership. Without I/O, it would detect neither a newer
/// owner nor a new leader. Well below [`OWNER_GRACE`], so that it reconnects before a standby takes
/// over.
const OWNERSHIP_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A target that reaches no replica for this long releases the volume, because the other target may
/// still reach them.
const ISOLATION_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a standby leaves a volume to an owner whose leader it cannot reach.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a replacement waits for a live owner to leave. One that has lost its kubelet never does.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(15);

/// The operations on the process's volume table that a change of role needs.
pub(super) trait Failover {
    /// The endpoints of the volume's replicas; `None` if the volume has been removed.
    fn endpoints(&self, id: VolumeId) -> Option<Vec<Endpoint>>;

    /// Redirects logins to `portal`. With `None`, logins fail with a retryable status.
    fn redirect(&self, id: VolumeId, portal: Option<SocketAddr>);

    /// Accepts NVMe controllers on the terms that the leader reports. Returns the hosts that have a working one.
    fn prepare(&self, id: VolumeId, report: &WatchReply) -> BTreeSet<String>;

    /// Tells the hosts that a device has grown.
    fn announce_growth(&self);

    /// Whether the process is shutting down, and must take nothing over.
    fn is_leaving(&self) -> bool;

    /// Takes the volume over and serves it. `known_epoch` is the newest epoch that the leader reported.
    fn promote(&self, id: VolumeId, known_epoch: Epoch) -> Option<Arc<RaftVolume>>;

    /// Ends the volume's sessions and controllers, and refuses new ones. Its status stays as it is.
    fn disconnect(&self, id: VolumeId);

    /// Stops serving the volume and ends its sessions.
    fn demote(&self, id: VolumeId);
}

/// Tracks how long the volume has had no connected owner.
#[derive(Debug, Default)]
struct Vacancy {
    since: Option<Instant>,
}

impl Vacancy {
    /// Records the result of a lookup. Returns whether a standby should take over.
    fn observe(&mut self, now: Instant, owner: Option<&Owner>) -> bool {
        match owner {
            Some(owner) if owner.epoch == Epoch(0) => true,
            Some(owner) if !owner.present => now.duration_since(*self.since.get_or_insert(now)) >= OWNER_GRACE,
            // After an election the owner needs time to find the new leader, so the grace period
            // restarts.
            Some(_) | None => {
                self.since = None;
                false
            }
        }
    }
}

/// Detects that the leader's node has lost only its pod network. Over a storage network it keeps its quorum, and an
/// owner beside it stays connected, out of the initiators' reach.
#[derive(Debug, Default)]
struct Partition {
    /// With the number of status polls at that time.
    since: Option<(Instant, u64)>,
}

impl Partition {
    /// `is_relayed`: only a follower reached the leader. Returns whether a standby should take over. A poll
    /// shows that it is not the standby that is cut off.
    fn observe(&mut self, now: Instant, is_relayed: bool, polls: u64) -> bool {
        if !is_relayed {
            self.since = None;
            return false;
        }
        let (since, polls_before) = *self.since.get_or_insert((now, polls));
        now - since >= PARTITION_TIMEOUT && polls > polls_before
    }
}

/// Alternates between the standby and active roles until the volume is removed.
pub(super) async fn run(volumes: Arc<impl Failover>, id: VolumeId, demand: Arc<Demand>) {
    let mut lookup = OwnerLookup::new(id);
    loop {
        let Some(epoch) = wait_for_turn(&*volumes, id, &mut lookup, &demand).await else { return };
        let Some(device) = volumes.promote(id, epoch) else { return };
        tokio::select! {
            () = device.fenced() => {}
            () = wait_for_ownership_loss(&*volumes, id, &device, &mut lookup) => {}
        }
        volumes.demote(id);
    }
}

/// Signs that the control plane is routed to this process.
#[derive(Default)]
pub(super) struct Demand {
    /// It has made a call that only the owner can serve.
    pub(super) call: Notify,
    /// How often it has asked for the status.
    pub(super) polls: watch::Sender<u64>,
}

/// Replaces a volume's only target. Once superseded, it takes a vacant volume back only on demand, because
/// it may be a leftover on a node that Kubernetes has given up.
pub(super) async fn replace(volumes: Arc<impl Failover>, id: VolumeId, demand: Arc<Demand>) {
    let mut lookup = OwnerLookup::new(id);
    let mut schedule = Schedule::new(Instant::now());
    let wait = async {
        while let Some(replicas) = volumes.endpoints(id)
            && lookup.find(&replicas).await.is_some_and(|owner| owner.present)
            && !is_offered(&*volumes, id, &lookup, &mut schedule).await
        {
            tokio::time::sleep(handover::POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        _ = tokio::time::timeout(REPLACEMENT_TIMEOUT, wait) => {}
        () = demand.call.notified() => {}
    }
    drop(lookup);
    while let Some(device) = volumes.promote(id, Epoch(0)) {
        device.fenced().await;
        volumes.disconnect(id);
        loop {
            _ = demand.polls.subscribe().changed().await;
            if stays_vacant(&*volumes, id).await {
                break;
            }
        }
        volumes.demote(id);
    }
}

/// Whether the volume has no owner for the whole grace period.
async fn stays_vacant(volumes: &impl Failover, id: VolumeId) -> bool {
    let (mut lookup, mut vacancy) = (OwnerLookup::new(id), Vacancy::default());
    while let Some(replicas) = volumes.endpoints(id)
        && let Some(owner) = lookup.find(&replicas).await.filter(|owner| !owner.present)
    {
        if vacancy.observe(Instant::now(), Some(&owner)) {
            return true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    false
}

/// Waits until no target serves the volume, and returns the newest epoch.
#[cfg(feature = "sim")]
pub async fn stand_by(id: VolumeId, replicas: Vec<Endpoint>) -> Option<Epoch> {
    let (mut lookup, mut vacancy) = (OwnerLookup::new(id), Vacancy::default());
    let mut timer = tokio::time::interval(POLL_INTERVAL);
    loop {
        timer.tick().await;
        let owner = lookup.find(&replicas).await;
        if vacancy.observe(Instant::now(), owner.as_ref()) {
            return owner.map(|owner| owner.epoch);
        }
    }
}

/// Redirects initiators to the owner until a takeover is due, then returns the newest epoch.
/// Returns `None` if the volume has been removed.
async fn wait_for_turn(
    volumes: &impl Failover,
    id: VolumeId,
    lookup: &mut OwnerLookup,
    demand: &Demand,
) -> Option<Epoch> {
    let mut partition = Partition::default();
    let (mut vacancy, mut schedule) = (Vacancy::default(), Schedule::new(Instant::now()));
    let mut timer = tokio::time::interval(POLL_INTERVAL);
    loop {
        timer.tick().await;
        let owner = lookup.find(&volumes.endpoints(id)?).await;
        let polls = *demand.polls.borrow();
        if vacancy.observe(Instant::now(), owner.as_ref())
            || partition.observe(Instant::now(), owner.is_some() && !lookup.reached_leader(), polls)
            || is_offered(volumes, id, lookup, &mut schedule).await
        {
            return owner.map(|owner| owner.epoch);
        }
        volumes.redirect(id, owner.filter(|owner| owner.present).and_then(|owner| owner.portal));
    }
}

/// Prepares for a takeover. Returns whether the owner is leaving, and its hosts are ready to follow.
async fn is_offered(volumes: &impl Failover, id: VolumeId, lookup: &OwnerLookup, schedule: &mut Schedule) -> bool {
    if volumes.is_leaving() {
        return false;
    }
    let Some(report) = lookup.watch().await else {
        if schedule.is_stale(Instant::now()) {
            volumes.disconnect(id);
        }
        return false;
    };
    schedule.is_due(Instant::now(), report.is_leaving.then_some(&report.hosts[..]), &volumes.prepare(id, &report))
}

/// Returns when the volume has a newer owner or has been removed, or when this target is isolated.
async fn wait_for_ownership_loss(volumes: &impl Failover, id: VolumeId, device: &RaftVolume, lookup: &mut OwnerLookup) {
    let mut last_contact = Instant::now();
    loop {
        tokio::time::sleep(OWNERSHIP_CHECK_INTERVAL).await;
        let Some(replicas) = volumes.endpoints(id) else { return };
        let owner = lookup.find(&replicas).await;
        let stats = device.stats();
        if lookup.reached_any() || stats.state == VolumeState::Online {
            last_contact = Instant::now();
        }
        match owner {
            // During a reconnect, the newest epoch may be the one being granted to this target.
            Some(owner) if stats.state == VolumeState::Online && owner.epoch > stats.epoch => return,
            Some(owner) if stats.state == VolumeState::Online && !owner.present => device.look_again(),
            None if last_contact.elapsed() > ISOLATION_TIMEOUT => return,
            _ => {}
        }
        // Linux uses no NVMe path whose size differs from the latest report, which may be the standby's.
        if let Some(blocks) = lookup.blocks().await.filter(|blocks| *blocks > device.blocks()) {
            device.grow(blocks);
            volumes.announce_growth();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_standby_that_the_control_plane_reaches_takes_over_in_a_partition() {
        let (start, mut partition) = (Instant::now(), Partition::default());
        let later = start + PARTITION_TIMEOUT;
        assert!(!partition.observe(start, true, 4));
        assert!(!partition.observe(later, true, 4));
        assert!(partition.observe(later, true, 5));
        assert!(!partition.observe(later, false, 6));
        assert!(!partition.observe(later, true, 7) && !partition.observe(later, true, 8));
    }

    #[test]
    fn takeover_waits_for_an_uninterrupted_grace_period() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let owner = |epoch, present| Some(Owner { epoch: Epoch(epoch), present, portal: None });
        let (absent, present) = (owner(3, false), owner(3, true));
        let mut vacancy = Vacancy::default();
        assert!(!vacancy.observe(at(0), absent.as_ref()));
        assert!(!vacancy.observe(at(1900), absent.as_ref()));
        // The owner was only reconnecting to a new leader.
        assert!(!vacancy.observe(at(1950), present.as_ref()));
        assert!(!vacancy.observe(at(2100), absent.as_ref()));
        assert!(!vacancy.observe(at(3000), None));
        assert!(!vacancy.observe(at(4200), absent.as_ref()), "time without a leader does not count");
        assert!(vacancy.observe(at(6200), absent.as_ref()));
        assert!(
            Vacancy::default().observe(start, owner(0, false).as_ref()),
            "a volume that was never served has no grace period"
        );
    }
}
