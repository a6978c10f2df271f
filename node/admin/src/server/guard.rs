//! Middleware that checks every admin API request, mainly to stop web pages that an operator visits
//! from administering the node.
//!
//! A page can make the browser send requests to `127.0.0.1`. To block CSRF, a POST must have a JSON
//! content type. A browser sends that cross-origin only with the server's CORS permission, which
//! this server never grants. To block DNS rebinding, the `Host` header must name a loopback
//! address.

use std::net::IpAddr;
use std::str::FromStr;

use axum::extract::{Request, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, HOST};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::http_error::{HttpError, MAX_BODY_BYTES};
use crate::problem::Code;

/// How the server is reachable, which determines the checks that apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Exposure {
    /// A Unix socket, protected by file permissions.
    Unix,
    /// Loopback TCP, open to every local program, including browsers.
    Loopback,
}

pub(super) async fn guard(
    State(exposure): State<Exposure>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = match check_request(exposure, &request) {
        Ok(()) => next.run(request).await,
        Err(error) => error.into_response(),
    };
    // Responses may contain join tokens, and none is worth caching.
    response
        .headers_mut()
        .insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

fn check_request(exposure: Exposure, request: &Request) -> Result<(), HttpError> {
    if exposure == Exposure::Loopback && !targets_loopback(request) {
        let error = "the Host header must be a loopback address";
        return Err(
            HttpError::new(StatusCode::FORBIDDEN, Code::NotAllowed, error)
                .with_hint("use http://127.0.0.1:PORT or http://localhost:PORT"),
        );
    }
    if declared_length(request.headers()) > MAX_BODY_BYTES as u64 {
        return Err(HttpError::body_too_large());
    }
    if request.method() == Method::POST && !is_json(request.headers()) {
        return Err(HttpError::invalid_request(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "POST requires `Content-Type: application/json`, even without a body",
        ));
    }
    Ok(())
}

/// Returns whether the request has exactly one `Host` header and names only loopback hosts.
fn targets_loopback(request: &Request) -> bool {
    let mut hosts = request.headers().get_all(HOST).iter();
    let host = match (hosts.next(), hosts.next()) {
        (Some(host), None) => host.to_str().ok(),
        _ => None,
    };
    // An absolute-form target (`GET http://name/ HTTP/1.1`) names a host too; check both.
    let target = request
        .uri()
        .authority()
        .map_or(host, |authority| Some(authority.as_str()));
    [host, target]
        .into_iter()
        .all(|authority| authority.is_some_and(is_loopback))
}

fn is_loopback(authority: &str) -> bool {
    let Ok(authority) = Authority::from_str(authority) else {
        return false;
    };
    // Reject user information (`user@host`), which `host()` would silently strip.
    if authority.as_str().contains('@') {
        return false;
    }
    let host = authority.host();
    let unbracketed = host.trim_start_matches('[').trim_end_matches(']');
    host.eq_ignore_ascii_case("localhost")
        || IpAddr::from_str(unbracketed).is_ok_and(|address| address.is_loopback())
}

fn declared_length(headers: &HeaderMap) -> u64 {
    headers
        .get(CONTENT_LENGTH)
        .and_then(|value| value.to_str().ok()?.parse().ok())
        .unwrap_or(0)
}

fn is_json(headers: &HeaderMap) -> bool {
    let media_type = headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok()?.split(';').next());
    media_type.is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case("application/json"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_hosts_are_accepted() {
        for good in [
            "localhost",
            "LOCALHOST:1",
            "127.0.0.1:18083",
            "127.9.9.9",
            "[::1]:80",
        ] {
            assert!(is_loopback(good), "{good}");
        }
        for bad in [
            "",
            "evil.example",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "evil.example@localhost",
            "10.0.0.1",
            "0.0.0.0",
            "[::]",
            "a b",
        ] {
            assert!(!is_loopback(bad), "{bad}");
        }
    }
}
