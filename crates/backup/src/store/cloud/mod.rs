//! A repository in Google Cloud Storage or Azure Blob Storage, through `object_store`.

mod connector;

use std::error::Error as StdError;

use bytes::Bytes;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt as _, PutMode, RetryConfig};

use self::connector::{BodyLimit, Connector};
use super::backend::{Backend, Cause, Cursor, Entry, Failure, Listed, Page, Payload, Reply};
use crate::access::{GOOGLE_ENDPOINT, azure_endpoint, no_keys};
use crate::error::{Error, Result};
use crate::role::Identity;
use crate::settings::{Provider, Settings, Tuning};

trait Service: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> Service for T {}

pub(super) struct Cloud {
    service: Box<dyn Service>,
    /// Empty, or ends with a slash.
    prefix: String,
}

/// [`Store`](super::Store) repeats requests itself.
fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

impl Cloud {
    pub(super) fn google(settings: &Settings, tuning: &Tuning, bucket: &str, prefix: &str) -> Result<Self> {
        let mut connector = Connector::new(settings, tuning, settings.endpoint.as_deref().unwrap_or(GOOGLE_ENDPOINT))?;
        let mut builder = GoogleCloudStorageBuilder::new().with_base_url(connector.endpoint()).with_bucket_name(bucket);
        match (settings.role.as_ref().map(|role| &role.0), &settings.credentials) {
            (Some(Identity::Google { metadata_host }), _) => connector.metadata_host = Some(metadata_host.clone()),
            (None, Some(keys)) => builder = builder.with_service_account_key(&keys.secret_access_key),
            _ => return Err(no_keys(Provider::Google)),
        }
        // Objects are deleted one at a time, and a batch would hide its errors from the connector.
        let builder = builder.with_disable_bulk_delete(true);
        let built = builder.with_retry(no_retries()).with_http_connector(connector).build();
        // The library's message may quote the key.
        let invalid = |_| Error::Invalid("the Google credentials are not a service account's key in JSON".to_owned());
        Ok(Self::new(built.map_err(invalid)?, prefix))
    }

    pub(super) fn azure(settings: &Settings, tuning: &Tuning, container: &str, prefix: &str) -> Result<Self> {
        let builder = MicrosoftAzureBuilder::new().with_container_name(container).with_retry(no_retries());
        let (account, builder) = match (settings.role.as_ref().map(|role| &role.0), &settings.credentials) {
            (Some(Identity::Azure(role)), _) => {
                let builder = builder.with_credential_type("workload_identity").with_authority_host(&role.authority);
                let builder = builder.with_client_id(&role.client).with_tenant_id(&role.tenant);
                (&role.account, builder.with_federated_token_file(&role.token_file))
            }
            (None, Some(keys)) => {
                let builder = builder.with_credential_type("access_key").with_access_key(&keys.secret_access_key);
                (&keys.access_key_id, builder)
            }
            _ => return Err(no_keys(Provider::Azure)),
        };
        let default = azure_endpoint(account)?;
        let connector = Connector::new(settings, tuning, settings.endpoint.as_deref().unwrap_or(&default))?;
        let builder = builder.with_account(account).with_endpoint(connector.endpoint().to_owned());
        let invalid = |_| Error::Invalid("the key of an Azure storage account must be in Base64".to_owned());
        Ok(Self::new(builder.with_http_connector(connector).build().map_err(invalid)?, prefix))
    }

    fn new(service: impl Service, prefix: &str) -> Self {
        Self {
            service: Box::new(service),
            prefix: if prefix.is_empty() { String::new() } else { format!("{prefix}/") },
        }
    }

    fn key(&self, path: &str) -> Result<Path, Failure> {
        Path::parse(format!("{}{path}", self.prefix)).map_err(|error| Cause::Other.because(error))
    }

    async fn read(&self, path: &str, offset: Option<u64>, len: usize) -> Result<(Bytes, u64), Failure> {
        let range = offset.map(|offset| GetRange::Bounded(offset..offset + len as u64));
        let mut options = GetOptions { range, ..GetOptions::default() };
        options.extensions.insert(BodyLimit(len));
        let object = self.service.get_opts(&self.key(path)?, options).await.map_err(failure)?;
        let (size, expected) = (object.meta.size, (object.range.end - object.range.start).min(len as u64));
        let bytes = object.bytes().await.map_err(failure)?;
        // A short response is not a short object, so the read is repeated.
        if bytes.len() as u64 != expected {
            return Err(Cause::Unavailable.because("incomplete response"));
        }
        Ok((bytes, size))
    }

    async fn write(&self, path: &str, payload: &Payload, if_absent: bool) -> Result<(), Failure> {
        let mode = if if_absent { PutMode::Create } else { PutMode::Overwrite };
        let content = payload.0.iter().cloned().collect();
        self.service.put_opts(&self.key(path)?, content, mode.into()).await.map(drop).map_err(failure)
    }

    async fn page(&self, folder: &str, what: Listed, cursor: Option<&Cursor>) -> Result<Page, Failure> {
        let prefix = format!("{}{folder}/", self.prefix);
        let options = PaginatedListOptions {
            delimiter: (what == Listed::Folders).then(|| "/".into()),
            page_token: cursor.map(|(Cursor::Token(token) | Cursor::Marker(token))| token.clone()),
            ..PaginatedListOptions::default()
        };
        let page = self.service.list_paginated(Some(&prefix), options).await.map_err(failure)?;
        // The placeholder that a console creates for the folder itself has no name in it.
        let name = |key: &Path| key.as_ref().strip_prefix(&prefix).map(str::to_owned);
        let folder = |key: &Path| Some(Entry { name: name(key)?, ..Entry::default() });
        let object = |object: &ObjectMeta| {
            let (modified_ms, tag) =
                (object.last_modified.timestamp_millis(), object.e_tag.clone().unwrap_or_default());
            Some(Entry { name: name(&object.location)?, size: object.size, modified_ms, tag })
        };
        let entries = match what {
            Listed::Folders => page.result.common_prefixes.iter().filter_map(folder).collect(),
            Listed::Objects => page.result.objects.iter().filter_map(object).collect(),
        };
        Ok(Page { entries, next: page.page_token.filter(|token| !token.is_empty()).map(Cursor::Token) })
    }
}

/// The connector has classified every error that came from the server or the network, except those inside a batch.
fn failure(error: object_store::Error) -> Failure {
    let mut causes = std::iter::successors(Some(&error as &dyn StdError), |cause| (*cause).source());
    match causes.find_map(|cause| cause.downcast_ref::<Failure>()) {
        Some(failure) => failure.clone(),
        None if matches!(error, object_store::Error::NotFound { .. }) => Cause::Missing.because(error),
        None => Cause::Other.because(error),
    }
}

impl Backend for Cloud {
    fn get<'a>(&'a self, path: &'a str, offset: Option<u64>, len: usize) -> Reply<'a, (Bytes, u64)> {
        Box::pin(self.read(path, offset, len))
    }

    fn put<'a>(&'a self, path: &'a str, payload: &'a Payload, if_absent: bool) -> Reply<'a, ()> {
        Box::pin(self.write(path, payload, if_absent))
    }

    fn delete<'a>(&'a self, path: &'a str) -> Reply<'a, ()> {
        Box::pin(async move { self.service.delete(&self.key(path)?).await.map_err(failure) })
    }

    fn list<'a>(&'a self, folder: &'a str, what: Listed, cursor: Option<&'a Cursor>) -> Reply<'a, Page> {
        Box::pin(self.page(folder, what, cursor))
    }
}
