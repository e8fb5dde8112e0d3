//! Blocks callers until a batch, a checkpoint or a preallocation has made space.

use super::{Engine, Locked, checkpoint, commit, prealloc};
use crate::alloc::{Availability, PREALLOCATION_BLOCKS};
use crate::error::Result;
use crate::state::State;

/// Returns with the lock held if an append of `blocks` can proceed at once.
pub(crate) fn space_now(engine: &Engine, blocks: u64) -> Result<Option<Locked<'_>>> {
    let state = engine.state();
    state.check()?;
    Ok(matches!(state.availability(blocks)?, Availability::Now).then(|| proceed(engine, state)))
}

fn proceed<'a>(engine: &Engine, mut state: Locked<'a>) -> Locked<'a> {
    state.end_space_wait();
    if !engine.is_manual() && state.bitmap().wants_preallocation(PREALLOCATION_BLOCKS).is_some() {
        engine.signals.preallocator.notify_all();
    }
    state
}

/// Returns with the lock held once `availability` allows `blocks` new blocks.
pub(crate) fn wait_for_space(
    engine: &Engine,
    blocks: u64,
    availability: fn(&State, u64) -> Result<Availability>,
) -> Result<Locked<'_>> {
    let mut state = engine.state();
    loop {
        state.check()?;
        let Availability::Later { needs_checkpoint } = availability(&state, blocks)? else {
            return Ok(proceed(engine, state));
        };
        if engine.is_manual() {
            drop(state);
            let wrote = commit::write_batch(engine, true)?;
            let preallocated = prealloc::step(engine, true)?;
            if needs_checkpoint || (!wrote && !preallocated) {
                checkpoint::run(engine)?;
            }
            state = engine.state();
            continue;
        }
        state.begin_space_wait(blocks, needs_checkpoint);
        engine.signals.wake_all();
        engine.meta.pace().stop_throttling();
        state = engine.wait(&engine.signals.space, state);
    }
}

/// Lets checkpoints keep up with an operation that changes many leaves.
pub(crate) fn wait_for_clean_leaves(engine: &Engine) -> Result<()> {
    loop {
        let state = engine.state();
        if !state.leaves().is_full() {
            return Ok(());
        }
        if engine.is_manual() {
            drop(state);
            checkpoint::run(engine)?;
        } else {
            state.check()?;
            checkpoint::demand_and_wait(engine, state);
        }
    }
}
