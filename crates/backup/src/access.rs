//! Takes the keys or the role for Google Cloud Storage or Azure from the variables that their own tools use.

use std::path::Path;

use ballast_input::text;

use crate::error::{Error, Result};
use crate::role::{AzureIdentity, CloudRole, Identity};
use crate::settings::{Credentials, Place, Provider, Settings};

/// The key of a Google service account, as JSON.
pub const GOOGLE_KEY: &str = "GOOGLE_SERVICE_ACCOUNT_KEY";
/// The name of an Azure storage account.
pub const AZURE_ACCOUNT: &str = "AZURE_STORAGE_ACCOUNT_NAME";
/// The key of an Azure storage account.
pub const AZURE_KEY: &str = "AZURE_STORAGE_ACCOUNT_KEY";
const GOOGLE_KEY_FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";
const MAX_KEY_FILE: usize = 64 << 10;

pub(crate) const GOOGLE_ENDPOINT: &str = "https://storage.googleapis.com";
const GOOGLE_METADATA_HOST: &str = "metadata.google.internal";
const AZURE_AUTHORITY: &str = "https://login.microsoftonline.com";

pub(crate) fn azure_endpoint(account: &str) -> Result<String> {
    if !(3..=24).contains(&account.len()) || !account.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9')) {
        return Err(Error::Invalid(format!("{AZURE_ACCOUNT} must have 3 to 24 lower-case letters and digits")));
    }
    Ok(format!("https://{account}.blob.core.windows.net"))
}

pub(crate) fn no_keys(provider: Provider) -> Error {
    let needed = match provider {
        Provider::S3 => return Error::NoCredentials,
        Provider::Google => format!("{GOOGLE_KEY} or {GOOGLE_KEY_FILE}"),
        Provider::Azure => format!("{AZURE_ACCOUNT} and {AZURE_KEY}"),
    };
    Error::Invalid(format!("{}:// needs {needed}, or a cloud role", provider.scheme()))
}

impl Settings {
    /// Sets the keys or the role of a `gs://` or `az://` location, and its default endpoint. It sends no request.
    /// Returns `false`, and changes nothing, for any other location.
    #[doc(hidden)]
    pub fn set_cloud_access(&mut self, with_role: bool, variable: impl Fn(&str) -> Option<String>) -> Result<bool> {
        let get =
            |name: &str| variable(name).map(|value| text::trim(&value).to_owned()).filter(|value| !value.is_empty());
        let keys = |id, secret| Some(Credentials { access_key_id: id, secret_access_key: secret, session_token: None });
        match self.location.place {
            Place::Bucket { provider: Provider::Google, .. } if with_role => {
                let metadata_host = get("GCE_METADATA_HOST").unwrap_or_else(|| GOOGLE_METADATA_HOST.to_owned());
                self.role = Some(CloudRole(Identity::Google { metadata_host }));
            }
            Place::Bucket { provider: Provider::Google, .. } => {
                let key = match (get(GOOGLE_KEY), get(GOOGLE_KEY_FILE)) {
                    (Some(key), _) => key,
                    (None, Some(file)) => text::read(Path::new(&file), MAX_KEY_FILE).map_err(|error| {
                        Error::Invalid(format!("cannot read the file in {GOOGLE_KEY_FILE}: {error}"))
                    })?,
                    (None, None) => return Err(no_keys(Provider::Google)),
                };
                self.credentials = keys(String::from("service-account-key"), key);
            }
            Place::Bucket { provider: Provider::Azure, .. } => {
                let required = |name: &str| match with_role {
                    true => get(name).ok_or_else(|| Error::Invalid(format!("no cloud role: {name} is not set"))),
                    false => get(name).ok_or_else(|| no_keys(Provider::Azure)),
                };
                let account = required(AZURE_ACCOUNT)?;
                // Two accounts may have containers of one name, and callers tell repositories apart by the endpoint.
                self.endpoint.get_or_insert(azure_endpoint(&account)?);
                if with_role {
                    let authority = get("AZURE_AUTHORITY_HOST").unwrap_or_else(|| AZURE_AUTHORITY.to_owned());
                    self.role = Some(CloudRole(Identity::Azure(AzureIdentity {
                        account,
                        client: required("AZURE_CLIENT_ID")?,
                        tenant: required("AZURE_TENANT_ID")?,
                        token_file: required("AZURE_FEDERATED_TOKEN_FILE")?,
                        authority: authority.trim_end_matches('/').to_owned(),
                    })));
                } else {
                    self.credentials = keys(account, required(AZURE_KEY)?);
                }
            }
            Place::Bucket { provider: Provider::S3, .. } | Place::Directory(_) => return Ok(false),
        }
        Ok(true)
    }
}
