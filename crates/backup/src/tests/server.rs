//! An S3 server on loopback, with the quirks of real ones. It checks no signature.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use jiff::Timestamp;
use md5::{Digest as _, Md5};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Quirk {
    RefusesConditions,
    NeedsMd5,
    /// Pages have two keys and no continuation token.
    ListsVersion1,
    IgnoresMarkers,
    IgnoresRanges,
    /// The first upload of a pack gets no response.
    HangsOnce,
    /// Serves only requests for `bucket.s3.invalid`, as a proxy would see them.
    VirtualHost,
    /// Speaks the XML API of Google Cloud Storage: keys are escaped, and pages have 100 keys and a token.
    Google,
    /// Every request has no effect, and gets this status and body.
    Responds(u16, &'static str),
}

#[derive(Default)]
pub(super) struct State {
    pub(super) quirks: Vec<Quirk>,
    pub(super) objects: BTreeMap<String, Bytes>,
    modified: BTreeMap<String, Timestamp>,
    /// The status and body for paths outside the bucket.
    pub(super) pages: BTreeMap<String, (u16, String)>,
    /// Recorded only if there are pages.
    pub(super) requests: Vec<String>,
}

pub(super) struct Server {
    pub(super) address: SocketAddr,
    pub(super) state: Arc<Mutex<State>>,
    _task: JoinSet<()>,
}

impl Server {
    pub(super) async fn start(quirks: &[Quirk], tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new(Mutex::new(State { quirks: quirks.to_vec(), ..State::default() }));
        let (mut _task, shared) = (JoinSet::new(), state.clone());
        _task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((socket, _)) = listener.accept().await {
                socket.set_nodelay(true).unwrap();
                let (state, tls) = (shared.clone(), tls.clone());
                connections.spawn(async move {
                    let service = hyper::service::service_fn(move |request| serve(state.clone(), request));
                    let http = hyper::server::conn::http1::Builder::new();
                    match tls {
                        Some(tls) => {
                            http.serve_connection(TokioIo::new(tls.accept(socket).await.ok()?), service).await.ok()
                        }
                        None => http.serve_connection(TokioIo::new(socket), service).await.ok(),
                    }
                });
            }
        });
        Self { address, state, _task }
    }
}

async fn serve(state: Arc<Mutex<State>>, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let request = Request::from_parts(head, body.collect().await.map(|body| body.to_bytes()).unwrap_or_default());
    let response = state.lock().unwrap().respond(&request);
    match response {
        Some(response) => Ok(response.map(Full::new)),
        None => std::future::pending().await,
    }
}

fn error(status: u16, code: &str) -> Option<Response<Bytes>> {
    Response::builder().status(status).body(format!("<Error><Code>{code}</Code></Error>").into()).ok()
}

impl State {
    fn respond(&mut self, request: &Request<Bytes>) -> Option<Response<Bytes>> {
        if !self.pages.is_empty() {
            let body = String::from_utf8_lossy(request.body());
            self.requests.push(format!("{} {} {:?} {body}", request.method(), request.uri(), request.headers()));
        }
        if let Some((status, body)) = self.pages.get(request.uri().path()).cloned() {
            return Response::builder().status(status).body(body.into()).ok();
        }
        let quirks = self.quirks.clone();
        let has = |quirk| quirks.contains(&quirk);
        let key = match has(Quirk::VirtualHost) {
            true => (request.uri().host() == Some("bucket.s3.invalid")).then_some(request.uri().path()),
            false => request.uri().path().strip_prefix("/bucket"),
        };
        let Some(key) = key.map(|key| key.trim_start_matches('/')) else { return error(404, "NoSuchBucket") };
        if let [Quirk::Responds(status, body)] = quirks[..] {
            return Response::builder().status(status).body(body.into()).ok();
        }
        if has(Quirk::Google) {
            return self.respond_as_google(request, &percent_encoding::percent_decode_str(key).decode_utf8_lossy());
        }
        self.respond_as_s3(request, key)
    }

    fn respond_as_google(&mut self, request: &Request<Bytes>, key: &str) -> Option<Response<Bytes>> {
        let header = |name: &str| request.headers().get(name)?.to_str().ok();
        let size = self.objects.get(key).map(Bytes::len);
        let first = header("range").and_then(|range| range.strip_prefix("bytes=")?.split_once('-')?.0.parse().ok());
        let mut response = match request.method().clone() {
            _ if header("authorization").is_none_or(|token| !token.starts_with("Bearer ")) => {
                error(403, "AccessDenied")
            }
            Method::PUT if size.is_some() && header("x-goog-if-generation-match") == Some("0") => {
                error(412, "PreconditionFailed")
            }
            Method::PUT => {
                self.modified.insert(key.to_owned(), Timestamp::now());
                self.respond_as_s3(request, key)
            }
            Method::GET if key.is_empty() => Some(Response::new(self.list_as_google(request.uri().query()?).into())),
            _ if size.is_none() => error(404, "NoSuchKey"),
            _ if first >= size => error(416, "InvalidRange"),
            _ => self.respond_as_s3(request, key),
        }?;
        response.headers_mut().insert("etag", "\"tag\"".parse().ok()?);
        response.headers_mut().insert("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT".parse().ok()?);
        Some(response)
    }

    fn list_as_google(&self, query: &str) -> String {
        let query: BTreeMap<_, _> = form_urlencoded::parse(query.as_bytes()).collect();
        let (prefix, after) = (&*query["prefix"], query.get("continuation-token").map_or("", |token| token));
        let mut objects = self.objects.iter().filter(|(key, _)| key.starts_with(prefix) && key.as_str() > after);
        let page = Vec::from_iter(objects.by_ref().take(100));
        let describe = |(key, bytes): &(&String, &Bytes)| match key[prefix.len()..].split_once('/') {
            Some((folder, _)) if query.contains_key("delimiter") => {
                format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
            }
            _ => {
                let fields =
                    format!("<Size>{}</Size><LastModified>{}</LastModified>", bytes.len(), self.modified[*key]);
                format!("<Contents><Key>{key}</Key>{fields}</Contents>")
            }
        };
        let entries: String = BTreeSet::from_iter(page.iter().map(describe)).into_iter().collect();
        let token = objects
            .next()
            .and(page.last())
            .map(|(key, _)| format!("<NextContinuationToken>{key}</NextContinuationToken>"));
        format!("<ListBucketResult>{entries}{}</ListBucketResult>", token.unwrap_or_default())
    }

    fn respond_as_s3(&mut self, request: &Request<Bytes>, key: &str) -> Option<Response<Bytes>> {
        let quirks = self.quirks.clone();
        let (has, header) = (|quirk| quirks.contains(&quirk), |name| request.headers().get(name));
        let md5 = data_encoding::BASE64.encode(&Md5::digest(request.body()));
        let response = Response::builder();
        match (request.method().clone(), self.objects.get(key).cloned()) {
            (Method::PUT, _) if has(Quirk::RefusesConditions) && header("if-none-match").is_some() => {
                error(501, "NotImplemented")
            }
            (Method::PUT, _) if has(Quirk::NeedsMd5) && header("content-md5").is_none_or(|given| *given != md5) => {
                error(400, "InvalidRequest")
            }
            (Method::PUT, _) if has(Quirk::HangsOnce) && key.contains("/data/") => {
                self.quirks.retain(|quirk| *quirk != Quirk::HangsOnce);
                None
            }
            (Method::PUT, _) => {
                self.objects.insert(key.to_owned(), request.body().clone());
                Some(Response::default())
            }
            (Method::DELETE, _) => {
                self.objects.remove(key);
                Some(Response::default())
            }
            _ if key.is_empty() => Some(Response::new(self.list(request.uri().query()?).into())),
            (_, None) => error(404, "NoSuchKey"),
            (_, Some(bytes)) => {
                let Some(range) = header("range").filter(|_| !has(Quirk::IgnoresRanges)) else {
                    return Some(Response::new(bytes));
                };
                let (first, last) = range.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
                let (first, end) = (first.parse().ok()?, bytes.len().min(last.parse::<usize>().ok()? + 1));
                let range = format!("bytes {first}-{}/{}", end - 1, bytes.len());
                response.status(206).header("content-range", range).body(bytes.slice(first..end)).ok()
            }
        }
    }

    fn list(&self, query: &str) -> String {
        let query: BTreeMap<_, _> = form_urlencoded::parse(query.as_bytes()).collect();
        let marker = query.get("marker").filter(|_| !self.quirks.contains(&Quirk::IgnoresMarkers));
        let wanted =
            |key: &str| key.starts_with(&*query["prefix"]) && marker.is_none_or(|marker| key > marker.as_ref());
        let mut objects = self.objects.iter().filter(|(key, _)| wanted(key));
        let page = if self.quirks.contains(&Quirk::ListsVersion1) { 2 } else { usize::MAX };
        let describe = |(key, bytes): (&String, &Bytes)| {
            let fields = format!(
                "<Key>{key}</Key><Size>{}</Size><ETag>{}</ETag>",
                bytes.len(),
                data_encoding::HEXLOWER.encode(&Md5::digest(bytes))
            );
            format!("<Contents>{fields}<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>")
        };
        let contents: String = objects.by_ref().take(page).map(describe).collect();
        format!(
            "<ListBucketResult>{contents}<IsTruncated>{}</IsTruncated></ListBucketResult>",
            objects.next().is_some()
        )
    }
}
