//! Reads request bodies within limits on size and time.

use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::http::header::EXPECT;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use http_body_util::BodyExt;
use hyper::body::{Frame, SizeHint};
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::http_error::HttpError;
use crate::api::decode_access_text;

/// Stops a slowly sent body from occupying one of the server's limited connections.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Limits on the upload of an import, and on each pause in it.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(600);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether the request uploads a text file, with the higher limit on its size.
pub fn is_import(head: &Parts) -> bool {
    head.method == Method::POST && head.uri.path().ends_with("/import")
}

/// Reads until the result has at least `bytes` bytes. A shorter result is the end of the body.
pub async fn read_at_least(body: &mut Body, bytes: usize) -> Result<Vec<u8>, HttpError> {
    let mut buffer = Vec::new();
    while buffer.len() < bytes {
        let frame = timeout(IDLE_TIMEOUT, body.frame()).await;
        let Some(frame) = frame.map_err(|_| timed_out())? else {
            break;
        };
        let frame = frame.map_err(|error| {
            let error = format!("cannot read the request body: {error}");
            HttpError::invalid_request(StatusCode::BAD_REQUEST, error)
        })?;
        if let Some(data) = frame.data_ref() {
            buffer.extend_from_slice(data);
        }
    }
    Ok(buffer)
}

/// Reads the whole body of a request that is not an import.
pub async fn read_body(body: Body, limit: usize) -> Result<Vec<u8>, HttpError> {
    let read = timeout(BODY_TIMEOUT, read_all(body, limit)).await;
    read.map_err(|_| timed_out())?
}

pub(super) async fn read_import(body: Body, limit: usize) -> Result<String, HttpError> {
    let read = timeout(UPLOAD_TIMEOUT, read_all(body, limit)).await;
    Ok(decode_access_text(read.map_err(|_| timed_out())??)?)
}

async fn read_all(mut body: Body, limit: usize) -> Result<Vec<u8>, HttpError> {
    let bytes = read_at_least(&mut body, limit + 1).await?;
    if bytes.len() > limit {
        return Err(HttpError::body_too_large(limit));
    }
    Ok(bytes)
}

/// Makes `body` briefly read and discard its remainder when it is dropped. Otherwise, a response
/// that precedes the end of the body would close the connection without notice, and fail the
/// client's write or its next request.
pub(super) fn drain_on_drop(head: &Parts, body: Body) -> Body {
    Body::new(DrainOnDrop {
        body,
        // A client that expects `100 Continue` sends nothing until the first read.
        is_arriving: !head.headers.contains_key(EXPECT),
    })
}

struct DrainOnDrop {
    body: Body,
    is_arriving: bool,
}

impl HttpBody for DrainOnDrop {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let result = Pin::new(&mut self.body).poll_frame(context);
        self.is_arriving = matches!(result, Poll::Pending | Poll::Ready(Some(Ok(_))));
        result
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for DrainOnDrop {
    fn drop(&mut self) {
        if !self.is_arriving || self.body.is_end_stream() {
            return;
        }
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let mut body = mem::take(&mut self.body);
        // Detached: the task ends with its connection, or at the timeout.
        runtime.spawn(async move {
            let drain = async { while let Some(Ok(_)) = body.frame().await {} };
            timeout(DISCARD_TIMEOUT, drain).await
        });
    }
}

pub(super) fn timed_out() -> HttpError {
    let error = "request body not received in time";
    HttpError::invalid_request(StatusCode::REQUEST_TIMEOUT, error)
}
