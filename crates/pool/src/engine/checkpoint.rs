//! Checkpoints store the pool's state in one metadata transaction, which frees the journal before it.
//!
//! 1. *Collect* some garbage.
//! 2. *Freeze* what changed, under the lock. Leaves are shared by reference.
//! 3. *Commit* the transaction while I/O continues.
//! 4. *Release* journal space, freed blocks and clean leaves, under the lock.

use super::{Engine, Locked, gc};
use crate::error::{PoolError, Result};
use crate::state::Frozen;

/// The checkpointer thread.
pub(crate) fn thread(engine: &Engine) {
    loop {
        let state = engine.state();
        if state.health().is_stopped() {
            return;
        }
        if !state.checkpoints().is_due() {
            drop(engine.wait(&engine.signals.checkpointer, state));
            if store_stamps(engine).is_err() {
                return;
            }
            continue;
        }
        drop(state);
        if run(engine).is_err() {
            return;
        }
    }
}

/// Stores the stamps of other pools between checkpoints, so that a crash of this pool does not hide
/// the reversion of another. A failure faults the pool.
pub(crate) fn store_stamps(engine: &Engine) -> Result<()> {
    let _exclusive = engine.exclude_checkpoints();
    let stamps = {
        let mut state = engine.state();
        let can_wait = state.check().is_err() || state.checkpoints().is_awaited();
        if can_wait { None } else { state.take_changed_stamps() }
    };
    let Some(stamps) = stamps else { return Ok(()) };
    let stored = engine.meta.commit(stamps);
    stored.inspect_err(|error| engine.fault(&format!("cannot store the stamps of other pools: {error}")))
}

/// Makes a checkpoint on this thread. A failure faults the pool.
pub(crate) fn run(engine: &Engine) -> Result<()> {
    let _exclusive = engine.exclude_checkpoints();
    let pace = engine.meta.pace();
    let waiters = {
        let mut state = engine.state();
        state.health().check_not_faulted()?;
        pace.set_pressure(state.checkpoint_pressure());
        if !engine.is_manual() && !state.health().is_closing() && !state.checkpoints().is_awaited() {
            pace.start_throttling();
        }
        state.take_checkpoint_waiters()
    };
    let result = gc::step(engine).and_then(|more| write(engine).map(|()| more));
    pace.stop_throttling();
    match &result {
        Ok(true) => engine.state().request_gc(),
        Ok(false) => {}
        Err(error) => engine.fault(&format!("checkpoint failed: {error}")),
    }
    for waiter in waiters {
        let _ = waiter.send(result.as_ref().map(drop).map_err(PoolError::faulted));
    }
    engine.signals.space.notify_all();
    result.map(drop)
}

/// A checkpoint without garbage collection. The caller excludes other checkpoints.
pub(crate) fn write(engine: &Engine) -> Result<()> {
    let frozen = {
        let mut state = engine.state();
        let frozen = state.freeze();
        engine.meta.pace().set_pressure(state.checkpoint_pressure());
        frozen
    };
    // Freezing renews the metadata allowance.
    engine.signals.space.notify_all();
    commit(engine, frozen)
}

fn commit(engine: &Engine, mut frozen: Frozen) -> Result<()> {
    if frozen.needs_flush() {
        engine.devices.flush()?;
    }
    let changes = frozen.take_changes();
    // Garbage collection or the freeze itself may have found the state inconsistent.
    engine.state().health().check_invariants()?;
    engine.meta.commit(changes)?;
    let mut state = engine.state();
    state.checkpoint_durable(frozen, engine.meta.usage());
    state.health().check_invariants()
}

/// A checkpoint of a manual pool that runs `work` between freezing and committing.
#[cfg(feature = "sim")]
pub(crate) fn run_around(engine: &Engine, work: impl FnOnce()) -> Result<()> {
    let _exclusive = engine.exclude_checkpoints();
    let more = gc::step(engine)?;
    let frozen = engine.state().freeze();
    work();
    commit(engine, frozen)?;
    if more {
        engine.state().request_gc();
    }
    Ok(())
}

/// Demands a checkpoint and waits once. The caller must check its condition again.
pub(super) fn demand_and_wait(engine: &Engine, mut state: Locked<'_>) {
    state.demand_checkpoint();
    engine.signals.checkpointer.notify_all();
    engine.meta.pace().stop_throttling();
    drop(engine.wait(&engine.signals.space, state));
}

/// Requests a checkpoint and waits until it is durable.
pub(crate) async fn run_and_wait(engine: &Engine) -> Result<()> {
    if engine.is_manual() {
        return run(engine);
    }
    let result = {
        let mut state = engine.state();
        state.check()?;
        state.await_checkpoint()
    };
    engine.meta.pace().stop_throttling();
    engine.signals.checkpointer.notify_all();
    engine.receive(result).await
}
