//! The keys that sign requests: fixed ones, or those of a cloud role.
//!
//! `object_store`'s providers do not tell a refusal from an outage, and drop valid keys when a renewal fails.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ballast_input::text::{self, trim};
use http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE};
use jiff::{SignedDuration, Timestamp};
use object_store::aws::AwsCredential;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{RequestBuilder, Url};
use serde::Deserialize;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::error::{Error, Result};
use crate::role::{Identity, Issuer};
use crate::settings::Settings;
use crate::store::backend::{Cause, Failure};
use crate::store::transport::{self, describe};

/// Requests wait for a renewal, so this is well below the expiry of a repository's lock.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_RENEWAL_INTERVAL: SignedDuration = SignedDuration::from_secs(30);
/// The limit of a response and of a token file.
const MAX_BYTES: usize = 64 << 10;

pub(crate) enum Keys {
    Fixed(Arc<AwsCredential>),
    Role(Box<Session>),
}

pub(crate) struct Session {
    issuer: Issuer,
    url: Url,
    http: reqwest::Client,
    lease: Mutex<Option<Lease>>,
}

struct Lease {
    keys: Arc<AwsCredential>,
    expires: Timestamp,
    /// The last attempt to get keys.
    requested: Timestamp,
}

impl Lease {
    /// Half the remaining time leaves a margin for a wrong clock and for more attempts.
    fn is_due(&self, now: Timestamp) -> bool {
        let interval = (self.expires.duration_since(self.requested) / 2).max(MIN_RENEWAL_INTERVAL);
        now >= self.expires || now.duration_since(self.requested) >= interval
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Issued {
    access_key_id: String,
    secret_access_key: String,
    #[serde(alias = "Token")]
    session_token: String,
    expiration: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StsResponse {
    assume_role_with_web_identity_result: StsResult,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StsResult {
    credentials: Issued,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StsFailure {
    error: StsError,
}

/// Without the message, which may quote the token.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StsError {
    code: String,
}

impl Keys {
    /// Sends no request.
    pub(crate) fn new(settings: &Settings, region: &str) -> Result<Self> {
        let Some(role) = &settings.role else {
            let keys = settings.credentials.as_ref().ok_or(Error::NoCredentials)?;
            return checked(&keys.access_key_id, &keys.secret_access_key, keys.session_token.as_deref())
                .map(Self::Fixed);
        };
        let Identity::Aws(issuer) = role.0.clone() else { return Err(Error::NoCredentials) };
        let url = match &issuer {
            Issuer::WebIdentity { endpoint: None, .. } => Url::parse(&format!("https://sts.{region}.amazonaws.com")),
            Issuer::WebIdentity { endpoint: Some(url), .. }
            | Issuer::Container { url, .. }
            | Issuer::Instance { endpoint: url } => Url::parse(url),
        };
        let invalid =
            || Error::Invalid(format!("the endpoint for {} must be an https:// or http:// URL", issuer.name()));
        let url = url.ok().filter(|url| matches!(url.scheme(), "https" | "http")).ok_or_else(invalid)?;
        let is_tls = url.scheme() == "https";
        let builder = transport::builder(settings, is_tls)?;
        // A proxy would see plaintext keys, and would reach its own machine's metadata service.
        let http = transport::build(if is_tls { builder } else { builder.no_proxy() })?;
        Ok(Self::Role(Box::new(Session { issuer, url, http, lease: Mutex::default() })))
    }

    /// A failure is `Denied` or `Unreachable`, so it is never taken for a missing or damaged object.
    pub(crate) async fn get(&self, now: Timestamp) -> Result<Arc<AwsCredential>, Failure> {
        match self {
            Self::Fixed(keys) => Ok(keys.clone()),
            Self::Role(session) => {
                let result = timeout(2 * FETCH_TIMEOUT, Box::pin(session.current(now))).await;
                result.unwrap_or_else(|_| Err(timed_out())).map_err(|Failure { cause, reason }| {
                    cause.because(format!("no keys from the cloud role ({}): {reason}", session.issuer.name()))
                })
            }
        }
    }
}

impl Session {
    async fn current(&self, now: Timestamp) -> Result<Arc<AwsCredential>, Failure> {
        let mut lease = self.lease.lock().await;
        if let Some(lease) = lease.as_ref().filter(|lease| !lease.is_due(now)) {
            return Ok(lease.keys.clone());
        }
        match timeout(FETCH_TIMEOUT, self.renew(now)).await.unwrap_or_else(|_| Err(timed_out())) {
            Ok(renewed) => Ok(lease.insert(renewed).keys.clone()),
            Err(failure) => {
                let Some(valid) = lease.as_mut().filter(|lease| now < lease.expires) else { return Err(failure) };
                tracing::warn!(reason = failure.reason, "cannot renew the cloud role's keys; will retry");
                valid.requested = now;
                Ok(valid.keys.clone())
            }
        }
    }

    async fn renew(&self, now: Timestamp) -> Result<Lease, Failure> {
        let issued: Issued = match &self.issuer {
            Issuer::WebIdentity { arn, session, token_file, .. } => {
                let form = format!(
                    "Action=AssumeRoleWithWebIdentity&Version=2011-06-15\
                     &RoleArn={}&RoleSessionName={}&WebIdentityToken={}",
                    utf8_percent_encode(arn, NON_ALPHANUMERIC),
                    utf8_percent_encode(session, NON_ALPHANUMERIC),
                    utf8_percent_encode(&read_token(token_file)?, NON_ALPHANUMERIC),
                );
                let request =
                    self.http.post(self.url.clone()).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
                let response: StsResponse =
                    quick_xml::de::from_str(&fetch(request.body(form)).await?).map_err(malformed)?;
                response.assume_role_with_web_identity_result.credentials
            }
            Issuer::Container { token_file, token, .. } => {
                let token = token_file.as_deref().map(read_token).transpose()?.or_else(|| token.clone());
                let mut request = self.http.get(self.url.clone());
                if let Some(token) = token {
                    request = request.header(AUTHORIZATION, token);
                }
                serde_json::from_str(&fetch(request).await?).map_err(malformed)?
            }
            Issuer::Instance { .. } => {
                let base = self.url.as_str().trim_end_matches('/');
                let request = self.http.put(format!("{base}/latest/api/token")).header(CONTENT_LENGTH, "0");
                let token = fetch(request.header("x-aws-ec2-metadata-token-ttl-seconds", "60")).await?;
                let get = |role: &str| {
                    let url = format!("{base}/latest/meta-data/iam/security-credentials/{role}");
                    self.http.get(url).header("x-aws-ec2-metadata-token", trim(&token))
                };
                let role = fetch(get("")).await?;
                serde_json::from_str(&fetch(get(trim(&role))).await?).map_err(malformed)?
            }
        };
        let keys = checked(&issued.access_key_id, &issued.secret_access_key, Some(issued.session_token.as_str()));
        let expires = trim(&issued.expiration).parse::<Timestamp>().map_err(malformed)?;
        Ok(Lease { keys: keys.map_err(malformed)?, expires, requested: now })
    }
}

/// The kubelet rotates the file, so each renewal reads it.
fn read_token(path: &Path) -> Result<String, Failure> {
    match text::read(path, MAX_BYTES) {
        Ok(token) => Ok(trim(&token).to_owned()),
        Err(error) => Err(Cause::Denied.because(format!("cannot read {}: {error}", path.display()))),
    }
}

async fn fetch(request: RequestBuilder) -> Result<String, Failure> {
    // The path of a container's URL is a secret.
    let broken = |error: reqwest::Error| Cause::Unreachable.because(describe(&error.without_url()));
    let mut response = request.send().await.map_err(broken)?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(broken)? {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_BYTES {
            return Err(Cause::Unreachable.because("the response is too large"));
        }
    }
    let (status, body) = (response.status(), String::from_utf8_lossy(&body).into_owned());
    if status.is_success() {
        return Ok(body);
    }
    let code = quick_xml::de::from_str::<StsFailure>(&body).map(|failure| failure.error.code).unwrap_or_default();
    let cause = match (status.as_u16(), code.as_str()) {
        (408 | 429 | 500.., _) => Cause::Unreachable,
        // STS also reports an invalid token when it cannot reach the cluster's identity provider.
        (_, "Throttling" | "IDPCommunicationError" | "InvalidIdentityToken" | "ExpiredTokenException") => {
            Cause::Unreachable
        }
        _ => Cause::Denied,
    };
    Err(cause.because(format!("HTTP {status} {code}").trim_end()))
}

fn timed_out() -> Failure {
    Cause::Unreachable.because(format!("no response in {FETCH_TIMEOUT:?}"))
}

/// A parser's error may quote a key.
fn malformed<E>(_: E) -> Failure {
    Cause::Unreachable.because("the response holds no usable keys")
}

fn checked(id: &str, secret: &str, token: Option<&str>) -> Result<Arc<AwsCredential>> {
    let (id, secret, token) = (trim(id), trim(secret), token.map(trim));
    if id.is_empty() || secret.is_empty() {
        return Err(Error::NoCredentials);
    }
    // The signer panics on text that cannot stand in a header.
    if !id.bytes().chain(token.unwrap_or_default().bytes()).all(|byte| byte.is_ascii_graphic()) {
        let problem = "the S3 access key id and session token must be printable ASCII without spaces";
        return Err(Error::Invalid(problem.to_owned()));
    }
    Ok(Arc::new(AwsCredential {
        key_id: id.to_owned(),
        secret_key: secret.to_owned(),
        token: token.map(str::to_owned),
    }))
}
