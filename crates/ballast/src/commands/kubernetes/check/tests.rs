use serde_json::{Value, json};

use super::super::fake_server::server;
use super::*;

const NOW: &str = "2026-01-01T00:01:00Z";

fn all() -> CheckArgs {
    CheckArgs { namespace: String::from("openebs"), without: Vec::new() }
}

fn list_of(items: &[Value]) -> Value {
    json!({"apiVersion": "v1", "kind": "List", "metadata": {}, "items": items})
}

fn lease(renewed: &str) -> Value {
    json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "l"}, "spec": {
        "holderIdentity": "a", "leaseDurationSeconds": 15, "renewTime": renewed
    }})
}

/// The API responses of a healthy installation.
fn good(path: &str) -> Option<Value> {
    let last = path.rsplit('/').next().unwrap_or_default();
    let phase = |name: &str, kind: &str, phase: &str, spec: &Value| {
        json!({"apiVersion": "openebs.io/v1alpha1", "kind": kind, "metadata": {"name": name},
            "spec": spec, "status": {"phase": phase}})
    };
    Some(match last {
        name if path.contains("/customresourcedefinitions/") => json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": name},
            "spec": {"group": "g", "names": {"kind": "k", "plural": "p"}, "scope": "Cluster", "versions": []},
            "status": {"conditions": [{"type": "Established", "status": "True"}]}
        }),
        "ballast-operator" | "ballast-provisioner" => lease("2026-01-01T00:00:50.000000Z"),
        "daemonsets" => list_of(&["ndm", "csi-node"].map(|name| {
            json!({"metadata": {"name": name, "labels": {COMPONENT: name}}, "status": {
                "currentNumberScheduled": 3, "desiredNumberScheduled": 3, "numberMisscheduled": 0, "numberReady": 3
            }})
        })),
        "deployments" => list_of(&["operator", "csi-controller"].map(
            |name| json!({"metadata": {"name": name, "labels": {COMPONENT: name}}, "status": {"readyReplicas": 1}}),
        )),
        "cstorpoolclusters" => list_of(&[json!({"metadata": {"name": "fast"}, "spec": {"pools": []}, "status": {
            "conditions": [{"type": "Ready", "status": "True", "reason": "Online"}]
        }})]),
        "blockdevices" => list_of(&[phase("b", "BlockDevice", "", &json!({"path": "/dev/sdb"}))]),
        "storagepoolclaims" => list_of(&[phase("c", "StoragePoolClaim", "Online", &json!({"type": "sparse"}))]),
        "cstorpools" => list_of(&[phase("p", "CStorPool", "Healthy", &json!({}))]),
        "cstorvolumes" => {
            list_of(&[phase("v", "CStorVolume", "Healthy", &json!({"capacity": "1Gi", "replicationFactor": 1}))])
        }
        _ => return None,
    })
}

/// The failed checks of a healthy installation in which `change` overrides some responses.
async fn failures(change: impl Fn(&str) -> Option<Value> + Send + Sync + 'static) -> Vec<String> {
    let (client, _) = server(move |_, path| change(path).or_else(|| good(path)));
    let lines = run_checks(&client, &all(), NOW.parse().unwrap()).await;
    assert_eq!(lines.len(), 11);
    lines.into_iter().filter_map(|line| Some(format!("{}: {}", line.what, line.problem?))).collect()
}

#[tokio::test]
async fn a_good_installation_passes() {
    assert_eq!(failures(|_| None).await, [""; 0]);
}

#[tokio::test]
async fn each_unhealthy_component_is_reported() {
    let old = |path: &str| path.ends_with("ballast-provisioner").then(|| lease("2026-01-01T00:00:00.000000Z"));
    let reported = failures(old).await;
    assert!(
        reported.len() == 1 && reported[0].contains("the provisioner") && reported[0].contains("60 s ago"),
        "{reported:?}"
    );

    let not_held = |path: &str| {
        let mut lease = lease(NOW);
        lease["spec"]["holderIdentity"] = json!("");
        path.ends_with("ballast-operator").then_some(lease)
    };
    let reported = failures(not_held).await;
    assert!(reported.len() == 1 && reported[0].contains("its lease has no holder"), "{reported:?}");

    let two_of_three = |path: &str| {
        let mut sets = path.ends_with("daemonsets").then(|| good(path))??;
        sets["items"][0]["status"]["numberReady"] = json!(2);
        Some(sets)
    };
    let reported = failures(two_of_three).await;
    assert!(reported.len() == 1 && reported[0].contains("2 of 3 are ready"), "{reported:?}");

    let reported = failures(|path| path.ends_with("blockdevices").then(|| list_of(&[]))).await;
    assert!(reported.len() == 1 && reported[0].contains("no usable device"), "{reported:?}");

    let degraded = |path: &str| {
        let mut volumes = path.ends_with("cstorvolumes").then(|| good(path))??;
        volumes["items"][0]["status"] = json!({"phase": "Degraded", "message": "2 of 3 replicas are healthy"});
        Some(volumes)
    };
    let reported = failures(degraded).await;
    assert_eq!(reported, ["0 of 1 volumes are healthy: v is Degraded (2 of 3 replicas are healthy)"]);
}

#[tokio::test]
async fn csi_and_pool_cluster_failures_are_reported() {
    for (plural, field, value, expected) in [
        ("daemonsets", "/items/1/status/numberReady", json!(1), "CSI plugin: 1 of 3 are ready"),
        ("daemonsets", "/items/1/status/currentNumberScheduled", json!(0), "enforce=privileged"),
        ("deployments", "/items/1/status/readyReplicas", json!(0), "CSI controller is running: no pod"),
        ("cstorpoolclusters", "/items/0/status/conditions/0/reason", json!("InvalidSpec"), "fast is InvalidSpec"),
    ] {
        let change = move |path: &str| {
            let mut list = path.ends_with(plural).then(|| good(path))??;
            *list.pointer_mut(field)? = value.clone();
            Some(list)
        };
        let reported = failures(change).await;
        assert!(reported.len() == 1 && reported[0].contains(expected), "{reported:?}");
    }
}

#[tokio::test]
async fn every_check_fails_if_the_server_returns_not_found() {
    let (client, _) = server(|_, _| None);
    let lines = run_checks(&client, &all(), NOW.parse().unwrap()).await;
    assert!(lines.iter().all(|line| line.problem.is_some()), "{lines:?}");
    let few = CheckArgs { without: vec![Part::Ndm, Part::Provisioner, Part::Csi], ..all() };
    assert_eq!(run_checks(&client, &few, NOW.parse().unwrap()).await.len(), 6);
}

#[tokio::test]
async fn only_leftover_crds_that_shadow_ours_are_reported() {
    for (plural, is_reported) in [("cstorvolumes", true), ("cstorpoolclusters", false)] {
        let resource = json!({"name": plural, "singularName": "", "kind": "K", "namespaced": true, "verbs": []});
        let (client, _) =
            server(move |_, _| Some(json!({"groupVersion": "cstor.openebs.io/v1", "resources": [resource]})));
        let problem = shadowing_definitions(&client).await.and_then(|line| line.problem);
        assert_eq!(
            problem.map(|text| text.ends_with("delete crd cstorvolumes.cstor.openebs.io`")),
            is_reported.then_some(true)
        );
    }
}

#[tokio::test]
async fn a_pool_without_a_status_is_reported_without_an_empty_cause() {
    let pool = json!({"apiVersion": "openebs.io/v1alpha1", "kind": "CStorPool", "metadata": {"name": "p"}, "spec": {}});
    let pools = list_of(&[pool]);
    let reported = failures(move |path: &str| path.ends_with("cstorpools").then(|| pools.clone())).await;
    assert_eq!(reported, ["0 of 1 pools are healthy: p has no status yet"]);
}
