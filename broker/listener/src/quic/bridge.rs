//! Starts the tasks that relay between one client's QUIC streams and the reactor's Unix socket, and
//! holds the state that they share.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quinn::{Connection, RecvStream, SendStream, VarInt};
use quorate_mqtt::codec::frame::MAX_FIXED_HEADER_BYTES;
use quorate_mqtt::version::Version;
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::config::CONNECTION_WINDOW_BYTES;
use super::demux::{Demux, StreamKey, StreamRef};
use super::partial_packets::Account;
use super::split::{SplitError, split_packets};
use super::stream_queues::{LazyStreamQueues, StreamReceiver};
use super::uplink::{Uplink, UplinkClosed};
use super::{data_stream, downlink, keep_alive, uplink};

/// Time allowed for delivering the remaining output after the reactor *releases* the connection,
/// that is, drops its end of the bridge.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Time allowed after that for the client to close the connection itself.
const CLIENT_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Bridge {
    pub(super) limits: BridgeLimits,
    /// The writing half of the socket to the reactor.
    pub(super) uplink: tokio::sync::Mutex<Uplink>,
    /// The outgoing queue of each data stream, and the `Demux` that tracks on which stream each
    /// response or message belongs. Allocated when the first data stream opens.
    pub(super) streams: Mutex<LazyStreamQueues>,
    /// The MQTT version, once it has been read from the CONNECT.
    pub(super) version: OnceLock<Version>,
    pub(super) stage: watch::Sender<Stage>,
    /// The first rule for streams that the client has broken. The reactor does not know it, so it
    /// is reported in the QUIC CONNECTION_CLOSE.
    violation: OnceLock<String>,
    /// Counts the incomplete packets of all streams.
    pub(super) account: Arc<Account>,
    /// The total of all streams, against which `flood` judges the datagrams.
    bytes_read: Arc<AtomicU64>,
}

#[derive(Clone, Copy)]
pub(super) struct BridgeLimits {
    pub(super) max_packet_bytes: usize,
    /// Seeds the hash tables of the `Demux`.
    pub(super) hash_seed: u64,
}

/// The lifecycle stage of a bridge. It only moves forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// No successful CONNACK has been sent yet.
    Connecting,
    /// The client is connected and has only the control stream.
    SingleStream,
    /// The first data stream has been opened. Until then the control stream was relayed as plain
    /// bytes, so it may be in the middle of a packet. Each direction switches to relaying whole
    /// packets once its current packet ends.
    Switching,
    /// The uplink relays the control stream packet by packet, so packets from data streams can be
    /// interleaved.
    MultiStream,
    /// The reactor has sent its last bytes.
    Closed,
}

/// Relays in both directions until the reactor releases the connection, then closes it. `to_client`
/// and `from_client` are the halves of the control stream, and `socket` leads to the reactor.
pub(super) async fn run(
    connection: Connection,
    (to_client, from_client): (SendStream, RecvStream),
    socket: UnixStream,
    reactor_released: oneshot::Receiver<()>,
    limits: BridgeLimits,
    account: Arc<Account>,
    bytes_read: Arc<AtomicU64>,
) {
    let (from_reactor, to_reactor) = socket.into_split();
    let (stage, _) = watch::channel(Stage::Connecting);
    // Nothing is sent on this channel. Each data stream holds a clone of `stream_guard`, so
    // `streams_done` closes once they have all finished.
    let (stream_guard, streams_done) = mpsc::channel(1);
    let bridge = Arc::new(Bridge {
        limits,
        uplink: tokio::sync::Mutex::new(Uplink::new(to_reactor)),
        streams: Mutex::new(LazyStreamQueues::Unused(stream_guard)),
        version: OnceLock::new(),
        stage,
        violation: OnceLock::new(),
        account,
        bytes_read,
    });
    let mut tasks = JoinSet::new();
    tasks.spawn(uplink::run_control(Arc::clone(&bridge), from_client));
    tasks.spawn(accept_streams(Arc::clone(&bridge), connection.clone()));
    tasks.spawn(keep_alive::run(connection.clone(), CONNECTION_WINDOW_BYTES));
    let mut downlink = pin!(downlink::run(
        &bridge,
        from_reactor,
        to_client,
        streams_done
    ));
    let mut flush_deadline = pin!(async {
        // Nothing is ever sent: this resolves when the reactor drops the sender.
        let _ = reactor_released.await;
        sleep(FLUSH_TIMEOUT).await;
    });
    let mut has_handled_eviction = false;
    loop {
        tokio::select! {
            () = &mut downlink => break,
            () = &mut flush_deadline => break,
            Some(result) = tasks.join_next() => propagate_panic(result),
            () = bridge.account.wait_for_eviction(), if !has_handled_eviction => {
                has_handled_eviction = true;
                connection.close(VarInt::from_u32(0), b"mqtt.max_partial_packet_bytes exceeded");
                // Under backpressure, the tasks would keep their buffers.
                tasks.shutdown().await;
                // Waiting for the lock here would deadlock if `downlink` is ahead in its queue,
                // because only this loop polls `downlink`.
                tasks.spawn(shut_down_uplink(Arc::clone(&bridge)));
            }
        }
    }
    let _ = timeout(CLIENT_CLOSE_TIMEOUT, connection.closed()).await;
    let reason = bridge.violation.get().map_or("", String::as_str);
    connection.close(VarInt::from_u32(0), reason.as_bytes());
    tasks.shutdown().await;
}

async fn shut_down_uplink(bridge: Arc<Bridge>) {
    bridge.uplink.lock().await.shutdown().await;
}

/// Once the client is connected, accepts its data streams and runs a task for each.
async fn accept_streams(bridge: Arc<Bridge>, connection: Connection) {
    bridge.wait_for_stage(Stage::SingleStream).await;
    let mut tasks = JoinSet::new();
    while let Ok((send, recv)) = connection.accept_bi().await {
        let key = StreamKey(recv.id().index());
        let Some(receiver) = bridge.open_stream(key) else {
            break;
        };
        tasks.spawn(data_stream::run(
            Arc::clone(&bridge),
            key,
            send,
            recv,
            receiver,
        ));
        while let Some(result) = tasks.try_join_next() {
            propagate_panic(result);
        }
    }
    while let Some(result) = tasks.join_next().await {
        propagate_panic(result);
    }
}

/// Resumes a task's panic in the caller. Cancellation is not an error.
pub(super) fn propagate_panic<T>(result: Result<T, tokio::task::JoinError>) {
    if let Err(error) = result
        && let Ok(panic) = error.try_into_panic()
    {
        std::panic::resume_unwind(panic);
    }
}

impl Bridge {
    pub(super) async fn wait_for_stage(&self, stage: Stage) {
        let mut current = self.stage.subscribe();
        // Cannot fail, because `self` owns the sender.
        let _ = current.wait_for(|current| *current >= stage).await;
    }

    /// Moves to `target`, unless the bridge is already at that stage or a later one.
    pub(super) fn advance_to(&self, target: Stage) {
        self.stage.send_if_modified(|stage| {
            let is_behind = *stage < target;
            if is_behind {
                *stage = target;
            }
            is_behind
        });
    }

    pub(super) fn count_read(&self, bytes: usize) {
        self.bytes_read.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn has_reached(&self, stage: Stage) -> bool {
        *self.stage.borrow() >= stage
    }

    /// Registers a data stream and returns its outgoing queue, or `None` if the bridge has closed.
    fn open_stream(&self, key: StreamKey) -> Option<StreamReceiver> {
        let receiver = self
            .streams
            .lock()
            .get_or_init(|| self.new_demux())?
            .open(key);
        self.advance_to(Stage::Switching);
        Some(receiver)
    }

    fn new_demux(&self) -> Demux {
        // Data streams are accepted only after a successful CONNECT, so the version is known.
        let version = self.version.get().copied().unwrap_or(Version::V5);
        Demux::new(version, self.limits.hash_seed)
    }

    /// Forwards the complete packets at the start of `bytes` to the reactor, and returns their
    /// total length. `source` is the stream on which they arrived, which the `Demux` records so
    /// that responses go back on the same stream.
    pub(super) async fn forward_packets(
        &self,
        source: StreamRef,
        bytes: &[u8],
    ) -> Result<usize, UplinkClosed> {
        // The lock is fair, so streams take turns at packet boundaries.
        let mut uplink = self.uplink.lock().await;
        let (consumed, error) = {
            let mut guard = self.streams.lock();
            // `get` returns `None` only if the bridge has closed: packets are forwarded one by one
            // only after the first data stream has allocated the queues.
            let queues = guard.get().ok_or(UplinkClosed)?;
            let result = split_packets(bytes, self.limits.max_packet_bytes, |frame, _| {
                queues.demux.on_client_packet(source, frame)
            });
            // Close the streams on which the client has finished sending and awaits no response.
            queues.close_finished();
            result
        };
        uplink.write(&bytes[..consumed]).await?;
        match error {
            None => Ok(consumed),
            // The packet broke a rule for streams, such as which packet types a data stream may
            // carry. The reactor knows nothing of streams and cannot detect that, so send it an
            // illegal packet instead, which makes it disconnect the client.
            Some(SplitError::Refused(violation)) => {
                let _ = self.violation.set(violation.to_string());
                Err(uplink.inject_protocol_error(&violation).await)
            }
            Some(SplitError::Malformed(error)) => {
                tracing::debug!(%error, "malformed packet on QUIC stream; closing connection");
                // Pass the bad header on, so that the reactor rejects it and disconnects the
                // client.
                let header = &bytes[consumed..];
                let header = &header[..header.len().min(MAX_FIXED_HEADER_BYTES)];
                Err(uplink.write_malformed(header).await)
            }
        }
    }

    /// Handles the client finishing its sending side of a data stream.
    pub(super) fn on_stream_finished(&self, key: StreamKey) {
        if let Some(queues) = self.streams.lock().get() {
            queues.half_close(key);
        }
    }

    /// Handles the client no longer reading a data stream. If that loses responses or
    /// unacknowledged messages, the connection is closed so that the client reconnects and recovers
    /// them. `has_lost_responses` says that the caller already knows of such a loss.
    pub(super) async fn on_stream_stopped(&self, key: StreamKey, has_lost_responses: bool) {
        let has_lost_packets = match self.streams.lock().get() {
            Some(queues) => queues.close(key) || has_lost_responses,
            None => false,
        };
        if has_lost_packets {
            let reason = "client stopped a data stream with packets outstanding";
            let _ = self.violation.set(reason.to_owned());
            self.uplink
                .lock()
                .await
                .inject_protocol_error(&reason)
                .await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use quinn::{ClientConfig, Endpoint, ServerConfig};
    use rustls::RootCertStore;
    use rustls_pki_types::PrivatePkcs8KeyDer;
    use tokio::io::AsyncReadExt;

    use super::*;
    use crate::quic::partial_packets::PartialPackets;

    const HANG_TIMEOUT: Duration = Duration::from_secs(60);

    /// The client's and the server's end.
    async fn connect() -> (Connection, Connection) {
        let generated = rcgen::generate_simple_self_signed(["server.test".to_owned()]).unwrap();
        let certificate = generated.cert.der().clone();
        let key = PrivatePkcs8KeyDer::from(generated.signing_key.serialize_der());
        let mut roots = RootCertStore::empty();
        roots.add(certificate.clone()).unwrap();
        let any_port = "127.0.0.1:0".parse().unwrap();
        let config = ServerConfig::with_single_cert(vec![certificate], key.into()).unwrap();
        let server = Endpoint::server(config, any_port).unwrap();
        let config = ClientConfig::with_root_certificates(Arc::new(roots)).unwrap();
        let client = Endpoint::client(any_port).unwrap();
        let connecting = client.connect_with(config, server.local_addr().unwrap(), "server.test");
        let connecting = connecting.unwrap();
        let accepted = server.accept().await.unwrap().await.unwrap();
        (connecting.await.unwrap(), accepted)
    }

    /// The bridge's end, to which nothing more can be written, and the reactor's.
    fn full_socket() -> (UnixStream, UnixStream) {
        let (mut bridge, reactor) = std::os::unix::net::UnixStream::pair().unwrap();
        bridge.set_nonblocking(true).unwrap();
        reactor.set_nonblocking(true).unwrap();
        while bridge.write_all(&[0]).is_ok() {}
        let bridge = UnixStream::from_std(bridge).unwrap();
        (bridge, UnixStream::from_std(reactor).unwrap())
    }

    #[tokio::test]
    async fn eviction_reaches_the_reactor_while_the_downlink_waits_for_the_uplink() {
        let (client, server) = connect().await;
        let (mut send, mut receive) = client.open_bi().await.unwrap();
        send.write_all(&[0x10]).await.unwrap();
        let control = server.accept_bi().await.unwrap();
        let stopped = control.0.stopped();
        let (socket, mut reactor) = full_socket();
        let (_release, released) = oneshot::channel();
        let limits = BridgeLimits {
            max_packet_bytes: 1024,
            hash_seed: 0,
        };
        let account = Arc::new(Account::new(&Arc::new(PartialPackets::new(0))));
        let bytes_read = Arc::new(AtomicU64::new(0));
        let relay = Box::pin(run(
            server,
            control,
            socket,
            released,
            limits,
            Arc::clone(&account),
            Arc::clone(&bytes_read),
        ));
        let steps = async {
            // Once it has read the byte, the uplink's task holds the lock and cannot write.
            while bytes_read.load(Ordering::Relaxed) == 0 {
                tokio::task::yield_now().await;
            }
            receive.stop(VarInt::from_u32(0)).unwrap();
            stopped.await.unwrap();
            // `relay` is polled first, so the downlink is now queued for the lock.
            account.new_charge().set(1 << 20);
            tokio::task::yield_now().await;
            reactor.read_to_end(&mut Vec::new()).await.unwrap();
        };
        tokio::select! {
            biased;
            () = relay => panic!("the reactor has not released the connection"),
            result = timeout(HANG_TIMEOUT, steps) => result.expect("the uplink was not shut down"),
        }
    }
}
