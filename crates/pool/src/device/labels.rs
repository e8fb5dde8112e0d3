//! Reads labels and superblocks, puts a pool's devices in order, and brings their labels into agreement.
//! The label format is in `format/label.rs`.

use std::sync::Arc;

use ballast_api::PoolId;

use crate::device::label_writer::write_label;
use crate::device::mirror::{Cause, assemble};
use crate::device::probe::{check_length, foreign_signature, no_label};
use crate::device::{Device, PoolDevice};
use crate::error::{PoolError, Result, UNKNOWN_OWNER};
use crate::format::BLOCK;
use crate::format::label::{Found, LABEL_OFFSETS, Label, roster};
use crate::format::superblock::{SUPERBLOCK_OFFSETS, Superblock};

/// A pool's devices in order, with labels and superblocks.
pub(crate) struct Members {
    pub(crate) devices: Vec<Arc<PoolDevice>>,
    pub(crate) labels: Vec<Label>,
    pub(crate) supers: Vec<Superblock>,
}

pub(crate) fn read_label(device: &PoolDevice) -> Result<Label> {
    check_length(device)?;
    let (mut other, mut failed, mut taken) = (None, None, None);
    for offset in LABEL_OFFSETS {
        let mut bytes = vec![0; BLOCK as usize];
        if let Err(error) = device.read_at(offset, &mut bytes) {
            failed.get_or_insert(error);
            continue;
        }
        match Label::decode(&bytes) {
            Found::Label(label) => match taken {
                None => return Ok(label),
                Some(found) => return Err(PoolError::ForeignDevice { device: device.name.clone(), found }),
            },
            Found::OtherVersion(version) => other = Some(version),
            Found::Nothing => taken = taken.or(foreign_signature(offset, &bytes)),
        }
    }
    Err(match (other, failed) {
        (Some(found), _) => {
            PoolError::WrongVersion { device: device.name.clone(), found, supported: crate::format::FORMAT_VERSION }
        }
        (None, Some(error)) => error,
        (None, None) => no_label(device),
    })
}

/// Reads the newest superblock. An unreadable slot counts as damaged. The other one is enough, because opening and
/// closing write both.
pub(crate) fn read_superblock(device: &PoolDevice, label: &Label) -> Result<Superblock> {
    let copies = device.copies();
    // For each leg, its newest superblock and whether both slots were readable.
    let mut found: Vec<(Option<Superblock>, bool)> = vec![(None, true); copies];
    let mut read_error = None;
    for (offset, copy) in SUPERBLOCK_OFFSETS.into_iter().flat_map(|offset| (0..copies).map(move |copy| (offset, copy)))
    {
        let mut bytes = vec![0; BLOCK as usize];
        if let Err(error) = device.read_copy(copy, offset, &mut bytes) {
            (found[copy].1, read_error) = (false, Some(error));
            continue;
        }
        let new = Superblock::decode(&bytes).filter(|sb| sb.pool == label.pool);
        let newest = &mut found[copy].0;
        *newest = newest.take().into_iter().chain(new).max_by_key(|sb| sb.generation);
    }
    let newest = found.iter().filter_map(|(sb, _)| sb.as_ref()).max_by_key(|sb| sb.generation);
    let Some(newest) = newest.cloned() else {
        let why = String::from("both superblocks are damaged");
        return Err(read_error
            .filter(|_| copies == 1)
            .unwrap_or(PoolError::BadLabel { device: device.name.clone(), why }));
    };
    // Each superblock reaches all legs before the next is written, and opening and closing write
    // two. A leg that is two behind was therefore restored from an old copy.
    let is_old = |(sb, certain): &(Option<Superblock>, bool)| {
        *certain && sb.as_ref().is_some_and(|sb| sb.generation + 1 < newest.generation)
    };
    if let Some(copy) = found.iter().position(is_old) {
        let why = String::from(
            "it is an outdated copy of a mirror leg. Start the pool without this device, and with \
             --lost-sides once; then wipe it and add it as a new leg",
        );
        return Err(PoolError::BadLabel { device: device.copy_name(copy), why });
    }
    Ok(newest)
}

/// Reads the labels and puts the devices in order. Labels that an interrupted expansion did not
/// update are accepted; [`reconcile`] updates them.
pub(crate) fn members(devices: Vec<Arc<PoolDevice>>) -> Result<Members> {
    members_with_lost_legs(devices, false)
}

/// Like [`members`]. With `lost_sides`, missing mirror legs are abandoned.
pub(crate) fn members_with_lost_legs(devices: Vec<Arc<PoolDevice>>, lost_sides: bool) -> Result<Members> {
    let (mut labelled, mut unreadable) = (Vec::new(), Vec::new());
    for device in devices {
        match read_label(&device) {
            Ok(label) => labelled.push((label, device)),
            Err(error @ PoolError::Io { .. }) => unreadable.push((error, device)),
            Err(error) => return Err(error),
        }
    }
    let mirrored = labelled.iter().any(|(label, _)| label.mirror.is_some());
    let result = members_of(labelled, lost_sides);
    for (error, device) in unreadable {
        // The device may be a mirror leg that the pool does not need.
        if !mirrored || matches!(result, Err(PoolError::DeviceMissing { .. })) {
            return Err(error);
        }
        tracing::warn!(%error, "a device of a pool with mirrors cannot be read");
        if result.is_ok() {
            let _ = device.raw().unlock();
        }
    }
    result
}

fn members_of(labelled: Vec<(Label, Arc<PoolDevice>)>, lost_sides: bool) -> Result<Members> {
    let mut found = Vec::new();
    for (label, device) in assemble(labelled, lost_sides)? {
        let superblock = read_superblock(&device, &label)?;
        if device.raw().len() < label.layout.size {
            let why = format!("it has {} bytes, its label says {}", device.raw().len(), label.layout.size);
            return Err(PoolError::BadLabel { device: device.name.clone(), why });
        }
        found.push((label, superblock, device));
    }
    found.sort_by_key(|(label, ..)| label.index);
    let Some((first, ..)) = found.first() else { return Err(PoolError::invalid("no devices given")) };
    let pool = first.pool;
    let count = found.iter().map(|(label, ..)| label.devices).max().unwrap_or(0);
    for (at, (label, _, device)) in found.iter().enumerate() {
        if label.pool != pool {
            let why = format!("it belongs to pool {}, the others to pool {pool}", label.pool);
            return Err(PoolError::BadLabel { device: device.name.clone(), why });
        }
        if usize::from(label.index) > at {
            return Err(PoolError::DeviceMissing { pool: pool.to_string(), index: at as u8, count });
        }
        if usize::from(label.index) < at {
            let why = format!("two devices have the same position, {}", label.index);
            return Err(PoolError::BadLabel { device: device.name.clone(), why });
        }
    }
    if found.len() < usize::from(count) {
        return Err(PoolError::DeviceMissing { pool: pool.to_string(), index: found.len() as u8, count });
    }
    let mut members = Members { devices: Vec::new(), labels: Vec::new(), supers: Vec::new() };
    for (label, superblock, device) in found {
        members.labels.push(label);
        members.supers.push(superblock);
        members.devices.push(device);
    }
    members.check_roster(pool)?;
    Ok(members)
}

/// Whether a device is a mirror leg.
pub(crate) fn is_leg(device: &PoolDevice) -> bool {
    read_label(device).is_ok_and(|label| label.mirror.is_some())
}

/// Whether any of these devices is a mirror leg.
pub(crate) fn has_mirrors(devices: &[Arc<dyn Device>]) -> bool {
    devices.iter().any(|device| is_leg(&PoolDevice::new(Arc::clone(device))))
}

impl Members {
    /// The ids of the devices, in order.
    pub(crate) fn ids(&self) -> Vec<[u8; 16]> {
        self.labels.iter().map(Label::member).collect()
    }

    /// Rejects a device from an interrupted expansion whose position has since been given to
    /// another device. Its label names this pool and a valid index, but the data is on the other
    /// device.
    fn check_roster(&self, pool: PoolId) -> Result<()> {
        let ids = self.ids();
        let count = ids.len();
        let fits = |label: &Label| {
            // A pool grows by one device at a time, so a label that is further behind was absent.
            let behind = usize::from(label.devices) + 1 < count;
            let known = label.roster == 0 || label.roster == roster(&ids[..usize::from(label.devices)]);
            !behind && known
        };
        if self.labels.iter().all(fits) {
            return Ok(());
        }
        // Blame the first added device that still has its initial label.
        let is_initial = |label: &&Label| label.index > 0 && label.devices == label.index + 1;
        let at = self.labels.iter().find(is_initial).map_or(count - 1, |label| usize::from(label.index));
        let why = format!(
            "its label does not match the others: pool {pool} has a different device at position {at}. \
             Use that device instead"
        );
        Err(PoolError::BadLabel { device: self.devices[at].name.clone(), why })
    }
}

/// Updates the labels that an interrupted expansion left behind, and rewrites unreadable copies.
/// Writes nothing if all labels are correct.
pub(crate) fn reconcile_labels(members: &mut Members) -> Result<()> {
    let ids = members.ids();
    let (count, roster) = (ids.len() as u8, roster(&ids));
    let known = members.labels.iter().any(|label| label.roster != 0 || label.devices != count);
    for (label, device) in members.labels.iter_mut().zip(&members.devices) {
        label.devices = count;
        if known {
            label.roster = roster;
        }
        match device.mirror() {
            Some(mirror) => mirror.reconcile(label)?,
            None => write_label(device, label)?,
        }
    }
    Ok(())
}

/// Like [`reconcile_labels`], and also copies the newest superblock to all mirror legs. The pool must
/// not be open.
pub(crate) fn reconcile(members: &mut Members) -> Result<()> {
    reconcile_labels(members)?;
    // The next superblock overwrites the second newest, so a leg without the newest could be left
    // with no valid one.
    for (superblock, device) in
        members.supers.iter().zip(&members.devices).filter(|(_, device)| device.mirror().is_some())
    {
        let newest = |bytes: &[u8]| Superblock::decode(bytes).as_ref() == Some(superblock);
        device.restore(superblock.offset(), &mut vec![0; BLOCK as usize], &newest, Cause::Crash, "superblock")?;
        device.flush()?;
    }
    Ok(())
}

/// Takes the exclusive lock on a device. The error names its current owner.
pub(crate) fn lock(device: &PoolDevice) -> Result<()> {
    if device.raw().lock().map_err(|e| PoolError::io(&device.name, "lock", e))? {
        return Ok(());
    }
    let owner = read_label(device).and_then(|label| read_superblock(device, &label)).map(|sb| sb.owner);
    let owner = match owner {
        Ok(owner) if owner.pid != 0 => format!("process {} on {} (boot {})", owner.pid, owner.host, owner.boot),
        _ => UNKNOWN_OWNER.to_owned(),
    };
    Err(PoolError::Locked { device: device.name.clone(), owner })
}
