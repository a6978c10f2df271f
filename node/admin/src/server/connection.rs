//! Serves one HTTP connection to the admin API, with limits on its buffer size and lifetime.

use std::pin::pin;
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::debug;

/// Time allowed for receiving a request's headers. Also closes idle connections.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Stops a client that reads its response slowly, or never, from holding a connection for ever.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(300);

/// Time that an in-flight request has to finish once its connection is shutting down.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Must fit a request's headers and a chunk of its body.
const MAX_BUFFER_BYTES: usize = 16 * 1024;

/// Serves requests until the client disconnects, the connection reaches its maximum age, or
/// `draining` becomes true because the server is shutting down.
pub(super) async fn run_connection<S>(
    stream: S,
    service: TowerToHyperService<Router>,
    mut draining: watch::Receiver<bool>,
) where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_READ_TIMEOUT)
        .max_buf_size(MAX_BUFFER_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    let result = tokio::select! {
        result = connection.as_mut() => Some(result),
        _ = draining.wait_for(|draining| *draining) => None,
        () = sleep(MAX_CONNECTION_AGE) => None,
    };
    let result = match result {
        Some(result) => result,
        None => {
            connection.as_mut().graceful_shutdown();
            timeout(DRAIN_TIMEOUT, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = result {
        debug!(%error, "admin connection failed");
    }
}
