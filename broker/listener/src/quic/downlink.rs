//! The broker-to-client half of a bridge: reads MQTT bytes from the reactor's socket and writes
//! them to the control stream or, once the client has opened data streams, to the stream that the
//! `Demux` chooses.

use std::io;
use std::pin::pin;

use bytes::{Bytes, BytesMut};
use quinn::{SendStream, StoppedError, WriteError};
use tokio::net::unix::OwnedReadHalf;
use tokio::sync::mpsc;

use super::boundary::BoundaryTracker;
use super::bridge::{Bridge, Stage};
use super::packet_head::is_successful_connack;
use super::split::split_packets;
use super::stream_queues::LazyStreamQueues;

/// Maximum size of one read from the reactor's socket.
const READ_CHUNK_BYTES: usize = 16 * 1024;

struct Downlink<'a> {
    /// The state shared with the uplink and the data streams' tasks. It includes the connection's
    /// `Stage`, which only moves forward: `Connecting`, `SingleStream`, `Switching`, `MultiStream`,
    /// `Closed`.
    bridge: &'a Bridge,
    control: SendStream,
    mode: Mode,
}

/// How the downlink currently relays bytes. It moves through the modes in order.
enum Mode {
    /// Bytes go to the control stream, and are scanned for a successful CONNACK, after which the
    /// bridge accepts data streams. Holds a partial packet.
    AwaitingConnAck(BytesMut),
    /// Bytes are relayed unchanged to the control stream. Tracks where packets end, so that the
    /// mode can change between two of them.
    SingleStream(BoundaryTracker),
    /// Each packet is routed to its stream. Holds a partial packet.
    MultiStream(BytesMut),
}

/// Runs the downlink until the reactor has closed its socket and all streams have delivered their
/// output. Each data stream holds a sender of `streams_done` until it finishes.
pub(super) async fn run(
    bridge: &Bridge,
    mut from_reactor: OwnedReadHalf,
    control: SendStream,
    mut streams_done: mpsc::Receiver<!>,
) {
    let mut downlink = Downlink {
        bridge,
        control,
        mode: Mode::AwaitingConnAck(BytesMut::new()),
    };
    if let Err(error) = downlink.relay_all(&mut from_reactor).await {
        tracing::debug!(%error, "QUIC control stream is no longer writable");
        // The client's earlier packets may still be on their way to the reactor. The reactor stops
        // reading them if its own output backs up, so keep reading that output and discard it.
        let shut_down_uplink = async {
            // The client has stopped reading the control stream (STOP_SENDING), which ends the MQTT
            // connection. Signal end of input to the reactor.
            if let WriteError::Stopped(_) = error {
                bridge.uplink.lock().await.shutdown().await;
            }
        };
        let discard = async { while read_chunk(&mut from_reactor).await.is_some() {} };
        tokio::join!(shut_down_uplink, discard);
    }
    bridge.advance_to(Stage::Closed);
    // Drop the data streams' queues, so that each stream ends once it has written its output.
    *bridge.streams.lock() = LazyStreamQueues::Closed;
    // End the control stream, and wait until the client has received all of it or stopped it.
    if downlink.control.finish().is_ok() {
        let _ = downlink.control.stopped().await;
    }
    // Nothing is ever sent: this returns when the last data stream drops its sender.
    let _ = streams_done.recv().await;
}

/// Returns `None` at end of file or on error.
async fn read_chunk(from_reactor: &mut OwnedReadHalf) -> Option<Bytes> {
    loop {
        from_reactor.readable().await.ok()?;
        match try_read(from_reactor) {
            Ok(bytes) if bytes.is_empty() => return None,
            Ok(bytes) => return Some(bytes),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => return None,
        }
    }
}

/// Reads through a stack buffer, so that an idle connection holds no read buffer.
fn try_read(from_reactor: &OwnedReadHalf) -> io::Result<Bytes> {
    let mut buffer = [0; READ_CHUNK_BYTES];
    let length = from_reactor.try_read(&mut buffer)?;
    Ok(Bytes::copy_from_slice(&buffer[..length]))
}

impl Downlink<'_> {
    /// Relays until the reactor closes its socket. Fails if the control stream can no longer be
    /// written.
    async fn relay_all(&mut self, from_reactor: &mut OwnedReadHalf) -> Result<(), WriteError> {
        // Watch for the client stopping the stream, which a write would reveal only if the reactor
        // had something to send.
        let mut stopped = pin!(self.control.stopped());
        loop {
            let bytes = tokio::select! {
                bytes = read_chunk(from_reactor) => bytes,
                stopped = &mut stopped => {
                    return Err(match stopped {
                        Ok(Some(code)) => WriteError::Stopped(code),
                        Ok(None) => WriteError::ClosedStream,
                        Err(StoppedError::ConnectionLost(error)) => {
                            WriteError::ConnectionLost(error)
                        }
                        Err(StoppedError::ZeroRttRejected) => WriteError::ZeroRttRejected,
                    });
                }
            };
            match bytes {
                Some(bytes) => self.relay(bytes).await?,
                None => return Ok(()),
            }
        }
    }

    async fn relay(&mut self, bytes: Bytes) -> Result<(), WriteError> {
        match &mut self.mode {
            Mode::AwaitingConnAck(buffer) => {
                buffer.extend_from_slice(&bytes);
                let mut is_accepted = false;
                let (consumed, _) = split_packets(buffer, usize::MAX, |frame, _| {
                    is_accepted |= is_successful_connack(frame);
                    Ok::<_, !>(())
                });
                let packets = buffer.split_to(consumed).freeze();
                // After a successful CONNACK, any partial packet is relayed in the next mode.
                let rest = is_accepted.then(|| std::mem::take(buffer).freeze());
                self.write_control(packets).await?;
                if let Some(rest) = rest {
                    self.bridge.advance_to(Stage::SingleStream);
                    self.mode = Mode::SingleStream(BoundaryTracker::default());
                    self.relay_single_stream(rest).await?;
                }
                Ok(())
            }
            Mode::SingleStream(_) => self.relay_single_stream(bytes).await,
            Mode::MultiStream(_) => self.relay_multi_stream(bytes).await,
        }
    }

    async fn write_control(&mut self, bytes: Bytes) -> Result<(), WriteError> {
        if bytes.is_empty() {
            Ok(())
        } else {
            self.control.write_chunk(bytes).await
        }
    }

    async fn relay_single_stream(&mut self, bytes: Bytes) -> Result<(), WriteError> {
        let Mode::SingleStream(boundary) = &mut self.mode else {
            return Ok(());
        };
        // The bridge reaches `Switching` when the client opens its first data stream.
        if !self.bridge.has_reached(Stage::Switching) {
            boundary.advance(&bytes);
            return self.write_control(bytes).await;
        }
        // Finish the current packet on the control stream before changing the mode.
        let rest = if boundary.is_between_packets() {
            bytes
        } else {
            let packet_tail_len = boundary.advance_to_boundary(&bytes);
            let at_boundary = boundary.is_between_packets();
            self.write_control(bytes.slice(..packet_tail_len)).await?;
            if !at_boundary {
                return Ok(());
            }
            bytes.slice(packet_tail_len..)
        };
        self.mode = Mode::MultiStream(BytesMut::new());
        self.relay_multi_stream(rest).await
    }

    async fn relay_multi_stream(&mut self, bytes: Bytes) -> Result<(), WriteError> {
        let Mode::MultiStream(buffer) = &mut self.mode else {
            return Ok(());
        };
        buffer.extend_from_slice(&bytes);
        // Each batch is a run of packets for one stream. `get` returns `None` once the bridge has
        // closed and dropped the data streams' output queues.
        let (batches, consumed) = match self.bridge.streams.lock().get() {
            Some(queues) => queues.route_packets(buffer),
            None => return Ok(()),
        };
        let packets = buffer.split_to(consumed).freeze();
        // Release the allocation, so that an idle connection holds no buffer.
        if buffer.is_empty() {
            *buffer = BytesMut::new();
        }
        for batch in batches {
            let bytes = packets.slice(batch.range);
            // A batch without a sender belongs to the control stream, which also takes the batches
            // of data streams that have closed.
            let for_control_stream = match batch.sender {
                // `send` returns the bytes if the stream has closed. `has_responses` says whether
                // the batch contains anything other than PUBLISH. The client is disconnected if it
                // stops the stream before such a response is written.
                Some(sender) => sender.send(bytes, batch.has_responses).await.err(),
                None => Some(bytes),
            };
            if let Some(bytes) = for_control_stream {
                self.write_control(bytes).await?;
            }
        }
        Ok(())
    }
}
