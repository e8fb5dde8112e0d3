//! Reading from the API server: paged, with a time limit, and with errors that say what is missing.

use std::time::Duration;

use hyper::body::Bytes;
use kube::Client;
use kube::api::ListParams;
use kube::client::Body;
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// Objects per request, as in kubectl.
const PAGE: u32 = 500;

/// Why something could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FetchError {
    /// For a list, this means that the kind's CRD is not installed.
    #[error("not found; the CRD may not be installed. If it was deleted, see docs/operate/recovery.md")]
    NotFound,
    /// The server's message names the user and the missing permission.
    #[error("permission denied: {0}")]
    Forbidden(String),
    /// Any other error status.
    #[error("the API server responded with status {0}: {1}")]
    Status(u16, String),
    /// The connection or the authentication failed.
    #[error("cannot reach the API server: {0}")]
    Unreachable(String),
    /// The time limit passed.
    #[error("the API server did not respond within {} s", .0.as_secs())]
    Timeout(Duration),
    /// The request could not be built, or the response not decoded.
    #[error("invalid request or response: {0}")]
    Invalid(String),
}

/// A list request.
#[derive(Clone, Debug)]
pub struct Query {
    api_version: &'static str,
    plural: &'static str,
    namespace: Option<String>,
    params: ListParams,
}

impl Query {
    /// All objects of a kind, in all namespaces. `api_version` is written as in a manifest.
    pub fn new(api_version: &'static str, plural: &'static str) -> Self {
        Self { api_version, plural, namespace: None, params: ListParams::default().limit(PAGE) }
    }

    /// All objects of one of Ballast's kinds in `openebs.io`.
    pub fn ballast(plural: &'static str) -> Self {
        Self::new("openebs.io/v1alpha1", plural)
    }

    /// Only those in this namespace.
    #[must_use]
    pub fn within(self, namespace: &str) -> Self {
        Self { namespace: Some(namespace.to_owned()), ..self }
    }

    /// Only those that match a label selector.
    #[must_use]
    pub fn labels(self, selector: &str) -> Self {
        Self { params: self.params.labels(selector), ..self }
    }

    /// Only those that match a field selector.
    #[must_use]
    pub fn fields(self, selector: &str) -> Self {
        Self { params: self.params.fields(selector), ..self }
    }

    /// The kind's plural name.
    pub fn plural(&self) -> &'static str {
        self.plural
    }

    fn path(&self) -> String {
        let root = if self.api_version.contains('/') { "apis" } else { "api" };
        let namespace = self.namespace.as_ref().map(|name| format!("namespaces/{name}/")).unwrap_or_default();
        format!("/{root}/{}/{namespace}{}", self.api_version, self.plural)
    }
}

/// A client that only reads.
#[derive(Clone)]
pub struct Fetcher {
    pub(super) client: Client,
    timeout: Duration,
}

#[derive(Deserialize)]
struct Page<T> {
    #[serde(default)]
    metadata: PageMeta,
    items: Option<Vec<T>>,
}

#[derive(Default, Deserialize)]
struct PageMeta {
    #[serde(rename = "continue")]
    next: Option<String>,
}

#[derive(Deserialize)]
struct Failure {
    message: String,
}

impl Fetcher {
    /// `timeout` applies to each request.
    pub fn new(client: Client, timeout: Duration) -> Self {
        Self { client, timeout }
    }

    /// The objects that match. `T` needs only the fields that the caller reads.
    pub async fn list<T: DeserializeOwned>(&self, query: Query) -> Result<Vec<T>, FetchError> {
        Ok(self.list_dated(query).await?.0)
    }

    /// Also returns the server's time, if it sent one.
    pub(super) async fn list_dated<T: DeserializeOwned>(
        &self,
        mut query: Query,
    ) -> Result<(Vec<T>, Option<jiff::Timestamp>), FetchError> {
        let mut items = Vec::new();
        loop {
            let request = kube::core::Request::new(query.path()).list(&query.params).map_err(invalid)?;
            let (body, date) = self.send(request).await?;
            let page: Page<T> = serde_json::from_str(std::str::from_utf8(&body).map_err(invalid)?).map_err(invalid)?;
            items.extend(page.items.unwrap_or_default());
            query.params.continue_token = page.metadata.next.filter(|token| !token.is_empty());
            if query.params.continue_token.is_none() {
                return Ok((items, date));
            }
        }
    }

    /// The body at `path`, with invalid UTF-8 replaced.
    pub async fn text(&self, path: &str) -> Result<String, FetchError> {
        let (body, _) = self.send(http::Request::get(path).body(Vec::new()).map_err(invalid)?).await?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    async fn send(&self, request: http::Request<Vec<u8>>) -> Result<(Bytes, Option<jiff::Timestamp>), FetchError> {
        let exchange = async {
            let (head, body) = self.client.send(request.map(Body::from)).await?.into_parts();
            Ok::<_, kube::Error>((head, body.collect_bytes().await?))
        };
        let result = tokio::time::timeout(self.timeout, Box::pin(exchange)).await;
        let (head, body) = result.map_err(|_| FetchError::Timeout(self.timeout))??;
        if !head.status.is_success() {
            let text = || String::from_utf8_lossy(&body).trim().chars().take(200).collect();
            let message = serde_json::from_slice::<Failure>(&body).map_or_else(|_| text(), |failure| failure.message);
            return Err(of_status(head.status.as_u16(), message));
        }
        let date = head.headers.get(http::header::DATE);
        let date = date.and_then(|date| jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(date).ok());
        Ok((body, date))
    }
}

fn of_status(code: u16, message: String) -> FetchError {
    match code {
        404 => FetchError::NotFound,
        403 => FetchError::Forbidden(message),
        _ => FetchError::Status(code, message),
    }
}

fn invalid(error: impl std::fmt::Display) -> FetchError {
    FetchError::Invalid(error.to_string())
}

impl From<kube::Error> for FetchError {
    fn from(error: kube::Error) -> Self {
        if let kube::Error::Api(status) = error {
            return of_status(status.code, status.message);
        }
        // The innermost error is the one that an administrator can act on.
        let mut cause: &dyn std::error::Error = &error;
        while let Some(inner) = cause.source() {
            cause = inner;
        }
        Self::Unreachable(cause.to_string())
    }
}
