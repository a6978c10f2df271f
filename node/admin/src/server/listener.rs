//! A common accept interface for the admin API's Unix and TCP listeners.

use std::future::Future;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::time::sleep;
use tracing::warn;

use super::service::Peer;

/// Avoids a busy loop when `accept` keeps failing, for example for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub(super) trait Listener: Sync {
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;

    /// Whether a full server evicts a connection to accept a new one. Otherwise new connections
    /// wait in the kernel's listen backlog.
    const EVICTS: bool;

    fn accept(&self) -> impl Future<Output = io::Result<(Self::Stream, Peer)>> + Send;

    fn accept_with_retry(&self) -> impl Future<Output = (Self::Stream, Peer)> + Send {
        async {
            loop {
                match self.accept().await {
                    Ok(accepted) => return accepted,
                    Err(error) => {
                        warn!(%error, "failed to accept admin connection");
                        sleep(ACCEPT_RETRY_DELAY).await;
                    }
                }
            }
        }
    }
}

impl Listener for UnixListener {
    type Stream = UnixStream;
    const EVICTS: bool = false;

    async fn accept(&self) -> io::Result<(UnixStream, Peer)> {
        // This is not recursion: tokio's inherent `accept` takes precedence over the trait's.
        self.accept()
            .await
            .map(|(stream, _)| (stream, Peer::Socket))
    }
}

impl Listener for TcpListener {
    type Stream = TcpStream;
    const EVICTS: bool = true;

    async fn accept(&self) -> io::Result<(TcpStream, Peer)> {
        let (stream, address) = self.accept().await?;
        // Responses are small and the client waits for each, so Nagle's algorithm only adds
        // latency. The call can fail if the client has gone, which must not pause the accept loop.
        let _ = stream.set_nodelay(true);
        Ok((stream, Peer::Tcp(address.ip().to_canonical())))
    }
}
