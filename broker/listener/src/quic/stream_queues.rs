//! Bounded queues of outgoing packets for the data streams of one connection. A full queue blocks
//! the sender, which applies backpressure to the reactor.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::demux::{Demux, StreamKey, StreamRef};
use super::split::split_packets;

/// The limit on queued bytes per stream. A stream that the client does not read blocks the other
/// streams only once it has this much queued.
const MAX_STREAM_BYTES: usize = 64 * 1024;
/// The limit on queued bytes across all streams of the connection.
const MAX_TOTAL_BYTES: usize = 256 * 1024;
/// The limit on queued chunks per stream, however small they are.
const MAX_STREAM_CHUNKS: usize = 256;
/// The MQTT packet type of PUBLISH, found in the high four bits of a packet's first byte.
const PUBLISH_TYPE: u8 = 3;

/// The queues, allocated on first use because most clients open no data stream.
pub(super) enum LazyStreamQueues {
    /// No data stream has been opened. Holds what will become `StreamQueues::stream_guard`.
    Unused(mpsc::Sender<!>),
    Active(Box<StreamQueues>),
    /// The connection is closing. Its queues have been dropped, so each stream ends once it has
    /// written what was queued.
    Closed,
}

pub(super) struct StreamQueues {
    /// Decides which stream each packet belongs to, and tracks what is unanswered on each stream.
    pub(super) demux: Demux,
    senders: HashMap<StreamKey, StreamSender>,
    total_budget: Arc<Semaphore>,
    /// Never used to send; a clone is held by each `StreamReceiver`. The channel closes when this
    /// sender and all its clones are dropped, which signals that every stream has finished.
    stream_guard: mpsc::Sender<!>,
}

/// The sending end of one stream's queue, bounded in bytes.
#[derive(Clone)]
pub(super) struct StreamSender {
    queue: mpsc::Sender<QueuedChunk>,
    stream_budget: Arc<Semaphore>,
    total_budget: Arc<Semaphore>,
}

/// One or more complete packets queued for a stream.
pub(super) struct QueuedChunk {
    pub(super) bytes: Bytes,
    /// Whether any of the packets is a response, meaning anything other than a PUBLISH. If the
    /// client stops reading the stream, this shows whether a response was lost.
    pub(super) has_responses: bool,
    /// The chunk's share of the stream's and the connection's byte budgets, released on drop.
    _permits: [OwnedSemaphorePermit; 2],
}

pub(super) struct StreamReceiver {
    pub(super) queue: mpsc::Receiver<QueuedChunk>,
    _stream_guard: mpsc::Sender<!>,
}

/// Consecutive packets for the same stream, as a range of the input.
pub(super) struct Batch {
    /// The queue of `target`, or `None` if the packets go to the control stream.
    pub(super) sender: Option<StreamSender>,
    pub(super) range: Range<usize>,
    pub(super) has_responses: bool,
    /// The stream that `Demux` chose for the packets.
    target: StreamRef,
}

impl LazyStreamQueues {
    /// Returns the queues, creating them if necessary, or `None` once closed.
    pub(super) fn get_or_init(
        &mut self,
        new_demux: impl FnOnce() -> Demux,
    ) -> Option<&mut StreamQueues> {
        if let Self::Unused(stream_guard) = self {
            *self = Self::Active(Box::new(StreamQueues::new(
                new_demux(),
                stream_guard.clone(),
            )));
        }
        self.get()
    }

    pub(super) fn get(&mut self) -> Option<&mut StreamQueues> {
        match self {
            Self::Active(queues) => Some(queues),
            Self::Unused(_) | Self::Closed => None,
        }
    }
}

impl StreamQueues {
    fn new(demux: Demux, stream_guard: mpsc::Sender<!>) -> Self {
        Self {
            demux,
            senders: HashMap::new(),
            total_budget: Arc::new(Semaphore::new(MAX_TOTAL_BYTES)),
            stream_guard,
        }
    }

    pub(super) fn open(&mut self, key: StreamKey) -> StreamReceiver {
        let (queue, receiver) = mpsc::channel(MAX_STREAM_CHUNKS);
        let sender = StreamSender {
            queue,
            stream_budget: Arc::new(Semaphore::new(MAX_STREAM_BYTES)),
            total_budget: Arc::clone(&self.total_budget),
        };
        self.demux.open(key);
        self.senders.insert(key, sender);
        StreamReceiver {
            queue: receiver,
            _stream_guard: self.stream_guard.clone(),
        }
    }

    /// Records that the client has finished sending on the stream.
    pub(super) fn half_close(&mut self, key: StreamKey) {
        self.demux.half_close(key);
        self.close_finished();
    }

    /// Removes a stream that the client no longer reads. Returns whether it had unanswered requests
    /// or unacknowledged messages.
    pub(super) fn close(&mut self, key: StreamKey) -> bool {
        self.senders.remove(&key);
        self.demux.close(key)
    }

    /// Closes the half-closed streams that have no responses outstanding.
    pub(super) fn close_finished(&mut self) {
        let demux = &mut self.demux;
        self.senders.retain(|key, _| {
            let is_done = demux.is_done(*key);
            if is_done {
                demux.close(*key);
            }
            !is_done
        });
    }

    /// Splits the complete packets at the start of `bytes` into batches, each for one stream.
    /// Returns the batches and the number of bytes that they cover.
    pub(super) fn route_packets(&mut self, bytes: &[u8]) -> (Vec<Batch>, usize) {
        let mut batches: Vec<Batch> = Vec::new();
        let (consumed, error) = split_packets(bytes, usize::MAX, |frame, packet| {
            let target = self.demux.route(frame);
            let is_response = frame.first_byte >> 4 != PUBLISH_TYPE;
            match batches.last_mut() {
                Some(last) if last.target == target => {
                    last.range.end += packet.len();
                    last.has_responses |= is_response;
                }
                last => {
                    let start = last.map_or(0, |last| last.range.end);
                    let sender = match target {
                        StreamRef::Control => None,
                        StreamRef::Data(key) => self.senders.get(&key).cloned(),
                    };
                    batches.push(Batch {
                        sender,
                        range: start..start + packet.len(),
                        has_responses: is_response,
                        target,
                    });
                }
            }
            Ok::<_, !>(())
        });
        assert_eq!(error, None, "reactor sent a malformed packet");
        self.close_finished();
        (batches, consumed)
    }
}

impl StreamSender {
    /// Queues `bytes`, waiting for capacity. If the stream has closed, returns the bytes as the
    /// error, so that the caller can send them on the control stream.
    pub(super) async fn send(&self, bytes: Bytes, has_responses: bool) -> Result<(), Bytes> {
        // Cap the permits at each budget, or an oversized chunk would wait forever.
        let stream_bytes = bytes.len().min(MAX_STREAM_BYTES);
        let total_bytes = bytes.len().min(MAX_TOTAL_BYTES);
        let stream_permit = Arc::clone(&self.stream_budget)
            .acquire_many_owned(stream_bytes as u32)
            .await;
        let total_permit = Arc::clone(&self.total_budget)
            .acquire_many_owned(total_bytes as u32)
            .await;
        let (Ok(stream_permit), Ok(total_permit)) = (stream_permit, total_permit) else {
            return Err(bytes);
        };
        let chunk = QueuedChunk {
            bytes,
            has_responses,
            _permits: [stream_permit, total_permit],
        };
        let result = self.queue.send(chunk).await;
        result.map_err(|error| error.0.bytes)
    }
}
