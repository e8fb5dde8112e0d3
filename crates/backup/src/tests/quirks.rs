//! The S3 client against servers that differ from Amazon's.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

use super::faults::history;
use super::server::{Quirk, Server};
use super::{assert_intact, create, delete, settings, tuning};
use crate::settings::Tuning;
use crate::store::backend::{Cause, Cursor, Listed};
use crate::store::s3::documents;
use crate::{Addressing, Credentials, Error, Repository, Result, Settings};

fn settings_for(server: &Server, scheme: &str) -> Settings {
    let mut settings = settings("s3://bucket/p", false);
    settings.endpoint = Some(format!("{scheme}://{}", server.address));
    let (access_key_id, secret_access_key) = ("key".to_owned(), "secret".to_owned());
    settings.credentials = Some(Credentials { access_key_id, secret_access_key, session_token: None });
    settings
}

async fn open(settings: &Settings) -> Result<Repository> {
    Repository::connect(settings, Tuning { stall_timeout: Duration::from_millis(500), ..tuning() }, true).await
}

async fn exercise(settings: &Settings) {
    let (repository, snapshots) = (open(settings).await.unwrap(), history());
    for snapshot in &snapshots {
        create(&repository, snapshot).await.unwrap();
    }
    let deleted = delete(&repository, &snapshots[0]).await.unwrap();
    assert!(deleted.freed_bytes > 0 && deleted.deferred.is_none(), "{deleted:?}");
    assert_intact(&repository, &[&snapshots[1], &snapshots[2], &snapshots[3]]).await;
}

#[tokio::test]
async fn backups_work_on_servers_that_lack_or_demand_features() {
    use Quirk::{HangsOnce, IgnoresRanges, ListsVersion1, NeedsMd5, RefusesConditions};
    for quirks in
        [&[RefusesConditions, HangsOnce][..], &[NeedsMd5, ListsVersion1], &[RefusesConditions, NeedsMd5, IgnoresRanges]]
    {
        println!("{quirks:?}");
        exercise(&settings_for(&Server::start(quirks, None).await, "http")).await;
    }
}

#[tokio::test]
async fn a_proxy_and_virtual_host_addressing_work() {
    let server = Server::start(&[Quirk::VirtualHost], None).await;
    let mut settings = settings_for(&server, "http");
    settings.addressing = Addressing::VirtualHost;
    assert!(matches!(open(&settings).await, Err(Error::Invalid(_))), "an IP address has no subdomains");
    settings.proxy = settings.endpoint.replace("http://s3.invalid".to_owned());
    exercise(&settings).await;
}

#[tokio::test]
async fn a_listing_that_cannot_be_continued_deletes_no_pack() {
    let server = Server::start(&[], None).await;
    let (repository, snapshots) = (open(&settings_for(&server, "http")).await.unwrap(), history());
    for snapshot in &snapshots {
        create(&repository, snapshot).await.unwrap();
    }
    server.state.lock().unwrap().objects.remove("p/catalog");
    server.state.lock().unwrap().quirks = vec![Quirk::ListsVersion1, Quirk::IgnoresMarkers];
    assert!(delete(&repository, &snapshots[0]).await.unwrap().deferred.unwrap().contains("truncates the listing"));
    server.state.lock().unwrap().quirks.clear();
    assert_intact(&repository, &[&snapshots[1], &snapshots[2], &snapshots[3]]).await;
}

#[tokio::test]
async fn an_error_or_a_web_page_is_neither_a_success_nor_damage() {
    let server = Server::start(&[], None).await;
    let mut settings = settings_for(&server, "http");
    settings.retry_for = Some(Duration::ZERO);
    let store = open(&settings).await.unwrap().store;
    for (status, body) in [
        (200, "<?xml version=\"1.0\"?>\n <Error><Code>InternalError</Code></Error>"),
        (200, "<!DOCTYPE html>\n<HTML><body>Log in<br></body></HTML>"),
        (404, "404 page not found"),
    ] {
        server.state.lock().unwrap().quirks = vec![Quirk::Responds(status, body)];
        let reads = [store.get("a", 999).await.map(drop), store.get_range("a", 999..1000).await.map(drop)];
        for result in [store.put("a", "x").await, store.delete("a").await].into_iter().chain(reads) {
            assert!(matches!(result, Err(Error::Store { .. })), "{body}: {result:?}");
        }
    }
    for (body, is_accepted) in
        [("\r\n", true), ("<PutObjectResponse/>", true), ("{\"error\": 1}", false), ("<p>", false)]
    {
        server.state.lock().unwrap().quirks = vec![Quirk::Responds(200, body)];
        assert_eq!(store.put("a", "x").await.is_ok(), is_accepted, "{body}");
    }
}

#[tokio::test]
async fn a_self_signed_certificate_is_trusted_only_if_it_is_given_and_valid() {
    let generate = |names: &[&str], year| {
        let mut params =
            CertificateParams::new(names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>()).unwrap();
        (params.is_ca, params.not_after) =
            (IsCa::Ca(BasicConstraints::Unconstrained), rcgen::date_time_ymd(year, 1, 1));
        let key = KeyPair::generate().unwrap();
        (params.self_signed(&key).unwrap(), key)
    };
    for (names, year, is_given, is_trusted) in [
        (&["127.0.0.1"][..], 2999, true, true),
        (&[], 2999, true, true),
        (&["127.0.0.1"], 2999, false, false),
        (&["127.0.0.1"], 2001, true, false),
        (&["other.invalid"], 2999, true, false),
    ] {
        let (certificate, key) = generate(names, year);
        let key = rustls::pki_types::PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let config = rustls::ServerConfig::builder_with_provider(Arc::new(crate::store::tls::provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], key);
        let server = Server::start(&[], Some(Arc::new(config.unwrap()).into())).await;
        let mut settings = settings_for(&server, "https");
        let given = if is_given { certificate } else { generate(names, year).0 };
        settings.ca_pem = Some(format!("\u{feff}{}", given.pem().replace('\n', " \r\n")).into());
        // A refusal must not be retried.
        settings.retry_for = Some(Duration::MAX);
        let opened = open(&settings).await;
        assert_eq!(opened.is_ok(), is_trusted, "{names:?} {year} {is_given}: {opened:?}");
    }
}

#[test]
fn a_listing_is_complete_only_if_the_server_says_so() {
    let next = |body: &str| {
        let object =
            "<Contents><Key>p/a</Key><Size>1</Size><LastModified>2026-01-01T00:00:00.000Z</LastModified></Contents>";
        let document =
            format!("<?xml version=\"1.0\"?>\n{}", body.replace("OBJECT", object).replace("ROOT", "ListBucketResult"));
        documents::page(document.as_bytes(), "p/", Listed::Objects, None).map(|page| page.next).map_err(drop)
    };
    let marker = Ok(Some(Cursor::Marker("p/a".into())));
    assert_eq!(next("<ROOT><IsTruncated>false</IsTruncated>OBJECT</ROOT>"), Ok(None));
    assert_eq!(next("<ROOT><IsTruncated>true</IsTruncated>OBJECT</ROOT>"), marker);
    assert_eq!(next("<ROOT>OBJECT</ROOT>"), marker);
    assert_eq!(
        next("<ROOT><NextContinuationToken>t</NextContinuationToken></ROOT>"),
        Ok(Some(Cursor::Token("t".into())))
    );
    for wrong in
        ["<ROOT><IsTruncated>true</IsTruncated></ROOT>", "<html><body>Log in</body></html>", "<ROOT>OBJECT", ""]
    {
        assert_eq!(next(wrong), Err(()), "{wrong}");
    }
}

#[test]
fn errors_are_classified_by_status_and_code() {
    for (status, code, cause) in [
        (403, "QuotaExceeded", Cause::Full),
        (404, "NoSuchKey", Cause::Missing),
        (200, "InternalError", Cause::Unavailable),
        (507, "", Cause::Full),
        (403, "AccessDenied", Cause::Denied),
        (503, "SlowDown", Cause::Throttled),
        (503, "SlowDownRead", Cause::Unavailable),
        (400, "RequestTimeout", Cause::Unavailable),
        (301, "PermanentRedirect", Cause::Other),
    ] {
        let document = format!("<Error><Code>{code}</Code><Message>m</Message></Error>");
        assert_eq!(documents::failure(StatusCode::from_u16(status).unwrap(), document.as_bytes()).cause, cause);
    }
}
