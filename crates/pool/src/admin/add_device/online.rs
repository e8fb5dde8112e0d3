//! Adds devices to an open pool.
//!
//! The steps on the devices are those for a closed pool, so an opening completes an interrupted addition.
//! After the labels are written:
//!
//! 1. A checkpoint runs while I/O continues, which keeps the next one short.
//! 2. The journal pauses and gets the new ring. A second checkpoint records that and covers every batch.
//! 3. The allocator gets the new blocks, and the journal resumes.
//!
//! The new device's metadata region is used from the next opening on.

use std::sync::Arc;

use super::{add, metadata_for};
use crate::admin::initialize::{check_count, grouped, layout};
use crate::device::labels::{Members, read_label, reconcile_labels};
use crate::device::probe::{Probe, probe};
use crate::device::{PoolDevice, SuperblockStore};
use crate::engine::{Engine, checkpoint, commit, prealloc};
use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::format::label::Layout;
use crate::types::PoolConfig;

/// The pool's devices as an opening finds them.
fn members(engine: &Engine) -> Result<Members> {
    Ok(Members {
        devices: engine.devices.to_vec(),
        labels: engine.devices.iter().map(|device| read_label(device)).collect::<Result<_>>()?,
        supers: engine.devices.superblocks().map(|supers| supers.get()).collect(),
    })
}

/// Only one thread may call this at a time.
pub(crate) fn add_devices(engine: &Engine, new: &[Arc<PoolDevice>]) -> Result<()> {
    engine.state().check()?;
    if let Probe::Pool { device, label, .. } = probe(new)? {
        return Err(PoolError::ForeignDevice { device, found: label });
    }
    let mut members = members(engine)?;
    let added = grouped(new, members.labels[0].legs())?;
    check_count(members.devices.len() + added.len())?;
    let mut layouts: Vec<Layout> = members.labels.iter().map(|label| label.layout).collect();
    for device in &added {
        let config = PoolConfig::default();
        layouts.push(layout(device, metadata_for(device, &layouts, &config), &config)?);
    }
    let layouts = layouts.split_off(members.devices.len());
    for (device, layout) in added.into_iter().zip(layouts) {
        add(&mut members, Arc::clone(&device), layout, engine.id)?;
        let superblock = members.supers.last().cloned().ok_or(PoolError::Closed)?;
        let supers = SuperblockStore::new(Arc::clone(&device), superblock);
        // From the first new label on, the pool does not open without this device.
        let attached = reconcile_labels(&mut members).and_then(|()| attach(engine, device, layout, supers));
        if let Err(error) = attached {
            engine.fault(&format!("a new device could not be added: {error}"));
            return Err(error);
        }
    }
    Ok(())
}

fn attach(engine: &Engine, device: Arc<PoolDevice>, layout: Layout, supers: SuperblockStore) -> Result<()> {
    let now = engine.devices.superblock(0).get();
    supers.update(|sb| {
        sb.incarnation = now.incarnation;
        sb.clean = false;
        sb.owner = now.owner;
    })?;
    let preallocated = supers.get().preallocated;
    let hung_after = engine.options.hung_after;
    if let Some(mirror) = device.mirror().filter(|_| !engine.is_manual()) {
        mirror.use_threads(hung_after);
    }
    checkpoint::run(engine)?;
    commit::pause(engine)?;
    engine.state().add_journal_ring(layout.journal_bytes);
    // Skip garbage collection, because appends are waiting.
    let covered = {
        let _exclusive = engine.exclude_checkpoints();
        checkpoint::write(engine)
    };
    if let Err(error) = &covered {
        // Fault before the journal resumes, because the store has no record of the new ring.
        engine.fault(&format!("checkpoint failed: {error}"));
    }
    let mut state = engine.state();
    state.resume_journal();
    if covered.is_ok() {
        // Under the lock, so that a thread that sees the new device number also finds the device.
        state.add_device(layout.extents_offset / BLOCK, layout.extent_blocks(), preallocated);
        if let Some(watchdog) = engine.devices[0].in_flight.watchdog() {
            device.in_flight.set_watchdog(watchdog.clone());
            // The watchdog sleeps until one of the devices that it already watches has I/O.
            watchdog.unpark();
        }
        tracing::info!(pool = %engine.id, device = device.name, number = engine.devices.len(), "the pool has grown");
        engine.devices.push(layout, Arc::new(supers));
    }
    drop(state);
    prealloc::measure_free_space(engine);
    engine.signals.wake_all();
    covered
}
