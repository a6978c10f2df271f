//! Multiplexes RPCs over one long-lived QUIC stream, which is several times cheaper than a stream
//! per call. Requests are written in batches, and responses may arrive in any order.
//!
//! ```text
//! caller ─ queue ─ writer ══ stream ══ reader ─ handler ─ queue ─ writer ══ ... ─ caller
//! ```
//!
//! Dropping a call, for example on timeout, sends a cancel frame, and the server drops the handler.
//! Each call reserves a queue slot for that frame, so cancelling never has to wait.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::{AbortHandle, Abortable, Aborted};
use parking_lot::Mutex;
use quinn::{RecvStream, SendStream, VarInt};
use tokio::sync::{mpsc, oneshot};

use crate::future_set::FutureSet;
use crate::rpc::close::ConnectionContext;
use crate::rpc::frame::{Frame, FrameError, FrameKind, FrameReader, encode_frames, encode_preface};
use crate::rpc::service::{Caller, Serve, Service};
use crate::rpc::subscription::{self, Subscribers, Subscription};
use crate::tasks::TaskGroup;

/// Requests up to this size share a stream. Larger ones get their own, to avoid head-of-line
/// blocking.
pub(crate) const MAX_SHARED_REQUEST_BYTES: usize = 16 * 1024;
/// Capacity of the write queue. Because each call holds a slot for its cancel frame, this also
/// bounds the calls in flight; further callers wait.
const WRITE_QUEUE_CAPACITY: usize = 1024;
/// Maximum number of requests served concurrently per stream; further ones stay unread. A
/// well-behaved caller stays below this limit, so its cancel frames are always read.
const MAX_CONCURRENT_REQUESTS: usize = WRITE_QUEUE_CAPACITY;
/// The same limit for a caller that has not authenticated as a node of the cluster.
const MAX_CONCURRENT_UNAUTHENTICATED_REQUESTS: usize = 1;

/// The calling end of an RPC stream.
#[derive(Debug)]
pub(crate) struct RpcChannel {
    queue: mpsc::Sender<Frame>,
    in_flight: Arc<InFlightCalls>,
    /// Dropping this resets the stream, which discards a partly sent request.
    _reset_on_drop: oneshot::Sender<()>,
}

/// The calls that are waiting for a response, by call ID.
#[derive(Debug, Default)]
struct InFlightCalls {
    next_call_id: AtomicU64,
    is_closed: AtomicBool,
    calls: Mutex<BTreeMap<u64, Waiter>>,
}

#[derive(Debug)]
enum Waiter {
    Call(oneshot::Sender<Bytes>),
    Subscription(mpsc::Sender<Bytes>),
}

/// The stream has closed. It is unknown whether the request was served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChannelClosed;

/// A call in flight. Cancels the call if dropped before the response has arrived.
struct CallGuard<'a> {
    in_flight: &'a InFlightCalls,
    call_id: u64,
    cancel_slot: Option<mpsc::Permit<'a, Frame>>,
}

impl RpcChannel {
    /// Spawns the writer and reader tasks for a newly opened stream. They end with the stream.
    pub(crate) fn open(
        tasks: &TaskGroup,
        context: &ConnectionContext,
        service: Service,
        (mut send, receive): (SendStream, RecvStream),
        max_frame_bytes: usize,
    ) -> Self {
        let (queue, frames) = mpsc::channel(WRITE_QUEUE_CAPACITY);
        let in_flight = Arc::<InFlightCalls>::default();
        let writer_calls = Arc::clone(&in_flight);
        let reader_calls = Arc::clone(&in_flight);
        let (reset_on_drop, dropped) = oneshot::channel();
        tasks.spawn(async move {
            let preface = Bytes::copy_from_slice(&encode_preface(service));
            // Write errors can be ignored: the reader detects the end of the stream.
            tokio::select! {
                biased;
                _ = dropped => {}
                _ = write_frames(&mut send, Some(preface), frames) => {}
            }
            let _ = send.reset(VarInt::default());
            writer_calls.close();
        });
        let context = context.clone();
        tasks.spawn(async move {
            if let Err(error) = reader_calls.read_responses(receive, max_frame_bytes).await {
                context.close_on_violation(&error);
            }
            reader_calls.close();
        });
        Self {
            queue,
            in_flight,
            _reset_on_drop: reset_on_drop,
        }
    }

    pub(crate) async fn call(&self, request: Bytes) -> Result<Bytes, ChannelClosed> {
        // One slot for the request and one for its cancel frame.
        let slots = self.queue.reserve_many(2).await;
        let mut slots = slots.map_err(|_| ChannelClosed)?;
        let request_slot = slots.next().ok_or(ChannelClosed)?;
        let (sender, response) = oneshot::channel();
        let call_id = self.in_flight.insert(Waiter::Call(sender))?;
        let _guard = CallGuard {
            in_flight: &self.in_flight,
            call_id,
            cancel_slot: slots.next(),
        };
        let frame = Frame {
            kind: FrameKind::Request,
            id: call_id,
            body: request,
        };
        request_slot.send(frame);
        response.await.map_err(|_| ChannelClosed)
    }

    pub(crate) async fn subscribe(
        self: Arc<Self>,
        request: Bytes,
        rpcs: Arc<AtomicU64>,
    ) -> Result<Subscription, ChannelClosed> {
        let cancel_slot = self.queue.clone().reserve_owned().await;
        let cancel_slot = cancel_slot.map_err(|_| ChannelClosed)?;
        let request_slot = self.queue.reserve().await.map_err(|_| ChannelClosed)?;
        // A response costs at least one unit of credit.
        let (sender, responses) = mpsc::channel(subscription::WINDOW as usize);
        let call_id = self.in_flight.insert(Waiter::Subscription(sender))?;
        request_slot.send(Frame {
            kind: FrameKind::Subscribe,
            id: call_id,
            body: request,
        });
        Ok(Subscription::new(
            self,
            call_id,
            responses,
            cancel_slot,
            rpcs,
        ))
    }

    /// Returns false if the queue is full or the stream has closed.
    pub(super) fn try_send(&self, frame: Frame) -> bool {
        self.queue.try_send(frame).is_ok()
    }

    /// Ignores any further responses to the call.
    pub(super) fn forget(&self, call_id: u64) {
        self.in_flight.calls.lock().remove(&call_id);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.in_flight.is_closed.load(Ordering::SeqCst)
    }
}

impl InFlightCalls {
    /// Returns the new call's ID.
    fn insert(&self, waiter: Waiter) -> Result<u64, ChannelClosed> {
        let mut calls = self.calls.lock();
        // Check under the lock, so that either `close` sees this call or this call sees the flag.
        if self.is_closed.load(Ordering::SeqCst) {
            return Err(ChannelClosed);
        }
        let call_id = self.next_call_id.fetch_add(1, Ordering::Relaxed);
        calls.insert(call_id, waiter);
        Ok(call_id)
    }

    fn on_response(&self, response: Frame) {
        let mut calls = self.calls.lock();
        match calls.remove(&response.id) {
            // The caller may have just abandoned the call.
            Some(Waiter::Call(sender)) => _ = sender.send(response.body),
            Some(Waiter::Subscription(sender)) => {
                // A server that exceeds its credit ends the subscription.
                let is_within_credit = sender.try_send(response.body).is_ok();
                if is_within_credit {
                    calls.insert(response.id, Waiter::Subscription(sender));
                }
            }
            None => {}
        }
    }

    async fn read_responses(
        &self,
        mut receive: RecvStream,
        max_frame_bytes: usize,
    ) -> Result<(), FrameError> {
        let mut reader = FrameReader::new(FrameKind::Response, max_frame_bytes);
        while let Ok(Some(chunk)) = receive.read_chunk(usize::MAX, true).await {
            reader.push(chunk.bytes);
            while let Some(frame) = reader.next_frame()? {
                self.on_response(frame);
            }
        }
        Ok(())
    }

    /// Fails all waiting and future calls with `ChannelClosed`.
    fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.calls.lock().clear();
    }
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        let is_unanswered = self.in_flight.calls.lock().remove(&self.call_id).is_some();
        if is_unanswered && let Some(slot) = self.cancel_slot.take() {
            slot.send(Frame::empty(FrameKind::Cancel, self.call_id));
        }
    }
}

/// Serves the requests of one stream until it ends. If the stream fails, running handlers are
/// dropped, because no caller is waiting for them.
pub(crate) async fn serve_stream(
    caller: Caller,
    service: Service,
    (mut send, mut receive): (SendStream, RecvStream),
    request_handler: Arc<dyn Serve>,
    max_frame_bytes: usize,
) -> Result<(), FrameError> {
    let (responses, frames) = mpsc::channel(WRITE_QUEUE_CAPACITY);
    // While `responses` exists, the writer ends only if the stream fails.
    let mut writer = std::pin::pin!(write_frames(&mut send, None, frames));
    let mut handlers = FutureSet::default();
    let mut abort_handles = BTreeMap::<u64, AbortHandle>::new();
    let mut subscribers = Subscribers::default();
    let mut reader = FrameReader::new(FrameKind::Request, max_frame_bytes);
    let max_concurrent = match &caller {
        Caller::Unauthenticated(_) => MAX_CONCURRENT_UNAUTHENTICATED_REQUESTS,
        Caller::Node(_) => MAX_CONCURRENT_REQUESTS,
    };
    loop {
        while handlers.len() + subscribers.len() < max_concurrent
            && let Some(Frame { kind, id, body }) = reader.next_frame()?
        {
            match kind {
                FrameKind::Cancel => {
                    subscribers.cancel(id);
                    if let Some(handle) = abort_handles.remove(&id) {
                        handle.abort();
                    }
                }
                FrameKind::Credit => subscribers.add_credit(id),
                FrameKind::Report => subscribers.report(id, &body),
                FrameKind::Subscribe => {
                    subscribers.open(id, request_handler.subscribe(caller.clone(), service, body));
                }
                // The reader has refused the kinds that no caller sends.
                FrameKind::Request | FrameKind::Response | FrameKind::OneWay => {
                    let (handle, registration) = AbortHandle::new_pair();
                    abort_handles.insert(id, handle);
                    let response = request_handler.serve(caller.clone(), service, body);
                    handlers.push(Abortable::new(respond(id, response), registration));
                }
            }
        }
        let has_room = handlers.len() + subscribers.len() < max_concurrent;
        let frame = tokio::select! {
            chunk = receive.read_chunk(usize::MAX, true), if has_room => {
                match chunk {
                    Ok(Some(chunk)) => reader.push(chunk.bytes),
                    // The caller finished the stream: complete the requests in progress.
                    Ok(None) => break,
                    Err(_) => return Ok(()),
                }
                continue;
            }
            Some(response) = handlers.next() => {
                // An error means that the call was cancelled, so no response is sent.
                let Ok(frame): Result<Frame, Aborted> = response else { continue };
                abort_handles.remove(&frame.id);
                frame
            }
            Some(frame) = subscribers.next_response() => frame,
            _ = &mut writer => return Ok(()),
        };
        // Keep polling the writer, which is what frees space in the queue.
        tokio::select! {
            sent = responses.send(frame) => if sent.is_err() { return Ok(()) },
            _ = &mut writer => return Ok(()),
        }
    }
    drain_handlers(responses, handlers, writer).await;
    Ok(())
}

async fn respond(call_id: u64, response: impl Future<Output = Bytes>) -> Frame {
    Frame {
        kind: FrameKind::Response,
        id: call_id,
        body: response.await,
    }
}

/// Waits for the running handlers and writes their responses.
async fn drain_handlers(
    responses: mpsc::Sender<Frame>,
    mut handlers: FutureSet<'_, Result<Frame, Aborted>>,
    writer: impl Future<Output = Result<(), quinn::WriteError>>,
) {
    let queue_responses = async move {
        while let Some(response) = handlers.next().await {
            if let Ok(frame) = response
                && responses.send(frame).await.is_err()
            {
                return;
            }
        }
    };
    let (_, _) = futures::join!(queue_responses, writer);
}

/// Writes queued frames in batches until all senders are dropped, then finishes the stream.
async fn write_frames(
    send: &mut SendStream,
    preface: Option<Bytes>,
    mut frames: mpsc::Receiver<Frame>,
) -> Result<(), quinn::WriteError> {
    let mut batch = Vec::with_capacity(64);
    let mut chunks: Vec<Bytes> = preface.into_iter().collect();
    loop {
        if !chunks.is_empty() {
            send.write_all_chunks(&mut chunks).await?;
            chunks.clear();
        }
        if frames.recv_many(&mut batch, 256).await == 0 {
            // An error only means that the stream is already closed.
            let _ = send.finish();
            return Ok(());
        }
        encode_frames(batch.iter().map(Frame::as_frame_ref), &mut chunks);
        batch.clear();
    }
}
