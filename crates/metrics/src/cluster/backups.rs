//! Backups, restores, schedules, standbys and backup locations.

use std::collections::{BTreeMap, HashSet};

use ballast_api::k8s::backup::SCHEDULE;
use ballast_api::k8s::backup::extended::{
    INTACT, Traffic, VolumeBackup, VolumeBackupLocation, VolumeRestore, VolumeSchedule,
};
use ballast_api::k8s::standby::{Phase, VolumeStandby};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

use super::{Objects, phase_or};
use crate::Samples;

/// The defaults of a VolumeStandby's `spec.maxLagSeconds`.
const MAX_CONTINUOUS_LAG: i64 = 300;
const MAX_SCHEDULED_LAG: i64 = 26 * 3600;

fn namespace(object: &impl ResourceExt) -> &str {
    object.meta().namespace.as_deref().unwrap_or_default()
}

/// Unix time of an RFC 3339 field.
fn seconds(time: Option<&String>) -> Option<i64> {
    Some(time?.parse::<Timestamp>().ok()?.as_second())
}

fn created(backup: &VolumeBackup) -> Option<i64> {
    backup.metadata.creation_timestamp.as_ref().map(|time| time.0.as_second())
}

/// The age of `instant`, or else of the object. It is computed at each scrape, so it rises while a status is stale.
fn lag(object: &impl ResourceExt, instant: Option<&String>, now: i64) -> Option<i64> {
    let since = seconds(instant).or_else(|| Some(object.creation_timestamp()?.0.as_second()))?;
    Some(now.saturating_sub(since).max(0))
}

fn phase(backup: &VolumeBackup) -> &str {
    phase_or(backup.status.as_ref().map(|status| &status.phase), "Pending")
}

/// One set of series for each PVC and location, however many backups there are. `now` is Unix time.
pub(crate) fn backups(
    samples: &mut Samples,
    all: &Objects<VolumeBackup>,
    schedules: &Objects<VolumeSchedule>,
    now: i64,
) {
    let active = schedules.iter().filter(|schedule| !schedule.spec.suspend);
    let active: HashSet<_> = active.map(|schedule| (namespace(&**schedule), schedule.name_any())).collect();
    let is_scheduled = |backup: &VolumeBackup| {
        backup.labels().get(SCHEDULE).is_some_and(|name| active.contains(&(namespace(backup), name.clone())))
    };
    let mut groups = BTreeMap::<_, Vec<&VolumeBackup>>::new();
    for backup in all {
        let spec = &backup.spec;
        let labels =
            [("pvc", &*spec.claim_name), ("pvc_namespace", namespace(&**backup)), ("location", &spec.location)];
        groups.entry(labels).or_default().push(backup);
    }
    for (labels, group) in groups {
        let scheduled = group.iter().copied().any(is_scheduled);
        samples.with(&labels).set("ballast_backup_scheduled", "1 if a schedule backs the PVC up.", scheduled);
        history(samples, &labels, &group, now);
        verifications(samples, &labels, &group);
    }
}

fn verifications(samples: &mut Samples, labels: &[(&'static str, &str)], group: &[&VolumeBackup]) {
    let stored = group.iter().filter(|backup| phase(backup) == "Completed");
    let all = stored.filter_map(|backup| backup.status.as_ref()?.verification.as_ref());
    let times = all.clone().filter(|each| each.result == INTACT).filter_map(|each| seconds(Some(&each.time)));
    let failed = all.max_by_key(|each| &each.time).map(|last| last.result != INTACT);
    samples
        .with(labels)
        .set("ballast_backup_last_verified_timestamp_seconds", "When a backup was last found intact.", times.max())
        .set(
            "ballast_backup_last_verification_failed",
            "1 if the last verification found damage or did not complete.",
            failed,
        );
}

fn history(samples: &mut Samples, labels: &[(&'static str, &str)], group: &[&VolumeBackup], now: i64) {
    let in_phase =
        |phases: &'static [&str]| group.iter().copied().filter(move |backup| phases.contains(&phase(backup)));
    let completed = in_phase(&["Completed"]).filter_map(|backup| backup.status.as_ref());
    let newest = completed.filter_map(|status| Some((seconds(status.snapshot_time.as_ref())?, status.uploaded_bytes)));
    let (taken, uploaded) = newest.max().unzip();
    // Creation times are whole seconds. In a tie, the failure counts.
    let finished = in_phase(&["Completed", "Failed"]).map(|backup| (created(backup), phase(backup) == "Failed"));
    let failed = finished.max().is_some_and(|(_, failed)| failed);
    let since = |time: i64| now.saturating_sub(time).max(0);
    let waiting = in_phase(&["Pending", "Running"]).filter_map(created).min().map_or(0, since);
    samples
        .with(labels)
        .set("ballast_backup_last_timestamp_seconds", "Snapshot time of the newest complete backup.", taken)
        .set("ballast_backup_age_seconds", "Time since that snapshot.", taken.map(since))
        .set("ballast_backup_last_uploaded_bytes", "What the newest complete backup uploaded.", uploaded)
        .set("ballast_backup_last_failed", "1 if the newest finished backup failed.", failed)
        .set("ballast_backup_unfinished_seconds", "Age of the oldest pending or running backup.", waiting);
    for name in ["Pending", "Running", "Completed", "Failed", "Purging"] {
        let count = group.iter().filter(|backup| phase(backup) == name).count();
        samples.with(labels).and(&[("phase", name)]).set("ballast_backups", "Number of VolumeBackups.", count);
    }
}

pub(crate) fn schedules(samples: &mut Samples, schedules: &Objects<VolumeSchedule>, now: i64) {
    for schedule in schedules {
        let status = schedule.status.as_ref();
        let phase = phase_or(status.map(|status| &status.phase), "");
        let next = status.filter(|_| phase == "Active").and_then(|status| seconds(status.next_schedule_time.as_ref()));
        let phases = ["Active", "Suspended", "Invalid"];
        let shipped = status.and_then(|status| status.continuous.as_ref()?.instant.as_ref());
        let is_shipping = schedule.spec.continuous.is_some() && !schedule.spec.suspend;
        let behind = if is_shipping { lag(&**schedule, shipped, now) } else { None };
        samples
            .with(&[("schedule", &schedule.name_any()), ("pvc_namespace", namespace(&**schedule))])
            .one_of("ballast_schedule_phase", "1 for the VolumeSchedule's phase.", ("phase", &phases), phase)
            .set("ballast_schedule_next_timestamp_seconds", "When an active schedule runs next.", next)
            .set("ballast_schedule_continuous_lag_seconds", "Age of the newest state that was uploaded.", behind);
        let continuous = status.and_then(|status| status.continuous.as_ref()).filter(|_| is_shipping);
        for upload in continuous.iter().flat_map(|continuous| &continuous.uploads) {
            let (name, first) = (schedule.name_any(), upload.claims.first().map_or("", String::as_str));
            let labels = [("schedule", &*name), ("pvc_namespace", namespace(&**schedule)), ("pvc", first)];
            let help = "Space in one replica of each shipped volume that only snapshots hold.";
            samples.with(&labels).set("ballast_schedule_snapshot_bytes", help, upload.snapshot_bytes);
            let names = ["ballast_schedule_requests_total", "ballast_schedule_transferred_bytes_total"];
            traffic(samples, &labels, names, &upload.traffic);
        }
    }
}

fn traffic(
    samples: &mut Samples,
    labels: &[(&'static str, &str)],
    [requests, bytes]: [&'static str; 2],
    used: &Traffic,
) {
    for (operation, count) in [("put", used.puts), ("get", used.gets), ("list", used.lists), ("delete", used.deletes)] {
        samples.with(labels).and(&[("operation", operation)]).set(requests, "Requests to the location.", count);
    }
    for (direction, count) in [("upload", used.uploaded_bytes), ("download", used.downloaded_bytes)] {
        samples.with(labels).and(&[("direction", direction)]).set(bytes, "Bytes to or from the location.", count);
    }
}

pub(crate) fn standbys(samples: &mut Samples, standbys: &Objects<VolumeStandby>, now: i64) {
    for standby in standbys {
        let phase = format!("{:?}", standby.phase());
        let phases = ["Pending", "Following", "Rewinding", "Rewound", "Promoting", "Promoted", "Failed"];
        let series = samples
            .with(&[("standby", &standby.name_any()), ("pvc_namespace", namespace(&**standby))])
            .one_of("ballast_standby_phase", "1 for the VolumeStandby's phase.", ("phase", &phases), &phase);
        if matches!(standby.phase(), Phase::Promoted | Phase::Failed) {
            continue;
        }
        let status = standby.status.as_ref();
        let instant = status.and_then(|status| status.instant.as_ref());
        // The first download takes as long as a restore, so it gets the longer limit.
        let is_continuous = instant.is_some() && status.is_some_and(|status| status.earliest_time.is_some());
        let default = if is_continuous { MAX_CONTINUOUS_LAG } else { MAX_SCHEDULED_LAG };
        let limit = standby.spec.max_lag_seconds.unwrap_or(default);
        series
            .set("ballast_standby_lag_seconds", "Age of the state that the PVCs show.", lag(&**standby, instant, now))
            .set("ballast_standby_max_lag_seconds", "A larger lag raises an alert.", limit);
        if let Some(used) = status.and_then(|status| status.traffic.as_ref()) {
            let labels = [("standby", &*standby.name_any()), ("pvc_namespace", namespace(&**standby))];
            traffic(
                samples,
                &labels,
                ["ballast_standby_requests_total", "ballast_standby_transferred_bytes_total"],
                used,
            );
        }
    }
}

pub(crate) fn restores(samples: &mut Samples, restores: &Objects<VolumeRestore>) {
    for restore in restores {
        let phase = phase_or(restore.status.as_ref().map(|status| &status.phase), "Pending");
        let phases = ["Pending", "Running", "Completed", "Failed"];
        samples
            .with(&[("pvc", &restore.spec.claim_name), ("pvc_namespace", namespace(&**restore))])
            .and(&[("restore", &restore.name_any())])
            .one_of("ballast_restore_phase", "1 for the VolumeRestore's phase.", ("phase", &phases), phase);
    }
}

pub(crate) fn locations(samples: &mut Samples, locations: &Objects<VolumeBackupLocation>) {
    for location in locations {
        let checked = location.status.as_ref().filter(|status| !status.phase.is_empty());
        let available = checked.map(|status| status.phase == "Available");
        let help = "1 if the last check of the bucket succeeded.";
        let damaged = checked.map(|status| status.damaged_backups.len());
        samples
            .with(&[("location", &location.name_any())])
            .set("ballast_backup_location_available", help, available)
            .set(
                "ballast_backup_location_damaged_backups",
                "Backups in the bucket that are known to be damaged.",
                damaged,
            );
    }
}
