//! Calls to pools and buckets, behind a trait so that the controllers run in tests without them.

mod catalogs;
pub(crate) mod claim_url;
pub(crate) mod listing;
pub(crate) mod recent;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::control::{PoolReport, PoolStatus, SnapshotRequest};
use ballast_api::k8s::backup::VolumeBackupLocationSpec;
use ballast_api::k8s::backup::extended;
use ballast_backup::internal::{AZURE_ACCOUNT, AZURE_KEY, GOOGLE_KEY};
use ballast_backup::{BackupName, CloudRole, Credentials, Error, Location, Repository, Settings};
use ballast_input::{KeyError, Keys, Warnings};
use ballast_rpc::control::{self, CHANGE_TIMEOUT};
use ballast_rpc::group_snapshot::{self, Member};
use ballast_rpc::internal::Client;
use ballast_standby::Catalog;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use self::claim_url::ClaimUrl;
use self::listing::{Lister, Listing, Query};
pub use crate::model::claim::Stored;

const BUCKET_TIMEOUT: Duration = Duration::from_secs(60);
/// Well within the timeout, so that the status shows the server's own error.
const BUCKET_RETRIES: Duration = Duration::from_secs(20);

const BUCKET_SCHEMES: [&str; 3] = ["s3://", "gs://", "az://"];

const ACCESS_KEY: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const SESSION_TOKEN: &str = "AWS_SESSION_TOKEN";
const PASSPHRASE: &str = "passphrase";
const CA: &str = "ca.crt";

/// The keys of a location's Secret.
const SECRET_KEYS: Keys =
    Keys::new("key", &[ACCESS_KEY, SECRET_KEY, SESSION_TOKEN, GOOGLE_KEY, AZURE_ACCOUNT, AZURE_KEY, PASSPHRASE, CA])
        .safety(&[PASSPHRASE, "password", "encrypt"])
        .foreign(&["restic", "kopia", "borg"]);

/// A failed call. The text contains no credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// It may succeed later, possibly after an administrator has fixed a setting.
    #[error("{0}")]
    Unavailable(String),
    /// It will not succeed.
    #[error("{0}")]
    Permanent(String),
}

/// The address of a location.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    url: String,
    endpoint: Option<String>,
    region: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    addressing: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    proxy: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    role: bool,
}

fn given(text: &Option<String>) -> Option<String> {
    text.clone().filter(|text| !text.trim().is_empty())
}

impl From<&VolumeBackupLocationSpec> for Address {
    fn from(spec: &VolumeBackupLocationSpec) -> Self {
        let (endpoint, region) = (given(&spec.endpoint), given(&spec.region));
        Self { url: spec.url.clone(), endpoint, region, addressing: None, proxy: None, role: false }
    }
}

impl From<&extended::VolumeBackupLocationSpec> for Address {
    fn from(spec: &extended::VolumeBackupLocationSpec) -> Self {
        Self {
            addressing: given(&spec.addressing),
            proxy: given(&spec.proxy),
            role: spec.role.is_some(),
            ..Self::from(&**spec)
        }
    }
}

/// What a cache of a location's contents depends on: its address and its Secret.
pub(crate) type Identity = (Address, Vec<(String, Vec<u8>)>);

/// A location with the contents of its Secret.
pub struct Bucket {
    address: Address,
    secret: BTreeMap<&'static str, Vec<u8>>,
    /// About the Secret's unknown keys.
    warnings: Result<Vec<String>, KeyError>,
    /// How the operator reads a PVC. The wrapper keeps the auto traits of this public type.
    lister: Option<AssertUnwindSafe<Box<dyn Lister>>>,
}

impl Bucket {
    pub(crate) fn new(address: Address, written: BTreeMap<String, Vec<u8>>) -> Self {
        let mut warnings = Warnings::default();
        let known = SECRET_KEYS.select(&written.keys().map(String::as_str).collect::<Vec<_>>(), &mut warnings);
        let secret = known.iter().flatten().map(|(key, name)| (*key, written[*name].clone())).collect();
        Self { address, secret, warnings: known.map(|_| warnings.into_vec()), lister: None }
    }

    pub(crate) fn with_lister(self, lister: Box<dyn Lister>) -> Self {
        Self { lister: Some(AssertUnwindSafe(lister)), ..self }
    }

    pub(crate) fn identity(&self) -> Identity {
        (self.address.clone(), self.secret.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect())
    }

    /// `None` if this process reads the location itself.
    async fn listing(&self, query: Query<'_>) -> Result<Option<Arc<Listing>>, CallError> {
        let Some(lister) = &self.lister else { return Ok(None) };
        lister.0.listing(query).await.map(Some)
    }

    pub(crate) fn warnings(&self) -> &[String] {
        self.warnings.as_deref().unwrap_or_default()
    }

    /// A value without the line end that `kubectl create secret --from-file` keeps.
    fn text(&self, key: &str) -> Result<Option<&str>, Error> {
        let Some(bytes) = self.secret.get(key) else { return Ok(None) };
        match std::str::from_utf8(bytes).map(|text| text.trim_end_matches(['\r', '\n'])) {
            Ok(text) if !text.is_empty() => Ok(Some(text)),
            _ => Err(Error::Invalid(format!("key {key} of the location's Secret is empty or not UTF-8"))),
        }
    }

    pub(crate) fn settings(&self) -> Result<Settings, Error> {
        self.settings_with(|name| std::env::var(name).ok())
    }

    fn settings_with(&self, variable: impl Fn(&str) -> Option<String>) -> Result<Settings, Error> {
        let required = |key: &str| {
            let missing = || Error::Invalid(format!("the location's Secret has no key {key}"));
            self.text(key)?.map(str::to_owned).ok_or_else(missing)
        };
        self.warnings.as_ref().map_err(|error| Error::Invalid(format!("the location's Secret: {error}")))?;
        let mut settings = Settings::new(match ClaimUrl::parse(&self.address.url)? {
            Some(url) => url.location()?,
            None if BUCKET_SCHEMES.iter().any(|scheme| self.address.url.starts_with(scheme)) => {
                Location::parse(&self.address.url)?
            }
            None => {
                return Err(Error::Invalid(String::from(
                    "the location's URL must start with s3://, gs://, az:// or pvc://",
                )));
            }
        });
        settings.endpoint.clone_from(&self.address.endpoint);
        settings.region.clone_from(&self.address.region);
        settings.addressing = self.address.addressing.as_deref().map(str::parse).transpose()?.unwrap_or_default();
        settings.proxy.clone_from(&self.address.proxy);
        settings.retry_for = Some(BUCKET_RETRIES);
        // Keys come only from the Secret, so that no location gets those of the operator's own environment.
        let given = |name: &str| match self.text(name) {
            Ok(Some(value)) => Some(value.to_owned()),
            _ => variable(name).filter(|_| self.address.role),
        };
        let is_set = settings.set_cloud_access(self.address.role, given)?;
        if !is_set && self.address.role {
            settings.role = Some(CloudRole::from_variables(variable)?);
        } else if !is_set && !settings.location.is_directory() {
            settings.credentials = Some(Credentials {
                access_key_id: required(ACCESS_KEY)?,
                secret_access_key: required(SECRET_KEY)?,
                session_token: self.text(SESSION_TOKEN)?.map(str::to_owned),
            });
        }
        settings.passphrase = self.text(PASSPHRASE)?.map(str::to_owned);
        settings.ca_pem = self.secret.get(CA).cloned();
        Ok(settings)
    }

    /// S3 servers quote the access key in some errors, and users can read these in a status.
    pub(crate) fn redact(&self, error: &impl ToString) -> String {
        let secrets =
            [SECRET_KEY, SESSION_TOKEN, ACCESS_KEY, AZURE_KEY].into_iter().filter_map(|key| self.text(key).ok()?);
        secrets.fold(error.to_string(), |text, secret| text.replace(secret, "[redacted]"))
    }

    async fn call<T>(&self, call: impl Future<Output = Result<T, Error>>) -> Result<T, CallError> {
        match tokio::time::timeout(BUCKET_TIMEOUT, call).await {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(
                error @ (Error::NotFound(_) | Error::NotAVolume(_) | Error::Missing { .. } | Error::Corrupt { .. }),
            )) => Err(CallError::Permanent(self.redact(&error))),
            Ok(Err(error)) => Err(CallError::Unavailable(self.redact(&error))),
            Err(_) => {
                Err(CallError::Unavailable(format!("no response from {} in {BUCKET_TIMEOUT:?}", self.address.url)))
            }
        }
    }
}

/// Everything that the controllers use besides the Kubernetes API.
#[tonic::async_trait]
pub trait Services: Send + Sync + 'static {
    /// The wall clock.
    fn now(&self) -> Timestamp;
    /// A pool's replicas and their snapshots.
    async fn pool_status(&self, endpoint: &str) -> Result<PoolStatus, CallError>;
    /// The status, with the pool's headroom if it reports that.
    async fn pool_report(&self, endpoint: &str) -> Result<PoolReport, CallError> {
        let mut report = PoolReport::default();
        report.status = Some(self.pool_status(endpoint).await?);
        Ok(report)
    }
    /// Takes, deletes or rolls back to a snapshot on a volume's leader. Repeating it has no effect.
    async fn change_snapshot(&self, endpoint: &str, request: SnapshotRequest) -> Result<(), CallError>;
    /// Makes one attempt at a group snapshot. After a failure, its ids must not be used again.
    async fn take_group(&self, members: &[Member]) -> Result<(), CallError> {
        group_snapshot::take(members).await.map(drop).map_err(|error| CallError::Unavailable(error.to_string()))
    }
    /// The names of a location's complete backups. One that was never written to is empty.
    async fn list(&self, bucket: &Bucket) -> Result<Vec<String>, CallError>;
    /// Describes a complete backup.
    async fn describe(&self, bucket: &Bucket, name: &str) -> Result<Stored, CallError>;
    /// The names of a location's backups that are known to be damaged.
    async fn damaged(&self, _bucket: &Bucket) -> Result<Vec<String>, CallError> {
        Ok(Vec::new())
    }
    /// The complete backups whose names start with `prefix`. A location without a repository is an error.
    async fn catalog(&self, _bucket: &Bucket, _prefix: &str) -> Result<Catalog, CallError> {
        Err(CallError::Unavailable(String::from("this program cannot search a location")))
    }
}

/// The real pools, buckets and clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Network;

fn pool(endpoint: &str) -> Result<Client<CallError>, CallError> {
    Ok(Client::new(endpoint, endpoint.parse().map_err(|error| unavailable(endpoint, error))?, unavailable))
}

fn unavailable(endpoint: &str, error: impl std::fmt::Display) -> CallError {
    CallError::Unavailable(format!("pool {endpoint}: {error}"))
}

#[tonic::async_trait]
impl Services for Network {
    fn now(&self) -> Timestamp {
        Timestamp::now()
    }

    async fn pool_status(&self, endpoint: &str) -> Result<PoolStatus, CallError> {
        pool(endpoint)?.pool_status().await
    }

    async fn pool_report(&self, endpoint: &str) -> Result<PoolReport, CallError> {
        pool(endpoint)?.pool_report().await
    }

    async fn change_snapshot(&self, endpoint: &str, request: SnapshotRequest) -> Result<(), CallError> {
        // A rollback may take hours. It continues in the pool, and must not hold up the other reverts.
        let changed = tokio::time::timeout(CHANGE_TIMEOUT, pool(endpoint)?.change_snapshot(request)).await;
        changed.map_err(|_| unavailable(endpoint, control::Error::Timeout(CHANGE_TIMEOUT)))?
    }

    async fn list(&self, bucket: &Bucket) -> Result<Vec<String>, CallError> {
        if let Some(listing) = bucket.listing(Query::Names).await? {
            return Ok(listing.backups.keys().map(ToString::to_string).collect());
        }
        let list = async {
            match Repository::open(&bucket.settings()?).await {
                Err(Error::NoRepository(_)) => Ok(Vec::new()),
                repository => Ok(repository?.names().await?.iter().map(ToString::to_string).collect()),
            }
        };
        bucket.call(list).await
    }

    async fn damaged(&self, bucket: &Bucket) -> Result<Vec<String>, CallError> {
        if let Some(listing) = bucket.listing(Query::Names).await? {
            return Ok(listing.damaged.iter().map(ToString::to_string).collect());
        }
        let damaged = async { Repository::open(&bucket.settings()?).await?.damaged_backups().await };
        Ok(bucket.call(damaged).await?.iter().map(ToString::to_string).collect())
    }

    async fn describe(&self, bucket: &Bucket, name: &str) -> Result<Stored, CallError> {
        let name: BackupName = name.parse().map_err(|error: Error| CallError::Permanent(error.to_string()))?;
        let listing = bucket.listing(Query::Backup(&name)).await?;
        let describe = async {
            let backup = match &listing {
                Some(listing) => listing.describe(&bucket.address.url, &name)?,
                None => Repository::open(&bucket.settings()?).await?.describe(&name).await?,
            };
            backup.check_is_volume().map(|()| backup)
        };
        let backup = bucket.call(describe).await?;
        Ok(Stored { size: backup.snapshot.size, uploaded: backup.uploaded_bytes, labels: backup.labels })
    }

    async fn catalog(&self, bucket: &Bucket, prefix: &str) -> Result<Catalog, CallError> {
        match bucket.listing(Query::Prefix(prefix)).await? {
            Some(listing) => bucket.call(std::future::ready(listing.catalog(&bucket.address.url, prefix))).await,
            None => bucket.call(catalogs::search(bucket, prefix)).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bucket(secret: &[(&str, &str)]) -> Bucket {
        let address = Address {
            url: String::from("s3://backups/cluster"),
            endpoint: None,
            region: None,
            addressing: None,
            proxy: None,
            role: false,
        };
        Bucket::new(address, secret.iter().map(|&(key, value)| (key.to_owned(), value.into())).collect())
    }

    #[test]
    fn keys_are_required_and_stay_out_of_messages() {
        let complete = bucket(&[(ACCESS_KEY, "AKIA1\n"), (SECRET_KEY, "s3cr3t"), (PASSPHRASE, " open sesame\n")]);
        assert_eq!(complete.settings().unwrap().passphrase.as_deref(), Some(" open sesame"));
        assert_eq!(complete.redact(&"<Key>AKIA1</Key> s3cr3t"), "<Key>[redacted]</Key> [redacted]");
        assert!(bucket(&[(ACCESS_KEY, "AKIA1")]).settings().unwrap_err().to_string().contains(SECRET_KEY));
        // An empty passphrase must not silently turn encryption off.
        assert!(bucket(&[(ACCESS_KEY, "a"), (SECRET_KEY, "s"), (PASSPHRASE, "")]).settings().is_err());
    }

    #[test]
    fn only_a_role_or_a_claim_needs_no_keys() {
        let variable =
            |name: &str| (name == "AWS_EC2_METADATA_SERVICE_ENDPOINT").then(|| String::from("http://127.0.0.1:1"));
        let mut keyless = bucket(&[(PASSPHRASE, "sesame")]);
        assert!(keyless.settings_with(variable).is_err());
        keyless.address.role = true;
        assert!(keyless.settings_with(variable).unwrap().role.is_some());
        keyless.address.role = false;
        keyless.address.url = String::from("pvc://nfs/a");
        let settings = keyless.settings_with(variable).unwrap();
        assert!(settings.location.is_directory() && settings.passphrase.is_some());
    }

    #[test]
    fn google_and_azure_take_keys_only_from_the_secret() {
        for (url, keys) in [("gs://b", [GOOGLE_KEY; 2]), ("az://c", [AZURE_ACCOUNT, AZURE_KEY])] {
            let [mut with, mut without] = [bucket(&keys.map(|key| (key, "own"))), bucket(&[])];
            (with.address.url, without.address.url) = (url.into(), url.into());
            let environment = |_: &str| Some(String::from("other"));
            assert_eq!(with.settings_with(environment).unwrap().credentials.unwrap().secret_access_key, "own");
            assert!(without.settings_with(environment).unwrap_err().to_string().contains(keys[1]));
            without.address.role = true;
            assert!(without.settings_with(environment).unwrap().role.is_some());
        }
    }

    #[test]
    fn a_secret_may_be_shared_with_another_program() {
        let with = |keys: [&'static str; 2]| bucket(&[ACCESS_KEY, SECRET_KEY, keys[0], keys[1]].map(|key| (key, key)));
        for (keys, passphrase) in
            [(["RESTIC_PASSWORD", "RESTIC_REPOSITORY"], None), (["DB_PASSWORD", PASSPHRASE], Some(PASSPHRASE))]
        {
            assert_eq!(with(keys).settings().unwrap().passphrase.as_deref(), passphrase);
            assert!(with(keys).warnings().iter().any(|warning| warning.contains(keys[0])));
        }
    }

    #[test]
    fn a_misspelt_key_does_not_turn_encryption_off() {
        let with = |key| bucket(&[("aws_access_key_id", "a"), (SECRET_KEY, "s"), (key, "sesame")]);
        assert_eq!(with("Passphrase").settings().unwrap().passphrase.as_deref(), Some("sesame"));
        for key in ["passphase", "password", "encryption-key"] {
            let error = with(key).settings().unwrap_err().to_string();
            assert!(error.contains(key) && !error.contains("sesame"), "{error}");
        }
        assert!(with("ca.pem").warnings()[0].ends_with("nearest known name is ca.crt"));
    }
}
