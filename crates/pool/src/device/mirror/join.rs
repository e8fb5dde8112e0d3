//! From labelled devices to mirrors: which sides belong together, and which of them may be believed.
//!
//! Of the labels that call their own side current, the one with the highest generation tells (`format/label.rs`). A side
//! that it calls current has everything that was answered. A mirror is opened without a side only when that one is on
//! record as out, or was given up by the administrator: otherwise the missing side may have gone on alone, and those that
//! are here would forget what it has answered. Nothing is written here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ballast_api::PoolId;

use super::{Mirror, Side, Status};
use crate::device::PoolDevice;
use crate::error::{PoolError, Result};
use crate::format::label::{Label, Layout, MirrorLabel, SideLabel};

/// A device and its label.
type Labelled = (Label, Arc<PoolDevice>);

/// Puts the sides of mirrors together; other devices stay as they are. `lost_sides`: what is missing will never come back.
pub(crate) fn join(found: Vec<Labelled>, lost_sides: bool) -> Result<Vec<Labelled>> {
    let mut out = Vec::new();
    let mut mirrors: BTreeMap<_, Vec<(MirrorLabel, Labelled)>> = BTreeMap::new();
    for (label, device) in found {
        match label.mirror.clone() {
            None => out.push((label, device)),
            Some(mirror) => {
                let key = (label.index, *label.pool.as_bytes(), mirror.id);
                mirrors.entry(key).or_default().push((mirror, (label, device)));
            }
        }
    }
    for sides in mirrors.into_values() {
        out.push(join_one(sides, lost_sides)?);
    }
    Ok(out)
}

fn join_one(found: Vec<(MirrorLabel, Labelled)>, lost_sides: bool) -> Result<Labelled> {
    let says_current = |mirror: &MirrorLabel| mirror.sides[usize::from(mirror.side)].is_current();
    // A side that is being filled is no witness. What its label says of the others may never have become true.
    let witnesses = found.iter().filter(|(mirror, _)| says_current(mirror));
    let best = witnesses.max_by_key(|(mirror, (label, _))| (mirror.generation, label.devices)).cloned();
    let Some((mut record, (label, _))) = best else {
        let Some((mirror, (label, _))) = found.first() else {
            return Err(PoolError::invalid("a mirror without legs"));
        };
        let side = mirror.sides.iter().position(SideLabel::is_current).unwrap_or(0);
        return Err(missing_side(label, side, INCOMPLETE));
    };
    let mut here: Vec<Option<Arc<PoolDevice>>> = vec![None; record.sides.len()];
    let mut adopted = Vec::new();
    for (mirror, (label, device)) in found {
        let at = usize::from(mirror.side);
        let place = record.sides.get(at).copied().unwrap_or(SideLabel { id: SideLabel::GIVEN_UP, copied: 0 });
        if place.id != label.device {
            if says_current(&mirror) || place.is_current() || at >= here.len() {
                let why = format!(
                    "it was leg {at} of a mirror, device {} of pool {}, which has dropped it permanently. Start the pool on its \
                     other devices; if this one holds nothing that you need, wipe it and add it as a new leg",
                    label.index, label.pool
                );
                return Err(PoolError::BadLabel { device: device.name.clone(), why });
            }
            // It was to take this place, and the others did not get to know it.
            adopted.push((at, device, label.device));
        } else if let Some(other) = here[at].replace(Arc::clone(&device)) {
            let why = format!("it has the same device id as {}", other.name);
            return Err(PoolError::BadLabel { device: device.name.clone(), why });
        }
    }
    for (at, device, id) in &adopted {
        if let Some(other) = here[*at].replace(Arc::clone(device)) {
            let why = format!("{} has replaced it in a mirror. Start the pool without it", other.name);
            return Err(PoolError::BadLabel { device: device.name.clone(), why });
        }
        record.sides[*at] = SideLabel { id: *id, copied: 0 };
    }
    let missing: Vec<usize> =
        (0..here.len()).filter(|at| here[*at].is_none() && record.sides[*at].is_current()).collect();
    if let Some(side) = missing.first().filter(|_| !lost_sides) {
        return Err(missing_side(&label, *side, UNKNOWN));
    }
    let sides = here.iter().enumerate().map(|(at, device)| {
        let copied = record.sides[at].copied;
        let status = match device {
            None => Status::Out,
            Some(_) if copied == SideLabel::CURRENT => Status::Current,
            Some(_) => Status::Filling,
        };
        let name = device.as_ref().map_or_else(|| format!("side {at}"), |device| device.name.clone());
        let side = Side::new(device.as_ref().map(|device| device.inner()), name, status);
        match status {
            Status::Current => {}
            Status::Filling => side.copied.store(copied, Ordering::Relaxed),
            Status::Out => side.set_why(String::from("it is missing")),
        }
        side
    });
    let mirror = Mirror::new(label.clone(), sides.collect());
    {
        let mut book = mirror.book();
        for (at, _, id) in adopted {
            book.set_side(at, id);
        }
        if !missing.is_empty() {
            book.outrank();
        }
        for (at, _) in here.iter().enumerate().filter(|(_, device)| device.is_none()) {
            // Whatever it had, it will lack something when it comes back.
            book.set_copied(at, 0);
            if missing.contains(&at) {
                book.set_side(at, SideLabel::GIVEN_UP);
            }
        }
    }
    Ok((label, Arc::new(PoolDevice::mirrored(Arc::new(mirror)))))
}

const UNKNOWN: &str = "The other leg may lack writes that this one acknowledged. Provide all legs. If this one is lost for good, open the \
    pool with lost_sides; unless the other one was in use to the end, delete its replicas then and rebuild them from their peers";
const INCOMPLETE: &str = "The other leg holds an incomplete copy, so the pool cannot be opened from it. Provide this one, or rebuild the \
    pool's replicas from their peers";

fn missing_side(label: &Label, side: usize, advice: &'static str) -> PoolError {
    PoolError::SideMissing { pool: label.pool.to_string(), index: label.index, side: side as u8, advice }
}

impl Mirror {
    /// A new mirror of blank devices; it has no labels yet.
    pub(crate) fn of_blank(devices: &[Arc<PoolDevice>]) -> Self {
        let sides = devices.iter().map(|device| Side::new(Some(device.inner()), device.name.clone(), Status::Current));
        let side = |_: &Arc<PoolDevice>| SideLabel { id: *PoolId::random().as_bytes(), copied: SideLabel::CURRENT };
        let mirror = MirrorLabel {
            id: *PoolId::random().as_bytes(),
            side: 0,
            generation: 1,
            sides: devices.iter().map(side).collect(),
        };
        let label = Label {
            pool: PoolId::from_bytes([0; 16]),
            device: mirror.sides[0].id,
            index: 0,
            devices: 0,
            layout: Layout::default(),
            name: String::new(),
            roster: 0,
            mirror: Some(mirror),
        };
        Self::new(label, sides.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::SimDisks;

    const CURRENT: u64 = SideLabel::CURRENT;

    /// A side's label: its number, the generation, what it says of all sides.
    fn side(at: u8, generation: u64, sides: &[(u8, u64)]) -> Labelled {
        let disks = SimDisks::new(&[1 << 20; 3]);
        let sides: Vec<SideLabel> =
            sides.iter().map(|(id, copied)| SideLabel { id: [*id; 16], copied: *copied }).collect();
        let label = Label {
            pool: PoolId::from_bytes([7; 16]),
            device: sides[usize::from(at)].id,
            index: 0,
            devices: 1,
            layout: Layout::default(),
            name: String::new(),
            roster: 0,
            mirror: Some(MirrorLabel { id: [9; 16], side: at, generation, sides }),
        };
        (label, Arc::new(PoolDevice::new(disks.devices().remove(usize::from(at)))))
    }

    fn statuses(found: Vec<Labelled>, lost: bool) -> Result<Vec<(Status, u64)>> {
        let joined = join(found, lost)?;
        let mirror = joined[0].1.mirror().unwrap();
        Ok(mirror.sides().iter().map(|side| (side.status(), side.copied.load(Ordering::Relaxed))).collect())
    }

    #[test]
    fn a_side_is_believed_only_when_nothing_can_have_gone_on_without_it() {
        let both = [(1, CURRENT), (2, CURRENT)];
        let alone = [(1, CURRENT), (2, 0)];
        let (current, filling, out) = ((Status::Current, 0), |upto| (Status::Filling, upto), (Status::Out, 0));
        assert_eq!(statuses(vec![side(1, 1, &both), side(0, 1, &both)], false).unwrap(), [current, current]);
        // Side 1 went out; it does not know, and comes back with the other one, or alone.
        let stale = || side(1, 1, &both);
        assert_eq!(statuses(vec![stale(), side(0, 2, &alone)], false).unwrap(), [current, filling(0)]);
        assert_eq!(statuses(vec![side(0, 2, &alone)], false).unwrap(), [current, out]);
        assert!(matches!(statuses(vec![stale()], false), Err(PoolError::SideMissing { side: 0, .. })));
        assert_eq!(statuses(vec![stale()], true).unwrap(), [out, current], "the administrator says so");
        // Half filled: never alone, whatever is said.
        let half = [(1, CURRENT), (2, 4096)];
        assert_eq!(statuses(vec![side(0, 3, &half), side(1, 3, &half)], false).unwrap(), [current, filling(4096)]);
        for lost in [false, true] {
            assert!(matches!(statuses(vec![side(1, 3, &half)], lost), Err(PoolError::SideMissing { .. })));
        }
        // A new device in its place: its label was written, the other one's not yet.
        let replaced = [(1, CURRENT), (3, 0)];
        assert_eq!(statuses(vec![side(0, 2, &alone), side(1, 3, &replaced)], false).unwrap(), [current, filling(0)]);
        // But it is no witness: the pool was started without it again, and the other one went on alone.
        let before = side(0, 1, &both);
        let result = statuses(vec![before, side(1, 2, &replaced)], false);
        assert!(matches!(result, Err(PoolError::BadLabel { .. })));
        // The old one comes back behind that.
        let back = statuses(vec![side(0, 3, &replaced), stale()], false);
        assert!(matches!(back, Err(PoolError::BadLabel { device, .. }) if device == "sim1"));
        // Each was used without the other one, by force.
        let forced = [side(0, 2, &[(1, CURRENT), (0, 0)]), side(1, 2, &[(0, 0), (2, CURRENT)])];
        assert!(matches!(statuses(forced.into(), true), Err(PoolError::BadLabel { .. })));
    }
    /// Side 0 went out, side 1 went on alone and was lost; side 0 was used without it by force. Both have changed their labels once.
    #[test]
    fn what_was_given_up_never_wins() {
        let forced = join(vec![side(0, 1, &[(1, CURRENT), (2, CURRENT)])], true).unwrap();
        let label = forced[0].1.mirror().unwrap().label().unwrap();
        assert_eq!(label.sides[1].id, SideLabel::GIVEN_UP);
        let sides = [(1, CURRENT), (0, 0)];
        for turned in [false, true] {
            let mut found = vec![side(0, label.generation, &sides), side(1, 2, &[(1, 0), (2, CURRENT)])];
            if turned {
                found.reverse();
            }
            assert!(matches!(join(found, false), Err(PoolError::BadLabel { device, .. }) if device == "sim1"));
        }
    }
}
