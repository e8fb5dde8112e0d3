use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::control::{
    DeviceStatus, HistoryReport, Lag, MemberStatus, PoolReport, PoolStatus, RecordingGap, ReplicaStatus, RewindStatus,
    ScrubResult, ScrubStatus, SideStatus, Slowness, SnapshotProgress, TimeRange, Verification,
};
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::serde::de::DeserializeOwned;
use k8s_openapi::serde_json::{self, Value, json};
use kube::runtime::watcher::Event;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::calls::Calls;
use crate::cluster::claims::Claims;
use crate::cluster::summaries::{Summaries, Summary};
use crate::cluster::{backups, storage};
use crate::{Exporter, Samples, pool};

/// 1970-01-01T10:00:00Z
const NOW: i64 = 36_000;

fn render(source: impl Fn(&mut Samples) + Send + Sync + 'static) -> String {
    let exporter = Exporter::new("test");
    exporter.collect(source);
    exporter.render()
}

/// The value of the one series called `name` that has all of `labels`.
fn value(text: &str, name: &str, labels: &[&str]) -> Option<f64> {
    let named = text.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
    let found: Vec<_> = named.filter(|line| labels.iter().all(|label| line.contains(label))).collect();
    assert!(found.len() <= 1, "{found:?}");
    Some(found.first()?.rsplit(' ').next()?.parse().unwrap())
}

fn objects<K: DeserializeOwned>(values: impl IntoIterator<Item = Value>) -> Vec<Arc<K>> {
    values.into_iter().map(|value| Arc::new(serde_json::from_value(value).unwrap())).collect()
}

fn pool_text() -> String {
    let member = |replica| MemberStatus {
        replica,
        voter: true,
        matched_index: Some(50),
        in_contact: Some(true),
        ..MemberStatus::default()
    };
    let rebuilding = MemberStatus {
        matched_index: Some(8),
        snapshot: Some(SnapshotProgress { blocks_sent: 1, blocks_total: 4 }),
        lag: Some(Lag { bytes: 12_288, millis: 1500, eta_seconds: Some(7), ..Lag::default() }),
        ..member(3)
    };
    let leader = ReplicaStatus {
        name: "db".into(),
        role: "leader".into(),
        replica: 1,
        last_index: 50,
        mapped_bytes: 1 << 29,
        members: vec![member(1), member(2), rebuilding],
        damaged_blocks: 6,
        verification: Some(Verification { differing: vec![2, 9], ..Verification::default() }),
        ..ReplicaStatus::default()
    };
    let follower = ReplicaStatus { name: "web".into(), role: "follower".into(), ..leader.clone() };
    let failed = ReplicaStatus { volume: vec![0xab; 16].into(), role: "failed".into(), ..ReplicaStatus::default() };
    let leg = SideStatus { path: "/dev/b".into(), detail: "out".into(), damaged: 5, repaired: 4 };
    let device = DeviceStatus { path: "mirror".into(), bad_blocks: 2, sides: vec![leg], ..DeviceStatus::default() };
    let status = PoolStatus {
        name: "p".into(),
        capacity_bytes: 1000,
        allocated_bytes: 250,
        slow: Slowness::Reads.into(),
        write_latency_us: Some(500),
        read_latency_us: Some(20_000),
        slow_links: vec![vec![0xcd; 16].into()],
        devices: vec![device],
        replicas: vec![leader, follower, failed],
        ..PoolStatus::default()
    };
    let last = ScrubResult { finished_s: 99, checked: 9, damaged: 3, unrepaired: 1 };
    let scrub = ScrubStatus { state: "paused".into(), last: Some(last), ..ScrubStatus::default() };
    render(move |samples| pool::collect(samples, &status, &scrub))
}

#[test]
fn a_pool_reports_space_devices_and_scrub() {
    let text = pool_text();
    assert_eq!(value(&text, "openebs_used_pool_capacity_percent", &[]), Some(25.0));
    assert_eq!(value(&text, "openebs_pool_status", &[]), Some(2.0));
    assert_eq!(value(&text, "ballast_device_bad_blocks_total", &["device=\"mirror\""]), Some(2.0));
    assert!(text.contains("# TYPE ballast_device_bad_blocks_total counter\n"), "{text}");
    assert_eq!(value(&text, "ballast_mirror_leg_healthy", &["leg=\"/dev/b\""]), Some(0.0));
    assert_eq!(value(&text, "ballast_scrub_state", &["paused"]), Some(1.0));
    assert_eq!(value(&text, "ballast_scrub_last_unrepaired_blocks", &[]), Some(1.0));
    assert_eq!(value(&text, "ballast_replica_failed", &["volume=\"abababab"]), Some(1.0));
    assert_eq!(value(&text, "ballast_replica_allocated_bytes", &["volume=\"abababab"]), None);
}

#[test]
fn a_pool_reports_slowness_and_damage() {
    let text = pool_text();
    assert_eq!(value(&text, "ballast_pool_slow", &[]), Some(1.0));
    assert_eq!(value(&text, "ballast_pool_read_seconds", &[]), Some(0.02));
    assert_eq!(value(&text, "ballast_pool_write_seconds", &[]), Some(0.0005));
    assert_eq!(value(&text, "ballast_link_slow", &["peer_pool_id=\"cdcdcdcd"]), Some(1.0));
    assert_eq!(value(&text, "ballast_replica_lost_blocks", &["volume=\"db\""]), Some(6.0));
    assert_eq!(value(&text, "ballast_volume_differing_replicas", &[]), Some(1.0), "replica 9 has been replaced");
}

#[test]
fn only_the_leader_reports_lag_and_rebuilds() {
    let text = pool_text();
    for (name, expected) in [
        ("ballast_replica_lag_entries", 42.0),
        ("ballast_replica_lag_seconds", 1.5),
        ("ballast_rebuild_sent_bytes", 4096.0),
        ("ballast_rebuild_size_bytes", 16_384.0),
        ("ballast_rebuild_remaining_seconds", 7.0),
    ] {
        assert_eq!(value(&text, name, &["replica=\"3\""]), Some(expected), "{name}");
    }
    assert_eq!(value(&text, "ballast_replica_state", &["replica=\"3\"", "rebuilding"]), Some(1.0));
    assert_eq!(value(&text, "ballast_rebuild_sent_bytes", &["replica=\"2\""]), None);
    assert_eq!(value(&text, "ballast_volume_current_voters", &[]), Some(2.0));
    assert_eq!(value(&text, "ballast_volume_tolerated_losses", &["db"]), Some(0.0));
    assert_eq!(value(&text, "openebs_actual_used", &[]), Some(0.5));
}

fn summarize<S: Summary<Object: Clone>>(objects: &[Arc<S::Object>]) -> Summaries<S> {
    let mut summaries = Summaries::default();
    objects.iter().for_each(|object| summaries.apply(Event::Apply((**object).clone())));
    summaries
}

fn storage_text() -> String {
    storage_text_with(Claims::default())
}

fn storage_text_with(claims: Claims) -> String {
    let modes = ["Healthy", "Rebuilding", "Unknown"]
        .map(|mode| json!({"replicaId": "1", "mode": mode, "checkpointedIOSeq": "", "quorum": "1"}));
    let spec = json!({"capacity": "1Gi", "replicationFactor": 3, "consistencyFactor": 2, "storagePoolClaim": "c"});
    let metadata = json!({
        "name": "pvc-1",
        "labels": {"openebs.io/persistent-volume-claim": "shortened", "openebs.io/pvc-namespace": "shop"},
        "annotations": {"openebs.io/persistent-volume-claim": "data"},
    });
    let volumes = objects([
        json!({"metadata": metadata, "spec": spec, "status": {"phase": "Degraded", "replicaStatuses": modes}}),
        json!({"metadata": {"name": "new"}, "spec": spec}),
    ]);
    let mut replica = ballast_api::k8s::CStorVolumeReplica::new("r", Default::default());
    replica.metadata.labels = Some([("cstorvolume.openebs.io/name".into(), "pvc-1".into())].into());
    replica.status.get_or_insert_default().phase = "Rebuilding".into();
    let replicas = [Arc::new(replica)];
    let pools = [Arc::new(ballast_api::k8s::CStorPool::new("p", Default::default()))];
    let devices = ["a", "b"].map(|name| Arc::new(ballast_api::k8s::BlockDevice::new(name, Default::default())));
    render(move |samples| {
        storage::volumes(samples, &summarize(&volumes), &summarize(&replicas), &claims);
        storage::pools(samples, &pools);
        storage::devices(samples, &devices);
    })
}

#[test]
fn volume_series_name_the_whole_pvc() {
    let text = storage_text();
    for (name, expected) in [
        ("ballast_volume_info", 1.0),
        ("ballast_volume_healthy_replicas", 1.0),
        ("openebs_volume_status", 2.0),
        ("openebs_total_replica_count", 2.0),
        ("openebs_replica_status", 3.0),
    ] {
        assert_eq!(value(&text, name, &["pvc=\"data\"", "pvc_namespace=\"shop\""]), Some(expected), "{name}");
    }
    assert_eq!(value(&text, "ballast_volume_phase", &["volume=\"new\"", "Init"]), Some(1.0));
    assert_eq!(value(&text, "ballast_block_devices", &[]), Some(2.0));
}

#[test]
fn volume_series_follow_a_volume_that_is_bound_to_another_pvc() {
    let persistent = |name: &str, handle: &str, claim: &str, phase: &str| -> PersistentVolume {
        let csi = json!({"driver": "cstor.csi.openebs.io", "volumeHandle": handle});
        let spec = json!({"csi": csi, "claimRef": {"namespace": "vms", "name": claim}});
        let object = json!({"metadata": {"name": name}, "spec": spec, "status": {"phase": phase}});
        serde_json::from_value(object).unwrap()
    };
    let mut claims = Claims::default();
    for event in [
        Event::Apply(persistent("unlisted", "pvc-1", "gone", "Bound")),
        Event::Init,
        Event::InitApply(persistent("pvc-1", "pvc-1", "prime", "Bound")),
        Event::InitApply(persistent("pvc-1-nfs", "pvc-1:nfs", "server", "Bound")),
        Event::InitApply(persistent("retained", "pvc-1", "old", "Released")),
        Event::InitDone,
        Event::Apply(persistent("pvc-1", "pvc-1", "disk", "Bound")),
    ] {
        claims.apply(event);
    }
    let text = storage_text_with(claims);
    for name in ["ballast_volume_info", "ballast_replica_info"] {
        assert_eq!(value(&text, name, &["pvc=\"disk\"", "pvc_namespace=\"vms\""]), Some(1.0), "{name}");
    }
}

#[test]
fn a_standby_does_not_count_as_a_restore() {
    for (labels, expected) in [(json!({}), 1.0), (json!({"openebs.io/standby": "db"}), 0.0)] {
        let metadata = json!({"name": "v", "labels": labels, "annotations": {"openebs.io/restoring": "uid"}});
        let volumes = objects([json!({"metadata": metadata, "spec": {"capacity": "1Gi", "replicationFactor": 3}})]);
        let text = render(move |samples| {
            storage::volumes(samples, &summarize(&volumes), &summarize(&[]), &Claims::default());
        });
        assert_eq!(value(&text, "ballast_volume_restoring", &[]), Some(expected));
    }
}

fn causes_text() -> String {
    let status = json!({"conditions": [
        {"type": "Ready", "status": "True", "reason": "Healthy"},
        {"type": "ReadOnly", "status": "True", "reason": "PoolFull"},
    ]});
    let spec = json!({"capacity": "1Gi", "replicationFactor": 3});
    let volumes = objects([json!({"metadata": {"name": "v"}, "spec": spec, "status": status})]);
    let pools = objects([json!({"metadata": {"name": "p"}, "spec": {}, "status": status})]);
    let device = |health| json!({"metadata": {"name": health, "labels": {"ndm.io/health": health}}, "spec": {}});
    let devices = objects(["Failing", "NoKnownFault"].map(device));
    render(move |samples| {
        storage::volumes(samples, &summarize(&volumes), &summarize(&[]), &Claims::default());
        storage::pools(samples, &pools);
        storage::devices(samples, &devices);
    })
}

#[test]
fn causes_are_exported_as_labels() {
    let text = causes_text();
    for (name, cause) in [("volume", "PoolFull"), ("pool", "PoolFull"), ("block_device", "Failing")] {
        let name = format!("ballast_{name}_cause");
        assert_eq!((value(&text, &name, &[]), value(&text, &name, &[cause])), (Some(1.0), Some(1.0)), "{name}");
    }
}

fn backup_text() -> String {
    let backup = |namespace: &str, hour: u32, phase: &str| {
        let time = format!("1970-01-01T0{hour}:00:00Z");
        let labels = json!({"openebs.io/schedule": "nightly"});
        let verification =
            json!({"time": time, "result": if (namespace, hour) == ("shop", 2) { "Damaged" } else { "Intact" }});
        json!({
            "metadata": {"name": hour.to_string(), "namespace": namespace, "creationTimestamp": time, "labels": labels},
            "spec": {"claimName": "data", "location": "s3"},
            "status": {"phase": phase, "snapshotTime": time, "uploadedBytes": hour, "verification": verification},
        })
    };
    let all = objects([
        backup("shop", 2, "Completed"),
        backup("shop", 1, "Completed"),
        backup("shop", 3, "Failed"),
        backup("shop", 4, "Running"),
        backup("blog", 1, "Failed"),
        backup("blog", 2, "Completed"),
        backup("blog", 3, "Purging"),
        backup("wiki", 1, "Failed"),
    ]);
    let schedules = objects([json!({
        "metadata": {"name": "nightly", "namespace": "shop"},
        "spec": {"schedule": "0 * * * *", "keep": 1, "continuous": {}},
        "status": {
            "phase": "Active",
            "nextScheduleTime": "1970-01-01T11:00:00Z",
            "continuous": {
                "instant": "1970-01-01T09:59:00Z",
                "uploads": [{"claims": ["data"], "snapshotBytes": 4096, "traffic": {"puts": 3, "uploadedBytes": 900}}],
            },
        },
    })]);
    let standby = |name: &str, status: Value| {
        let metadata = json!({"name": name, "creationTimestamp": "1970-01-01T08:00:00Z"});
        json!({"metadata": metadata, "spec": {"location": "s3", "claims": []}, "status": status})
    };
    let time = "1970-01-01T09:00:00.250Z";
    let standbys = objects([
        standby("stale", json!({"phase": "Following", "instant": time, "earliestTime": time, "lagSeconds": 5})),
        standby("empty", json!({"earliestTime": time, "traffic": {"gets": 7}})),
        standby("done", json!({"phase": "Promoted", "instant": time})),
    ]);
    let restores = [Arc::new(ballast_api::k8s::backup::extended::VolumeRestore::new("r", Default::default()))];
    let mut location = ballast_api::k8s::backup::extended::VolumeBackupLocation::new("s3", Default::default());
    location.status.get_or_insert_default().phase = "Unavailable".into();
    location.status.get_or_insert_default().damaged_backups.push("k8s.shop.data".into());
    let locations = [Arc::new(location)];
    render(move |samples| {
        backups::backups(samples, &all, &schedules, NOW);
        backups::schedules(samples, &schedules, NOW);
        backups::standbys(samples, &standbys, NOW);
        backups::restores(samples, &restores);
        backups::locations(samples, &locations);
    })
}

#[test]
fn only_complete_backups_count_for_the_age() {
    let text = backup_text();
    let of = |name| ["shop", "blog", "wiki"].map(|namespace| value(&text, name, &[namespace]));
    assert_eq!(of("ballast_backup_age_seconds"), [Some(28_800.0), Some(28_800.0), None]);
    assert_eq!(of("ballast_backup_last_uploaded_bytes"), [Some(2.0), Some(2.0), None]);
    assert_eq!(of("ballast_backup_last_failed"), [1.0, 0.0, 1.0].map(Some));
    assert_eq!(of("ballast_backup_unfinished_seconds"), [21_600.0, 0.0, 0.0].map(Some));
    assert_eq!(of("ballast_backup_last_verified_timestamp_seconds"), [Some(3600.0), Some(7200.0), None]);
    assert_eq!(of("ballast_backup_last_verification_failed"), [Some(1.0), Some(0.0), None]);
    assert_eq!(value(&text, "ballast_backup_location_damaged_backups", &[]), Some(1.0));
    assert_eq!(of("ballast_backup_scheduled"), [1.0, 0.0, 0.0].map(Some));
    assert_eq!(value(&text, "ballast_schedule_next_timestamp_seconds", &[]), Some(39_600.0));
    assert_eq!(value(&text, "ballast_backup_location_available", &[]), Some(0.0));
}

#[test]
fn lag_rises_while_a_status_is_stale_and_ends_with_the_promotion() {
    let text = backup_text();
    let of = |name| ["stale", "empty", "done"].map(|standby| value(&text, name, &[standby]));
    assert_eq!(of("ballast_standby_lag_seconds"), [Some(3600.0), Some(7200.0), None]);
    assert_eq!(of("ballast_standby_max_lag_seconds"), [Some(300.0), Some(93_600.0), None]);
    assert_eq!(value(&text, "ballast_standby_phase", &["done", "Promoted"]), Some(1.0));
    assert_eq!(value(&text, "ballast_schedule_continuous_lag_seconds", &[]), Some(60.0));
}

fn rewind_text() -> String {
    let available = [(10, 19), (30, 30)].map(|(first_s, last_s)| TimeRange { first_s, last_s }).to_vec();
    let rewind = Some(RewindStatus { window_s: 60, used_bytes: 7, available, ..RewindStatus::default() });
    let leader = ReplicaStatus { name: "db".into(), role: "leader".into(), rewind, ..ReplicaStatus::default() };
    let (mut report, mut history) = (PoolReport::default(), HistoryReport::default());
    history.frozen = true;
    history.shortened = true;
    history.before_wipe_s = Some(90);
    history.set_gap(RecordingGap::Clock);
    report.status = Some(PoolStatus { replicas: vec![leader], ..PoolStatus::default() });
    report.clock_offset_ms = Some(-2500);
    report.histories.push(history);
    render(move |samples| pool::collect_report(samples, &report, &ScrubStatus::default()))
}

#[test]
fn a_window_counts_only_its_available_seconds() {
    let text = rewind_text();
    let names = ["available_seconds", "oldest_timestamp_seconds", "used_bytes", "paused", "frozen", "shortened"];
    let values = names.map(|name| value(&text, &format!("ballast_rewind_{name}"), &["db"]));
    assert_eq!(values, [11.0, 10.0, 7.0, 1.0, 1.0, 1.0].map(Some));
    assert_eq!(value(&text, "ballast_pool_clock_offset_seconds", &[]), Some(-2.5));
}

#[test]
fn both_sites_count_their_traffic() {
    let text = backup_text();
    assert_eq!(value(&text, "ballast_schedule_requests_total", &["put"]), Some(3.0));
    assert_eq!(value(&text, "ballast_schedule_transferred_bytes_total", &["upload"]), Some(900.0));
    assert_eq!(value(&text, "ballast_standby_requests_total", &["empty", "get"]), Some(7.0));
}

#[test]
fn a_standby_becomes_the_leader() {
    let exporter = Exporter::new("operator");
    let leadership = exporter.leadership();
    assert_eq!(value(&exporter.render(), "ballast_leader", &[]), Some(0.0));
    leadership.acquired();
    assert_eq!(value(&exporter.render(), "ballast_leader", &[]), Some(1.0));
}

/// The chart's queries are checked against the manual, so the manual must be exact.
#[test]
fn the_manual_lists_exactly_the_series_that_exist() {
    let exporter = Exporter::new("test");
    exporter.leadership().acquired();
    Calls::new(&exporter).record("Probe", "Ok", Duration::ZERO);
    let engine = render(|samples| crate::pool::collect_engine(samples, "p", Default::default()));
    let text =
        [exporter.render(), pool_text(), rewind_text(), engine, storage_text(), causes_text(), backup_text()].concat();
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    // This one needs an API server.
    let exported: BTreeSet<_> = types.chain(["ballast_watch_errors_total"]).collect();
    let manual = include_str!("../../../docs/reference/metrics.md");
    let sections = manual.split("\n### ").filter(|section| !section.starts_with("Target series"));
    let cells = sections.flat_map(str::lines).filter_map(|line| line.strip_prefix("| ")?.split('|').next());
    let words = cells.flat_map(|cell| cell.split('`'));
    let listed: BTreeSet<_> =
        words.filter(|word| word.starts_with("ballast_") || word.starts_with("openebs_")).collect();
    assert_eq!(listed.symmetric_difference(&exported).collect::<Vec<_>>(), Vec::<&&str>::new());
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn a_label_value_stays_inside_its_quotes(name in "[a\\\\\"\n{},= é#]{0,12}") {
        let escaped = name.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        let text = render(move |samples| _ = samples.with(&[("pool", &name)]).set("x", "Help.", 1));
        let expected = format!("x{{pool=\"{escaped}\"}} 1.0");
        prop_assert_eq!(text.lines().last(), Some(expected.as_str()));
    }
}
