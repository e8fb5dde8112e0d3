//! Faults the pool when a device hangs, so that its volumes continue on their other replicas.
//!
//! The watchdog samples the operations in flight several times per timeout. It counts samples rather
//! than time, so that a suspended process or machine does not mistake the pause for a hang. A mirror
//! gets three timeouts: one to drop the hung leg, and two to record that on the others. While no
//! operation is in flight, the watchdog sleeps.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::device::Samples;
use crate::engine::Engine;
use crate::error::{PoolError, Result};

/// Samples per timeout.
const SAMPLES: u32 = 8;

#[derive(Default)]
pub(super) struct Watchdog {
    stopping: Arc<AtomicBool>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Watchdog {
    pub(super) fn start(&self, engine: &Arc<Engine>) -> Result<()> {
        const NAME: &str = "pool-watchdog";
        if engine.options.hung_after.is_zero() {
            return Ok(());
        }
        let (engine, stopping) = (Arc::clone(engine), Arc::clone(&self.stopping));
        let thread = std::thread::Builder::new().name(NAME.to_owned()).spawn(move || watch(&engine, &stopping));
        let thread = thread.map_err(|e| PoolError::io(NAME, "start thread", e))?;
        *self.thread.lock().unwrap_or_else(PoisonError::into_inner) = Some(thread);
        Ok(())
    }

    pub(super) fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        // A callback on the watchdog's own thread may drop the last handle.
        if let Some(thread) = thread.filter(|thread| thread.thread().id() != std::thread::current().id()) {
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

fn watch(engine: &Engine, stopping: &AtomicBool) {
    let (devices, timeout) = (&engine.devices, engine.options.hung_after);
    devices.iter().for_each(|device| device.in_flight.set_watchdog(std::thread::current()));
    let mut stuck: Vec<Samples> = Vec::new();
    while !stopping.load(Ordering::Acquire) {
        let mut idle = true;
        stuck.resize_with(devices.len(), Samples::default);
        for (device, stuck) in devices.iter().zip(&mut stuck) {
            let samples = device.in_flight.sample(stuck);
            idle &= samples == 0;
            let timeouts = if device.mirror().is_some() { 3 } else { 1 };
            // Strictly more, because the first sample may come right after the operation starts. This repeats
            // while the device hangs, to fail callers that have only just begun to wait.
            if samples > SAMPLES * timeouts {
                let reason = format!(
                    "{}: an operation has not completed in {:?}, the device hangs",
                    device.name,
                    timeout * timeouts
                );
                device.fault(&reason);
                engine.fault_hung(&reason);
            }
        }
        if idle && devices.iter().all(|device| device.in_flight.sleep()) {
            std::thread::park();
        } else {
            sleep(stopping, timeout / SAMPLES);
        }
        devices.iter().for_each(|device| device.in_flight.awake());
    }
}

/// Ignores early wakeups, which would count as extra samples.
fn sleep(stopping: &AtomicBool, time: Duration) {
    let until = Instant::now() + time;
    while !stopping.load(Ordering::Acquire)
        && let Some(left) = until.checked_duration_since(Instant::now()).filter(|left| !left.is_zero())
    {
        std::thread::park_timeout(left);
    }
}
