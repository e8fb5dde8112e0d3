//! Tracks the target that serves a volume: the one that holds the newest epoch and has a stream to
//! this leader.
//!
//! This is only a hint for standby targets (`volume/serve/standby` in `ballast-target`); the log alone
//! decides which target may write. A new leader reports no owner until the owner reconnects, and
//! callers must allow for that delay.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ballast_api::Epoch;
use ballast_api::replica::OwnerReply;

use super::succession::Notices;

/// The owner's stream, if there is one.
#[derive(Clone, Debug, Default)]
pub struct OwnerSlot(Arc<Slot>);

#[derive(Debug, Default)]
struct Slot {
    owner: Mutex<Option<Owner>>,
    notices: Mutex<Notices>,
}

#[derive(Debug)]
struct Owner {
    epoch: Epoch,
    portal: String,
}

/// A stream that owns, or owned, the volume. Dropped with the stream.
#[derive(Debug)]
pub struct OwnerStream {
    slot: OwnerSlot,
    epoch: Epoch,
}

impl OwnerSlot {
    fn lock(&self) -> MutexGuard<'_, Option<Owner>> {
        self.0.owner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn notices(&self) -> MutexGuard<'_, Notices> {
        self.0.notices.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A target opened the volume with this epoch; initiators reach it at `portal`.
    pub fn opened(&self, epoch: Epoch, portal: String) -> OwnerStream {
        let mut slot = self.lock();
        if slot.as_ref().is_none_or(|owner| owner.epoch < epoch) {
            *slot = Some(Owner { epoch, portal });
        }
        drop(slot);
        OwnerStream { slot: self.clone(), epoch }
    }

    /// Reports the target that holds the epoch `newest`, if it has a stream to this leader.
    pub fn report(&self, newest: Epoch) -> OwnerReply {
        let slot = self.lock();
        let owner = slot.as_ref().filter(|owner| owner.epoch == newest);
        let portal = owner.map(|owner| owner.portal.clone()).unwrap_or_default();
        OwnerReply { failure: None, epoch: newest.0, present: owner.is_some(), portal }
    }
}

impl Drop for OwnerStream {
    fn drop(&mut self) {
        // The owner may have a newer stream by now.
        self.slot.lock().take_if(|owner| owner.epoch == self.epoch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_epoch_with_a_stream_is_present() {
        let slot = OwnerSlot::default();
        let present = |epoch| slot.report(Epoch(epoch)).present;
        assert!(!present(0));
        let first = slot.opened(Epoch(1), String::from("a:3260"));
        assert_eq!(slot.report(Epoch(1)).portal, "a:3260");
        // Another target took over through a different leader, and this member has applied the
        // entry.
        assert!(!present(2));
        let second = slot.opened(Epoch(2), String::new());
        // The old stream ends late.
        drop(first);
        assert!(present(2));
        drop(second);
        assert!(!present(2));
    }
}
