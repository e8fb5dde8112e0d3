//! Which of several targets serves a volume.
//!
//! ```text
//!      +--> stands by --nobody serves it for OWNER_GRACE--> serves --another has taken it over--+
//!      +----------------------------------------------------------------------------------------+
//! ```
//! The group's leader says who serves ([`crate::volume::owner`]); the volume's log says who may. So a wrong decision here costs
//! initiators a reconnect, and nobody any data: when two step in at the same time, one of them gives way and stands by again. Nothing but the pools is asked: it works while the Kubernetes API is down.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::{Epoch, VolumeId};
use ballast_client::{RaftVolume, VolumeState};
use ballast_rpc::Endpoint;
use tokio::time::Instant;

use super::owner::{Inquiry, Owner};

/// How often the leader is asked.
const INTERVAL: Duration = Duration::from_millis(500);

/// An owner that was not there for this long is gone. One that lost its leader finds the next one sooner: the group needs time
/// to elect, not the owner to connect.
const OWNER_GRACE: Duration = Duration::from_secs(2);

/// How often a target that serves asks whether it still does: without any I/O it would notice neither a newer owner nor a new
/// leader. Well below the grace, so that it is back before it is missed.
const REVIEW: Duration = Duration::from_millis(500);

/// A target that reaches no replica for this long gives the volume up: the other one may.
const CUT_OFF: Duration = Duration::from_secs(10);

/// The operations on the process's volume table that a change of role needs.
pub(super) trait Failover {
    /// The endpoints of the volume's replicas; `None` if the volume has been removed.
    fn endpoints(&self, id: VolumeId) -> Option<Vec<Endpoint>>;

    /// Redirects logins to `portal`. With `None`, logins fail with a retryable status.
    fn point_to(&self, id: VolumeId, portal: Option<SocketAddr>);

    /// Takes the volume over and serves it. `known_epoch` is the newest epoch that the leader reported.
    fn step_in(&self, id: VolumeId, known_epoch: Epoch) -> Option<Arc<RaftVolume>>;

    /// Stops serving the volume and ends its sessions.
    fn step_back(&self, id: VolumeId);
}

/// Since when nobody serves the volume.
#[derive(Debug, Default)]
struct Vacancy {
    since: Option<Instant>,
}

impl Vacancy {
    /// Takes note of what was heard; true when somebody should step in.
    fn heard(&mut self, now: Instant, owner: Option<&Owner>) -> bool {
        match owner {
            Some(owner) if owner.epoch == Epoch(0) => true,
            Some(owner) if !owner.present => now.duration_since(*self.since.get_or_insert(now)) >= OWNER_GRACE,
            // After a time without leader the owner has to find the new one first, as we had.
            Some(_) | None => {
                self.since = None;
                false
            }
        }
    }
}

/// Serves the volume whenever nobody else does, until it is not among ours any more.
pub(super) async fn keep_role(volumes: Arc<impl Failover>, id: VolumeId) {
    let mut inquiry = Inquiry::new(id);
    loop {
        let vacancy = wait_for_vacancy(&mut inquiry, || volumes.endpoints(id), |portal| volumes.point_to(id, portal));
        let Some(epoch) = vacancy.await else { return };
        let Some(device) = volumes.step_in(id, epoch) else { return };
        tokio::select! {
            () = device.fenced() => {}
            () = taken_over(&*volumes, id, &device, &mut inquiry) => {}
        }
        volumes.step_back(id);
    }
}

/// Returns the newest epoch when no target serves the volume.
#[cfg(feature = "sim")]
pub async fn stand_by(id: VolumeId, replicas: Vec<Endpoint>) -> Option<Epoch> {
    wait_for_vacancy(&mut Inquiry::new(id), || Some(replicas.clone()), |_| {}).await
}

/// Stands by; returns the newest epoch when somebody should step in.
async fn wait_for_vacancy(
    inquiry: &mut Inquiry,
    replicas: impl Fn() -> Option<Vec<Endpoint>>,
    point_to: impl Fn(Option<SocketAddr>),
) -> Option<Epoch> {
    let mut vacancy = Vacancy::default();
    let mut pause = tokio::time::interval(INTERVAL);
    loop {
        pause.tick().await;
        let owner = inquiry.ask(&replicas()?).await;
        if vacancy.heard(Instant::now(), owner.as_ref()) {
            return owner.map(|owner| owner.epoch);
        }
        point_to(owner.filter(|owner| owner.present).and_then(|owner| owner.portal));
    }
}

/// Returns when the volume has a newer owner, or when it can be served by others only.
async fn taken_over(volumes: &impl Failover, id: VolumeId, device: &RaftVolume, inquiry: &mut Inquiry) {
    let mut reached = Instant::now();
    loop {
        tokio::time::sleep(REVIEW).await;
        let Some(replicas) = volumes.endpoints(id) else { return };
        let owner = inquiry.ask(&replicas).await;
        let stats = device.stats();
        if inquiry.reached_any() || stats.state == VolumeState::Online {
            reached = Instant::now();
        }
        match owner {
            // While it looks for the leader, the newest epoch may be the one that it is being given.
            Some(owner) if stats.state == VolumeState::Online && owner.epoch > stats.epoch => return,
            Some(owner) if stats.state == VolumeState::Online && !owner.present => device.look_again(),
            None if reached.elapsed() > CUT_OFF => return,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_may_be_away_for_a_moment() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let owner = |epoch, present| Some(Owner { epoch: Epoch(epoch), present, portal: None });
        let (absent, present) = (owner(3, false), owner(3, true));
        let mut vacancy = Vacancy::default();
        assert!(!vacancy.heard(at(0), absent.as_ref()));
        assert!(!vacancy.heard(at(1900), absent.as_ref()));
        // It was only looking for the new leader.
        assert!(!vacancy.heard(at(1950), present.as_ref()));
        assert!(!vacancy.heard(at(2100), absent.as_ref()));
        assert!(!vacancy.heard(at(3000), None));
        assert!(!vacancy.heard(at(4200), absent.as_ref()), "time without a leader does not count");
        assert!(vacancy.heard(at(6200), absent.as_ref()));
        assert!(Vacancy::default().heard(start, owner(0, false).as_ref()), "nobody has ever served it");
    }
}
