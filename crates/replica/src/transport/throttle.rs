//! Rate limits for rebuilds.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use ballast_api::ReplicaId;
use ballast_api::pacing::BytePacer;
use tokio::time::Instant;

/// A replica that needs another rebuild this soon was outrun by writes during the last one.
const REPEAT_WITHIN: Duration = Duration::from_secs(60);

/// Paces all rebuilds that one pool sends.
#[derive(Debug, Default)]
pub(crate) struct Throttle(Mutex<BytePacer>);

impl Throttle {
    /// Waits for the turn to send `bytes` at `rate` bytes per second; 0 is no limit.
    pub(crate) async fn wait(&self, bytes: usize, rate: u64) {
        if rate == 0 {
            return;
        }
        let now = Instant::now();
        let turn = {
            let mut pacer = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let turn = now + pacer.delay(now.into());
            pacer.charge(now.into(), bytes as u64, rate);
            turn
        };
        if turn > now {
            tokio::time::sleep_until(turn).await;
        }
    }
}

/// Doubles the rate for each rebuild that directly follows another, so that a limit below the write
/// rate cannot keep a replica behind for ever.
#[derive(Debug, Default)]
pub(crate) struct Escalation(Mutex<BTreeMap<ReplicaId, (Instant, u64)>>);

impl Escalation {
    pub(crate) fn rate(&self, replica: ReplicaId, configured: u64) -> u64 {
        let mut ended = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        ended.retain(|_, (at, _)| at.elapsed() < REPEAT_WITHIN);
        ended.get(&replica).map_or(configured, |(_, rate)| rate.saturating_mul(2))
    }

    /// Whether another rebuild of this replica would directly follow the last one.
    pub(crate) fn is_repeat(&self, replica: ReplicaId) -> bool {
        let ended = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        ended.get(&replica).is_some_and(|(at, _)| at.elapsed() < REPEAT_WITHIN)
    }

    pub(crate) fn ended(&self, replica: ReplicaId, rate: u64) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(replica, (Instant::now(), rate));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn senders_share_the_rate() {
        let (throttle, start) = (Throttle::default(), Instant::now());
        tokio::join!(throttle.wait(300, 100), throttle.wait(200, 100), throttle.wait(9000, 0), throttle.wait(1, 100));
        assert_eq!(start.elapsed().as_secs(), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_repeated_rebuild_gets_a_higher_rate() {
        let escalation = Escalation::default();
        escalation.ended(ReplicaId(1), 10);
        assert_eq!([1, 2].map(|id| escalation.rate(ReplicaId(id), 10)), [20, 10]);
        tokio::time::sleep(REPEAT_WITHIN).await;
        assert_eq!(escalation.rate(ReplicaId(1), 10), 10);
    }
}
