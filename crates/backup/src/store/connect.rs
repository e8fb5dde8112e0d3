//! Builds the client for a location.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, Certificate, ClientOptions, RetryConfig};

use super::Store;
use crate::error::{Error, Result};
use crate::settings::{Place, Settings, Tuning, is_word};

/// Blocks on the file system, but sends no request. `create` creates a missing directory.
pub(crate) fn connect(settings: &Settings, tuning: &Tuning, create: bool) -> Result<Store> {
    match &settings.location.0 {
        Place::S3 { bucket, prefix } => s3(settings, tuning, bucket, prefix),
        Place::Directory(path) => directory(path, create),
    }
}

fn directory(path: &Path, create: bool) -> Result<Store> {
    let failed = |reason: String| Error::Store { action: "open", object: path.display().to_string(), reason };
    if create {
        create_durably(path).map_err(|error| failed(error.to_string()))?;
    }
    match path.metadata() {
        Ok(metadata) if metadata.is_dir() => {}
        Ok(_) => return Err(Error::Invalid(format!("{} is not a directory", path.display()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(Error::NoRepository(path.display().to_string()));
        }
        Err(error) => return Err(failed(error.to_string())),
    }
    let files = LocalFileSystem::new_with_prefix(path).map_err(|error| failed(error.to_string()))?;
    Ok(Store::new(Arc::new(files.with_fsync(true)), Some(path.to_owned())))
}

/// New directories are private, because they will hold the contents of volumes.
fn create_durably(path: &Path) -> io::Result<()> {
    let missing = path.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    if missing > 0 {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    }
    path.ancestors().skip(1).take(missing).try_for_each(|parent| File::open(parent)?.sync_all())
}

fn s3(settings: &Settings, tuning: &Tuning, bucket: &str, prefix: &str) -> Result<Store> {
    let invalid = |why: &str| Error::Invalid(why.to_owned());
    // Without static keys, the builder would turn to the instance metadata service.
    let keys = settings.credentials.as_ref().ok_or(Error::NoCredentials)?;
    let (id, secret) = (keys.access_key_id.trim(), keys.secret_access_key.trim());
    let token = keys.session_token.as_deref().map(str::trim);
    if id.is_empty() || secret.is_empty() {
        return Err(Error::NoCredentials);
    }
    // The signer panics on text that cannot stand in a header.
    if !id.bytes().chain(token.unwrap_or_default().bytes()).all(|byte| byte.is_ascii_graphic()) {
        return Err(invalid("the S3 access key id and session token must be printable ASCII without spaces"));
    }
    let region = settings.region.as_deref().filter(|region| !region.is_empty()).unwrap_or("us-east-1");
    if !is_word(region, 63) {
        return Err(invalid("an S3 region consists of letters, digits, '.', '_' and '-'"));
    }
    let endpoint = settings.endpoint.as_deref().map(parse_endpoint).transpose()?;
    let http = endpoint.as_ref().is_some_and(|url| url.scheme() == "http");

    // An error means that the process has a provider already.
    rustls::crypto::ring::default_provider().install_default().ok();
    let mut client = ClientOptions::new()
        .with_allow_http(http)
        // Loading them fails in an image that has none.
        .with_no_system_certificates(http || settings.ca_pem.is_some())
        .with_connect_timeout(Duration::from_secs(10))
        // Covers a whole request, so it must allow for a pack on a slow link.
        .with_timeout(Duration::from_secs(300));
    if let Some(pem) = &settings.ca_pem {
        let certificates = Certificate::from_pem_bundle(pem).ok().filter(|found| !found.is_empty());
        for certificate in certificates.ok_or_else(|| invalid("the CA bundle holds no valid PEM certificate"))? {
            client = client.with_root_certificate(certificate);
        }
    }
    let backoff =
        BackoffConfig { init_backoff: Duration::from_millis(200), max_backoff: Duration::from_secs(3), base: 3.0 };
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_region(region)
        .with_access_key_id(id)
        .with_secret_access_key(secret)
        .with_client_options(client)
        .with_retry(RetryConfig { backoff, max_retries: tuning.retries, retry_timeout: Duration::from_secs(180) })
        // Not every S3-compatible server has it.
        .with_disable_bulk_delete(true);
    if let Some(token) = token {
        builder = builder.with_token(token);
    }
    if let Some(endpoint) = endpoint {
        builder = builder.with_endpoint(endpoint.as_str());
    }
    let objects = builder.build().map_err(|error| super::failed("connect to", bucket, error))?;
    let prefix = object_store::path::Path::parse(prefix).map_err(Error::internal)?;
    Ok(Store::new(Arc::new(PrefixStore::new(objects, prefix)), None))
}

fn parse_endpoint(text: &str) -> Result<reqwest::Url> {
    let usable = |url: &reqwest::Url| {
        let ascii =
            |text: &str, extra: &[u8]| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || extra.contains(&byte));
        url.host_str().is_some_and(|host| ascii(host, b"._-[]:"))
            && ascii(url.path(), b"._-/")
            && url.username().is_empty()
            && url.password().is_none()
            && url.query().is_none()
            && url.fragment().is_none()
    };
    let explicit = text.len() <= 1024 && (text.starts_with("https://") || text.starts_with("http://"));
    reqwest::Url::parse(text).ok().filter(|url| explicit && usable(url)).ok_or_else(|| {
        Error::Invalid("invalid S3 endpoint: expected https://HOST[:PORT] or http://HOST[:PORT]".to_owned())
    })
}
