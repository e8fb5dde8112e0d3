//! The support bundle, with secrets planted wherever they could be.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde_json::json;

use crate::cluster::{BALLAST, Cluster, DRIVER, STORAGE, assert_has};

fn unpack(path: &Path) -> BTreeMap<String, String> {
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(fs::File::open(path).expect("the bundle")));
    let mut files = BTreeMap::new();
    for entry in archive.entries().expect("an archive") {
        let (mut entry, mut text) = (entry.expect("an entry"), String::new());
        entry.read_to_string(&mut text).expect("text");
        files.insert(entry.path().expect("a path").display().to_string().replace("ballast-support/", ""), text);
    }
    files
}

#[tokio::test]
async fn no_planted_secret_is_in_the_bundle() {
    let cluster = Cluster::new().await;
    cluster.put("v1", "Secret", "storage/chap", json!({"stringData": {"a": "PLANTED-1"}})).await;
    cluster.put("v1", "ConfigMap", "storage/settings", json!({"data": {"a": "PLANTED-2"}})).await;
    let context = json!({"attachmentMetadata": {"chapSecret": "PLANTED-3", "chapUser": "PLANTED-4"}});
    cluster.put(STORAGE, "VolumeAttachment", "a", json!({"spec": {"attacher": DRIVER}, "status": context})).await;
    let container = json!({
        "env": [{"name": "AWS_SECRET_ACCESS_KEY", "value": "PLANTED-5"}, {"name": "X", "value": "PLANTED-6"}],
        "args": ["--passphrase", "PLANTED-7", "--token=PLANTED-8", "--proxy=http://me:PLANTED-9@proxy", "--verbose"],
    });
    let annotations = json!({
        "kubectl.kubernetes.io/last-applied-configuration": "PLANTED-10",
        "kapp.k14s.io/original": "PLANTED-11",
        "cas.openebs.io/config": "- name: Password\n  value: PLANTED-12",
        "openebs.io/cordon": "true",
    });
    let pod = json!({"metadata": {"annotations": annotations}, "spec": {"containers": [container]}});
    cluster.put("v1", "Pod", "storage/plugin-1", pod).await;
    cluster.put("v1", "Pod", "storage/foreign", json!({"spec": {"hostname": "PLANTED-13"}})).await;
    let parameters = json!({"password": "PLANTED-14", "csi.storage.k8s.io/node-stage-secret-name": "luks-key"});
    cluster.put(STORAGE, "StorageClass", "fast", json!({"parameters": parameters})).await;
    let location = json!({"spec": {"endpoint": "https://key:PLANTED-15@s3.example", "secretName": "s3-keys"}});
    cluster.put(BALLAST, "VolumeBackupLocation", "storage/s3", location).await;
    for kind in ["VolumeBackupSource", "VolumeStandby"] {
        cluster.put(BALLAST, kind, "shop/db", json!({"spec": {"location": "offsite"}})).await;
    }
    let about = json!({"apiVersion": BALLAST, "kind": "CStorVolume", "namespace": "storage", "name": "pvc-1"});
    let event = json!({"involvedObject": about, "message": "login with PLANTED-3 failed"});
    cluster.put("v1", "Event", "storage/a", event).await;
    *cluster.log.lock().unwrap() = String::from("started\nused PLANTED-5 and PLANTED-8\npassword=PLANTED-16\ndone\n");
    cluster.refuse("csinodes", 403);

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("bundle.tar.gz");
    let output = cluster.run(&format!("support-bundle {}", path.display())).await.unwrap();
    assert_has(&output.remarks, &["cannot read csinodes"]);
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o077, 0);
    let files = unpack(&path);
    for (name, text) in &files {
        assert!(!text.contains("PLANTED"), "{name}: {text}");
    }
    assert_eq!(files["logs/plugin-2/main.log"], "started\nused [redacted] and [redacted]\npassword=[redacted]\ndone\n");
    for (file, kept) in [
        ("objects/pods.json", &["AWS_SECRET_ACCESS_KEY", "--verbose", "\"openebs.io/cordon\": \"true\""][..]),
        ("objects/storageclasses.json", &["luks-key"]),
        ("objects/volumeattachments.json", &["chapSecret"]),
        ("objects/volumebackuplocations.json", &["@s3.example", "s3-keys"]),
        ("objects/volumebackupsources.json", &["offsite"]),
        ("objects/volumestandbys.json", &["offsite"]),
        ("objects/cstorvolumes.json", &["pvc-1", "shop"]),
        ("objects/events.json", &["login with [redacted] failed"]),
        ("overview.json", &["login with [redacted] failed"]),
        ("doctor.json", &["node node1"]),
        ("manifest.json", &["csinodes", env!("CARGO_PKG_VERSION"), "plugin_commit", "pool_format"]),
    ] {
        assert_has(&files[file], kept);
    }
}

#[tokio::test]
async fn a_file_is_never_overwritten_or_left_empty() {
    let cluster = Cluster::new().await;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("precious");
    fs::write(&path, "data").unwrap();
    let line = format!("support-bundle --ballast-namespace storage {}", path.display());
    assert_has(&cluster.error(&line).await, &["cannot write", "exists"]);
    assert_eq!(fs::read_to_string(&path).unwrap(), "data");
    fs::remove_file(&path).unwrap();
    cluster.sim.fault(ballast_apisim::Fault::every(1).from("plugin").disconnect());
    assert_has(&cluster.error(&line).await, &["cannot reach the API server"]);
    assert!(!path.exists());
}
