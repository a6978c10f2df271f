//! The client-to-broker half of a bridge: merges the client's streams into the reactor's socket,
//! interleaved only at MQTT packet boundaries.
//!
//! When the first data stream opens, the bridge enters `Stage::Switching`; once the control stream
//! has finished its current packet, it enters `Stage::MultiStream`.

use std::sync::Arc;
use std::{fmt, io};

use bytes::{Bytes, BytesMut};
use quinn::RecvStream;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::boundary::BoundaryTracker;
use super::bridge::{Bridge, Stage};
use super::demux::StreamRef;
use super::pacer::Pacer;
use super::packet_head::{VERSION_PREFIX_BYTES, connect_version};

/// Maximum size of one read from a stream.
const READ_CHUNK_BYTES: usize = 64 * 1024;
/// A PINGRESP, which no client may send. Injecting it makes the reactor disconnect the client with
/// a protocol error.
const ILLEGAL_PACKET: [u8; 2] = [0xd0, 0];

/// The socket to the reactor. Streams share it behind a mutex, so that their packets are not mixed.
pub(super) struct Uplink {
    socket: OwnedWriteHalf,
    /// Nothing more may be written to the reactor.
    is_closed: bool,
    /// Its pauses hold the mutex, and so apply to all streams.
    pacer: Pacer,
}

/// Error returned once the uplink accepts no more bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UplinkClosed;

impl Uplink {
    pub(super) fn new(socket: OwnedWriteHalf) -> Self {
        Self {
            socket,
            is_closed: false,
            pacer: Pacer::default(),
        }
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> Result<(), UplinkClosed> {
        if self.is_closed {
            return Err(UplinkClosed);
        }
        // If the write fails or its task is aborted, no bytes may follow the truncated packet.
        self.is_closed = true;
        let result = self.socket.write_all(bytes).await;
        result.map_err(|_: io::Error| UplinkClosed)?;
        self.is_closed = false;
        if let Some(pause) = self.pacer.on_chunk(bytes.len()) {
            sleep(pause).await;
        }
        Ok(())
    }

    /// Makes the reactor disconnect the client for a violation that only the bridge can detect.
    pub(super) async fn inject_protocol_error(
        &mut self,
        reason: &impl fmt::Display,
    ) -> UplinkClosed {
        tracing::debug!(%reason, "closing QUIC connection after protocol violation");
        self.write_malformed(&ILLEGAL_PACKET).await
    }

    /// Writes bytes that the reactor will reject, then closes the uplink.
    pub(super) async fn write_malformed(&mut self, bytes: &[u8]) -> UplinkClosed {
        let _ = self.write(bytes).await;
        self.close()
    }

    /// Shuts down the write side, which the reactor sees as the client closing its side.
    pub(super) async fn shutdown(&mut self) {
        self.is_closed = true;
        // The reactor may have closed the socket already.
        let _ = self.socket.shutdown().await;
    }

    const fn close(&mut self) -> UplinkClosed {
        self.is_closed = true;
        UplinkClosed
    }
}

/// Relays the control stream: unchanged while it is the only stream, then packet by packet.
pub(super) async fn run_control(bridge: Arc<Bridge>, mut from_client: RecvStream) {
    let result = match relay_raw(&bridge, &mut from_client).await {
        Ok(Some(rest)) => {
            bridge.advance_to(Stage::MultiStream);
            // Keep the sender alive: the control stream is read until the connection ends.
            let (_stop_guard, never_stop) = oneshot::channel();
            relay_packets(
                &bridge,
                StreamRef::Control,
                &mut from_client,
                rest,
                never_stop,
            )
            .await
        }
        Ok(None) => Ok(()),
        Err(error) => Err(error),
    };
    // An error means that the uplink is already closed. If a protocol error was injected, the
    // reactor sends a DISCONNECT and closes the connection itself.
    if result.is_ok() {
        bridge.uplink.lock().await.shutdown().await;
    }
}

/// Relays bytes unchanged until the first packet boundary after a data stream opens. Returns the
/// bytes read beyond it, or `None` if the stream ends first.
async fn relay_raw(
    bridge: &Bridge,
    from_client: &mut RecvStream,
) -> Result<Option<Bytes>, UplinkClosed> {
    let mut boundary = BoundaryTracker::default();
    let mut connect_prefix = Vec::new();
    let mut stage = bridge.stage.subscribe();
    loop {
        if bridge.has_reached(Stage::Switching) && boundary.is_between_packets() {
            return Ok(Some(Bytes::new()));
        }
        let chunk = tokio::select! {
            chunk = from_client.read_chunk(READ_CHUNK_BYTES, true) => chunk,
            _ = stage.changed() => continue,
        };
        let Ok(Some(chunk)) = chunk else {
            return Ok(None);
        };
        let bytes = chunk.bytes;
        bridge.count_read(bytes.len());
        // Learn the MQTT version from the first bytes of the CONNECT.
        if bridge.version.get().is_none() && connect_prefix.len() < VERSION_PREFIX_BYTES {
            let missing = VERSION_PREFIX_BYTES - connect_prefix.len();
            connect_prefix.extend_from_slice(&bytes[..bytes.len().min(missing)]);
            if let Some(version) = connect_version(&connect_prefix) {
                let _ = bridge.version.set(version);
            }
        }
        let mut uplink = bridge.uplink.lock().await;
        if bridge.has_reached(Stage::Switching) {
            let consumed = boundary.advance_to_boundary(&bytes);
            uplink.write(&bytes[..consumed]).await?;
            if boundary.is_between_packets() {
                return Ok(Some(bytes.slice(consumed..)));
            }
        } else {
            boundary.advance(&bytes);
            uplink.write(&bytes).await?;
        }
    }
}

/// Relays a stream packet by packet, until it ends or the sender of `stop` is dropped. `input`
/// holds bytes that were already read from the stream.
pub(super) async fn relay_packets(
    bridge: &Bridge,
    source: StreamRef,
    from_client: &mut RecvStream,
    mut input: Bytes,
    mut stop: oneshot::Receiver<()>,
) -> Result<(), UplinkClosed> {
    let mut partial = BytesMut::new();
    let mut charge = bridge.account.new_charge();
    loop {
        if partial.is_empty() {
            let consumed = bridge.forward_packets(source, &input).await?;
            partial.extend_from_slice(&input[consumed..]);
        } else {
            partial.extend_from_slice(&input);
            let consumed = bridge.forward_packets(source, &partial).await?;
            // Copy the remainder, so that a large buffer is not kept for the start of the next
            // packet.
            if consumed > 0 {
                partial = BytesMut::from(&partial[consumed..]);
            }
        }
        charge.set(partial.len());
        let chunk = tokio::select! {
            _ = &mut stop => return Ok(()),
            chunk = from_client.read_chunk(READ_CHUNK_BYTES, true) => chunk,
        };
        let Ok(Some(chunk)) = chunk else {
            return Ok(());
        };
        input = chunk.bytes;
        bridge.count_read(input.len());
    }
}
