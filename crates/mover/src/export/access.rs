//! The settings of a repository, in the form in which a Secret carries them to a pod.

use std::time::Duration;

use ballast_backup::{Addressing, Credentials, Error, Location, Settings};
use serde::{Deserialize, Serialize};

/// It holds the keys and the passphrase, so it has no `Debug`.
#[derive(Clone, Serialize, Deserialize)]
pub struct Access {
    url: String,
    endpoint: Option<String>,
    region: Option<String>,
    addressing: Addressing,
    proxy: Option<String>,
    /// The access key, the secret key and the session token.
    keys: Option<(String, String, Option<String>)>,
    ca_pem: Option<String>,
    passphrase: Option<String>,
    lock_wait: Duration,
    retry_for: Option<Duration>,
}

impl From<Settings> for Access {
    fn from(settings: Settings) -> Self {
        Self {
            url: settings.location.to_string(),
            endpoint: settings.endpoint,
            region: settings.region,
            addressing: settings.addressing,
            proxy: settings.proxy,
            keys: settings.credentials.map(|keys| (keys.access_key_id, keys.secret_access_key, keys.session_token)),
            ca_pem: settings.ca_pem.map(|pem| String::from_utf8_lossy(&pem).into_owned()),
            passphrase: settings.passphrase,
            lock_wait: settings.lock_wait,
            retry_for: settings.retry_for,
        }
    }
}

impl Access {
    pub(super) fn settings(&self) -> Result<Settings, Error> {
        let (own, mut settings) = (self.clone(), Settings::new(Location::parse(&self.url)?));
        (settings.endpoint, settings.region, settings.addressing) = (own.endpoint, own.region, own.addressing);
        (settings.proxy, settings.passphrase) = (own.proxy, own.passphrase);
        (settings.lock_wait, settings.retry_for) = (own.lock_wait, own.retry_for);
        settings.ca_pem = own.ca_pem.map(String::into_bytes);
        settings.credentials = own.keys.map(|(access_key_id, secret_access_key, session_token)| Credentials {
            access_key_id,
            secret_access_key,
            session_token,
        });
        Ok(settings)
    }

    /// S3 servers quote the access key in some errors, and a pod's status is no secret.
    pub(super) fn redact(&self, text: String) -> String {
        let keys = self.keys.iter().flat_map(|(id, secret, token)| [Some(secret), token.as_ref(), Some(id)]).flatten();
        keys.filter(|key| !key.is_empty()).fold(text, |text, key| text.replace(key, "[redacted]"))
    }
}
