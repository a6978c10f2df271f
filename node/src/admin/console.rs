//! Serves the web console, whose files in `node/console/` are embedded in the binary.

use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY};
use axum::routing::get;

use super::local_node::Router;

/// The path and content of each file, listed by the build script.
const FILES: &[(&str, &[u8])] = &include!(concat!(env!("OUT_DIR"), "/console_files.rs"));

/// The page may load only its own files, and can never turn a string into markup or code.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; form-action 'none'; base-uri 'none'; \
                      frame-ancestors 'none'; require-trusted-types-for 'script'";

pub(super) fn router() -> Router {
    FILES
        .iter()
        .fold(Router::new(), |router, &(name, content)| {
            let path = match name {
                "index.html" => "/".to_owned(),
                _ => format!("/console/{name}"),
            };
            let headers = [
                (CONTENT_TYPE, media_type(name)),
                (CONTENT_SECURITY_POLICY, POLICY),
                (REFERRER_POLICY, "no-referrer"),
            ];
            router.route(
                &path,
                get(move || std::future::ready((headers.clone(), content))),
            )
        })
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "application/octet-stream",
    }
}
