//! Azure against Azurite, and Google against a mock. No test reads the environment or uses a default endpoint.

use std::process::Command;
use std::time::Duration;

use ballast_test_support::Azurite;
use serde_json::json;
use tempfile::NamedTempFile;

use super::bucket::{long_listings, semantics};
use super::faults::history;
use super::server::{Quirk, Server};
use super::{assert_intact, create, delete, settings, tuning};
use crate::access::{AZURE_ACCOUNT, AZURE_KEY, GOOGLE_KEY};
use crate::{Error, Repository, Result};

const GOOGLE_TOKEN: &str = "/computeMetadata/v1/instance/service-accounts/default/token";
const TOKEN: &str = r#"{"access_token":"issued","expires_in":3600}"#;

/// Without a key among the variables, it uses a role.
async fn open(url: &str, endpoint: String, variables: &[(&str, &str)]) -> Result<Repository> {
    let mut settings = settings(url, true);
    let variable = |name: &str| variables.iter().find(|(set, _)| *set == name).map(|(_, value)| (*value).to_owned());
    let with_role = variable(AZURE_KEY).or(variable(GOOGLE_KEY)).is_none();
    // With a role, Google's library also looks for a developer's own credentials, which must not leave this machine.
    settings.proxy = with_role.then(|| endpoint.clone());
    (settings.endpoint, settings.retry_for) = (Some(endpoint), Some(Duration::ZERO));
    assert!(settings.set_cloud_access(with_role, variable)?);
    Repository::connect(&settings, tuning(), true).await
}

async fn keeps_backups(open: impl AsyncFn(&str) -> Repository) {
    semantics(&open("a b+ä").await).await;
    long_listings(&open("long").await).await;
    let (repository, [first, second, ..]) = (open("chain").await, history());
    for snapshot in [&first, &second] {
        create(&repository, snapshot).await.unwrap();
    }
    assert_eq!(delete(&repository, &first).await.unwrap().deferred, None);
    assert_intact(&repository, &[&second]).await;
    assert_eq!(repository.store.folders("data").await.unwrap().len(), 1);
    repository.store.delete("absent").await.unwrap();
}

#[tokio::test]
async fn azure() {
    let Some(server) = Azurite::start() else { return };
    let open = async |place: &str, key: &str| {
        open(&format!("az://{place}"), server.endpoint(), &[(AZURE_ACCOUNT, Azurite::ACCOUNT), (AZURE_KEY, key)]).await
    };
    assert!(matches!(open(Azurite::CONTAINER, "d3Jvbmc=").await, Err(Error::Denied { .. })));
    assert!(matches!(open(Azurite::CONTAINER, "not Base64").await, Err(Error::Invalid(_))));
    assert!(matches!(open("unknown", Azurite::KEY).await, Err(Error::Invalid(why)) if why.contains("does not exist")));
    keeps_backups(async |prefix| open(&format!("{}/{prefix}", Azurite::CONTAINER), Azurite::KEY).await.unwrap()).await;
}

#[tokio::test]
async fn google() {
    let generated = Command::new("openssl").args(["genpkey", "-quiet", "-algorithm", "RSA"]).output();
    let Some(pem) = generated.ok().filter(|output| output.status.success()).map(|output| output.stdout) else {
        return println!("SKIPPED: openssl cannot generate a key");
    };
    let key = json!({"private_key": String::from_utf8(pem).unwrap(), "private_key_id": "1", "client_email": "a@b"});
    let server = Server::start(&[Quirk::Google], None).await;
    let open = async |place: &str, key: &str| {
        open(&format!("gs://{place}"), format!("http://{}", server.address), &[(GOOGLE_KEY, key)]).await
    };
    assert!(
        matches!(open("bucket", "{\"private_key\": 4711}").await, Err(Error::Invalid(why)) if !why.contains("4711"))
    );
    assert!(
        matches!(open("unknown", &key.to_string()).await, Err(Error::Invalid(why)) if why.contains("does not exist"))
    );
    keeps_backups(async |prefix| open(&format!("bucket/{prefix}"), &key.to_string()).await.unwrap()).await;
}

#[tokio::test]
async fn a_workload_identity_gets_a_token_and_its_failure_is_no_missing_object() {
    let (store, issuer) = (Server::start(&[Quirk::Responds(403, "")], None).await, Server::start(&[], None).await);
    let federated = NamedTempFile::new().unwrap();
    std::fs::write(&federated, "projected").unwrap();
    let (host, authority) = (issuer.address.to_string(), format!("http://{}/", issuer.address));
    let variables = [
        ("GCE_METADATA_HOST", host.as_str()),
        (AZURE_ACCOUNT, "shop"),
        ("AZURE_AUTHORITY_HOST", authority.as_str()),
        ("AZURE_CLIENT_ID", "client"),
        ("AZURE_TENANT_ID", "tenant"),
        ("AZURE_FEDERATED_TOKEN_FILE", federated.path().to_str().unwrap()),
    ];
    store.state.lock().unwrap().pages.insert(String::from("/"), Default::default());
    for (url, path, proof) in
        [("gs://bucket", GOOGLE_TOKEN, "Google"), ("az://bucket", "/tenant/oauth2/v2.0/token", "projected")]
    {
        for (status, expected) in [(404, "no token from the cloud role"), (200, "HTTP 403")] {
            issuer.state.lock().unwrap().pages.insert(path.to_owned(), (status, TOKEN.to_owned()));
            let refusal = open(url, format!("http://{}", store.address), &variables).await.unwrap_err();
            assert!(matches!(&refusal, Error::Denied { reason, .. } if reason.contains(expected)), "{refusal}");
        }
        assert!(issuer.state.lock().unwrap().requests.pop().unwrap().contains(proof));
        assert!(store.state.lock().unwrap().requests.pop().unwrap().contains("Bearer issued"));
    }
}

#[tokio::test]
async fn a_proxys_page_is_neither_a_missing_object_nor_an_empty_listing() {
    for quirk in [Quirk::Responds(404, "no route"), Quirk::Responds(200, "<html></html>")] {
        let server = Server::start(&[quirk], None).await;
        let variables = [(AZURE_ACCOUNT, "shop"), (AZURE_KEY, "a2V5")];
        let refusal = open("az://bucket", format!("http://{}", server.address), &variables).await.unwrap_err();
        assert!(refusal.to_string().contains("not a response of an object store"), "{refusal}");
    }
}
