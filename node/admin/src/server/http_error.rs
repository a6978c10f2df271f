//! Converts a `Problem` into an HTTP response.

use std::time::Duration;

use axum::Json;
use axum::http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};

use crate::problem::{Code, Problem};

/// Maximum size of a request body other than an import.
pub(super) const MAX_BODY_BYTES: usize = 64 * 1024;

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        HttpError::from(self).into_response()
    }
}

/// A `Problem` with an explicit HTTP status, for protocol-level errors such as 404 or 413.
#[derive(Debug)]
pub struct HttpError {
    status: StatusCode,
    problem: Problem,
    /// Sent as `Retry-After` if the error is retryable.
    retry_after_s: u64,
}

impl From<Problem> for HttpError {
    fn from(problem: Problem) -> Self {
        let status = problem.code.http_status();
        Self {
            status,
            problem,
            retry_after_s: 1,
        }
    }
}

impl HttpError {
    /// A 429 response that tells the caller to retry after `wait`.
    pub fn too_many_requests(reason: &str, wait: Duration) -> Self {
        let retry_after_s = (wait.as_secs() + u64::from(wait.subsec_nanos() > 0)).max(1);
        Self {
            status: StatusCode::TOO_MANY_REQUESTS,
            problem: Problem::new(Code::TryAgain, reason)
                .with_hint(format!("retry in {retry_after_s}s")),
            retry_after_s,
        }
    }

    pub(super) fn invalid_request(status: StatusCode, error: impl Into<String>) -> Self {
        Self {
            status,
            ..Self::from(Problem::new(Code::Usage, error))
        }
    }

    fn with_hint(mut self, hint: &str) -> Self {
        self.problem = self.problem.with_hint(hint);
        self
    }

    pub(super) fn unknown_path() -> Self {
        Self::invalid_request(StatusCode::NOT_FOUND, "unknown path")
            .with_hint("see /api/v1/openapi.json for the available endpoints")
    }

    pub(super) fn method_not_allowed() -> Self {
        Self::invalid_request(
            StatusCode::METHOD_NOT_ALLOWED,
            "method not allowed for this path",
        )
        .with_hint("see /api/v1/openapi.json for the available endpoints")
    }

    pub(super) fn body_too_large(limit: usize) -> Self {
        Self::invalid_request(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("request body exceeds {limit} bytes"),
        )
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let code = self.problem.code;
        let mut response = (self.status, Json(&self.problem)).into_response();
        // For `Backend::present`.
        response.extensions_mut().insert(self.problem);
        let headers = response.headers_mut();
        if code == Code::TryAgain {
            headers.insert(RETRY_AFTER, HeaderValue::from(self.retry_after_s));
        } else if code == Code::Unauthenticated {
            let challenge = HeaderValue::from_static("Bearer realm=\"quorate\"");
            headers.insert(WWW_AUTHENTICATE, challenge);
        }
        response
    }
}
