//! A retained snapshot outlives its VolumeSnapshot, so two snapshots can have had one name. The one that loses it goes by
//! the name of its VolumeSnapshotContent.

use serde_json::{Value, json};

use super::objects::name;
use super::plan::SNAPSHOTS;

/// Whether a VolumeSnapshot names this content.
pub(super) fn is_for(snapshot: &Value, content: &Value) -> bool {
    snapshot["spec"]["source"]["volumeSnapshotContentName"] == name(content)
        || snapshot["status"]["boundVolumeSnapshotContentName"] == name(content)
}

/// Renames the VolumeSnapshot of this content.
pub(super) fn use_name_of_content<'a>(objects: impl Iterator<Item = &'a mut Value>, content: &str) {
    for object in objects {
        if object["kind"] == "VolumeSnapshotContent" && name(object) == content {
            object["spec"]["volumeSnapshotRef"]["name"] = json!(content);
        } else if object["spec"]["source"]["volumeSnapshotContentName"] == content {
            object["metadata"]["name"] = json!(content);
        }
    }
}

/// Leaves each name to the newest of its snapshots. Each object comes with the name of its volume.
pub(super) fn give_to_newest(objects: &mut [(&str, Value)]) {
    let of_kind = |kind: &'static str| objects.iter().map(|(_, object)| object).filter(move |it| it["kind"] == kind);
    let taken_ms = |content: &Value| {
        let (volume, snapshot) = content["spec"]["source"]["snapshotHandle"].as_str()?.split_once('@')?;
        let volume = of_kind("CStorVolume").find(|object| name(object) == volume)?;
        let records: Value = serde_json::from_str(volume["metadata"]["annotations"][SNAPSHOTS].as_str()?).ok()?;
        records[snapshot]["state"]["ready"]["unixMs"].as_u64()
    };
    let mut contents = Vec::from_iter(of_kind("VolumeSnapshotContent"));
    contents.sort_by_cached_key(|content| std::cmp::Reverse(taken_ms(content)));
    let mut given = std::collections::BTreeSet::new();
    contents.retain(|content| !given.insert(content["spec"]["volumeSnapshotRef"].to_string()));
    for content in Vec::from_iter(contents.into_iter().map(|content| name(content).to_owned())) {
        use_name_of_content(objects.iter_mut().map(|(_, object)| object), &content);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A volume with one snapshot, whose content has the volume's name.
    fn objects<'a>(volume: &'a str, taken_ms: u64, snapshot: &str) -> [(&'a str, Value); 3] {
        let records = json!({"s": {"state": {"ready": {"unixMs": taken_ms}}}}).to_string();
        let reference = json!({"namespace": "shop", "name": snapshot});
        let spec = json!({"source": {"snapshotHandle": format!("{volume}@s")}, "volumeSnapshotRef": reference});
        let source = json!({"source": {"volumeSnapshotContentName": volume}});
        [
            json!({"kind": "CStorVolume", "metadata": {"name": volume, "annotations": {SNAPSHOTS: records}}}),
            json!({"kind": "VolumeSnapshotContent", "metadata": {"name": volume}, "spec": spec}),
            json!({"kind": "VolumeSnapshot", "metadata": reference, "spec": source}),
        ]
        .map(|object| (volume, object))
    }

    #[test]
    fn the_newest_snapshot_of_any_volume_keeps_a_name() {
        let mut all = [objects("a", 1, "nightly"), objects("b", 3, "nightly"), objects("c", 2, "weekly")].concat();
        give_to_newest(&mut all);
        assert_eq!(all, [objects("a", 1, "a"), objects("b", 3, "nightly"), objects("c", 2, "weekly")].concat());
    }
}
