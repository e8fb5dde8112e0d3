//! Signed HTTP requests that time out when they stop making progress, however long they take.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Method, StatusCode};
use jiff::Timestamp;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpRequestBody;
use reqwest::{Body, Response};
use ring::digest::{Context, Digest, SHA256};
use tokio::time::timeout;

use super::documents;
use super::keys::Keys;
use crate::error::Result;
use crate::settings::Settings;
use crate::store::backend::{Cause, Failure, Payload};
use crate::store::transport::{self, LOWEST_BYTES_PER_SECOND};

/// The progress of an upload is seen in pieces of this size.
const PIECE: usize = 256 << 10;
/// Socket buffers and proxies hide the progress of this much of an upload, so the response may take as
/// long as sending it at the lowest rate.
const HIDDEN_BYTES: u64 = 8 << 20;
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
    keys: Keys,
    region: String,
    stall_timeout: Duration,
}

impl Client {
    pub(super) fn new(settings: &Settings, region: String, is_tls: bool, stall_timeout: Duration) -> Result<Self> {
        let keys = Keys::new(settings, &region)?;
        let http = transport::build(transport::builder(settings, is_tls)?)?;
        Ok(Self { http, keys, region, stall_timeout })
    }

    /// Fails unless the status is a success.
    pub(super) async fn send(&self, request: Request) -> Result<Response, Failure> {
        let keys = self.keys.get(Timestamp::now()).await?;
        let sent = Arc::new(AtomicU64::new(0));
        let mut response = pin!(self.http.execute(self.sign(request, &keys, &sent)?));
        let mut seen = 0;
        let response = loop {
            let limit = self.stall_timeout + Duration::from_secs(seen.min(HIDDEN_BYTES) / LOWEST_BYTES_PER_SECOND);
            match timeout(limit, &mut response).await {
                Ok(response) => break response.map_err(transport::failure)?,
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
            document => {
                let failure = documents::failure(status, &document.unwrap_or_default());
                Err(if matches!(self.keys, Keys::Role(_)) { redact(failure, &keys) } else { failure })
            }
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
            let Some(chunk) = chunk.map_err(transport::failure)? else { break };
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

    fn sign(&self, request: Request, keys: &AwsCredential, sent: &Arc<AtomicU64>) -> Result<reqwest::Request, Failure> {
        let Request { method, url, headers, body } = request;
        let parsed = reqwest::Url::parse(&url).map_err(|error| Cause::Other.because(error))?;
        let builder = http::Request::builder().method(method.clone()).uri(parsed.as_str());
        let builder = headers.into_iter().fold(builder, |builder, (name, value)| builder.header(name, value));
        let mut signed = builder.body(HttpRequestBody::empty()).map_err(|error| Cause::Other.because(error))?;
        AwsAuthorizer::new(keys, "s3", &self.region)
            .try_authorize(&mut signed, body.as_ref().map(|(_, digest)| digest.as_ref()))
            .map_err(|error| Cause::Other.because(error))?;
        let mut request = reqwest::Request::new(method, parsed);
        *request.headers_mut() = signed.into_parts().0.headers;
        *request.body_mut() = body.map(|(payload, _)| counted(payload, sent.clone()));
        Ok(request)
    }
}

/// Servers quote keys in some errors, and callers do not know those of a role.
fn redact(failure: Failure, keys: &AwsCredential) -> Failure {
    let secrets = keys.token.iter().chain([&keys.key_id]).filter(|secret| !secret.is_empty());
    failure.cause.because(secrets.fold(failure.reason, |text, secret| text.replace(secret.as_str(), "[redacted]")))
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
