//! The address of a server, and the TCP or TLS stream to it.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use quorate_outbound::explain_handshake_error;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::error::Error;

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

#[derive(Debug, Clone)]
pub struct Endpoint {
    pub host: String,
    pub port: u16,
    pub tls: Option<Arc<ClientConfig>>,
}

impl fmt::Display for Endpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}", self.host, self.port)
    }
}

impl Endpoint {
    /// Resolves the host, unless it is given its `addresses`.
    pub(crate) async fn open(
        &self,
        addresses: Option<&[SocketAddr]>,
    ) -> Result<Box<dyn Stream>, Error> {
        let host = self.host.trim_matches(['[', ']']);
        let stream = match addresses {
            Some(addresses) => TcpStream::connect(addresses).await,
            None => TcpStream::connect((host, self.port)).await,
        };
        let stream = stream.map_err(|error| Error::Connect(self.to_string(), error))?;
        // Best effort: this only lowers the latency.
        let _ = stream.set_nodelay(true);
        let Some(config) = &self.tls else {
            return Ok(Box::new(stream));
        };
        let failed = |error| Error::Tls(self.to_string(), explain_handshake_error(error));
        let name = ServerName::try_from(host.to_owned());
        let name = name.map_err(|error| failed(io::Error::other(error)))?;
        let connector = TlsConnector::from(Arc::clone(config));
        let stream = connector.connect(name, stream).await.map_err(failed)?;
        Ok(Box::new(stream))
    }
}
