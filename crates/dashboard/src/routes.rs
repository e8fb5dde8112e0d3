//! The embedded files, `/api/state` and `/api/timeline`.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::routing::get;
use axum::{Json, Router};
use ballast_api::rewind::Timeline;
use serde::Deserialize;

use crate::feed::{Feed, PageState};

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The path, type and content of a file in `assets/`.
macro_rules! asset {
    ($name:literal, $kind:expr) => {
        (concat!("/", $name), $kind, include_str!(concat!("../assets/", $name)))
    };
}

const ASSETS: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("../assets/index.html")),
    asset!("style.css", "text/css; charset=utf-8"),
    asset!("logo.svg", "image/svg+xml"),
    asset!("app.js", SCRIPT),
    asset!("chart.js", SCRIPT),
    asset!("dom.js", SCRIPT),
    asset!("format.js", SCRIPT),
    asset!("frame.js", SCRIPT),
    asset!("relations.js", SCRIPT),
    asset!("widgets.js", SCRIPT),
    asset!("views/backups.js", SCRIPT),
    asset!("views/events.js", SCRIPT),
    asset!("views/nodes.js", SCRIPT),
    asset!("views/overview.js", SCRIPT),
    asset!("views/pools.js", SCRIPT),
    asset!("views/rewind.js", SCRIPT),
    asset!("views/volume.js", SCRIPT),
    asset!("views/volumes.js", SCRIPT),
];

#[derive(Deserialize)]
struct Selection {
    volume: Option<String>,
    /// The revision of the overview that the page already has.
    known: Option<u64>,
}

pub(crate) fn router(feed: Arc<Feed>) -> Router {
    let mut router = Router::new().route("/api/state", get(state)).route("/api/timeline", get(timeline));
    for &(path, kind, content) in ASSETS {
        router = router.route(path, get(move || std::future::ready(([(header::CONTENT_TYPE, kind)], content))));
    }
    router.layer(axum::middleware::from_fn(crate::guard::guard)).with_state(feed)
}

async fn state(State(feed): State<Arc<Feed>>, Query(selection): Query<Selection>) -> Json<PageState> {
    Json(feed.state(selection.volume.as_deref(), selection.known).await)
}

async fn timeline(
    State(feed): State<Arc<Feed>>,
    Query(selection): Query<Selection>,
    headers: HeaderMap,
) -> Result<Json<Timeline>, (StatusCode, String)> {
    // This request reaches the cluster. A page of another origin cannot set the header.
    if !headers.contains_key("x-requested-with") {
        return Err((StatusCode::FORBIDDEN, "the X-Requested-With header is missing".to_owned()));
    }
    let timeline = feed.timeline(selection.volume.unwrap_or_default()).await;
    timeline.map(Json).map_err(|why| (StatusCode::SERVICE_UNAVAILABLE, why))
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Request;
    use tower::ServiceExt as _;

    use super::*;

    #[tokio::test]
    async fn only_reads_from_a_literal_host_are_served_and_every_response_has_the_policy() {
        let long = format!("/api/state?volume={}", "v".repeat(2048));
        for (method, host, path, status) in [
            ("GET", Some("localhost:8260"), "/", 200),
            ("HEAD", Some("127.0.0.1"), "/views/pools.js", 200),
            ("GET", Some("rebound.example:8260"), "/api/state", 403),
            ("GET", Some("rebound.example:8260"), "/missing", 403),
            ("GET", Some("localhost"), "/api/timeline?volume=a", 403),
            ("GET", None, "/", 403),
            ("POST", Some("localhost"), "/api/state", 405),
            ("DELETE", Some("localhost"), "/missing", 405),
            ("GET", Some("localhost"), "/../Cargo.toml", 404),
            ("GET", Some("localhost"), "/api/state?volume=a&volume=b", 400),
            ("GET", Some("localhost"), long.as_str(), 414),
        ] {
            let mut request = Request::builder().method(method).uri(path);
            if let Some(host) = host {
                request = request.header(header::HOST, host);
            }
            let response = router(Arc::default()).oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
            assert_eq!(response.status().as_u16(), status, "{method} {host:?} {path}");
            let policy = response.headers()[header::CONTENT_SECURITY_POLICY].to_str().unwrap();
            assert!(policy.starts_with("default-src 'none'"), "{policy}");
        }
    }
}
