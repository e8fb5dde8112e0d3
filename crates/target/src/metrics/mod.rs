//! An HTTP/1.1 server for `GET /metrics`. The other Ballast processes use it too.
//!
//! It shares a process with the I/O path, so its resources are bounded: 64 connections, each with
//! one request, a header of at most 8 KiB, and a timeout of ten seconds. Responses are rendered on
//! a blocking thread, one at a time. A failure to bind the address is logged and retried, and does
//! not affect volumes.

pub(crate) mod text;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ballast_rpc::accept::{Acceptor, Limits};
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use prometheus_client::encoding::prometheus_text;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

const MAX_CONNECTIONS: usize = 64;
/// The timeout for a request and its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for reading the request's header.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// The smallest buffer that hyper accepts.
const BUFFER_BYTES: usize = 8 * 1024;
/// The delay between attempts to bind the address.
const BIND_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Renders the response body in the Prometheus text format 0.0.4. It may block.
pub type Render = Arc<dyn Fn() -> String + Send + Sync>;

/// State shared by all connections.
struct Source {
    render: Render,
    /// Held while rendering.
    render_lock: Arc<Mutex<()>>,
}

/// Serves metrics until the future is dropped.
pub async fn serve(address: SocketAddr, render: Render) {
    let mut acceptor =
        Acceptor::new(listen(address).await, Limits::auxiliary("metrics", MAX_CONNECTIONS, HEADER_TIMEOUT));
    let source = Arc::new(Source { render, render_lock: Arc::default() });
    // Dropping the set aborts the connection tasks.
    let mut connections = tokio::task::JoinSet::new();
    loop {
        tokio::select! {
            ((stream, _), mut slot) = acceptor.accept() => {
                let source = source.clone();
                connections.spawn(async move {
                    // After a request arrives, idle sockets must not evict it while it waits for
                    // rendering.
                    if slot.guard(stream.readable()).await.is_ok() {
                        slot.set_anonymous();
                        _ = slot.guard(timeout(REQUEST_TIMEOUT, handle_connection(stream, source))).await;
                    }
                });
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn listen(address: SocketAddr) -> TcpListener {
    let mut logged = false;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => {
                tracing::info!(%address, "serving metrics");
                return listener;
            }
            Err(error) if !logged => {
                tracing::error!(%address, %error, "cannot serve metrics on this address; volumes are not affected. Free the port or change --metrics");
                logged = true;
            }
            Err(_) => {}
        }
        sleep(BIND_RETRY_DELAY).await;
    }
}

async fn handle_connection(stream: TcpStream, source: Arc<Source>) {
    let service = service_fn(move |request: Request<Incoming>| {
        let source = source.clone();
        async move { Ok::<_, Infallible>(respond(&request, &source).await) }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(BUFFER_BYTES)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service)
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "a request for metrics failed");
    }
}

async fn respond(request: &Request<Incoming>, source: &Source) -> Response<Full<Bytes>> {
    if request.uri().path() != "/metrics" {
        return plain(StatusCode::NOT_FOUND, "Not found. Use /metrics.\n".into());
    }
    if request.method() != Method::GET && request.method() != Method::HEAD {
        let mut response = plain(StatusCode::METHOD_NOT_ALLOWED, "Only GET is supported.\n".into());
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return response;
    }
    let guard = source.render_lock.clone().lock_owned().await;
    let render = source.render.clone();
    // The thread holds the lock because it can outlive a request that times out. Such threads must
    // not accumulate.
    let rendering = tokio::task::spawn_blocking(move || {
        let _guard = guard;
        render()
    });
    match rendering.await {
        Ok(text) => plain(StatusCode::OK, text),
        Err(error) => {
            tracing::error!(%error, "cannot render the metrics");
            plain(StatusCode::INTERNAL_SERVER_ERROR, "See the log of this process.\n".into())
        }
    }
}

fn plain(status: StatusCode, text: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(prometheus_text::CONTENT_TYPE));
    response
}
