//! The `search` parameter of lists.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use quorate_admin::api::Problem;
use quorate_admin::{HttpError, QueryParams};
use serde::Deserialize;
use utoipa::IntoParams;

/// Bounds the work of comparing the text with each item.
const MAX_SEARCH_BYTES: usize = 256;

/// As a handler's argument, it is read from the query and validated.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Search {
    /// Only the items that contain this text, ignoring ASCII case
    #[serde(default)]
    pub(super) search: String,
}

impl<S: Send + Sync> FromRequestParts<S> for Search {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, HttpError> {
        let QueryParams(query) = QueryParams::<Self>::from_request_parts(parts, state).await?;
        if query.search.len() > MAX_SEARCH_BYTES {
            let error = format!("search must be at most {MAX_SEARCH_BYTES} bytes long");
            return Err(Problem::usage(error).into());
        }
        Ok(query)
    }
}
