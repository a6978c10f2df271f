//! Wrappers around axum's extractors that reject bad requests in the admin API's JSON error format
//! instead of plain text.

use axum::Json;
use axum::extract::rejection::JsonRejection;
use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::body::{BODY_TIMEOUT, timed_out};
use super::http_error::{HttpError, MAX_BODY_BYTES};
use crate::api::PageRequest;

/// Like `axum::Json`, with a timeout for reading the body.
pub struct JsonBody<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for JsonBody<T> {
    type Rejection = HttpError;

    async fn from_request(request: Request, state: &S) -> Result<Self, HttpError> {
        let read_body = Json::<T>::from_request(request, state);
        match timeout(BODY_TIMEOUT, read_body).await {
            Ok(Ok(Json(value))) => Ok(Self(value)),
            Ok(Err(rejection)) => Err(body_error(&rejection)),
            Err(_) => Err(timed_out()),
        }
    }
}

/// Keeps axum's status and message, except that the message for an oversized body is replaced by
/// one that states the limit.
fn body_error(rejection: &JsonRejection) -> HttpError {
    match rejection.status() {
        StatusCode::PAYLOAD_TOO_LARGE => HttpError::body_too_large(MAX_BODY_BYTES),
        status => HttpError::invalid_request(status, rejection.body_text()),
    }
}

/// Like `axum::extract::Query`.
pub struct QueryParams<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for QueryParams<T> {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, HttpError> {
        match Query::<T>::from_request_parts(parts, state).await {
            Ok(Query(value)) => Ok(Self(value)),
            Err(rejection) => Err(HttpError::invalid_request(
                rejection.status(),
                rejection.body_text(),
            )),
        }
    }
}

/// Like `axum::extract::Path`.
pub struct PathParam<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for PathParam<T> {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, HttpError> {
        match Path::<T>::from_request_parts(parts, state).await {
            Ok(Path(value)) => Ok(Self(value)),
            Err(rejection) => Err(HttpError::invalid_request(
                rejection.status(),
                rejection.body_text(),
            )),
        }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for PageRequest {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, HttpError> {
        #[derive(Deserialize)]
        struct PageQuery {
            from: Option<String>,
            limit: Option<u32>,
        }
        let QueryParams(query) = QueryParams::<PageQuery>::from_request_parts(parts, state).await?;
        Ok(Self {
            from: query.from,
            limit: Self::check_limit(query.limit.unwrap_or(Self::DEFAULT_LIMIT))?,
        })
    }
}
