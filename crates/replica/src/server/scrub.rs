//! Scrub control and status.

use std::time::{SystemTime, UNIX_EPOCH};

use ballast_api::control::scrub_request::Action;
use ballast_api::control::{ScrubResult, ScrubStatus};
use ballast_pool::{Pool, ScrubState};
use tonic::Status;

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// Performs `action`, and returns the resulting scrub status.
pub(super) fn run(pool: &Pool, action: Action) -> Result<ScrubStatus, Status> {
    let done = match action {
        Action::Look => Ok(true),
        Action::Start => pool.start_scrub(),
        Action::Pause => pool.pause_scrub(),
        Action::Resume => pool.resume_scrub(),
        Action::Cancel => pool.cancel_scrub(),
    };
    done.map_err(|error| Status::unavailable(error.to_string()))?;
    let now = pool.scrub_status();
    Ok(ScrubStatus {
        state: match now.state {
            ScrubState::Idle => "idle",
            ScrubState::Running => "running",
            ScrubState::Paused => "paused",
        }
        .to_owned(),
        done_bytes: now.done_bytes,
        total_bytes: now.total_bytes,
        bytes_per_second: now.rate,
        remaining_s: now.remaining.map(|remaining| remaining.as_secs()),
        checked: now.checked,
        damaged: now.damaged,
        unrepaired: now.unrepaired,
        last: now.last.map(|last| ScrubResult {
            finished_s: seconds(last.finished),
            checked: last.checked,
            damaged: last.damaged,
            unrepaired: last.unrepaired,
        }),
    })
}
