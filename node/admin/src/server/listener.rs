//! A common accept interface for the admin API's Unix and TCP listeners.

use std::future::Future;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::time::sleep;
use tracing::warn;

/// Avoids a busy loop when `accept` keeps failing, for example for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub(super) trait Listener: Sync {
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;

    fn accept(&self) -> impl Future<Output = io::Result<Self::Stream>> + Send;

    fn accept_with_retry(&self) -> impl Future<Output = Self::Stream> + Send {
        async {
            loop {
                match self.accept().await {
                    Ok(stream) => return stream,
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

    async fn accept(&self) -> io::Result<UnixStream> {
        // This is not recursion: tokio's inherent `accept` takes precedence over the trait's.
        self.accept().await.map(|(stream, _)| stream)
    }
}

impl Listener for TcpListener {
    type Stream = TcpStream;

    async fn accept(&self) -> io::Result<TcpStream> {
        let (stream, _) = self.accept().await?;
        // Responses are small and the client waits for each, so Nagle's algorithm only adds
        // latency.
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}
