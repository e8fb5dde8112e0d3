//! What the preflight says about Kubernetes, space and other drivers' snapshots.

use std::io::Write as _;

use ballast_apisim::Fault;
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use super::site::Site;
use super::{GIB, tree};
use crate::export::helm::SNAPSHOT_CRDS;
use crate::export::record::Claim;

#[tokio::test]
async fn kubernetes_that_is_too_old_or_unknown_blocks_the_removal() {
    for (version, is_safe) in [("v1.24.17-eks-5e0fdde", false), ("v1.9.0", false), ("", false), ("v1.25.0+k3s1", true)]
    {
        let site = Site::with_version(version);
        let report = site.report("").await;
        assert_eq!(report["safe_to_remove_cstor"], is_safe, "{version}");
        assert_eq!(report["kubernetes"], json!({"version": version, "supported": is_safe}));
        assert_eq!(site.report("--ignore-version").await["safe_to_remove_cstor"], true);
    }
}

/// 12.5 GiB, compressed to 3 GiB, in a pool of each generation. The first replica is being rebuilt.
async fn compressed_claim() -> Site {
    let site = Site::new();
    site.claim("shop", "db", "pv", "cstor");
    for (api, kind, namespace, pool, total, used) in [
        ("cstor.openebs.io/v1", "CStorPoolInstance", Some("openebs"), "small", "10G", "512B"),
        ("openebs.io/v1alpha1", "CStorPool", None, "large", "100G", "12.5G"),
    ] {
        let metadata = json!({"name": pool, "namespace": namespace});
        site.create(api, kind, json!({"metadata": metadata, "status": {"capacity": {"total": total}}})).await;
        let key = format!("{}.openebs.io/name", kind.to_lowercase());
        let labels = json!({"openebs.io/persistent-volume": "pv", key: pool});
        let metadata = json!({"name": pool, "namespace": "openebs", "labels": labels});
        let status = json!({"capacity": {"total": "3G", "used": used}});
        site.create(api, "CStorVolumeReplica", json!({"metadata": metadata, "status": status})).await;
    }
    site
}

#[tokio::test]
async fn data_that_fits_only_with_compression_blocks_the_removal() {
    let (site, data) = (compressed_claim().await, 25 * GIB / 2);
    let pools = json!({
        "small": {"needed_bytes": data, "usable_bytes": 8_000_000_000u64},
        "large": {"needed_bytes": data, "usable_bytes": 80 * GIB},
    });
    let space = json!({"data_bytes": data, "needed_bytes": 25 * GIB, "pools": pools, "unchecked_claims": 0});
    assert_eq!(site.report("").await["space"], space);
    assert!(site.dry_run("", "-A").await.contains("~12.5Gi"));
    assert_eq!(site.blockers("").await, ["Pool small"]);
    assert!(site.blockers("--ignore-space").await.is_empty());
}

#[tokio::test]
async fn size_of_an_export_replaces_the_estimate() {
    for (files, bytes) in [(tree(1, GIB), GIB), (Value::Null, 8192)] {
        let site = compressed_claim().await;
        site.export(Claim { is_block: files.is_null(), ..site.select("", None).await.remove(0) }, 1, files).await;
        let report = site.report("").await;
        assert_eq!(report["claims"][0]["data_bytes_from"], "Export");
        assert_eq!(report["space"]["needed_bytes"], 2 * bytes);
        assert!(site.blockers("").await.is_empty());
    }
}

#[tokio::test]
async fn claim_without_readable_replicas_counts_as_full_and_unchecked() {
    let site = compressed_claim().await;
    site.sim.fault(Fault::every(1).kind("cstorvolumereplicas").status(403));
    let space = json!({"data_bytes": 20 * GIB, "needed_bytes": 20 * GIB, "pools": {}, "unchecked_claims": 1});
    assert_eq!(site.report("").await["space"], space);
    assert!(site.blockers("").await.is_empty());
}

#[tokio::test]
async fn report_says_what_an_export_has_left_out() {
    let (site, mut files) = (compressed_claim().await, tree(1, 1));
    files["caveats"] = json!({"sockets": 2});
    site.export(site.select("", None).await.remove(0), 1, files).await;
    assert!(site.report("").await["claims"][0]["detail"].as_str().unwrap().contains("sockets are not kept (2 files)"));
}

async fn store_revision(site: &Site, revision: u32, manifest: &str) {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(json!({"manifest": manifest}).to_string().as_bytes()).unwrap();
    let base64 = json!(ByteString(gzip.finish().unwrap()));
    let labels = json!({"owner": "helm", "name": "cstor", "status": "deployed", "version": revision.to_string()});
    let metadata = json!({"name": format!("cstor.v{revision}"), "namespace": "openebs", "labels": labels});
    let data = json!({"release": ByteString(base64.as_str().unwrap().into())});
    site.create("v1", "Secret", json!({"metadata": metadata, "data": data})).await;
}

#[tokio::test]
async fn other_drivers_snapshots_block_while_cstors_release_holds_their_crds() {
    let (site, name) = (Site::new(), SNAPSHOT_CRDS[1]);
    // An uninstall ignores this policy.
    let annotations = json!({
        "meta.helm.sh/release-namespace": "openebs", "meta.helm.sh/release-name": "cstor",
        "helm.sh/resource-policy": "keep",
    });
    let crd = json!({"metadata": {"name": name, "annotations": annotations}});
    site.create("apiextensions.k8s.io/v1", "CustomResourceDefinition", crd).await;
    assert!(site.blockers("").await.is_empty());
    let snapshot = json!({"metadata": {"name": "nightly"}, "spec": {"driver": "ebs.csi.aws.com"}});
    site.create("snapshot.storage.k8s.io/v1", "VolumeSnapshotContent", snapshot).await;
    assert_eq!(site.blockers("").await, ["Snapshots of other drivers (1)"], "the release cannot be read");

    let driver = "---\nkind: CSIDriver\nmetadata:\n  name: cstor.csi.openebs.io\n";
    let crd = format!("---\nkind: CustomResourceDefinition\nmetadata:\n  name: {name}\n");
    let keep = "  annotations:\n    \"helm.sh/resource-policy\": keep\n";
    for (revision, manifest, is_safe) in [
        (9, format!("{driver}{crd}"), false),
        (10, driver.to_owned(), true),
        (11, format!("{driver}{keep}{crd}"), false),
        (12, format!("{driver}{crd}{keep}"), true),
        (13, crd.clone(), true),
    ] {
        store_revision(&site, revision, &manifest).await;
        assert_eq!(site.report("").await["safe_to_remove_cstor"], is_safe, "{manifest}");
    }
}

/// The hook's image cannot be pulled any more, and all that it does is to delete the webhook.
#[test]
fn guide_deletes_the_webhook_and_then_uninstalls_without_hooks() {
    let guide = include_str!("../../../../../docs/start/from-cstor.md");
    let (before, after) = guide.split_once("helm -n openebs uninstall").unwrap();
    assert!(before.contains("validatingwebhookconfiguration openebs-cstor-validation-webhook"));
    assert!(after.lines().next().unwrap().contains("--no-hooks"));
}
