//! The certificates of the pods that ship, follow or promote a group of volumes.

use std::time::Duration;

use ballast_api::VolumeId;
use ballast_operator::options::TlsOptions;
use ballast_rpc::tls::Role;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::time::sleep;

use crate::support::{Cluster, NAMESPACE};

const VOLUMES: &str = "openebs.io/worker-volumes";

#[tokio::test(start_paused = true)]
async fn a_worker_promptly_gets_one_certificate_for_exactly_its_volumes() {
    let mut cluster = Cluster::new(1, 1);
    cluster.features.tls = Some(TlsOptions::default());
    let operator = cluster.start();
    cluster.until("TLS is set up", |c| c.sim.get::<Secret>(NAMESPACE, "ballast-tls-control").is_some()).await;
    let [first, second] = [1, 2].map(|byte| VolumeId::from_bytes([byte; 16]));
    let secret = || cluster.sim.get::<Secret>(NAMESPACE, "ship-1-tls");
    let granted = || {
        let der = CertificateDer::from_pem_slice(&secret().unwrap().data.unwrap()["tls.crt"].0).unwrap();
        let names = [Role::volume_name(&first), Role::volume_name(&second), Role::Control.dns_name().to_owned()];
        names.map(|name| String::from_utf8_lossy(&der).contains(&name))
    };

    let mut worker = Deployment::default();
    worker.metadata.name = Some("ship-1".into());
    worker.metadata.namespace = Some(NAMESPACE.into());
    worker.labels_mut().insert("app.kubernetes.io/managed-by".into(), "ballast-operator".into());
    worker.annotations_mut().insert(VOLUMES.into(), format!("{first},{second}"));
    cluster.sim.insert(&worker).unwrap();
    sleep(Duration::from_secs(3)).await;
    assert_eq!(granted(), [true, true, false]);

    let shrink = |worker: &mut Deployment| _ = worker.annotations_mut().insert(VOLUMES.into(), second.to_string());
    cluster.sim.edit(NAMESPACE, "ship-1", shrink).unwrap();
    sleep(Duration::from_secs(3)).await;
    assert_eq!(granted(), [false, true, false]);

    cluster.sim.delete::<Secret>(NAMESPACE, "ship-1-tls");
    cluster.until("the renewal covers it", |_| secret().is_some()).await;
    cluster.sim.delete::<Deployment>(NAMESPACE, "ship-1");
    cluster.until("it goes with the worker", |_| secret().is_none()).await;
    operator.stop().await;
}
