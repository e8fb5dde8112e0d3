//! Reserves pool space for a write before it is proposed.
//!
//! Above a pool's threshold only overwrites are admitted, which a file system needs to delete
//! files. They borrow the space above the threshold until the log releases the old blocks. Other
//! writes wait while the pool can still discard rewind history.

use std::time::Duration;

use ballast_api::replica::failure::Code;
use ballast_api::{BlockCount, Lba};
use ballast_pool::{Admission, PoolError, SpaceLimit};
use tokio::time::Instant;

use crate::group::member::Member;
use crate::model::settings::KEEP_SHARE;

/// How long an overwrite waits for a log purge. A target leaves a silent leader after 3 s.
const PURGE_TIMEOUT: Duration = Duration::from_secs(2);
const PURGE_POLL: Duration = Duration::from_millis(20);

pub(super) async fn admit(member: &Member, lba: Lba, blocks: u64) -> Result<Admission, (Code, String)> {
    let error = match member.admit_write(blocks) {
        Ok(admission) => return Ok(admission),
        Err(error) => error,
    };
    let error = match Box::pin(await_history(member, blocks, error)).await? {
        Ok(admission) => return Ok(admission),
        Err(error) => error,
    };
    // An overwrite can fragment the map, so it is no exception when metadata space is short.
    let lacks_blocks = matches!(&error, PoolError::NoSpace { limit, .. } if !matches!(limit, SpaceLimit::Metadata));
    if lacks_blocks && matches!(member.store().owns_exclusively(lba, BlockCount(blocks)).await, Ok(true)) {
        return admit_overwrite(member, blocks).await;
    }
    Err(refuse(member, &error))
}

/// Retries while the pool that is full may hold history. Returns the first result that history does not explain.
async fn await_history(
    member: &Member,
    blocks: u64,
    mut error: PoolError,
) -> Result<Result<Admission, PoolError>, (Code, String)> {
    let (deadline, own) = (Instant::now() + PURGE_TIMEOUT, member.store().pool().id());
    loop {
        let PoolError::NoSpace { limit, .. } = &error else { return Ok(Err(error)) };
        let pool = if let SpaceLimit::Elsewhere(pool) = limit { *pool } else { own };
        if pool == own {
            member.directory().prober().note_no_space();
        }
        if !member.directory().space(pool).can_reclaim {
            return Ok(Err(error));
        }
        if Instant::now() >= deadline {
            // The target retries this, whereas NoSpace would reach the file system.
            return Err((
                Code::Unavailable,
                format!("{error}; rewind history or hidden snapshots are being discarded"),
            ));
        }
        tokio::time::sleep(PURGE_POLL).await;
        error = match member.admit_write(blocks) {
            Ok(admission) => return Ok(Ok(admission)),
            Err(error) => error,
        };
    }
}

async fn admit_overwrite(member: &Member, blocks: u64) -> Result<Admission, (Code, String)> {
    let deadline = Instant::now() + PURGE_TIMEOUT;
    loop {
        // Read first: a purge between the two calls must not look like a pool with nothing to purge.
        let stats = member.store().pool().stats();
        let (code, message) = match member.admit(blocks) {
            Ok(admission) => return Ok(admission),
            Err(error) => refuse(member, &error),
        };
        if code != Code::NoSpace || stats.log_bytes <= stats.capacity_bytes / KEEP_SHARE {
            return Err((code, message));
        }
        if Instant::now() >= deadline {
            // The target retries this, whereas NoSpace would reach the file system.
            return Err((Code::Unavailable, message));
        }
        tokio::time::sleep(PURGE_POLL).await;
    }
}

fn refuse(member: &Member, error: &PoolError) -> (Code, String) {
    if !matches!(error, PoolError::NoSpace { .. }) {
        return (Code::Unavailable, error.to_string());
    }
    // Blocks that only the log holds are released after the next checkpoint.
    member.store().request_checkpoint();
    (Code::NoSpace, error.to_string())
}
