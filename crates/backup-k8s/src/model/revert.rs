//! What a revert records on its CStorVolume, and which sources it accepts.
//!
//! The record is on the volume because it must outlive the VolumeRevert, and users cannot write there.

use ballast_api::SnapshotId;
use ballast_api::control::RewindStatus;
use ballast_api::k8s::records::Record;
use ballast_api::k8s::revert::COMPLETED;
use ballast_api::k8s::{CStorVolume, VolumeRevert, labels};
use ballast_input::time;
use jiff::Timestamp;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::claim::CONTENT;

/// Label on a CStorVolume, beside [`labels::REVERTING`]: the uid of the VolumeRevert that holds it.
pub(crate) const HOLDER: &str = "openebs.io/revert-uid";
/// The CSI driver's record of a volume's snapshots.
const SNAPSHOTS: &str = "openebs.io/snapshots";
/// The newest seconds may not be listed as available yet.
const LISTING_DELAY_SECONDS: u64 = 2;
const RANGES_SHOWN: usize = 3;

/// What the holder writes. A volume has this record exactly while it has [`labels::REVERT_WRITING`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) source: Source,
    /// The volume's [`CONTENT`] afterwards.
    pub(crate) content: String,
    /// The last complete state. A revert that takes over inherits it.
    pub(crate) before: Option<Before>,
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

/// Whether a revert may have changed part of the volume.
pub(crate) fn is_incomplete(volume: &CStorVolume) -> bool {
    volume.annotations().contains_key(labels::REVERT_WRITING)
}

/// A merge patch that holds the volume, unless that has changed since it was read.
pub(crate) fn hold(volume: &CStorVolume, revert: &VolumeRevert, plan: Option<&Plan>) -> Value {
    let holder = format!("{}/{}", revert.namespace().unwrap_or_default(), revert.name_any());
    let mut annotations = json!({labels::REVERTING: holder});
    if let Some(plan) = plan {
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
pub(crate) fn release(volume: &CStorVolume, content: Option<&str>) -> Value {
    let mut annotations = json!({labels::REVERTING: null, labels::REVERT_WRITING: null, Plan::KEY: null});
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

/// The revert that had written only part of `volume` at `time`. The history records such states too.
pub(crate) fn interrupted_at<'a>(all: &'a [VolumeRevert], volume: &str, time: Timestamp) -> Option<&'a VolumeRevert> {
    let parse = |text: &Option<String>| text.as_ref()?.parse::<Timestamp>().ok();
    let started = all.iter().filter_map(|revert| {
        let status = revert.status.as_ref().filter(|status| status.volume == volume)?;
        let end = parse(&status.completion_time).filter(|_| status.phase == COMPLETED);
        Some((parse(&status.start_time).filter(|start| *start < time)?, end, revert))
    });
    let (_, end, latest) = started.max_by_key(|(start, end, _)| (*start, *end))?;
    end.is_none_or(|end| time <= end).then_some(latest)
}
