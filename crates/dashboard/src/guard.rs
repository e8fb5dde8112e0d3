//! Checks and headers that apply to every request.

use std::net::{Ipv4Addr, Ipv6Addr};

use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};

/// Longest path and query. The only parameter is a volume's name.
const MAX_URI_BYTES: usize = 2048;

/// Trusted Types make the browser refuse `innerHTML` and its relatives, so text cannot become markup.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

const HEADERS: [(HeaderName, &str); 5] = [
    (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::CACHE_CONTROL, "no-store"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
];

/// Refuses what the dashboard does not serve, and adds the security headers to every response.
pub(crate) async fn guard(request: Request, next: Next) -> Response {
    let mut response = match refusal(&request) {
        Some(refusal) => refusal,
        None => next.run(request).await,
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn refusal(request: &Request) -> Option<Response> {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    if !host.is_some_and(is_literal_host) {
        let text = "Open the dashboard by IP address or as localhost. Other host names are refused.\n";
        return Some((StatusCode::FORBIDDEN, text).into_response());
    }
    if ![Method::GET, Method::HEAD].contains(request.method()) {
        let allow = [(header::ALLOW, "GET, HEAD")];
        return Some((StatusCode::METHOD_NOT_ALLOWED, allow, "The dashboard is read-only.\n").into_response());
    }
    let length = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    (length > MAX_URI_BYTES)
        .then(|| (StatusCode::URI_TOO_LONG, format!("The limit is {MAX_URI_BYTES} bytes.\n")).into_response())
}

/// Whether a `Host` header names `localhost` or an IP address.
///
/// DNS rebinding needs a name that somebody else controls. The port is not compared with the
/// listener's, because a tunnel may use another one.
fn is_literal_host(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    };
    let bracketed = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
    name.eq_ignore_ascii_case("localhost")
        || name.parse::<Ipv4Addr>().is_ok()
        || bracketed.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok())
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    #[test]
    fn only_addresses_and_localhost_are_accepted() {
        for host in ["localhost", "LOCALHOST:80", "127.0.0.1", "192.0.2.1:8260", "[::1]", "[::1]:8260"] {
            assert!(is_literal_host(host), "{host}");
        }
        let names = ["a.example", "localhost.example:80", "127.0.0.1.example", "a.localhost", "localhost:80@a.example"];
        for host in names.into_iter().chain(["", ":80", "::1", "[a.example]", "localhost:", "localhost:65536"]) {
            assert!(!is_literal_host(host), "{host}");
        }
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(29), failure_persistence: None, ..Config::default() })]

        #[test]
        fn an_address_is_accepted_until_it_is_part_of_a_name(
            ip: std::net::IpAddr, port: u16, label in "[a-z]{1,8}",
        ) {
            let (address, name) = (SocketAddr::new(ip, port).to_string(), format!("{ip}.{label}:{port}"));
            prop_assert!(is_literal_host(&address));
            prop_assert!(!is_literal_host(&name));
        }
    }
}
