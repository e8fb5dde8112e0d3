//! Group commit: writes the queued records of all replicas as one batch, with one flush.
//!
//! The next batch accumulates while the current one is written.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::{Engine, Locked, PANICKED, checkpoint};
use crate::error::{PoolError, Result};
use crate::format::batch::{MAX_BATCH_BLOCKS, Record};
use crate::journal::{Done, EncodedBatch, Pending, Reservation};
use crate::state::{NextBatch, State};

/// This long after the last batch, the journal is sealed. Until then, damage in that batch looks like a torn write.
const SEAL: Duration = Duration::from_millis(100);
/// An idle pool writes its lazy records this often. Blocks that a trim or a purge has freed wait for those.
const IDLE: Duration = Duration::from_secs(1);

/// The writer thread.
pub(crate) fn thread(engine: &Engine) {
    if !engine.survives(|| write_until_stopped(engine)) {
        engine.writer.acknowledge(|| Err(PoolError::faulted(PANICKED)));
    }
}

fn write_until_stopped(engine: &Engine) {
    let (mut busy_at, mut pause) = (Instant::now(), IDLE);
    loop {
        let written = if busy_at.elapsed() < pause {
            write_batch(engine, false)
        } else {
            (busy_at, pause) = (Instant::now(), IDLE);
            write_idle(engine)
        };
        match written {
            Ok(true) => (busy_at, pause) = (Instant::now(), SEAL),
            Ok(false) if engine.state().health().is_stopped() => return engine.finish_violation(),
            Ok(false) => {}
            Err(error) => return engine.fault(&error.to_string()),
        }
        engine.signals.writer.wait(pause);
    }
}

/// Writes what no caller waits for.
pub(crate) fn write_idle(engine: &Engine) -> Result<bool> {
    let is_open = {
        let mut state = engine.state();
        state.seal();
        state.check().is_ok()
    };
    write_batch(engine, is_open)
}

/// Writes one batch; `false` if there was nothing to write. With `force`, lazy records are enough.
/// Only one thread calls this.
pub(crate) fn write_batch(engine: &Engine, force: bool) -> Result<bool> {
    let mut state = engine.state();
    let Some(next) = state.next_batch(force) else {
        drop(state);
        engine.finish_violation();
        return Ok(false);
    };
    let held = next.is_small().then_some(state);
    let NextBatch { applied, items, committed, frees } = next;
    let mut batch = EncodedBatch::new(&applied, items, &committed);
    let place = match reserve(engine, &batch, held) {
        Ok(place) => place,
        Err(error) => {
            engine.finish_violation();
            Pending::fail_all(batch.items, || PoolError::faulted(&error));
            return Err(error);
        }
    };
    let written =
        engine.latency.write(batch.payload_blocks(), || engine.writer.write(&engine.devices, &mut batch, &place));
    let completed = written.and_then(|crc| {
        let mut state = engine.state();
        state.batch_durable(&place, crc, &batch.items, &frees)?;
        if state.checkpoints().is_requested() {
            engine.signals.checkpointer.notify_all();
        }
        if state.queue().is_urgent() || state.health().is_stopped() {
            engine.signals.writer.notify();
        }
        engine.takes_writes(&mut state);
        engine.meta.pace().set_pressure(state.checkpoint_pressure());
        Ok(())
    });
    completed.inspect_err(|error| {
        engine.fault(&error.to_string());
        engine.writer.acknowledge(|| Err(PoolError::faulted(error)));
    })?;
    engine.signals.space.notify_all();
    engine.writer.acknowledge(|| Ok(()));
    Ok(true)
}

/// Finds space in the journal, after a checkpoint if the ring is full. `held` is the lock, if the caller has it.
fn reserve<'a>(engine: &'a Engine, batch: &EncodedBatch, mut held: Option<Locked<'a>>) -> Result<Reservation> {
    let blocks = batch.blocks();
    if blocks > MAX_BATCH_BLOCKS {
        drop(held);
        // Recovery would not recognise it as a batch.
        let reason = format!("a batch of its journal would have {blocks} blocks");
        engine.fault(&reason);
        return Err(PoolError::faulted(reason));
    }
    loop {
        let mut state = held.take().unwrap_or_else(|| engine.state());
        state.health().check_running()?;
        if state.journal().is_paused() {
            drop(engine.wait(&engine.signals.space, state));
        } else if let Some(place) = state.reserve_batch(blocks, batch.records())? {
            return Ok(place);
        } else if engine.is_manual() {
            drop(state);
            checkpoint::run(engine)?;
        } else {
            checkpoint::demand_and_wait(engine, state);
        }
    }
}

/// Gets the queue written: wakes the writer, or in a manual pool does its work.
pub(crate) fn drive(engine: &Engine) -> Result<()> {
    if engine.is_manual() {
        let is_stalled = engine.is_stalled.load(Ordering::Relaxed);
        while !is_stalled && write_batch(engine, false)? {}
    } else {
        engine.signals.writer.notify();
    }
    Ok(())
}

/// A callback for a queued record, and the receiver to pass to [`wait`].
pub(crate) fn callback() -> (Done, oneshot::Receiver<Result<()>>) {
    let (tx, rx) = oneshot::channel();
    (Box::new(move |result| drop(tx.send(result))), rx)
}

pub(crate) async fn wait(engine: &Engine, result: oneshot::Receiver<Result<()>>) -> Result<()> {
    drive(engine)?;
    result.await.map_err(|_| PoolError::Closed)?
}

/// Makes a change, and waits until the record that it returns is durable.
pub(crate) async fn record(engine: &Engine, change: impl FnOnce(&mut State) -> Result<Option<Record>>) -> Result<()> {
    let (done, result) = callback();
    {
        let mut state = engine.state();
        state.check()?;
        let Some(record) = change(&mut state)? else { return Ok(()) };
        state.push_record(record, done);
    }
    wait(engine, result).await
}

/// Waits until everything that is queued now is durable.
pub(crate) async fn wait_written(engine: &Engine) -> Result<()> {
    let (done, result) = callback();
    {
        let mut state = engine.state();
        state.check()?;
        state.push_barrier(done);
    }
    drive(engine)?;
    engine.receive(result).await
}

/// Waits until a log entry is durable.
pub(crate) async fn wait_durable(engine: &Engine, slot: u32, index: u64) -> Result<()> {
    let Some(waiter) = engine.state().await_durable(slot, index)? else { return Ok(()) };
    // Otherwise the append has woken the writer.
    if engine.is_manual() {
        drive(engine)?;
    }
    if waiter.await.is_err() {
        engine.state().check()?;
        return Err(PoolError::Closed);
    }
    Ok(())
}

/// Refuses new operations, and blocks until the queue is durable.
pub(crate) fn drain(engine: &Engine) -> Result<()> {
    let (tx, rx) = std::sync::mpsc::channel();
    {
        let mut state = engine.state();
        // Nothing would write or fail a barrier that is queued after a fault.
        state.health().check_not_faulted()?;
        state.drain(Box::new(move |result| drop(tx.send(result))));
    }
    drive(engine)?;
    rx.recv().map_err(|_| PoolError::Closed)?
}

/// Pauses the journal, and blocks until no batch is in flight. On success the caller must resume it.
pub(crate) fn pause(engine: &Engine) -> Result<()> {
    let mut state = engine.state();
    state.pause_journal();
    while state.journal().has_batch_in_flight() {
        if let Err(error) = state.check() {
            state.resume_journal();
            return Err(error);
        }
        state = engine.wait(&engine.signals.space, state);
    }
    Ok(())
}
