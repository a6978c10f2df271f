//! A blocking QUIC test client, built on quinn. Its streams implement `Read` and `Write`, so that
//! `Client`, the tests' MQTT client, can run over them.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quinn::crypto::rustls::QuicClientConfig;
use quinn::{
    ClientConfig, Connecting, Connection, Endpoint, RecvStream, SendStream, TransportConfig, VarInt,
};
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::client::Client;

/// Limit on an operation that is expected to complete; only a failing test reaches it. Waits that
/// may also time out in a passing test use a fraction of it.
const IO_TIMEOUT: Duration = Duration::from_secs(20);

pub struct QuicClient {
    pub connection: Connection,
    endpoint: Endpoint,
    config: ClientConfig,
    runtime: Handle,
    /// Dropping this sender stops the thread that drives the connection.
    driver_stop: Option<oneshot::Sender<()>>,
}

/// A bidirectional stream. Clones share it, so a test can close a stream that a `Client` owns.
#[derive(Clone)]
pub struct QuicStream {
    send: Arc<Mutex<SendStream>>,
    recv: Arc<Mutex<RecvStream>>,
    runtime: Handle,
}

impl QuicClient {
    /// Performs the QUIC handshake. On failure, returns the connection error as a string.
    pub fn open(
        address: SocketAddr,
        tls: &Arc<rustls::ClientConfig>,
        transport: TransportConfig,
    ) -> Result<Self, String> {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let handle = runtime.handle().clone();
        let (driver_stop, stopped) = oneshot::channel::<()>();
        // This thread drives quinn's background tasks until `driver_stop` is dropped.
        std::thread::spawn(move || runtime.block_on(stopped));
        let crypto = QuicClientConfig::try_from(Arc::clone(tls)).unwrap();
        let mut config = ClientConfig::new(Arc::new(crypto));
        config.transport_config(Arc::new(transport));
        let endpoint = {
            let _runtime_guard = handle.enter();
            Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap()
        };
        let connecting = async {
            let connecting = endpoint.connect_with(config.clone(), address, "127.0.0.1");
            connecting.unwrap().await
        };
        let connection =
            block_on_with_timeout(&handle, connecting).map_err(|error| error.to_string())?;
        Ok(Self {
            connection,
            endpoint,
            config,
            runtime: handle,
            driver_stop: Some(driver_stop),
        })
    }

    pub fn open_stream(&self) -> QuicStream {
        self.open_stream_within(IO_TIMEOUT)
            .expect("timed out opening a stream")
    }

    /// Returns `None` if no stream opens within half a second. At the broker's stream limit, quinn
    /// waits instead of failing, so a timeout is how a test detects that limit.
    pub fn try_open_stream(&self) -> Option<QuicStream> {
        self.open_stream_within(IO_TIMEOUT / 40)
    }

    fn open_stream_within(&self, timeout: Duration) -> Option<QuicStream> {
        let opening = async { tokio::time::timeout(timeout, self.connection.open_bi()).await };
        let (send, recv) = self.runtime.block_on(opening).ok()?.unwrap();
        Some(QuicStream {
            send: Arc::new(Mutex::new(send)),
            recv: Arc::new(Mutex::new(recv)),
            runtime: self.runtime.clone(),
        })
    }

    /// Opens the connection's first stream (the control stream), sends CONNECT on it and expects it
    /// to be accepted.
    pub fn connect(&self, connect: &Connect<'_>) -> Client {
        let mut client = self.client_on_new_stream(connect.version);
        client.connect(connect);
        client
    }

    pub fn client_on_new_stream(&self, version: Version) -> Client {
        Client::from_stream(Box::new(self.open_stream()), version)
    }

    /// Moves the connection to a new port of `address`.
    pub fn migrate_to(&self, address: IpAddr) {
        let _runtime_guard = self.runtime.enter();
        let socket = UdpSocket::bind((address, 0)).unwrap();
        self.endpoint.rebind(socket).unwrap();
    }

    /// Starts further handshakes from this client's socket, in which it rejects the certificate.
    /// They go on until the result is dropped.
    pub fn start_failing_handshakes(&self, address: SocketAddr, count: usize) -> Vec<Connecting> {
        let _runtime_guard = self.runtime.enter();
        let start = |_| {
            let config = self.config.clone();
            let connecting = self.endpoint.connect_with(config, address, "wrong.invalid");
            connecting.unwrap()
        };
        (0..count).map(start).collect()
    }

    /// Waits until the connection is closed and returns the reason.
    pub fn wait_closed(&self) -> String {
        block_on_with_timeout(&self.runtime, async {
            self.connection.closed().await.to_string()
        })
    }

    /// Abandons the connection without sending a QUIC CONNECTION_CLOSE.
    pub fn abandon(mut self) {
        // Once the driver has stopped, nothing more is transmitted.
        drop(self.driver_stop.take());
    }
}

impl Drop for QuicClient {
    fn drop(&mut self) {
        if let Some(driver_stop) = self.driver_stop.take() {
            self.connection.close(VarInt::from_u32(0), b"");
            // Give the driver up to a second to send the CONNECTION_CLOSE before stopping it.
            let endpoint = self.endpoint.clone();
            let idle =
                async move { tokio::time::timeout(IO_TIMEOUT / 20, endpoint.wait_idle()).await };
            let _ = self.runtime.block_on(idle);
            drop(driver_stop);
        }
    }
}

impl QuicStream {
    pub fn finish(&self) {
        self.send.lock().unwrap().finish().unwrap();
    }

    /// Aborts the sending half with RESET_STREAM and an arbitrary error code.
    pub fn reset(&self) {
        self.send
            .lock()
            .unwrap()
            .reset(VarInt::from_u32(7))
            .unwrap();
    }

    /// Stops reading and sends STOP_SENDING.
    pub fn stop(&self) {
        self.recv.lock().unwrap().stop(VarInt::from_u32(7)).unwrap();
    }
}

impl Read for QuicStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut recv = self.recv.lock().unwrap();
        match block_on_with_timeout(&self.runtime, recv.read(buffer)) {
            Ok(len) => Ok(len.unwrap_or(0)),
            Err(error) => Err(io::Error::new(io::ErrorKind::ConnectionReset, error)),
        }
    }
}

impl Write for QuicStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut send = self.send.lock().unwrap();
        Ok(block_on_with_timeout(&self.runtime, send.write(bytes))?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn block_on_with_timeout<T>(runtime: &Handle, future: impl Future<Output = T>) -> T {
    let with_timeout = async { tokio::time::timeout(IO_TIMEOUT, future).await };
    runtime
        .block_on(with_timeout)
        .expect("QUIC operation timed out")
}
