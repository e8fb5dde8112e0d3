//! Background jobs. Each owns its state, and no lower layer waits for it.

pub(crate) mod defrag;
pub(crate) mod discard;
mod readahead;
pub(crate) mod resilver;
pub(crate) mod scrub;
pub(crate) mod sentinel;
mod watchdog;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::engine::{Engine, checkpoint, commit, prealloc};
use crate::error::{PoolError, Result};
use defrag::Defragmenter;
use discard::Discarder;
use scrub::Scrub;
use watchdog::Watchdog;

/// The jobs of one pool.
pub(crate) struct Background {
    pub(crate) scrub: Arc<Scrub>,
    pub(crate) discarder: Arc<Discarder>,
    pub(crate) defragmenter: Arc<Defragmenter>,
    watchdog: Watchdog,
    has_space_thread: AtomicBool,
}

impl Background {
    pub(crate) fn new(engine: &Engine) -> Self {
        let scrub = Scrub::load(&*engine.meta, &engine.options);
        let to_close = Arc::clone(&scrub);
        engine.on_stop(move || to_close.close());
        Self {
            scrub,
            discarder: Arc::default(),
            defragmenter: Arc::default(),
            watchdog: Watchdog::default(),
            has_space_thread: AtomicBool::new(false),
        }
    }

    /// Starts all threads of a pool that is not manual.
    pub(crate) fn start(&self, engine: &Arc<Engine>) -> Result<()> {
        self.watchdog.start(engine)?;
        engine.spawn("pool-writer", commit::thread)?;
        engine.spawn("pool-checkpoint", checkpoint::thread)?;
        let scrub = Arc::clone(&self.scrub);
        engine.spawn("pool-scrub", move |engine| scrub.on(engine).run())?;
        let defragmenter = Arc::clone(&self.defragmenter);
        engine.spawn("pool-defrag", move |engine| defragmenter.run(engine))?;
        engine.spawn("pool-sentinel", sentinel::thread)?;
        engine.spawn("pool-ahead", readahead::thread)?;
        self.start_space_thread(engine)?;
        if engine.devices.iter().any(|device| device.mirror().is_some()) {
            engine.spawn("pool-resilver", resilver::thread)?;
        }
        Ok(())
    }

    /// Starts the thread that preallocates and discards, if the pool needs it and it is not running.
    pub(crate) fn start_space_thread(&self, engine: &Arc<Engine>) -> Result<()> {
        let is_needed = engine.options.discard_after.is_some() || engine.devices.has_sparse();
        if !is_needed || engine.is_manual() || self.has_space_thread.swap(true, Ordering::SeqCst) {
            return Ok(());
        }
        let discarder = Arc::clone(&self.discarder);
        engine.spawn("pool-prepare", move |engine| match manage_space(engine, &discarder) {
            Ok(()) | Err(PoolError::Closed) => {}
            Err(error) => engine.fault(&error.to_string()),
        })
    }

    /// Stops the pool without a checkpoint.
    pub(crate) fn stop(&self, engine: &Engine) {
        let all_exited = engine.stop_threads();
        self.watchdog.stop();
        engine.fail_waiting();
        // A hung thread keeps the devices locked until it returns.
        if all_exited {
            engine.release_devices();
        }
    }
}

/// Preallocation and discard share a thread, because both change the record of holes.
fn manage_space(engine: &Engine, discarder: &Discarder) -> Result<()> {
    let mut schedule = discard::Schedule::new(engine);
    loop {
        prealloc::measure_free_space(engine);
        let preallocated = prealloc::step(engine, false)?;
        let pause = schedule.step(engine, discarder)?;
        if preallocated {
            continue;
        }
        let state = engine.state();
        if state.health().is_stopped() {
            return Ok(());
        }
        if state.bitmap().wants_preallocation(state.alloc().preallocation_target()).is_none() {
            let pause = if engine.devices.has_sparse() { pause.min(Duration::from_secs(1)) } else { pause };
            drop(engine.signals.preallocator.wait(state, pause));
        }
    }
}
