//! Adds devices to a closed pool; [`online`] does it for an open one.
//!
//! Devices are added one at a time, with a flush after each step:
//!
//! 1. The new device gets a superblock that says "never opened". Without a label it still counts as blank.
//! 2. It gets its label. No other device knows it yet, so the pool still opens without it.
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
use crate::device::labels::{Members, members_without, settle};
use crate::device::probe::{Contents, check_new_side};
use crate::error::{PoolError, Result};
use crate::format::label::{Found, Label, Layout, roster};
use crate::meta::{OldStore, Pages, region_len};
use crate::types::PoolConfig;

/// A pool with all its devices, and blank ones beside it.
pub(crate) struct Growth {
    members: Members,
    blank: Vec<Arc<PoolDevice>>,
}

impl Growth {
    /// What a set of devices with a pool can grow by; perhaps nothing. `None`: opening the pool tells what is wrong.
    /// An error: the pool is not whole, or one of the other devices carries data.
    pub(crate) fn of(devices: &[Arc<PoolDevice>], contents: &[Contents], lost_sides: bool) -> Result<Option<Self>> {
        let (blank, labelled): (Vec<_>, Vec<_>) =
            devices.iter().zip(contents).partition(|(_, one)| one.label == Found::Nothing || is_begun(one, contents));
        let foreign = blank.iter().find_map(|(device, contents)| Some((device, contents.data.clone()?)));
        let labelled = labelled.into_iter().map(|(device, _)| Arc::clone(device)).collect();
        let members = match members_without(labelled, lost_sides) {
            // Perhaps the one with unknown data is the missing one, and its label is damaged. Nobody is told to wipe it.
            Err(PoolError::DeviceMissing { .. }) if foreign.is_some() => return Ok(None),
            members => members?,
        };
        if let Some((device, found)) = foreign {
            return Err(PoolError::ForeignDevice { device: device.name.clone(), found });
        }
        Ok(Some(Self { members, blank: blank.into_iter().map(|(device, _)| Arc::clone(device)).collect() }))
    }

    /// Sides of mirrors that are not there, and that the pool can do without: which device, which side.
    pub(crate) fn missing_sides(&self) -> Vec<(usize, usize)> {
        let mirrors = self.members.devices.iter().enumerate().filter_map(|(at, device)| Some((at, device.mirror()?)));
        mirrors.flat_map(|(at, mirror)| mirror.missing().into_iter().map(move |side| (at, side))).collect()
    }

    /// Puts blank devices in the place of missing sides, and adds the others. Writes nothing when one of them cannot be
    /// used.
    pub(crate) fn run(self, config: &PoolConfig) -> Result<()> {
        if self.blank.is_empty() {
            return Ok(());
        }
        check_openings(&self.members)?;
        let sides = self.members.labels[0].sides();
        if config.sides > 1 && usize::from(config.sides) != sides {
            let why = format!("mirrors with {} legs were requested, but the pool uses {sides}", config.sides);
            return Err(PoolError::WrongSides { why });
        }
        let mut missing = self.missing_sides();
        let Self { mut members, mut blank } = self;
        // Whole mirrors that would be torn apart were not meant for places of missing sides.
        if blank.len().is_multiple_of(sides) && !blank.len().saturating_sub(missing.len()).is_multiple_of(sides) {
            missing.clear();
        }
        let replacing: Vec<Arc<PoolDevice>> = blank.drain(..blank.len().min(missing.len())).collect();
        for ((at, _), device) in missing.iter().zip(&replacing) {
            if let Some(mirror) = &members.labels[*at].mirror {
                check_new_side(device, &members.labels[*at].layout, mirror)?;
            }
        }
        let added = grouped(&blank, sides)?;
        check_count(members.devices.len() + added.len())?;
        let mut layouts: Vec<Layout> = members.labels.iter().map(|label| label.layout).collect();
        for device in &added {
            layouts.push(layout(device, metadata_for(device, &layouts, config), config)?);
        }
        // New labels leave no way back to the program that can read a store which this one cannot convert.
        OldStore::find(&members.devices[0], &members.supers[0], &Pages::of(&members.devices, &layouts))?;
        // What an earlier growth has left to do.
        settle(&mut members)?;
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
            settle(&mut members)?;
            tracing::info!(%pool, device = name, devices = members.devices.len(), "a device was added to the pool");
        }
        Ok(())
    }
}

/// Whether a device is a side of a mirror that the pool began to grow by: others have no label yet, and no older device
/// knows it.
fn is_begun(one: &Contents, all: &[Contents]) -> bool {
    let label_of = |contents: &'_ Contents| match &contents.label {
        Found::Label(label) => Some(label.clone()),
        _ => None,
    };
    let Some(label) = label_of(one).filter(|label| label.mirror.is_some()) else { return false };
    let others: Vec<Label> = all.iter().filter_map(label_of).filter(|other| other.pool == label.pool).collect();
    let labelled = others.iter().filter(|other| other.member() == label.member()).count();
    let is_known = others.iter().any(|other| other.index < label.index && other.devices > label.index);
    label.index > 0 && labelled < label.sides() && !is_known && one.never_opened.contains(&label.pool)
}

/// What a new device adds to the room for metadata: as much as a pool of the new size would have more, but not too much
/// of a small device beside large ones.
fn metadata_for(device: &PoolDevice, old: &[Layout], config: &PoolConfig) -> u64 {
    let size = device.raw().len();
    let has: u64 = old.iter().map(Layout::all_meta_bytes).sum();
    let total = old.iter().map(|layout| layout.size).sum::<u64>() + size;
    match config.meta_bytes {
        Some(wanted) => wanted.saturating_sub(has),
        None => region_len(total).saturating_sub(has).min(size / 16),
    }
}

/// Makes a blank device the next one of the pool. The others do not know it yet.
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
