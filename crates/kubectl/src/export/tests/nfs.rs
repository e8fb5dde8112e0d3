//! The pairs of claims that OpenEBS's dynamic NFS provisioner creates.

use serde_json::json;

use super::site::Site;
use super::tree;
use crate::error::Error;
use crate::export::record::{Claim, Name, Record};
use crate::export::selection::Selection;
use crate::export::usage::Usage;

fn pair(engine: &str) -> Site {
    let site = Site::new();
    site.claim("shop", "media", "pvc-1", "nfs-kernel");
    site.claim("openebs", "nfs-pvc-1", "pvc-2", engine);
    site
}

#[tokio::test]
async fn applications_claim_selects_its_backing_claim() {
    let site = pair("cstor");
    for (line, namespace) in [("--all", None), ("", Some("shop")), ("media", None), ("--from-class nfs-kernel", None)] {
        let titles: Vec<_> = site.select(line, namespace).await.iter().map(Claim::title).collect();
        assert_eq!(titles, ["openebs/nfs-pvc-1"], "{line}");
    }
    assert!(site.blockers("").await.is_empty());
    assert!(site.dry_run("", "-n default").await.contains("shop/media: depends on cStor"));
    assert!(pair("jiva").dry_run("", "-A").await.contains("shop/media: is not selected, and does not depend"));
}

#[tokio::test]
async fn namesake_of_the_backing_claim_is_never_restored_for_the_application() {
    let site = pair("cstor");
    site.claim("default", "nfs-pvc-1", "pvc-3", "cstor");
    assert!(site.select("", None).await.iter().all(|claim| claim.serves.is_none()));
    assert_eq!(site.blockers("").await, ["PVC shop/media"]);
}

#[tokio::test]
async fn nfs_client_counts_as_a_user_of_the_backing_claim() {
    let site = pair("cstor");
    let spec = json!({"containers": [], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "media"}}]});
    site.create("v1", "Pod", json!({"metadata": {"name": "web", "namespace": "shop"}, "spec": spec})).await;
    assert_eq!(site.report("").await["claims"][0]["state"], "InUse");
    let backing = site.select("", None).await.remove(0);
    assert!(matches!(Usage::start(&site.cluster).look(&site.cluster, &backing).await, Err(Error::InUse { .. })));
}

#[tokio::test]
async fn backing_claim_is_restored_as_the_applications_claim() {
    let site = pair("cstor");
    let backing = site.select("", None).await.remove(0);
    let served = *backing.serves.clone().unwrap();
    assert!(!backing.has_destination_of(&Claim { serves: None, ..backing.clone() }));
    site.export(served.clone(), 1, tree(1, 1)).await;
    site.export(backing, 2, tree(1, 1)).await;
    let repository = site.repository().await;
    for (names, namespace) in [(vec![], None), (vec![], Some("shop")), (vec![String::from("media")], Some("shop"))] {
        let records = Selection::read(&repository, &names, namespace).await.unwrap().records;
        let [Record { claim, exported_ms: 2, .. }] = &records[..] else { panic!("{records:?}") };
        assert_eq!(claim.title(), "shop/media");
        assert_eq!(claim.access_modes, ["ReadWriteMany"]);
    }
    assert!(Selection::read(&repository, &[], Some("default")).await.is_err());

    site.export(Claim { uid: String::from("recreated"), ..served }, 3, tree(1, 1)).await;
    let selection = Selection::read(&repository, &[], None).await.unwrap();
    assert_eq!((selection.records.len(), selection.failures.len()), (0, 1));
}

#[test]
fn record_that_serves_an_invalid_name_is_refused() {
    let mut record = super::record(tree(1, 1));
    record.claim.serves = Some(Box::new(Claim { name: String::from("../db"), ..record.claim.clone() }));
    let name = Name { stem: record.claim.stem(), number: 1 };
    assert!(Record::decode(&serde_json::to_vec(&record).unwrap(), &name).is_err());
}
