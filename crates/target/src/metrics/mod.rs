//! `GET /metrics` over HTTP/1.1, for a monitoring system. The other Ballast processes use this server too.
//!
//! It shares its process with the I/O, so it is kept small: 64 connections, one request each, ten seconds for all of it, and a
//! header of at most 8 KiB. The text is rendered on a blocking thread, one at a time. An address that cannot be bound does not
//! stop volumes from being served: it is logged and tried again.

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

const CONNECTIONS: usize = 64;
/// For a request and its answer.
const PATIENCE: Duration = Duration::from_secs(10);
/// For the header of the request.
const HEADER: Duration = Duration::from_secs(5);
/// hyper takes no less.
const BUFFER: usize = 8 * 1024;
/// Between attempts to listen.
const PAUSE: Duration = Duration::from_secs(5);

/// Makes the text.
pub type Render = Arc<dyn Fn() -> String + Send + Sync>;

/// The same for all connections.
struct Source {
    render: Render,
    /// One text at a time.
    busy: Arc<Mutex<()>>,
}

/// Serves until it is dropped.
pub async fn serve(address: SocketAddr, render: Render) {
    let mut acceptor = Acceptor::new(listen(address).await, Limits::auxiliary("metrics", CONNECTIONS, HEADER));
    let source = Arc::new(Source { render, busy: Arc::default() });
    // Aborted when this is dropped.
    let mut connections = tokio::task::JoinSet::new();
    loop {
        tokio::select! {
            ((stream, _), mut slot) = acceptor.accept() => {
                let source = source.clone();
                connections.spawn(async move {
                    // Once a request arrives, idle sockets must not evict it while it waits for the text.
                    if slot.guard(stream.readable()).await.is_ok() {
                        slot.set_anonymous();
                        _ = slot.guard(timeout(PATIENCE, answer(stream, source))).await;
                    }
                });
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn listen(address: SocketAddr) -> TcpListener {
    let mut told = false;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => {
                tracing::info!(%address, "serving metrics");
                return listener;
            }
            Err(error) if !told => {
                tracing::error!(%address, %error, "cannot serve metrics on this address; volumes are not affected. Free the port or change --metrics");
                told = true;
            }
            Err(_) => {}
        }
        sleep(PAUSE).await;
    }
}

async fn answer(stream: TcpStream, source: Arc<Source>) {
    let service = service_fn(move |request: Request<Incoming>| {
        let source = source.clone();
        async move { Ok::<_, Infallible>(respond(&request, &source).await) }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER)
        .max_buf_size(BUFFER)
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
    let one_at_a_time = source.busy.clone().lock_owned().await;
    let render = source.render.clone();
    // The thread holds the lock: it outlives a request that times out, and such threads must not pile up.
    let rendering = tokio::task::spawn_blocking(move || {
        let _held = one_at_a_time;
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
