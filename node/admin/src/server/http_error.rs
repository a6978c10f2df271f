//! Converts a `Problem` into an HTTP response.

use axum::Json;
use axum::http::StatusCode;
use axum::http::header::RETRY_AFTER;
use axum::response::{IntoResponse, Response};

use crate::problem::{Code, Problem};

/// Maximum size of a request body. Valid requests are at most a few hundred bytes.
pub(super) const MAX_BODY_BYTES: usize = 64 * 1024;

/// Value of the `Retry-After` header on retryable errors, in seconds.
const RETRY_AFTER_S: &str = "1";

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
}

impl From<Problem> for HttpError {
    fn from(problem: Problem) -> Self {
        let status = problem.code.http_status();
        Self { status, problem }
    }
}

impl HttpError {
    pub(super) fn new(status: StatusCode, code: Code, error: impl Into<String>) -> Self {
        Self {
            status,
            problem: Problem::new(code, error),
        }
    }

    pub(super) fn invalid_request(status: StatusCode, error: impl Into<String>) -> Self {
        Self::new(status, Code::Usage, error)
    }

    pub(super) fn with_hint(mut self, hint: &str) -> Self {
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

    pub(super) fn body_too_large() -> Self {
        Self::invalid_request(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("request body exceeds {MAX_BODY_BYTES} bytes"),
        )
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let is_retryable = self.problem.code == Code::TryAgain;
        let mut response = (self.status, Json(self.problem)).into_response();
        if is_retryable {
            let value = axum::http::HeaderValue::from_static(RETRY_AFTER_S);
            response.headers_mut().insert(RETRY_AFTER, value);
        }
        response
    }
}
