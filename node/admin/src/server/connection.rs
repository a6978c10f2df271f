//! Serves one HTTP connection to the admin API, with limits on its buffer size and lifetime.

use std::pin::pin;
use std::time::Duration;

use axum::body::Body;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tracing::debug;

use super::service::{AdminService, Peer, Trust};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time allowed for receiving a request's headers. Also closes idle connections.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// After this time, a connection takes no further requests.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(300);

/// Time that the last request of an authenticated connection has to finish. It may be a backup.
const LAST_REQUEST_TIMEOUT: Duration = Duration::from_hours(12);

/// The same for any other connection, and for all of them when the server shuts down.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Must fit a request's headers and a chunk of its body.
const MAX_BUFFER_BYTES: usize = 16 * 1024;

pub(super) struct Connection {
    pub(super) service: AdminService,
    pub(super) peer: Peer,
    pub(super) trust: Trust,
    /// Becomes true when the server shuts down.
    pub(super) draining: watch::Receiver<bool>,
}

impl Connection {
    /// Serves requests until the client disconnects, the connection reaches its maximum age, or the
    /// server shuts down.
    pub(super) async fn run<S>(self, stream: S, tls: Option<TlsAcceptor>)
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let Some(tls) = tls else {
            return self.serve(stream).await;
        };
        let handshake = timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await;
        match handshake.map(|result| result.map(Box::new)) {
            Ok(Ok(stream)) => self.serve(stream).await,
            Ok(Err(error)) => debug!(%error, "admin TLS handshake failed"),
            Err(_) => debug!("admin TLS handshake timed out"),
        }
    }

    async fn serve<S>(mut self, stream: S)
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let service = self.service;
        let peer = self.peer.clone();
        let trust = self.trust.clone();
        let handler = service_fn(move |request: Request<Incoming>| {
            let service = service.clone();
            let peer = peer.clone();
            let mut request = request.map(Body::new);
            request.extensions_mut().insert(trust.clone());
            async move { Ok::<_, !>(service.respond(peer, request).await) }
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_READ_TIMEOUT)
            .max_buf_size(MAX_BUFFER_BYTES)
            .serve_connection(TokioIo::new(stream), handler);
        let mut connection = pin!(connection);
        let result = tokio::select! {
            result = connection.as_mut() => Some(result),
            _ = self.draining.wait_for(|draining| *draining) => None,
            () = sleep(MAX_CONNECTION_AGE) => None,
        };
        let result = match result {
            Some(result) => result,
            None => {
                connection.as_mut().graceful_shutdown();
                let is_trusted = self.peer == Peer::Socket || self.trust.is_granted();
                let is_draining = *self.draining.borrow();
                let grace = if is_trusted && !is_draining {
                    LAST_REQUEST_TIMEOUT
                } else {
                    DRAIN_TIMEOUT
                };
                timeout(grace, connection).await.unwrap_or(Ok(()))
            }
        };
        if let Err(error) = result {
            debug!(%error, "admin connection failed");
        }
    }
}
