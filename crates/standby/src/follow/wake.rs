//! Wakes an idle follower. Only the follower may write the saved state, so the request is a snapshot.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::error::Result;
use crate::state::WAKES;
use crate::status::read;
use crate::volume::{Volume, select, snapshots};

const TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(100);

/// Makes an idle follower look at the repository, and waits up to 15 s until it has applied all that it found, or has
/// failed. Returns `false` after that time. Call it before a promotion, if the follower runs.
pub async fn catch_up(volumes: &[Volume]) -> Result<bool> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let (views, states) = read(volumes).await?;
        if !states[0].is_idle || Instant::now() >= deadline {
            clear(&volumes[0]).await?;
            return Ok(!states[0].is_idle);
        }
        if snapshots(&views[0], WAKES).is_empty() {
            volumes[0].take(WAKES).await?;
        }
        sleep(PAUSE).await;
    }
}

/// Deletes the requests, and returns whether there were any.
pub(super) async fn clear(volume: &Volume) -> Result<bool> {
    let requests = select(&volume.view().await?, WAKES, |_, _| true);
    let is_requested = !requests.is_empty();
    volume.delete(requests).await.map(|()| is_requested)
}
