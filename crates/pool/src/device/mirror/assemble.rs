//! Assembles mirrors from labelled devices: which legs belong together, and which are current.
//!
//! Among the labels that list their own leg as current, the highest generation is authoritative
//! (`format/label.rs`). A leg that it lists as current has every acknowledged write. A mirror opens
//! without a leg only if that leg is recorded as out, or if the administrator has abandoned it.
//! Otherwise the missing leg may have continued alone, and the writes that it acknowledged would be
//! lost.
//!
//! This module writes nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ballast_api::PoolId;

use super::{Leg, Mirror, Status};
use crate::device::PoolDevice;
use crate::error::{PoolError, Result};
use crate::format::label::{Label, Layout, LegLabel, MirrorLabel};

/// A device and its label.
type Labelled = (Label, Arc<PoolDevice>);

/// Combines legs into mirrors, and passes other devices through. With `lost_sides`, missing legs
/// are abandoned permanently.
pub(crate) fn assemble(found: Vec<Labelled>, lost_sides: bool) -> Result<Vec<Labelled>> {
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
    for legs in mirrors.into_values() {
        out.push(assemble_one(legs, lost_sides)?);
    }
    Ok(out)
}

fn assemble_one(found: Vec<(MirrorLabel, Labelled)>, lost_sides: bool) -> Result<Labelled> {
    let is_own_leg_current = |mirror: &MirrorLabel| mirror.legs[usize::from(mirror.leg)].is_current();
    // The label of a resilvering leg is never authoritative: what it records about the other legs
    // may not have taken effect.
    let candidates = found.iter().filter(|(mirror, _)| is_own_leg_current(mirror));
    let best = candidates.max_by_key(|(mirror, (label, _))| (mirror.generation, label.devices)).cloned();
    let Some((mut record, (label, _))) = best else {
        let Some((mirror, (label, _))) = found.first() else {
            return Err(PoolError::invalid("a mirror without legs"));
        };
        let leg = mirror.legs.iter().position(LegLabel::is_current).unwrap_or(0);
        return Err(missing_leg(label, leg, ADVICE_INCOMPLETE));
    };
    let mut present: Vec<Option<Arc<PoolDevice>>> = vec![None; record.legs.len()];
    let mut adopted = Vec::new();
    for (mirror, (label, device)) in found {
        let at = usize::from(mirror.leg);
        let slot = record.legs.get(at).copied().unwrap_or(LegLabel { id: LegLabel::ABANDONED, copied: 0 });
        if slot.id != label.device {
            if is_own_leg_current(&mirror) || slot.is_current() || at >= present.len() {
                let why = format!(
                    "it was leg {at} of a mirror, device {} of pool {}, which has dropped it permanently. Start the pool on its \
                     other devices; if this one holds nothing that you need, wipe it and add it as a new leg",
                    label.index, label.pool
                );
                return Err(PoolError::BadLabel { device: device.name.clone(), why });
            }
            // A replacement was interrupted before the other legs' labels named this device.
            adopted.push((at, device, label.device));
        } else if let Some(other) = present[at].replace(Arc::clone(&device)) {
            let why = format!("it has the same device id as {}", other.name);
            return Err(PoolError::BadLabel { device: device.name.clone(), why });
        }
    }
    for (at, device, id) in &adopted {
        if let Some(other) = present[*at].replace(Arc::clone(device)) {
            let why = format!("{} has replaced it in a mirror. Start the pool without it", other.name);
            return Err(PoolError::BadLabel { device: device.name.clone(), why });
        }
        record.legs[*at] = LegLabel { id: *id, copied: 0 };
    }
    let missing: Vec<usize> =
        (0..present.len()).filter(|at| present[*at].is_none() && record.legs[*at].is_current()).collect();
    if let Some(leg) = missing.first().filter(|_| !lost_sides) {
        return Err(missing_leg(&label, *leg, ADVICE_MAY_BE_STALE));
    }
    let legs = present.iter().enumerate().map(|(at, device)| {
        let copied = record.legs[at].copied;
        let status = match device {
            None => Status::Out,
            Some(_) if copied == LegLabel::CURRENT => Status::Current,
            Some(_) => Status::Resilvering,
        };
        let name = device.as_ref().map_or_else(|| format!("side {at}"), |device| device.name.clone());
        let leg = Leg::new(device.as_ref().map(|device| device.inner()), name, status);
        match status {
            Status::Current => {}
            Status::Resilvering => leg.copied.store(copied, Ordering::Relaxed),
            Status::Out => leg.set_out_reason(String::from("it is missing")),
        }
        leg
    });
    let mirror = Mirror::new(label.clone(), legs.collect());
    {
        let mut label_state = mirror.label_state();
        for (at, _, id) in adopted {
            label_state.assign_leg(at, id);
        }
        if !missing.is_empty() {
            label_state.outrank_abandoned_legs();
        }
        for (at, _) in present.iter().enumerate().filter(|(_, device)| device.is_none()) {
            // A missing leg misses writes from now on, so it needs a full resilver when it returns.
            label_state.set_copied(at, 0);
            if missing.contains(&at) {
                label_state.assign_leg(at, LegLabel::ABANDONED);
            }
        }
    }
    Ok((label, Arc::new(PoolDevice::mirrored(Arc::new(mirror)))))
}

const ADVICE_MAY_BE_STALE: &str = "The other leg may lack writes that this one acknowledged. Provide all legs. If this one is lost for good, open the \
    pool with lost_sides; unless the other one was in use to the end, delete its replicas then and rebuild them from their peers";
const ADVICE_INCOMPLETE: &str = "The other leg holds an incomplete copy, so the pool cannot be opened from it. Provide this one, or rebuild the \
    pool's replicas from their peers";

fn missing_leg(label: &Label, leg: usize, advice: &'static str) -> PoolError {
    PoolError::SideMissing { pool: label.pool.to_string(), index: label.index, side: leg as u8, advice }
}

impl Mirror {
    /// Creates a mirror of blank devices, without writing labels.
    pub(crate) fn from_blank(devices: &[Arc<PoolDevice>]) -> Self {
        let legs = devices.iter().map(|device| Leg::new(Some(device.inner()), device.name.clone(), Status::Current));
        let leg = |_: &Arc<PoolDevice>| LegLabel { id: *PoolId::random().as_bytes(), copied: LegLabel::CURRENT };
        let mirror = MirrorLabel {
            id: *PoolId::random().as_bytes(),
            leg: 0,
            generation: 1,
            legs: devices.iter().map(leg).collect(),
        };
        let label = Label {
            pool: PoolId::from_bytes([0; 16]),
            device: mirror.legs[0].id,
            index: 0,
            devices: 0,
            layout: Layout::default(),
            name: String::new(),
            roster: 0,
            mirror: Some(mirror),
        };
        Self::new(label, legs.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::SimDisks;

    const CURRENT: u64 = LegLabel::CURRENT;

    /// Leg `at` with a label of this generation. `legs` holds the id and copied offset of each leg.
    fn leg(at: u8, generation: u64, legs: &[(u8, u64)]) -> Labelled {
        let disks = SimDisks::new(&[1 << 20; 3]);
        let legs: Vec<LegLabel> = legs.iter().map(|(id, copied)| LegLabel { id: [*id; 16], copied: *copied }).collect();
        let label = Label {
            pool: PoolId::from_bytes([7; 16]),
            device: legs[usize::from(at)].id,
            index: 0,
            devices: 1,
            layout: Layout::default(),
            name: String::new(),
            roster: 0,
            mirror: Some(MirrorLabel { id: [9; 16], leg: at, generation, legs }),
        };
        (label, Arc::new(PoolDevice::new(disks.devices().remove(usize::from(at)))))
    }

    fn statuses(found: Vec<Labelled>, lost: bool) -> Result<Vec<(Status, u64)>> {
        let assembled = assemble(found, lost)?;
        let mirror = assembled[0].1.mirror().unwrap();
        Ok(mirror.legs().iter().map(|leg| (leg.status(), leg.copied.load(Ordering::Relaxed))).collect())
    }

    #[test]
    fn a_leg_is_current_only_if_no_other_leg_can_have_continued_without_it() {
        let both = [(1, CURRENT), (2, CURRENT)];
        let alone = [(1, CURRENT), (2, 0)];
        let (current, resilvering, out) = ((Status::Current, 0), |upto| (Status::Resilvering, upto), (Status::Out, 0));
        assert_eq!(statuses(vec![leg(1, 1, &both), leg(0, 1, &both)], false).unwrap(), [current, current]);
        // Leg 1 was taken out, which its own label does not record. It returns with leg 0, or
        // alone.
        let stale = || leg(1, 1, &both);
        assert_eq!(statuses(vec![stale(), leg(0, 2, &alone)], false).unwrap(), [current, resilvering(0)]);
        assert_eq!(statuses(vec![leg(0, 2, &alone)], false).unwrap(), [current, out]);
        assert!(matches!(statuses(vec![stale()], false), Err(PoolError::SideMissing { side: 0, .. })));
        assert_eq!(statuses(vec![stale()], true).unwrap(), [out, current], "forced by the administrator");
        // A partly resilvered leg never opens alone, even by force.
        let half = [(1, CURRENT), (2, 4096)];
        assert_eq!(statuses(vec![leg(0, 3, &half), leg(1, 3, &half)], false).unwrap(), [current, resilvering(4096)]);
        for lost in [false, true] {
            assert!(matches!(statuses(vec![leg(1, 3, &half)], lost), Err(PoolError::SideMissing { .. })));
        }
        // A replacement device has its label, but the label of leg 0 was not updated yet.
        let replaced = [(1, CURRENT), (3, 0)];
        assert_eq!(statuses(vec![leg(0, 2, &alone), leg(1, 3, &replaced)], false).unwrap(), [current, resilvering(0)]);
        // Its label is not authoritative: the pool may have been restarted without it and
        // continued.
        let before = leg(0, 1, &both);
        let result = statuses(vec![before, leg(1, 2, &replaced)], false);
        assert!(matches!(result, Err(PoolError::BadLabel { .. })));
        // The old device returns after it was replaced.
        let back = statuses(vec![leg(0, 3, &replaced), stale()], false);
        assert!(matches!(back, Err(PoolError::BadLabel { device, .. }) if device == "sim1"));
        // Each leg was opened by force without the other.
        let forced = [leg(0, 2, &[(1, CURRENT), (0, 0)]), leg(1, 2, &[(0, 0), (2, CURRENT)])];
        assert!(matches!(statuses(forced.into(), true), Err(PoolError::BadLabel { .. })));
    }

    /// Leg 0 was taken out; leg 1 continued alone and was lost; leg 0 was then opened by force.
    /// Each has changed its label once.
    #[test]
    fn an_abandoned_leg_is_never_authoritative() {
        let forced = assemble(vec![leg(0, 1, &[(1, CURRENT), (2, CURRENT)])], true).unwrap();
        let label = forced[0].1.mirror().unwrap().label().unwrap();
        assert_eq!(label.legs[1].id, LegLabel::ABANDONED);
        let legs = [(1, CURRENT), (0, 0)];
        for is_reversed in [false, true] {
            let mut found = vec![leg(0, label.generation, &legs), leg(1, 2, &[(1, 0), (2, CURRENT)])];
            if is_reversed {
                found.reverse();
            }
            assert!(matches!(assemble(found, false), Err(PoolError::BadLabel { device, .. }) if device == "sim1"));
        }
    }
}
