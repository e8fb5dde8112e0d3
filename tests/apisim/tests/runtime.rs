//! Tests watches, reflectors, controllers and events, with and without injected faults.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use ballast_apisim::{ApiSim, Connection, Fault, Verb};
use futures_util::StreamExt as _;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ListParams, ObjectMeta, Patch, PatchParams, PostParams, WatchEvent, WatchParams};
use kube::runtime::controller::Action;
use kube::runtime::{Controller, WatchStreamExt as _, reflector, watcher};
use kube::{Resource as _, ResourceExt as _};
use serde_json::json;

const MINUTE: Duration = Duration::from_secs(60);

fn map(name: &str) -> ConfigMap {
    let metadata = ObjectMeta { name: Some(name.into()), namespace: Some("default".into()), ..Default::default() };
    ConfigMap { metadata, ..Default::default() }
}

fn put(sim: &ApiSim, name: &str, value: &str) {
    let data = [("k".to_owned(), value.to_owned())].into();
    sim.insert(&ConfigMap { data: Some(data), ..map(name) }).unwrap();
}

fn label(sim: &ApiSim, name: &str, value: Option<&str>) {
    let labels = value.map(|value| [("l".to_owned(), value.to_owned())].into());
    assert!(sim.edit("default", name, |map: &mut ConfigMap| map.metadata.labels = labels).unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_watch_follows_and_resumes() {
    let sim = ApiSim::default();
    let maps: Api<ConfigMap> = Api::namespaced(sim.client("test"), "default");
    put(&sim, "a", "1");
    let from = maps.list(&ListParams::default()).await.unwrap().metadata.resource_version.unwrap();
    put(&sim, "b", "1");
    put(&sim, "a", "2");
    label(&sim, "a", Some("x"));
    label(&sim, "a", None);
    sim.delete::<ConfigMap>("default", "b");
    let show = |event: Result<WatchEvent<ConfigMap>, kube::Error>| match event.unwrap() {
        WatchEvent::Added(map) => format!("+{}", map.name_any()),
        WatchEvent::Modified(map) => format!("~{}", map.name_any()),
        WatchEvent::Deleted(map) => format!("-{}", map.name_any()),
        WatchEvent::Bookmark(mark) => format!("={}", mark.metadata.resource_version),
        WatchEvent::Error(status) => format!("!{}", status.code),
    };
    let watch = |params: WatchParams, from: String| {
        let maps = maps.clone();
        async move { maps.watch(&params.timeout(90), &from).await.unwrap().map(show).collect::<Vec<_>>().await }
    };
    let all = watch(WatchParams::default(), from.clone()).await;
    // An idle minute produces a bookmark.
    assert_eq!(all[..5], ["+b", "~a", "~a", "~a", "-b"]);
    assert!(all.len() == 6 && all[5].starts_with('='), "{all:?}");
    assert_eq!(watch(WatchParams::default().labels("l=x").disable_bookmarks(), from.clone()).await, ["+a", "-a"]);
    let initial = watch(WatchParams::streaming_lists(), "0".into()).await;
    assert_eq!(initial[0], "+a");
    assert!(initial[1].starts_with('='));
    sim.expire_watches();
    assert_eq!(watch(WatchParams::default(), from).await, ["!410"]);
}

#[tokio::test(start_paused = true)]
async fn reflector_converges_after_watch_faults() {
    for streaming in [false, true] {
        let sim = ApiSim::default();
        let connection = sim.connect("test");
        let maps: Api<ConfigMap> = Api::all(connection.client());
        let config = if streaming { watcher::Config::default().streaming_lists() } else { watcher::Config::default() };
        let (reader, writer) = reflector::store();
        let stream = watcher(maps, config).default_backoff().reflect(writer);
        let follower = tokio::spawn(stream.for_each(|_| async {}));
        let is_synced = || {
            let reader = reader.clone();
            let sim = sim.clone();
            move || {
                let mut state: Vec<_> = reader.state().iter().map(|map| (map.name_any(), map.data.clone())).collect();
                state.sort();
                let wanted: Vec<_> =
                    sim.list::<ConfigMap>().iter().map(|map| (map.name_any(), map.data.clone())).collect();
                state == wanted
            }
        };
        let is_synced = is_synced();
        let converges = || async {
            for _ in 0..1000 {
                if is_synced() {
                    return true;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            false
        };
        put(&sim, "a", "1");
        assert!(converges().await, "first list");
        put(&sim, "a", "2");
        put(&sim, "b", "1");
        assert!(converges().await, "watch");
        sim.close_watches();
        sim.delete::<ConfigMap>("default", "b");
        assert!(converges().await, "resumed");
        sim.expire_watches();
        put(&sim, "c", "1");
        assert!(converges().await, "listed again");
        connection.cut();
        put(&sim, "c", "2");
        assert!(!converges().await, "cut");
        connection.restore();
        assert!(converges().await, "restored");
        sim.hold_watches(true);
        put(&sim, "c", "3");
        assert!(!converges().await, "held");
        sim.hold_watches(false);
        assert!(converges().await, "released");
        sim.lose_events(1);
        put(&sim, "d", "1");
        put(&sim, "e", "1");
        assert!(!converges().await, "an event is lost");
        sim.expire_watches();
        assert!(converges().await, "found when listed again");
        sim.delay_watches(Duration::from_secs(5));
        put(&sim, "f", "1");
        assert!(!is_synced());
        assert!(converges().await, "late");
        follower.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn faults_affect_only_the_selected_requests() {
    let sim = ApiSim::default();
    let maps: Api<ConfigMap> = Api::namespaced(sim.client("test"), "default");
    let code = |result: Result<ConfigMap, kube::Error>| match result {
        Ok(_) => 0,
        Err(kube::Error::Api(status)) => status.code,
        Err(_) => 1,
    };
    let post = PostParams::default();
    sim.fault(Fault::nth(2).on(Verb::Create).status(503));
    sim.fault(Fault::nth(3).on(Verb::Create).status(504).applied());
    sim.fault(Fault::first(1).on(Verb::Get).named("b").disconnect());
    assert_eq!(code(maps.create(&post, &map("a")).await), 0);
    assert_eq!(code(maps.create(&post, &map("b")).await), 503);
    assert!(sim.get::<ConfigMap>("default", "b").is_none());
    assert_eq!(code(maps.create(&post, &map("b")).await), 504);
    assert!(sim.get::<ConfigMap>("default", "b").is_some());
    assert_eq!(code(maps.create(&post, &map("b")).await), 409);
    assert_eq!(code(maps.get("a").await), 0);
    assert_eq!(code(maps.get("b").await), 1);
    assert_eq!(code(maps.get("b").await), 0);
    assert_eq!(sim.faults_injected(), 3);
    let log = sim.log();
    let outcomes: Vec<_> = log.iter().map(|entry| (entry.code, entry.applied)).collect();
    let expected = [
        (Some(201), true),
        (Some(503), false),
        (Some(504), true),
        (Some(409), false),
        (Some(200), true),
        (None, false),
    ];
    assert_eq!(outcomes[..6], expected);
    sim.clear_faults();

    sim.fault(Fault::every(1).delay(MINUTE));
    let before = tokio::time::Instant::now();
    assert_eq!(code(maps.get("a").await), 0);
    assert!(before.elapsed() >= MINUTE);
    sim.clear_faults();

    // From the third request on, nothing from the crashed client reaches the server.
    let connection = sim.connect("dying");
    let maps: Api<ConfigMap> = Api::namespaced(connection.client(), "default");
    sim.fault(Fault::nth(3).from("dying").freeze());
    for name in ["c", "d"] {
        maps.create(&post, &map(name)).await.unwrap();
    }
    assert!(!connection.is_frozen());
    assert!(tokio::time::timeout(MINUTE, maps.create(&post, &map("e"))).await.is_err());
    assert!(connection.is_frozen());
    assert!(tokio::time::timeout(MINUTE, maps.get("c")).await.is_err());
    assert!(sim.get::<ConfigMap>("default", "e").is_none());
    assert_eq!(sim.requests("dying"), 2);
}

#[tokio::test(start_paused = true)]
async fn a_client_can_crash_after_its_write_took_effect() {
    let sim = ApiSim::default();
    let maps: Api<ConfigMap> = Api::namespaced(sim.client("dying"), "default");
    sim.fault(Fault::nth(1).freeze().applied());
    for (name, exists) in [("last", true), ("later", false)] {
        assert!(tokio::time::timeout(MINUTE, maps.create(&PostParams::default(), &map(name))).await.is_err());
        assert_eq!(sim.get::<ConfigMap>("default", name).is_some(), exists);
    }
}

/// A controller that makes two writes for each new config map: it creates a copy, then annotates the original.
fn copier(connection: &Connection) -> tokio::task::JoinHandle<()> {
    let client = connection.client();
    let api: Api<ConfigMap> = Api::namespaced(client.clone(), "default");
    let reconcile = |map: Arc<ConfigMap>, api: Arc<Api<ConfigMap>>| async move {
        let note = map.annotations().get("copied");
        if map.name_any().ends_with("-copy") || note.is_some() {
            return Ok(Action::await_change());
        }
        let name = format!("{}-copy", map.name_any());
        let copy = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "data": map.data,
            "metadata": {"name": name, "ownerReferences": [map.controller_owner_ref(&())]},
        });
        api.patch(&name, &PatchParams::apply("copier").force(), &Patch::Apply(copy)).await?;
        let note = json!({"metadata": {"annotations": {"copied": "yes"}}});
        api.patch(&map.name_any(), &PatchParams::default(), &Patch::Merge(note)).await?;
        Ok::<_, kube::Error>(Action::await_change())
    };
    let error_policy =
        |_: Arc<ConfigMap>, _: &kube::Error, _: Arc<Api<ConfigMap>>| Action::requeue(Duration::from_secs(1));
    let controller =
        Controller::new(api.clone(), watcher::Config::default()).owns(api.clone(), watcher::Config::default());
    tokio::spawn(controller.run(reconcile, error_policy, Arc::new(api)).for_each(|_| async {}))
}

fn copied(sim: &ApiSim) -> bool {
    let maps = sim.list::<ConfigMap>();
    let copies = maps.iter().filter(|map| map.name_any().ends_with("-copy")).count();
    copies == 3 && maps.iter().filter(|map| map.annotations().contains_key("copied")).count() == 3
}

#[tokio::test(start_paused = true)]
async fn controller_converges_after_a_crash_at_any_request() {
    let mut end = Vec::new();
    let mut crashes = 0;
    for step in 0.. {
        let sim = ApiSim::default();
        ["a", "b", "c"].into_iter().for_each(|name| put(&sim, name, "1"));
        let first = sim.connect("first");
        if step > 0 {
            sim.fault(Fault::nth(step).from("first").freeze());
        }
        let task = copier(&first);
        let done = sim.until(MINUTE, copied).await;
        task.abort();
        if step > 0 && first.is_frozen() {
            crashes += 1;
            let second = copier(&sim.connect("second"));
            assert!(sim.until(MINUTE, copied).await, "killed at request {step}");
            second.abort();
        } else {
            assert!(done);
        }
        let snapshot = sim.snapshot(&["configmaps"]);
        if step == 0 {
            end = snapshot;
        } else {
            assert_eq!(snapshot.len(), end.len(), "killed at request {step}");
            if !first.is_frozen() {
                break;
            }
        }
    }
    assert!(crashes >= 10, "{crashes}");
}

#[tokio::test(start_paused = true)]
async fn controller_converges_despite_random_faults() {
    let mut injected = 0;
    for seed in 0..20 {
        let sim = ApiSim::new(seed);
        ["a", "b", "c"].into_iter().for_each(|name| put(&sim, name, "1"));
        sim.fault(Fault::random(20).status(500));
        sim.fault(Fault::random(20).disconnect().applied());
        let task = copier(&sim.connect("copier"));
        assert!(sim.until(10 * MINUTE, copied).await, "seed {seed}");
        injected += sim.faults_injected();
        task.abort();
    }
    assert!(injected > 40, "{injected}");
}

#[tokio::test(start_paused = true)]
async fn settle_succeeds_only_when_requests_stop() {
    let sim = ApiSim::default();
    ["a", "b", "c"].into_iter().for_each(|name| put(&sim, name, "1"));
    let task = copier(&sim.connect("copier"));
    assert!(sim.settle(Duration::from_secs(5)).await);
    assert!(copied(&sim));
    task.abort();
    let maps: Api<ConfigMap> = Api::namespaced(sim.client("restless"), "default");
    let poller = tokio::spawn(async move {
        loop {
            let _ = maps.get_opt("a").await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    assert!(!sim.settle(Duration::from_secs(5)).await);
    poller.abort();
}

/// Determinism requires paused time and a single thread.
#[tokio::test(start_paused = true)]
async fn same_seed_reproduces_the_same_run() {
    let mut runs = Vec::new();
    for _ in 0..2 {
        let sim = ApiSim::starting_at(7, "2026-01-01T00:00:00Z".parse().unwrap());
        sim.fault(Fault::random(20).writes().status(500));
        let maps: Api<ConfigMap> = Api::namespaced(sim.client("test"), "default");
        for number in 0..20 {
            let mut map = map("");
            map.metadata.name = None;
            map.metadata.generate_name = Some(format!("m{number}-"));
            let _ = maps.create(&PostParams::default(), &map).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        runs.push((serde_json::to_value(sim.list::<ConfigMap>()).unwrap(), sim.log()));
    }
    assert!(runs[0].1.iter().any(|entry| entry.code == Some(500)));
    assert_eq!(runs[0], runs[1]);
}

#[tokio::test(start_paused = true)]
async fn events_can_be_recorded() {
    let sim = ApiSim::default();
    put(&sim, "a", "1");
    let object = sim.get::<ConfigMap>("default", "a").unwrap();
    let recorder = kube::runtime::events::Recorder::new(sim.client("test"), "tester".into());
    let event = kube::runtime::events::Event {
        type_: kube::runtime::events::EventType::Warning,
        reason: "Because".into(),
        note: Some("do this".into()),
        action: "Test".into(),
        secondary: None,
    };
    for _ in 0..2 {
        recorder.publish(&event, &object.object_ref(&())).await.unwrap();
    }
    let events = sim.list::<k8s_openapi::api::events::v1::Event>();
    assert_eq!(events.len(), 1);
    assert_eq!(events[0].series.as_ref().unwrap().count, 2);
}
