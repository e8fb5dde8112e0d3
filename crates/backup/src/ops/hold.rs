//! Keeps backups and their journals from expiring between two reads.

use crate::error::Result;
use crate::repository::Repository;
use crate::store::lock::Lease;

/// The locks on some volumes' backups. If it is dropped instead of released, they last until they expire.
#[derive(Default)]
pub struct Hold(Vec<Lease>);

impl Repository {
    /// Adds a volume to `hold`. With read-only keys it does nothing.
    #[doc(hidden)]
    pub async fn hold(&self, hold: &mut Hold, volume_id: &str) -> Result<()> {
        hold.0.extend(self.lock_for_reading(self.codec.volume(volume_id), &|_| {}).await?);
        Ok(())
    }
}

impl Hold {
    /// Whether it has no lock.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Lets the backups expire again.
    pub async fn release(&mut self) {
        for lease in self.0.drain(..) {
            lease.release().await;
        }
    }
}
