//! Ordered one-way streams of frames, for traffic that is too frequent for request/response calls.
//!
//! ```text
//! send ─ batch buffer ══ QUIC stream ══ chunks ─ receive
//! ```
//!
//! There are no responses, so the sender keeps no state per frame. A receiver that stops reading
//! applies backpressure through QUIC flow control.

use bytes::Bytes;
use quinn::{Connection, RecvStream, SendStream};
use quorate_model::ids::NodeId;

use crate::rpc::close::ConnectionContext;
use crate::rpc::frame::{
    FrameError, FrameKind, FrameReader, FrameRef, encode_frames, encode_preface,
};
use crate::rpc::link::LinkError;
use crate::rpc::service::Service;

/// Maximum number of chunks per read. A chunk holds about one packet's data.
const MAX_CHUNKS_PER_READ: usize = 64;

/// The sending end of a one-way stream.
#[derive(Debug)]
pub struct OneWaySender {
    to: NodeId,
    quic: Connection,
    /// `None` after a failed or cancelled write, which may have left a partial frame on the stream.
    stream: Option<SendStream>,
    max_frame_bytes: usize,
    next_sequence: u64,
}

/// Measures the traffic of a stream's connection. Congestion control stops that if the peer fails.
#[derive(Debug)]
pub struct SendMeter {
    quic: Connection,
    total_bytes: u64,
}

impl SendMeter {
    /// The bytes that have been sent since the previous call.
    pub fn take_bytes(&mut self) -> u64 {
        let previous = self.total_bytes;
        self.total_bytes = self.quic.stats().udp_tx.bytes;
        self.total_bytes - previous
    }
}

/// The receiving end of a one-way stream.
pub struct OneWayReceiver {
    /// Used to close the whole connection if the sender violates the protocol.
    context: ConnectionContext,
    stream: RecvStream,
    reader: FrameReader,
    next_sequence: u64,
}

/// Why a stream ended before the sender finished it. The frames received earlier are intact.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OneWayError {
    #[error("the stream was interrupted: {0}")]
    Interrupted(String),
    #[error("the sender violated the protocol: {0}")]
    ProtocolViolation(String),
}

impl OneWaySender {
    pub(crate) async fn open(
        to: NodeId,
        quic: Connection,
        service: Service,
        max_frame_bytes: usize,
    ) -> Result<Self, LinkError> {
        let mut sender = Self {
            to,
            quic,
            stream: None,
            max_frame_bytes,
            next_sequence: 0,
        };
        let open_result = sender.quic.open_uni().await;
        let mut stream = open_result.map_err(|error| sender.link_error(&error))?;
        let write_result = stream.write_all(&encode_preface(service)).await;
        write_result.map_err(|error| sender.link_error(&error))?;
        sender.stream = Some(stream);
        Ok(sender)
    }

    /// Writes `bodies` as one batch of frames. Returns once QUIC has buffered them.
    ///
    /// If the write fails or the future is dropped, the stream becomes unusable and it is unknown
    /// how many frames arrived.
    pub async fn send(&mut self, bodies: &[Bytes]) -> Result<(), LinkError> {
        let to = self.to;
        let limit = self.max_frame_bytes;
        if let Some(body) = bodies.iter().find(|body| body.len() > limit) {
            let bytes = body.len();
            return Err(LinkError::TooLarge { to, bytes, limit });
        }
        // The stream is put back only after a complete write, so no frame can follow a partial one.
        let mut stream = self.take_stream()?;
        let first_sequence = self.next_sequence;
        self.next_sequence += bodies.len() as u64;
        let frames = (first_sequence..).zip(bodies).map(|(id, body)| FrameRef {
            kind: FrameKind::OneWay,
            id,
            body,
        });
        let mut chunks = Vec::new();
        encode_frames(frames, &mut chunks);
        let write_result = stream.write_all_chunks(&mut chunks).await;
        write_result.map_err(|error| self.link_error(&error))?;
        self.stream = Some(stream);
        Ok(())
    }

    /// Completes when the receiver stops reading or the connection is lost. Lets an idle sender
    /// detect that the stream has ended.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + 'static {
        let stopped = self.stream.as_ref().map(SendStream::stopped);
        async move {
            if let Some(stopped) = stopped {
                let _ = stopped.await;
            }
        }
    }

    pub fn meter(&self) -> SendMeter {
        SendMeter {
            quic: self.quic.clone(),
            total_bytes: self.quic.stats().udp_tx.bytes,
        }
    }

    /// Finishes the stream and waits until the peer's QUIC stack has acknowledged all data.
    pub async fn finish(mut self) -> Result<(), LinkError> {
        let mut stream = self.take_stream()?;
        stream.finish().map_err(|error| self.link_error(&error))?;
        match stream.stopped().await {
            Ok(None) => Ok(()),
            Ok(Some(_)) => Err(self.link_error(&"the receiver stopped the stream")),
            Err(error) => Err(self.link_error(&error)),
        }
    }

    fn take_stream(&mut self) -> Result<SendStream, LinkError> {
        let stream = self.stream.take();
        stream.ok_or_else(|| self.link_error(&"the stream is closed"))
    }

    /// Converts a stream error, preferring the connection's close reason, which is more
    /// informative.
    fn link_error(&self, error: &impl ToString) -> LinkError {
        let reason = self.quic.close_reason();
        LinkError::Unreachable {
            to: self.to,
            detail: reason.map_or_else(|| error.to_string(), |reason| reason.to_string()),
        }
    }
}

impl OneWayReceiver {
    pub(crate) fn new(
        context: ConnectionContext,
        stream: RecvStream,
        max_frame_bytes: usize,
    ) -> Self {
        Self {
            reader: FrameReader::new(FrameKind::OneWay, max_frame_bytes),
            context,
            stream,
            next_sequence: 0,
        }
    }

    /// Waits for at least one frame, appends all complete frames to `bodies` in order and returns
    /// their number. Returns 0 once the sender has finished the stream. Cancel-safe.
    pub async fn receive(&mut self, bodies: &mut Vec<Bytes>) -> Result<usize, OneWayError> {
        let initial_len = bodies.len();
        loop {
            while let Some(body) = self.next_buffered_body()? {
                bodies.push(body);
            }
            if bodies.len() > initial_len || !self.read_more().await? {
                return Ok(bodies.len() - initial_len);
            }
        }
    }

    /// Waits for a single frame. Returns `None` once the sender has finished the stream.
    pub(crate) async fn receive_one(&mut self) -> Result<Option<Bytes>, OneWayError> {
        loop {
            let body = self.next_buffered_body()?;
            if body.is_some() || !self.read_more().await? {
                return Ok(body);
            }
        }
    }

    /// Reads more chunks from the stream. Returns `false` if it has ended cleanly.
    async fn read_more(&mut self) -> Result<bool, OneWayError> {
        let mut chunks = [const { Bytes::new() }; MAX_CHUNKS_PER_READ];
        let result = self.stream.read_chunks(&mut chunks).await;
        let chunk_count = result.map_err(|error| OneWayError::Interrupted(error.to_string()))?;
        let Some(chunk_count) = chunk_count else {
            return if self.reader.is_empty() {
                Ok(false)
            } else {
                Err(OneWayError::Interrupted(String::from(
                    "it ended in the middle of a frame",
                )))
            };
        };
        for chunk in chunks.into_iter().take(chunk_count) {
            self.reader.push(chunk);
        }
        Ok(true)
    }

    fn next_buffered_body(&mut self) -> Result<Option<Bytes>, OneWayError> {
        let frame = match self.reader.next_frame() {
            Ok(Some(frame)) => frame,
            Ok(None) => return Ok(None),
            Err(error) => return Err(self.close_on_violation(&error)),
        };
        if frame.id != self.next_sequence {
            let expected = self.next_sequence;
            let found = frame.id;
            return Err(self.close_on_violation(&FrameError::OutOfOrder { expected, found }));
        }
        self.next_sequence += 1;
        Ok(Some(frame.body))
    }

    fn close_on_violation(&self, error: &FrameError) -> OneWayError {
        self.context.close_on_violation(error);
        OneWayError::ProtocolViolation(error.to_string())
    }
}
