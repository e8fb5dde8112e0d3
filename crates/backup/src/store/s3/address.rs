//! The URLs of a bucket's objects.

use ballast_input::text::trim;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::error::{Error, Result};
use crate::settings::{Addressing, Settings, is_word};
use crate::store::transport::parse_endpoint;

/// Signatures encode everything but the unreserved characters of RFC 3986.
const QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const PATH: &AsciiSet = &QUERY.remove(b'/');

pub(super) struct Address {
    /// Without a slash at its end.
    bucket_url: String,
    /// Empty, or ends with a slash.
    prefix: String,
}

pub(super) fn region(settings: &Settings) -> Result<String> {
    match settings.region.as_deref().map(trim).filter(|region| !region.is_empty()).unwrap_or("us-east-1") {
        region if is_word(region, 63) => Ok(region.to_owned()),
        _ => Err(Error::Invalid("an S3 region consists of letters, digits, '.', '_' and '-'".to_owned())),
    }
}

impl Address {
    pub(super) fn new(settings: &Settings, region: &str, bucket: &str, prefix: &str) -> Result<Self> {
        let amazon = format!("https://s3.{region}.amazonaws.com");
        let mut url = parse_endpoint(trim(settings.endpoint.as_deref().unwrap_or(&amazon)))?;
        let bucket_url = match settings.addressing {
            Addressing::Path => format!("{}/{bucket}", url.as_str().trim_end_matches('/')),
            Addressing::VirtualHost => {
                let host = url.domain().map(|host| format!("{bucket}.{host}"));
                host.and_then(|host| url.set_host(Some(&host)).ok()).ok_or_else(|| {
                    Error::Invalid("virtual-host addressing needs an endpoint with a host name".to_owned())
                })?;
                url.as_str().trim_end_matches('/').to_owned()
            }
        };
        Ok(Self { bucket_url, prefix: if prefix.is_empty() { String::new() } else { format!("{prefix}/") } })
    }

    pub(super) fn is_tls(&self) -> bool {
        self.bucket_url.starts_with("https:")
    }

    pub(super) fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }

    pub(super) fn object(&self, path: &str) -> String {
        format!("{}/{}", self.bucket_url, utf8_percent_encode(&self.key(path), PATH))
    }

    pub(super) fn listing(&self, query: &[(&str, &str)]) -> String {
        let pairs = query.iter().map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, QUERY)));
        format!("{}?{}", self.bucket_url, pairs.collect::<Vec<_>>().join("&"))
    }
}
