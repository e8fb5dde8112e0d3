//! What a revert records on its CStorVolume, and which sources it accepts.
//!
//! The record is on the volume because it must outlive the VolumeRevert, and users cannot write there.

use ballast_api::SnapshotId;
use ballast_api::control::RewindStatus;
use ballast_api::k8s::records::Record;
use ballast_api::k8s::revert::FINALIZER;
use ballast_api::k8s::{CStorVolume, VolumeRevert, labels};
use ballast_input::time;
pub(crate) use ballast_planner::internal::revert::Stage;
use jiff::Timestamp;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::claim::{CONTENT, PERIODS};

/// Label on a CStorVolume, beside [`labels::REVERTING`]: the uid of the VolumeRevert that holds it.
pub(crate) const HOLDER: &str = "openebs.io/revert-uid";
/// The CSI driver's record of a volume's snapshots.
const SNAPSHOTS: &str = "openebs.io/snapshots";
/// The newest seconds may not be listed as available yet.
const LISTING_DELAY_SECONDS: u64 = 2;
const RANGES_SHOWN: usize = 3;
/// Beyond this, the two oldest become one.
const MAX_PERIODS: usize = 64;

/// What the holder writes. A volume has this record exactly while it has [`labels::REVERT_WRITING`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) source: Source,
    /// The volume's [`CONTENT`] afterwards.
    pub(crate) content: String,
    /// The last complete state. A revert that takes over inherits it.
    pub(crate) before: Option<Before>,
    /// The volume's epoch before any Job of this revert, or an older one.
    pub(crate) epoch: u64,
    /// Whether the base shows a complete state. It does not if this revert took over a partly reverted volume.
    #[serde(default)]
    pub(crate) can_undo: bool,
    #[serde(default)]
    pub(crate) stage: Stage,
}

impl Record for Plan {
    const KEY: &'static str = "openebs.io/revert-plan";
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Source {
    Snapshot(SnapshotId),
    Backup { location: String, name: String },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Before {
    /// Of the VolumeSnapshot.
    pub(crate) name: String,
    pub(crate) id: SnapshotId,
}

/// A snapshot that the CSI driver has taken.
pub(crate) struct Taken {
    pub(crate) id: SnapshotId,
    /// As in [`Plan::content`].
    pub(crate) content: &'static str,
    /// The time that it shows, since 1970.
    pub(crate) second: u64,
}

/// The snapshot with this name in the CSI driver's record, if it is ready.
pub(crate) fn taken(volume: &CStorVolume, name: &str) -> Option<Taken> {
    let all: Value = serde_json::from_str(volume.annotations().get(SNAPSHOTS)?).ok()?;
    let ready = &all[name]["state"]["ready"];
    Some(Taken {
        id: all[name]["id"].as_str()?.parse().ok()?,
        content: if ready["used"].as_bool()? { "used" } else { "formatting" },
        second: ready["unixMs"].as_u64()? / 1000,
    })
}

pub(crate) fn is_held_by(volume: &CStorVolume, revert: &VolumeRevert) -> bool {
    volume.labels().get(HOLDER).is_some_and(|holder| Some(holder) == revert.metadata.uid.as_ref())
        && volume.annotations().contains_key(labels::REVERTING)
}

pub(crate) fn has_finalizer(revert: &VolumeRevert) -> bool {
    revert.finalizers().iter().any(|name| name == FINALIZER)
}

/// Whether the controller still has work for it, which includes undoing a deleted one.
pub(crate) fn is_active(revert: &VolumeRevert) -> bool {
    has_finalizer(revert) || (!revert.is_finished() && revert.metadata.deletion_timestamp.is_none())
}

/// Whether a revert may have changed part of the volume.
pub(crate) fn is_incomplete(volume: &CStorVolume) -> bool {
    volume.annotations().contains_key(labels::REVERT_WRITING)
}

/// A merge patch that holds the volume, unless that has changed since it was read.
pub(crate) fn hold(volume: &CStorVolume, revert: &VolumeRevert, plan: Option<(&Plan, Timestamp)>) -> Value {
    let holder = format!("{}/{}", revert.namespace().unwrap_or_default(), revert.name_any());
    let mut annotations = json!({labels::REVERTING: holder});
    if let Some((plan, now)) = plan {
        annotations[PERIODS] = with_period(volume, now, false);
        // The CSI driver does not delete the snapshots in this list.
        let mut needed = Vec::from_iter(plan.before.as_ref().map(|before| before.id.to_string()));
        if let Source::Snapshot(id) = plan.source {
            needed.push(id.to_string());
        }
        annotations[labels::REVERT_WRITING] = json!(needed.join(","));
        annotations[Plan::KEY] = json!(json!(plan).to_string());
    }
    patch(volume, json!(revert.uid()), annotations)
}

/// The reverse of [`hold`]. `content` is that of a completed plan.
pub(crate) fn release(volume: &CStorVolume, content: Option<&str>, now: Timestamp) -> Value {
    let mut annotations = json!({labels::REVERTING: null, labels::REVERT_WRITING: null, Plan::KEY: null});
    if is_incomplete(volume) {
        annotations[PERIODS] = with_period(volume, now, true);
    }
    if let Some(content) = content {
        annotations[CONTENT] = json!(content);
    }
    patch(volume, Value::Null, annotations)
}

fn patch(volume: &CStorVolume, holder: Value, annotations: Value) -> Value {
    let version = volume.resource_version();
    json!({"metadata": {"resourceVersion": version, "labels": {HOLDER: holder}, "annotations": annotations}})
}

/// Why the volume's history cannot have `second`, according to its leader.
pub(crate) fn outside_window(rewind: Option<&RewindStatus>, second: u64) -> Option<String> {
    let Some(rewind) = rewind else {
        return Some(String::from("the volume has no rewind window; see the class parameter rewindWindow"));
    };
    let is_listed = rewind.available.iter().any(|range| (range.first_s..=range.last_s).contains(&second));
    if is_listed || second + LISTING_DELAY_SECONDS > rewind.now_s {
        return None;
    }
    let newest = &rewind.available[rewind.available.len().saturating_sub(RANGES_SHOWN)..];
    let ranges =
        newest.iter().map(|range| format!("{} to {}", time::format(range.first_s), time::format(range.last_s)));
    let has = if newest.is_empty() { String::from("nothing") } else { Vec::from_iter(ranges).join(", ") };
    Some(format!("{} is outside the volume's rewind window, which has {has}", time::format(second)))
}

/// Whether a revert was writing at `second`. The history records such states too.
pub(crate) fn was_incomplete(volume: &CStorVolume, second: u64) -> bool {
    periods(volume).iter().any(|(first, last)| (*first..=last.unwrap_or(u64::MAX)).contains(&second))
}

fn periods(volume: &CStorVolume) -> Vec<(u64, Option<u64>)> {
    volume.annotations().get(PERIODS).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// The new value of [`PERIODS`]. A period lasts until the release, whichever revert makes that.
fn with_period(volume: &CStorVolume, now: Timestamp, has_ended: bool) -> Value {
    let (mut all, now) = (periods(volume), u64::try_from(now.as_second()).unwrap_or_default());
    let first = all.pop_if(|(_, last)| last.is_none()).map_or(now, |(first, _)| first);
    all.push((first, has_ended.then_some(now)));
    if all.len() > MAX_PERIODS {
        let (oldest, _) = all.remove(0);
        all[0].0 = oldest;
    }
    json!(json!(all).to_string())
}
