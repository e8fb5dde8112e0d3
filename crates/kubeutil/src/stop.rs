//! A signal for graceful shutdown.

use tokio::sync::watch;

/// The sending half. Dropping it also requests a stop. A request cannot be withdrawn.
#[derive(Debug)]
pub struct Stopper(watch::Sender<bool>);

/// The receiving half. All clones observe the same signal.
#[derive(Clone, Debug)]
pub struct Stop(watch::Receiver<bool>);

impl Stop {
    /// Creates both halves of a signal.
    pub fn pair() -> (Stopper, Self) {
        let (sender, receiver) = watch::channel(false);
        (Stopper(sender), Self(receiver))
    }

    /// Waits until a stop is requested.
    pub async fn requested(mut self) {
        // An error means that the `Stopper` was dropped.
        let _ = self.0.wait_for(|stop| *stop).await;
    }

    /// Whether a stop has been requested.
    pub fn is_requested(&self) -> bool {
        *self.0.borrow() || self.0.has_changed().is_err()
    }
}

impl Stopper {
    /// Requests a stop.
    pub fn stop(&self) {
        self.0.send_replace(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stopping_or_dropping_the_stopper_requests_a_stop() {
        let (stopper, stop) = Stop::pair();
        let late = stop.clone();
        assert!(!stop.is_requested());
        stopper.stop();
        stop.requested().await;
        assert!(late.is_requested());
        let (stopper, stop) = Stop::pair();
        drop(stopper);
        assert!(stop.is_requested());
        stop.requested().await;
    }
}
