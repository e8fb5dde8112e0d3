//! Adds devices to a closed pool; [`online`] does it for an open one.
//!
//! Devices are added one at a time, with a flush after each step:
//!
//! 1. The new device gets a superblock marked "never opened". Without a label it still counts as blank.
//! 2. It gets its label. No other label lists it yet, so the pool still opens without it.
//! 3. The old devices get new labels. From the first of those on, the pool needs the new device.
//! 4. The journal is replayed from the old rings, and a checkpoint records the new ring. Only then is
//!    anything written to the new device.
//!
//! Steps 3 and 4 are part of every opening, which therefore completes an interrupted addition.
//!
//! A mirrored pool grows by whole mirrors, whose legs are the blank devices in the order given. A mirror
//! with only some labels from step 2 counts as blank. Blank devices first replace legs that are missing
//! and recorded as failed, unless they form whole mirrors.

pub(crate) mod online;

use std::sync::Arc;

use ballast_api::PoolId;

use super::initialize::{check_count, clear_label, first_label, first_superblock, grouped, layout, new_id};
use super::open::check_openings;
use crate::device::PoolDevice;
use crate::device::labels::{Members, members_with_lost_legs, reconcile};
use crate::device::probe::{Contents, check_new_leg};
use crate::error::{PoolError, Result};
use crate::format::label::{Found, Label, Layout, roster};
use crate::meta::{OldStore, Pages, region_len};
use crate::types::PoolConfig;

/// A complete pool, and the blank devices to add to it.
pub(crate) struct Growth {
    members: Members,
    blank: Vec<Arc<PoolDevice>>,
}

impl Growth {
    /// Splits the devices into the pool's members and blank ones, of which there may be none. Fails if
    /// the pool is incomplete or another device holds data. Returns `None` if opening the pool reports
    /// the problem better.
    pub(crate) fn of(devices: &[Arc<PoolDevice>], contents: &[Contents], lost_sides: bool) -> Result<Option<Self>> {
        let (blank, labelled): (Vec<_>, Vec<_>) = devices
            .iter()
            .zip(contents)
            .partition(|(_, own)| own.label == Found::Nothing || is_half_added(own, contents));
        let foreign = blank.iter().find_map(|(device, contents)| Some((device, contents.data.clone()?)));
        let labelled = labelled.into_iter().map(|(device, _)| Arc::clone(device)).collect();
        let members = match members_with_lost_legs(labelled, lost_sides) {
            // The device with unknown data may be the missing one with a damaged label, so do not
            // advise wiping it.
            Err(PoolError::DeviceMissing { .. }) if foreign.is_some() => return Ok(None),
            members => members?,
        };
        if let Some((device, found)) = foreign {
            return Err(PoolError::ForeignDevice { device: device.name.clone(), found });
        }
        Ok(Some(Self { members, blank: blank.into_iter().map(|(device, _)| Arc::clone(device)).collect() }))
    }

    /// The mirror and leg number of each missing leg that the pool can open without.
    pub(crate) fn missing_legs(&self) -> Vec<(usize, usize)> {
        let mirrors = self.members.devices.iter().enumerate().filter_map(|(at, device)| Some((at, device.mirror()?)));
        mirrors.flat_map(|(at, mirror)| mirror.missing().into_iter().map(move |side| (at, side))).collect()
    }

    /// Replaces missing legs with blank devices, and adds the rest. Writes nothing if any of them is
    /// unusable.
    pub(crate) fn run(self, config: &PoolConfig) -> Result<()> {
        if self.blank.is_empty() {
            return Ok(());
        }
        check_openings(&self.members)?;
        let sides = self.members.labels[0].legs();
        if config.sides > 1 && usize::from(config.sides) != sides {
            let why = format!("mirrors with {} legs were requested, but the pool uses {sides}", config.sides);
            return Err(PoolError::WrongSides { why });
        }
        let mut missing = self.missing_legs();
        let Self { mut members, mut blank } = self;
        // If the blank devices form whole mirrors, do not split those up to replace missing legs.
        if blank.len().is_multiple_of(sides) && !blank.len().saturating_sub(missing.len()).is_multiple_of(sides) {
            missing.clear();
        }
        let replacing: Vec<Arc<PoolDevice>> = blank.drain(..blank.len().min(missing.len())).collect();
        for ((at, _), device) in missing.iter().zip(&replacing) {
            if let Some(mirror) = &members.labels[*at].mirror {
                check_new_leg(device, &members.labels[*at].layout, mirror)?;
            }
        }
        let added = grouped(&blank, sides)?;
        check_count(members.devices.len() + added.len())?;
        let mut layouts: Vec<Layout> = members.labels.iter().map(|label| label.layout).collect();
        for device in &added {
            layouts.push(layout(device, metadata_for(device, &layouts, config), config)?);
        }
        // New labels lock out the earlier version, so first check that its metadata store can be
        // converted.
        OldStore::find(&members.devices[0], &members.supers[0], &Pages::of(&members.devices, &layouts))?;
        // Complete an interrupted addition.
        reconcile(&mut members)?;
        for ((at, side), device) in missing.into_iter().zip(replacing) {
            let Some(mirror) = members.devices[at].mirror() else { continue };
            clear_label(&device)?;
            let replaced = mirror.replace(side, device.inner(), *PoolId::random().as_bytes());
            replaced.map_err(|e| PoolError::io(&device.name, "use as a mirror leg", e))?;
            tracing::info!(device = device.name, at, side, "a blank device replaces a missing mirror leg");
        }
        let pool = members.labels[0].pool;
        if sides > 1 {
            blank.iter().try_for_each(|device| clear_label(device))?;
        }
        let layouts = layouts.split_off(members.devices.len());
        for (device, layout) in added.into_iter().zip(layouts) {
            let name = device.name.clone();
            add(&mut members, device, layout, pool)?;
            reconcile(&mut members)?;
            tracing::info!(%pool, device = name, devices = members.devices.len(), "a device was added to the pool");
        }
        Ok(())
    }
}

/// Whether a device is a leg of a mirror whose addition was interrupted: other legs have no label yet,
/// and no older device lists the mirror.
fn is_half_added(own: &Contents, all: &[Contents]) -> bool {
    let label_of = |contents: &'_ Contents| match &contents.label {
        Found::Label(label) => Some(label.clone()),
        _ => None,
    };
    let Some(label) = label_of(own).filter(|label| label.mirror.is_some()) else { return false };
    let others: Vec<Label> = all.iter().filter_map(label_of).filter(|other| other.pool == label.pool).collect();
    let labelled = others.iter().filter(|other| other.member() == label.member()).count();
    let is_known = others.iter().any(|other| other.index < label.index && other.devices > label.index);
    label.index > 0 && labelled < label.legs() && !is_known && own.never_opened.contains(&label.pool)
}

/// The metadata bytes on a new device: what a pool of the new size needs in addition, but at most a
/// sixteenth of the device.
fn metadata_for(device: &PoolDevice, old: &[Layout], config: &PoolConfig) -> u64 {
    let size = device.raw().len();
    let existing: u64 = old.iter().map(Layout::all_meta_bytes).sum();
    let total = old.iter().map(|layout| layout.size).sum::<u64>() + size;
    match config.meta_bytes {
        Some(wanted) => wanted.saturating_sub(existing),
        None => region_len(total).saturating_sub(existing).min(size / 16),
    }
}

/// Labels a blank device as the pool's next one. The other labels do not list it yet.
fn add(members: &mut Members, device: Arc<PoolDevice>, layout: Layout, pool: PoolId) -> Result<()> {
    let superblock = first_superblock(&device, pool, &layout)?.get();
    let index = members.devices.len();
    let id = new_id(&device);
    let mut ids = members.ids();
    ids.push(id);
    let label = Label {
        pool,
        device: id,
        index: index as u8,
        devices: index as u8 + 1,
        layout,
        name: members.labels[0].name.clone(),
        roster: roster(&ids),
        mirror: None,
    };
    first_label(&device, &label)?;
    members.devices.push(device);
    members.labels.push(label);
    members.supers.push(superblock);
    Ok(())
}
