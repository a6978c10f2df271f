//! The `/livez` and `/readyz` health probes, for supervisors and load balancers.

use std::fmt::Write;

use axum::extract::State;
use axum::http::StatusCode;
use serde::Deserialize;

use super::AppState;
use super::extract::QueryParams;
use crate::service::HealthCheck;

/// Liveness probe. Ignores the state of the cluster, which restarting this node would not fix.
#[utoipa::path(
    get,
    path = "/livez",
    tag = "probes",
    responses((status = OK, description = "Alive", body = String, content_type = "text/plain"))
)]
pub(super) async fn livez() -> &'static str {
    "ok\n"
}

#[derive(Debug, Deserialize)]
pub(super) struct ReadyQuery {
    /// Only its presence matters, as in `/readyz?verbose`.
    verbose: Option<String>,
}

/// Readiness probe. Succeeds if all health checks pass.
#[utoipa::path(
    get,
    path = "/readyz",
    tag = "probes",
    params(("verbose" = Option<String>, Query, description = "If present, list each check")),
    responses(
        (status = OK, description = "Ready", body = String, content_type = "text/plain"),
        (status = 503, description = "Not ready", body = String, content_type = "text/plain")
    )
)]
pub(super) async fn readyz(
    State(app): State<AppState>,
    QueryParams(query): QueryParams<ReadyQuery>,
) -> (StatusCode, String) {
    let checks = app.service.health();
    let ready = checks.iter().all(|check| check.ok);
    let (status, summary) = if ready {
        (StatusCode::OK, "ready\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "not ready\n")
    };
    let mut text = String::new();
    if query.verbose.is_some() {
        checks
            .iter()
            .for_each(|check| write_check(&mut text, check));
    }
    (status, text + summary)
}

fn write_check(text: &mut String, check: &HealthCheck) {
    let sign = if check.ok { '+' } else { '-' };
    // Writing to a `String` cannot fail.
    let _ = match &check.detail {
        Some(detail) => writeln!(text, "[{sign}] {}: {detail}", check.name),
        None => writeln!(text, "[{sign}] {}", check.name),
    };
}
