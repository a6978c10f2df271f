//! Negotiates TLS, and puts a [`Guard`] on the stream, whether that is encrypted or not.
//!
//! `tokio_postgres` lets its TLS connector wrap only encrypted streams. So it is told that every
//! connection starts with TLS at once, and [`Handshake`] does what the real `sslmode` asks for. The
//! library still chooses the host, opens the socket and logs in.

use std::convert::Infallible;
use std::io;

use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_postgres::config::{SslMode, SslNegotiation};
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_postgres::{Config, Socket};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::either::Either;

use crate::guard::{Allowance, Guard};

/// PostgreSQL's SSLRequest, which asks the server for TLS: its length, and the code 80877103.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

type Encrypted = <MakeRustlsConnect as MakeTlsConnect<Socket>>::Stream;
type Transport = Either<Socket, Encrypted>;

#[derive(Clone)]
pub(crate) struct Connector {
    pub(crate) ssl_mode: SslMode,
    pub(crate) tls: MakeRustlsConnect,
    pub(crate) allowance: Allowance,
}

pub(crate) struct Handshake {
    connector: Connector,
    host: String,
}

/// Makes the library hand each new socket to the [`Connector`] before it sends anything.
pub(crate) fn delegate_negotiation(config: &mut Config) {
    config.ssl_mode(SslMode::Require);
    config.ssl_negotiation(SslNegotiation::Direct);
}

impl MakeTlsConnect<Socket> for Connector {
    type Stream = Guard<Transport>;
    type TlsConnect = Handshake;
    type Error = Infallible;

    fn make_tls_connect(&mut self, host: &str) -> Result<Handshake, Infallible> {
        Ok(Handshake {
            connector: self.clone(),
            host: host.to_owned(),
        })
    }
}

impl TlsConnect<Socket> for Handshake {
    type Stream = Guard<Transport>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Guard<Transport>>>;

    fn connect(mut self, socket: Socket) -> Self::Future {
        Box::pin(async move {
            let transport = self.negotiate(socket).await?;
            Ok(Guard::new(transport, self.connector.allowance))
        })
    }
}

impl Handshake {
    async fn negotiate(&mut self, mut socket: Socket) -> io::Result<Transport> {
        let ssl_mode = self.connector.ssl_mode;
        if ssl_mode == SslMode::Disable {
            return Ok(Either::Left(socket));
        }
        socket.write_all(&SSL_REQUEST).await?;
        // Unbuffered, so that no injected plaintext can pass for encrypted data.
        let has_tls = socket.read_u8().await? == b'S';
        if !has_tls && ssl_mode == SslMode::Prefer {
            return Ok(Either::Left(socket));
        }
        if !has_tls {
            return Err(io::Error::other("server does not support TLS"));
        }
        let tls = MakeTlsConnect::<Socket>::make_tls_connect(&mut self.connector.tls, &self.host);
        let tls = tls.map_err(io::Error::other)?;
        Ok(Either::Right(tls.connect(socket).await?))
    }
}

impl TlsStream for Guard<Transport> {
    fn channel_binding(&self) -> ChannelBinding {
        match self.stream() {
            Either::Left(_) => ChannelBinding::none(),
            Either::Right(encrypted) => encrypted.channel_binding(),
        }
    }
}
