//! Sends the requests of `object_store`, with the user's certificates and proxy, and with bounds on time and size.
//!
//! The library would take every status 404 for a missing object, so errors are classified here.

use std::time::Duration;

use ballast_input::text::trim;
use bytes::Bytes;
use http::StatusCode;
use http::header::{CONTENT_LENGTH, RANGE};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use reqwest::{Body, Response, Url};
use tokio::time::timeout;

use crate::error::Result;
use crate::settings::{Settings, Tuning};
use crate::store::backend::{Cause, Failure};
use crate::store::s3::documents;
use crate::store::transport::{self, LOWEST_BYTES_PER_SECOND};

/// A page of 5000 keys of the greatest length is smaller.
const MAX_DOCUMENT: usize = 16 << 20;

/// An extension of a request: the most bytes to read of its object.
#[derive(Clone, Copy)]
pub(super) struct BodyLimit(pub(super) usize);

#[derive(Clone, Debug)]
pub(super) struct Connector {
    http: reqwest::Client,
    /// For tokens over plain HTTP. A proxy would see them, and would reach its own machine's metadata server.
    direct: reqwest::Client,
    /// Without a slash at its end.
    endpoint: String,
    /// Replaces the address of Google's metadata server, which the library takes from the environment.
    pub(super) metadata_host: Option<String>,
    stall_timeout: Duration,
}

impl Connector {
    pub(super) fn new(settings: &Settings, tuning: &Tuning, endpoint: &str) -> Result<Self> {
        let endpoint = transport::parse_endpoint(trim(endpoint))?;
        let needs_tls = endpoint.scheme() == "https" || settings.role.is_some();
        Ok(Self {
            http: transport::build(transport::builder(settings, needs_tls)?)?,
            direct: transport::build(transport::builder(settings, false)?.no_proxy())?,
            endpoint: endpoint.as_str().trim_end_matches('/').to_owned(),
            metadata_host: None,
            stall_timeout: tuning.stall_timeout,
        })
    }

    pub(super) fn endpoint(&self) -> &str {
        &self.endpoint
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, Failure> {
        let (head, body) = request.into_parts();
        let url = match self.metadata_host.as_ref().filter(|_| head.headers.contains_key("metadata-flavor")) {
            Some(host) => format!("http://{host}{}", head.uri.path()),
            None => head.uri.to_string(),
        };
        let is_for_token = !url.strip_prefix(&self.endpoint).is_some_and(|rest| rest.starts_with('/'));
        let client = if is_for_token && url.starts_with("http:") { &self.direct } else { &self.http };
        let limit = self.stall_timeout + Duration::from_secs(body.content_length() as u64 / LOWEST_BYTES_PER_SECOND);
        let is_ranged = head.headers.contains_key(RANGE);
        let url = Url::parse(&url).map_err(|error| Cause::Other.because(error))?;
        let mut request = reqwest::Request::new(head.method, url);
        *request.headers_mut() = head.headers;
        *request.body_mut() = Some(Body::wrap(body));

        let response = timeout(limit, client.execute(request)).await.map_err(|_| stalled(limit))?;
        let response = response.map_err(transport::failure)?;
        let (status, headers) = (response.status(), response.headers().clone());
        let wanted = head.extensions.get::<BodyLimit>().filter(|_| status.is_success());
        let body = self.body(response, wanted.map_or(MAX_DOCUMENT, |limit| limit.0)).await?;
        match status {
            _ if status.is_success() && is_for_token => {}
            _ if is_for_token => return Err(no_token(status)),
            StatusCode::PARTIAL_CONTENT => {}
            StatusCode::OK if is_ranged && headers.get(CONTENT_LENGTH).is_some_and(|length| length == "0") => {
                return Err(Cause::OutOfRange.because("the object is empty"));
            }
            _ if status.is_success() => documents::check_content(status, &body)?,
            _ => return Err(documents::failure(status, &body)),
        }
        let mut response = HttpResponse::new(body.into());
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        Ok(response)
    }

    async fn body(&self, mut response: Response, limit: usize) -> Result<Bytes, Failure> {
        let mut bytes = Vec::with_capacity(response.content_length().unwrap_or(0).min(limit as u64) as usize);
        loop {
            let chunk = timeout(self.stall_timeout, response.chunk()).await.map_err(|_| stalled(self.stall_timeout))?;
            let Some(chunk) = chunk.map_err(transport::failure)? else { break };
            let wanted = limit - bytes.len();
            bytes.extend_from_slice(&chunk[..chunk.len().min(wanted)]);
            if chunk.len() > wanted {
                break;
            }
        }
        Ok(bytes.into())
    }
}

fn stalled(limit: Duration) -> Failure {
    Cause::Unavailable.because(format!("no progress in {limit:?}"))
}

/// It is never taken for a missing or damaged object. The response is left out, because it may quote a token.
fn no_token(status: StatusCode) -> Failure {
    let is_outage = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
    let cause = if is_outage { Cause::Unreachable } else { Cause::Denied };
    cause.because(format!("no token from the cloud role: HTTP {status}"))
}

#[async_trait::async_trait]
impl HttpService for Connector {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.send(request).await.map_err(|failure| HttpError::new(HttpErrorKind::Unknown, failure))
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
