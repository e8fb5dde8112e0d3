//! Signed HTTP requests that time out when they stop making progress, however long they take.

use std::convert::Infallible;
use std::error::Error as _;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ballast_input::text::trim;
use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Method, StatusCode};
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpRequestBody;
use reqwest::{Body, Proxy, Response, redirect};
use ring::digest::{Context, Digest, SHA256};
use tokio::time::timeout;

use super::{documents, tls};
use crate::error::{Error, Result};
use crate::settings::Settings;
use crate::store::backend::{Cause, Failure, Payload};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long sent data may stay unacknowledged. A busy proxy can keep its window closed for a while.
const TCP_TIMEOUT: Duration = Duration::from_secs(120);
/// The progress of an upload is seen in pieces of this size.
const PIECE: usize = 256 << 10;
/// Socket buffers and proxies hide the progress of this much of an upload, so the response may take as
/// long as sending it at the lowest rate.
const HIDDEN_BYTES: u64 = 8 << 20;
const LOWEST_BYTES_PER_SECOND: u64 = 32 << 10;
pub(super) const MAX_ERROR_DOCUMENT: usize = 64 << 10;

pub(super) struct Request {
    method: Method,
    url: String,
    pub(super) headers: Vec<(&'static str, String)>,
    body: Option<(Payload, Digest)>,
}

impl Request {
    pub(super) fn new(method: Method, url: String) -> Self {
        Self { method, url, headers: Vec::new(), body: None }
    }

    /// Hashes the payload, which takes milliseconds for a pack.
    pub(super) fn with_body(mut self, payload: Payload) -> Self {
        let mut hash = Context::new(&SHA256);
        payload.0.iter().for_each(|piece| hash.update(piece));
        self.headers.push((CONTENT_LENGTH.as_str(), payload.len().to_string()));
        Self { body: Some((payload, hash.finish())), ..self }
    }
}

pub(super) struct Client {
    http: reqwest::Client,
    credential: AwsCredential,
    region: String,
    stall_timeout: Duration,
}

impl Client {
    pub(super) fn new(settings: &Settings, region: String, is_tls: bool, stall_timeout: Duration) -> Result<Self> {
        let credential = credential(settings)?;
        // An error means that the process has a provider already.
        rustls::crypto::ring::default_provider().install_default().ok();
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
            let proxy = reqwest::Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
            let proxy = proxy.and_then(|url| Proxy::all(url).ok());
            http =
                http.proxy(proxy.ok_or_else(|| Error::Invalid("invalid proxy: expected http://HOST:PORT".to_owned()))?);
        }
        let http = http.build().map_err(|error| Error::Invalid(format!("cannot set up HTTP: {}", describe(&error))))?;
        Ok(Self { http, credential, region, stall_timeout })
    }

    /// Fails unless the status is a success.
    pub(super) async fn send(&self, request: Request) -> Result<Response, Failure> {
        let sent = Arc::new(AtomicU64::new(0));
        let mut response = pin!(self.http.execute(self.sign(request, &sent)?));
        let mut seen = 0;
        let response = loop {
            let limit = self.stall_timeout + Duration::from_secs(seen.min(HIDDEN_BYTES) / LOWEST_BYTES_PER_SECOND);
            match timeout(limit, &mut response).await {
                Ok(response) => break response.map_err(transport_failure)?,
                Err(_) if sent.load(Ordering::Relaxed) > seen => seen = sent.load(Ordering::Relaxed),
                Err(_) => return Err(Cause::Unavailable.because(format!("no progress in {limit:?}"))),
            }
        };
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        match self.body(response, 0, MAX_ERROR_DOCUMENT).await {
            // Only the document says what was not found.
            Err(failure) if status == StatusCode::NOT_FOUND => Err(failure),
            document => Err(documents::failure(status, &document.unwrap_or_default())),
        }
    }

    /// Sends a write or deletion, and returns the headers of its acknowledgement.
    pub(super) async fn change(&self, request: Request) -> Result<HeaderMap, Failure> {
        let response = self.send(request).await?;
        let (status, headers) = (response.status(), response.headers().clone());
        documents::check_acknowledgement(status, &self.body(response, 0, MAX_ERROR_DOCUMENT).await?)?;
        Ok(headers)
    }

    /// Up to `len` bytes of the body, after the first `skip`.
    pub(super) async fn body(&self, mut response: Response, mut skip: u64, len: usize) -> Result<Bytes, Failure> {
        let mut bytes = Vec::with_capacity(response.content_length().unwrap_or(0).min(len as u64) as usize);
        loop {
            let stalled = |_| Cause::Unavailable.because(format!("no progress in {:?}", self.stall_timeout));
            let chunk = timeout(self.stall_timeout, response.chunk()).await.map_err(stalled)?;
            let Some(chunk) = chunk.map_err(transport_failure)? else { break };
            let skipped = skip.min(chunk.len() as u64);
            skip -= skipped;
            let (rest, wanted) = (&chunk[skipped as usize..], len - bytes.len());
            bytes.extend_from_slice(&rest[..rest.len().min(wanted)]);
            if rest.len() > wanted {
                break;
            }
        }
        Ok(bytes.into())
    }

    fn sign(&self, request: Request, sent: &Arc<AtomicU64>) -> Result<reqwest::Request, Failure> {
        let Request { method, url, headers, body } = request;
        let parsed = reqwest::Url::parse(&url).map_err(|error| Cause::Other.because(error))?;
        let builder = http::Request::builder().method(method.clone()).uri(parsed.as_str());
        let builder = headers.into_iter().fold(builder, |builder, (name, value)| builder.header(name, value));
        let mut signed = builder.body(HttpRequestBody::empty()).map_err(|error| Cause::Other.because(error))?;
        AwsAuthorizer::new(&self.credential, "s3", &self.region)
            .try_authorize(&mut signed, body.as_ref().map(|(_, digest)| digest.as_ref()))
            .map_err(|error| Cause::Other.because(error))?;
        let mut request = reqwest::Request::new(method, parsed);
        *request.headers_mut() = signed.into_parts().0.headers;
        *request.body_mut() = body.map(|(payload, _)| counted(payload, sent.clone()));
        Ok(request)
    }
}

fn credential(settings: &Settings) -> Result<AwsCredential> {
    let keys = settings.credentials.as_ref().ok_or(Error::NoCredentials)?;
    let (id, secret) = (trim(&keys.access_key_id), trim(&keys.secret_access_key));
    let token = keys.session_token.as_deref().map(trim);
    if id.is_empty() || secret.is_empty() {
        return Err(Error::NoCredentials);
    }
    // The signer panics on text that cannot stand in a header.
    if !id.bytes().chain(token.unwrap_or_default().bytes()).all(|byte| byte.is_ascii_graphic()) {
        let problem = "the S3 access key id and session token must be printable ASCII without spaces";
        return Err(Error::Invalid(problem.to_owned()));
    }
    Ok(AwsCredential { key_id: id.to_owned(), secret_key: secret.to_owned(), token: token.map(str::to_owned) })
}

/// A body that adds each piece to `sent` when the connection takes it.
fn counted(payload: Payload, sent: Arc<AtomicU64>) -> Body {
    let split =
        |bytes: Bytes| (0..bytes.len()).step_by(PIECE).map(move |at| bytes.slice(at..bytes.len().min(at + PIECE)));
    Body::wrap_stream(futures_util::stream::iter(payload.0.into_iter().flat_map(split).map(move |piece| {
        sent.fetch_add(piece.len() as u64, Ordering::Relaxed);
        Ok::<_, Infallible>(piece)
    })))
}

fn transport_failure(error: reqwest::Error) -> Failure {
    let cause = match error.is_connect() {
        true if error.source().is_some_and(tls::is_refusal) => Cause::Other,
        true => Cause::Unreachable,
        false => Cause::Unavailable,
    };
    cause.because(describe(&error))
}

/// The innermost cause, such as "Connection refused", is missing from the outer message.
fn describe(error: &reqwest::Error) -> String {
    match std::iter::successors(error.source(), |cause| (*cause).source()).last() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}
