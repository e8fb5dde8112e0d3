//! Failover between the targets of a volume.
//!
//! ```text
//! +--> standby --no owner for OWNER_GRACE--> active --another target took over--+
//! +-----------------------------------------------------------------------------+
//! ```
//! The leader reports the current [`Owner`], but only the volume's log grants ownership. A wrong
//! decision here therefore costs initiators a reconnect, and never loses data. If two targets take
//! over concurrently, one yields and returns to standby. Failover contacts only the pools, so it
//! works while the Kubernetes API is down.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::{Epoch, VolumeId};
use ballast_client::{RaftVolume, VolumeState};
use ballast_rpc::Endpoint;
use tokio::time::Instant;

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

/// The operations on the process's volume table that a change of role needs.
pub(super) trait Failover {
    /// The endpoints of the volume's replicas; `None` if the volume has been removed.
    fn endpoints(&self, id: VolumeId) -> Option<Vec<Endpoint>>;

    /// Redirects logins to `portal`. With `None`, logins fail with a retryable status.
    fn redirect(&self, id: VolumeId, portal: Option<SocketAddr>);

    /// Takes the volume over and serves it. `known_epoch` is the newest epoch that the leader reported.
    fn promote(&self, id: VolumeId, known_epoch: Epoch) -> Option<Arc<RaftVolume>>;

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

/// Alternates between the standby and active roles until the volume is removed.
pub(super) async fn run(volumes: Arc<impl Failover>, id: VolumeId) {
    let mut lookup = OwnerLookup::new(id);
    loop {
        let vacancy = wait_for_vacancy(&mut lookup, || volumes.endpoints(id), |portal| volumes.redirect(id, portal));
        let Some(epoch) = vacancy.await else { return };
        let Some(device) = volumes.promote(id, epoch) else { return };
        tokio::select! {
            () = device.fenced() => {}
            () = wait_for_ownership_loss(&*volumes, id, &device, &mut lookup) => {}
        }
        volumes.demote(id);
    }
}

/// Waits until no target serves the volume, and returns the newest epoch.
#[cfg(feature = "sim")]
pub async fn stand_by(id: VolumeId, replicas: Vec<Endpoint>) -> Option<Epoch> {
    wait_for_vacancy(&mut OwnerLookup::new(id), || Some(replicas.clone()), |_| {}).await
}

/// Redirects initiators to the owner until a takeover is due, then returns the newest epoch.
/// Returns `None` if the volume has been removed.
async fn wait_for_vacancy(
    lookup: &mut OwnerLookup,
    replicas: impl Fn() -> Option<Vec<Endpoint>>,
    redirect: impl Fn(Option<SocketAddr>),
) -> Option<Epoch> {
    let mut vacancy = Vacancy::default();
    let mut timer = tokio::time::interval(POLL_INTERVAL);
    loop {
        timer.tick().await;
        let owner = lookup.find(&replicas()?).await;
        if vacancy.observe(Instant::now(), owner.as_ref()) {
            return owner.map(|owner| owner.epoch);
        }
        redirect(owner.filter(|owner| owner.present).and_then(|owner| owner.portal));
    }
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
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
