//! The HTTP client, with the user's certificates and proxy.

use std::error::Error as _;
use std::time::Duration;

use ballast_input::text::trim;
use reqwest::{ClientBuilder, Proxy, Url, redirect};

use super::backend::{Cause, Failure};
use super::tls;
use crate::error::{Error, Result};
use crate::settings::Settings;

/// An upload that is slower counts as stalled.
pub(super) const LOWEST_BYTES_PER_SECOND: u64 = 32 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long sent data may stay unacknowledged. A busy proxy can keep its window closed for a while.
const TCP_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn builder(settings: &Settings, is_tls: bool) -> Result<ClientBuilder> {
    // An error means that the process has a provider already.
    super::tls::provider().install_default().ok();
    let mut http = reqwest::Client::builder()
        .user_agent(concat!("ballast/", env!("CARGO_PKG_VERSION")))
        .http1_only()
        // A signature is valid for one host only.
        .redirect(redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_user_timeout(TCP_TIMEOUT);
    match &settings.ca_pem {
        Some(pem) => http = http.tls_backend_preconfigured(tls::trusting(pem)?),
        // Loading the system's certificates fails in an image that has none.
        None if !is_tls => http = http.tls_certs_only([]),
        None => {}
    }
    if let Some(url) = settings.proxy.as_deref().map(trim) {
        // The URL is not repeated, because it may contain a password.
        let proxy = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let proxy = proxy.and_then(|url| Proxy::all(url).ok());
        http = http.proxy(proxy.ok_or_else(|| Error::Invalid("invalid proxy: expected http://HOST:PORT".to_owned()))?);
    }
    Ok(http)
}

pub(super) fn build(builder: ClientBuilder) -> Result<reqwest::Client> {
    builder.build().map_err(|error| Error::Invalid(format!("cannot set up HTTP: {}", describe(&error))))
}

/// The innermost cause, such as "Connection refused", is missing from the outer message.
pub(super) fn describe(error: &reqwest::Error) -> String {
    match std::iter::successors(error.source(), |cause| (*cause).source()).last() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

pub(super) fn failure(error: reqwest::Error) -> Failure {
    let cause = match error.is_connect() {
        true if error.source().is_some_and(tls::is_refusal) => Cause::Other,
        true => Cause::Unreachable,
        false => Cause::Unavailable,
    };
    cause.because(describe(&error))
}

pub(super) fn parse_endpoint(text: &str) -> Result<Url> {
    let usable = |url: &Url| {
        let ascii =
            |text: &str, extra: &[u8]| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || extra.contains(&byte));
        url.host_str().is_some_and(|host| ascii(host, b"._-[]:"))
            && ascii(url.path(), b"._-/")
            && matches!(url.scheme(), "https" | "http")
            && url.username().is_empty()
            && url.password().is_none()
            && url.query().is_none()
            && url.fragment().is_none()
    };
    let explicit = text.len() <= 1024 && text.contains("://");
    Url::parse(text).ok().filter(|url| explicit && usable(url)).ok_or_else(|| {
        Error::Invalid("invalid endpoint: expected https://HOST[:PORT] or http://HOST[:PORT]".to_owned())
    })
}
