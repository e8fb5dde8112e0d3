//! VolumeAttributesClass, at creation and on an existing volume.

use ballast_api::IoLimits;
use ballast_api::k8s::class::csi::Attributes;
use ballast_api::placement::DataLocality;
use serde_json::Value;

use super::*;
use crate::controller::modify::modify;

async fn apply(world: &World, parameters: Value) -> Result<(), Status> {
    let mutable_parameters = from_value(parameters).unwrap();
    modify(&world.controller(), &ControllerModifyVolumeRequest { volume_id: "v".into(), mutable_parameters }).await
}

/// The replica count, the limits and the trim interval.
fn state(world: &World) -> (i32, IoLimits, Option<u32>) {
    let volume = world.volume("v");
    let config = Config::parse(&volume.annotations()[labels::CONFIG]).unwrap();
    assert_eq!(config.text("ReplicaCount"), Some(volume.spec.replication_factor.to_string()));
    (volume.spec.replication_factor, config.io_limits().unwrap(), config.trim_interval_days().unwrap())
}

#[tokio::test(start_paused = true)]
async fn a_class_changes_only_what_it_names() {
    let world = World::new();
    let pool = json!({ "metadata": { "name": "q", "labels": { labels::STORAGE_POOL_CLAIM: "fast" } }, "spec": {} });
    world.sim.insert::<CStorPool>(&from_value(pool).unwrap()).unwrap();
    world.create("v", None).await.unwrap();
    assert_eq!(state(&world), (1, IoLimits::default(), Some(7)));

    apply(&world, json!({ "maxIOPS": "500", "max_mib_per_second": " 20", "csi.storage.k8s.io/pv/name": "v" }))
        .await
        .unwrap();
    assert_eq!(state(&world), (1, IoLimits::new(Some(500), Some(20)), Some(7)));
    apply(&world, json!({ "maxIOPS": "None", "replicaCount": "2", "trimIntervalDays": "none" })).await.unwrap();
    assert_eq!(state(&world), (2, IoLimits::new(None, Some(20)), None));
    apply(&world, json!({ "replicaCount": "1", "trimIntervalDays": "1" })).await.unwrap();
    assert_eq!(state(&world), (1, IoLimits::new(None, Some(20)), Some(1)));
}

#[tokio::test(start_paused = true)]
async fn a_new_volume_follows_its_pod_and_is_strict_only_with_one_replica() {
    let world = World::new();
    let pool = json!({ "metadata": { "name": "q", "labels": { labels::STORAGE_POOL_CLAIM: "fast" } }, "spec": {} });
    world.sim.insert::<CStorPool>(&from_value(pool).unwrap()).unwrap();
    let mode = || Config::parse(&world.volume("v").annotations()[labels::CONFIG]).unwrap().data_locality().unwrap();
    world.create("v", None).await.unwrap();
    assert_eq!(mode(), DataLocality::Follow);
    apply(&world, json!({ "dataLocality": "strict-local", "dataLocalityDelay": "30s" })).await.unwrap();
    for (name, value) in [("replicaCount", "2"), ("dataLocality", "near"), ("dataLocalityDelay", "0")] {
        let status = apply(&world, json!({ name: value })).await.unwrap_err();
        assert!(status.code() == Code::InvalidArgument && status.message().contains(name), "{status}");
        assert_eq!(mode(), DataLocality::Strict);
    }
    apply(&world, json!({ "dataLocality": "disabled", "replicaCount": "2" })).await.unwrap();
    assert_eq!(mode(), DataLocality::Off);

    let mut strict = request("w");
    strict.parameters.extend([("dataLocality".into(), "strict".into()), ("replicaCount".into(), "2".into())]);
    assert_eq!(create::create(&world.controller(), strict.clone()).await.unwrap_err().code(), Code::InvalidArgument);
    strict.parameters.insert("replicaCount".into(), "1".into());
    create::create(&world.controller(), strict).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_refused_class_changes_nothing() {
    let world = World::new();
    assert_eq!(apply(&world, json!({ "maxIOPS": "5" })).await.unwrap_err().code(), Code::NotFound);
    world.create("v", None).await.unwrap();
    let before = state(&world);
    for (name, value, message) in [
        ("replicaCount", "2", "fast has 1 pools"),
        ("replicaCount", "none", "from 1 to 5"),
        ("maxMiBPerSecond", "0", "or none"),
        ("trimIntervalDays", "7d", "from 1 to 365"),
        ("encrypted", "true", "cannot set \"encrypted\""),
    ] {
        let status = apply(&world, json!({ "maxIOPS": "5", name: value })).await.unwrap_err();
        assert!(status.code() == Code::InvalidArgument && status.message().contains(message), "{status}");
        assert_eq!(state(&world), before);
    }
}

#[tokio::test(start_paused = true)]
async fn replicas_are_removed_only_while_all_are_good() {
    let world = World::new();
    world.create("v", None).await.unwrap();
    world.storage.lock().unwrap().operator_down = true;
    let mut damaged = problem(IMPAIRED, Cause::PodUnschedulable, "a block is lost");
    damaged.type_ = ballast_api::k8s::conditions::DAMAGED.into();
    for (status, expected) in [
        (json!({ "phase": "Offline" }), 3),
        (json!({ "phase": "Degraded", "replicaStatuses": [{ "mode": "Healthy" }, { "mode": "Offline" }] }), 3),
        (json!({ "phase": "Healthy", "conditions": [damaged] }), 3),
        // No pool has taken the third replica.
        (json!({ "phase": "Degraded", "replicaStatuses": [{ "mode": "Healthy" }, { "mode": "Healthy" }] }), 1),
    ] {
        let edit = |volume: &mut CStorVolume| {
            (volume.spec.replication_factor, volume.status) = (3, from_value(status.clone()).unwrap());
        };
        world.sim.edit(NS, "v", edit).unwrap();
        let code = apply(&world, json!({ "replicaCount": "1" })).await.err().map(|status| status.code());
        assert_eq!(code, (expected == 3).then_some(Code::FailedPrecondition), "{status}");
        assert_eq!(world.volume("v").spec.replication_factor, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_volume_takes_its_attributes_over_its_storage_class() {
    let world = World::new();
    let mut request = request("v");
    let class = [("replicaCount", "3"), ("maxIOPS", "9"), ("maxMiBPerSecond", "4"), ("trimIntervalDays", "none")];
    request.parameters.extend(class.map(|(name, value)| (name.into(), value.into())));
    request.mutable_parameters = from_value(json!({ "replicaCount": "1", "maxIOPS": "70" })).unwrap();
    for _ in 0..2 {
        create::create(&world.controller(), request.clone()).await.unwrap();
        assert_eq!(state(&world), (1, IoLimits::new(Some(70), Some(4)), None));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn accepted_attributes_are_valid_settings(
        name in "(?i-u:replicaCount|maxIOPS|maxMiBPerSecond|trimIntervalDays)|[a-z]{1,8}",
        value in "[-+ ]?[0-9]{1,9}|(?i-u:none)|[!-~]{1,4}",
    ) {
        if let Ok(Attributes { settings, .. }) = Attributes::parse(&[(name, value)].into()) {
            let stored = Config::parse(&settings.to_annotation()).unwrap();
            prop_assert_eq!(stored.names().count(), 1);
            prop_assert!(stored.io_limits().is_ok() && stored.trim_interval_days().is_ok());
        }
    }
}
