//! What a volume's targets tell each other through the leader. It is kept in memory only, so they repeat it.

use std::time::Duration;

use ballast_api::Epoch;
use tokio::time::Instant;

/// How long a notice holds. Twice a standby's polling interval.
const LIFETIME: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Notices {
    watched: Option<Instant>,
    leaving: Option<(Instant, Epoch, Vec<String>)>,
}

impl Notices {
    /// Records a successor. Returns the owner's hosts if it is leaving.
    pub(crate) fn watch(&mut self, now: Instant, newest: Epoch) -> Option<Vec<String>> {
        self.watched = Some(now);
        self.leaving.take_if(|(at, epoch, _)| *epoch != newest || now >= *at + LIFETIME);
        self.leaving.as_ref().map(|(.., hosts)| hosts.clone())
    }

    /// Records that the owner of `epoch` is leaving. Returns whether it has a successor.
    pub(crate) fn leave(&mut self, now: Instant, epoch: Epoch, hosts: Vec<String>) -> bool {
        self.leaving = Some((now, epoch, hosts));
        self.watched.is_some_and(|at| now < at + LIFETIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notice_ends_with_its_lifetime_or_its_epoch() {
        let (mut notices, now) = (Notices::default(), Instant::now());
        assert!(!notices.leave(now, Epoch(1), vec!["host".into()]));
        assert_eq!(notices.watch(now, Epoch(1)).unwrap(), ["host"]);
        assert_eq!(notices.watch(now, Epoch(2)), None, "the successor is not leaving");
        assert!(notices.leave(now, Epoch(2), Vec::new()));
        assert_eq!(notices.watch(now + LIFETIME, Epoch(2)), None);
        assert!(!notices.leave(now + 2 * LIFETIME, Epoch(2), Vec::new()));
    }
}
