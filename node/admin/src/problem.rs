//! The error type shared by the admin API and the CLI, and its mapping to HTTP statuses and process
//! exit codes.

use std::collections::BTreeMap;

use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use utoipa::openapi::{Content, Ref, RefOr, Response, ResponseBuilder};
use utoipa::{IntoParams, IntoResponses, ToSchema};

/// The body of every error response: what failed, how to fix it, and its category.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize, ToSchema)]
#[error("{error}")]
pub struct Problem {
    /// What failed and why, on one line.
    pub error: String,
    /// Suggested fix, such as a command or configuration key; null if there is none.
    pub hint: Option<String>,
    /// Category of the error.
    pub code: Code,
    /// Present if the request would discard or alter messages. Repeat it with `force=true` to
    /// confirm that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discards: Option<Discards>,
}

/// What a refused request would discard or alter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Discards {
    /// Number of messages, which `error` may qualify as an estimate; null if it is unknown.
    pub messages: Option<u64>,
}

/// The query parameter of every request that can discard messages. The server moves it from the
/// query to the request's extensions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub struct DiscardOptions {
    /// Proceed even if that discards or alters messages
    pub force: bool,
}

/// Category of an error: an invalid request (`usage`), an unreachable node or cluster
/// (`unavailable`), an unexpected failure (`internal`), a timeout or a conflict with a running
/// operation (`try_again`), an operation that is not permitted for the caller or in the current
/// state (`not_allowed`), one that the configuration prevents (`configuration`), an unknown object
/// (`not_found`), a conflict with an existing one (`conflict`), missing or invalid credentials
/// (`unauthenticated`), or a request beyond the cluster's health to a node that cannot confirm its
/// credentials (`no_quorum`). Each maps to one CLI exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    /// The request is invalid.
    Usage,
    /// The node or the cluster is unreachable.
    Unavailable,
    /// An unexpected internal error occurred.
    Internal,
    /// The request timed out or conflicts with a running operation; it can be retried.
    TryAgain,
    /// The operation is not permitted, or not in the current state.
    NotAllowed,
    /// The node's configuration is invalid or does not allow the operation.
    Configuration,
    /// The object does not exist.
    NotFound,
    /// The request conflicts with an existing object.
    Conflict,
    /// The credentials are missing or invalid.
    Unauthenticated,
    /// The node is not in contact with a quorum, so an API key permits only the health reads.
    NoQuorum,
}

impl Problem {
    pub fn new(code: Code, error: impl Into<String>) -> Self {
        Self {
            error: error.into(),
            hint: None,
            code,
            discards: None,
        }
    }

    /// Reports an invalid request.
    pub fn usage(error: impl ToString) -> Self {
        Self::new(Code::Usage, error.to_string())
    }

    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

/// Lets a handler document its errors by listing `Problem` among its `responses`.
impl IntoResponses for Problem {
    fn responses() -> BTreeMap<String, RefOr<Response>> {
        let body = Content::new(Some(Ref::from_schema_name("Problem")));
        let response = ResponseBuilder::new()
            .description("Error")
            .content("application/json", body);
        BTreeMap::from([("default".to_owned(), response.into())])
    }
}

impl Code {
    pub const ALL: [Self; 10] = [
        Self::Usage,
        Self::Unavailable,
        Self::Internal,
        Self::TryAgain,
        Self::NotAllowed,
        Self::Configuration,
        Self::NotFound,
        Self::Conflict,
        Self::Unauthenticated,
        Self::NoQuorum,
    ];

    /// Returns the CLI exit code, following BSD's `sysexits.h`.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Usage | Self::NotFound | Self::Conflict => 64,
            Self::Unavailable | Self::NoQuorum => 69,
            Self::Internal => 70,
            Self::TryAgain => 75,
            Self::NotAllowed | Self::Unauthenticated => 77,
            Self::Configuration => 78,
        }
    }

    pub fn http_status(self) -> StatusCode {
        match self {
            Self::Usage => StatusCode::BAD_REQUEST,
            // Clients distinguish these by `Retry-After`, which is only set for `TryAgain`.
            Self::Unavailable | Self::NoQuorum | Self::TryAgain => StatusCode::SERVICE_UNAVAILABLE,
            Self::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            Self::NotAllowed => StatusCode::FORBIDDEN,
            Self::Configuration | Self::Conflict => StatusCode::CONFLICT,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::Unauthenticated => StatusCode::UNAUTHORIZED,
        }
    }

    /// Infers the code of a response whose body is not a [`Problem`], such as a proxy's error page.
    pub(crate) fn from_status(status: StatusCode, has_retry_after: bool) -> Self {
        match status {
            StatusCode::SERVICE_UNAVAILABLE if has_retry_after => Self::TryAgain,
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::BAD_GATEWAY => Self::Unavailable,
            StatusCode::REQUEST_TIMEOUT
            | StatusCode::TOO_MANY_REQUESTS
            | StatusCode::GATEWAY_TIMEOUT => Self::TryAgain,
            StatusCode::UNAUTHORIZED => Self::Unauthenticated,
            StatusCode::FORBIDDEN => Self::NotAllowed,
            StatusCode::NOT_FOUND => Self::NotFound,
            StatusCode::CONFLICT => Self::Configuration,
            status if status.is_client_error() => Self::Usage,
            _ => Self::Internal,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_code_maps_to_a_status_and_back() {
        // These share their statuses with `Configuration` and `Unavailable`.
        let shared = [Code::Conflict, Code::NoQuorum];
        for code in Code::ALL.into_iter().filter(|code| !shared.contains(code)) {
            let retry_after = code == Code::TryAgain;
            assert_eq!(Code::from_status(code.http_status(), retry_after), code);
        }
    }

    #[test]
    fn exit_codes_follow_sysexits() {
        let codes = Code::ALL.map(Code::exit_code);
        assert_eq!(codes, [64, 69, 70, 75, 77, 78, 64, 64, 77, 69]);
    }

    #[test]
    fn codes_serialize_as_snake_case() {
        let names = Code::ALL.map(|code| serde_json::to_value(code).unwrap());
        let expected = [
            "usage",
            "unavailable",
            "internal",
            "try_again",
            "not_allowed",
            "configuration",
            "not_found",
            "conflict",
            "unauthenticated",
            "no_quorum",
        ];
        assert_eq!(names, expected);
    }
}
