//! Multiplexes RPCs over one long-lived QUIC stream, which is several times cheaper than a stream
//! per call. Responses may arrive in any order.
//!
//! ```text
//! caller ─ queue ══ stream ══ server task: handler ─ queue ══ stream ══ reader task ─ caller
//! ```
//!
//! A caller writes the queued frames itself. The writer task takes over only if the stream blocks.
//!
//! Dropping a call, for example on timeout, sends a cancel frame, and the server drops the handler.
//! Each call reserves a queue slot for that frame, so cancelling never has to wait.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use futures::future::{AbortHandle, Abortable, Aborted};
use parking_lot::Mutex;
use quinn::{RecvStream, SendStream, VarInt, WriteError};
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
/// How many queued frames are encoded together.
const MAX_BATCH_FRAMES: usize = 256;
/// Maximum number of requests served concurrently per stream; further ones stay unread. A
/// well-behaved caller stays below this limit, so its cancel frames are always read.
const MAX_CONCURRENT_REQUESTS: usize = WRITE_QUEUE_CAPACITY;
/// The same limit for a caller that has not authenticated as a node of the cluster.
const MAX_CONCURRENT_UNAUTHENTICATED_REQUESTS: usize = 1;

/// The calling end of an RPC stream.
#[derive(Debug)]
pub(crate) struct RpcChannel {
    /// Whoever queues a frame must call `flush`.
    queue: mpsc::Sender<Frame>,
    /// Owned by the writer task, so that the queue closes when that ends.
    writer: Weak<Mutex<RequestWriter>>,
    in_flight: Arc<InFlightCalls>,
    /// Dropping this resets the stream, which discards a partly sent request.
    _reset_on_drop: oneshot::Sender<()>,
}

#[derive(Debug)]
struct RequestWriter {
    stream: FrameWriter,
    queue: mpsc::Receiver<Frame>,
    /// Wakes the writer task, whoever has found the stream blocked or failed.
    task: Waker,
}

#[derive(Debug)]
struct FrameWriter {
    send: SendStream,
    /// What the stream has yet to accept of one batch of frames.
    chunks: Vec<Bytes>,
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
    channel: &'a RpcChannel,
    call_id: u64,
    cancel_slot: Option<mpsc::Permit<'a, Frame>>,
}

impl RpcChannel {
    /// Spawns the writer and reader tasks for a newly opened stream. They end with the stream.
    pub(crate) fn open(
        tasks: &TaskGroup,
        context: &ConnectionContext,
        service: Service,
        (send, receive): (SendStream, RecvStream),
        max_frame_bytes: usize,
    ) -> Self {
        let (queue, frames) = mpsc::channel(WRITE_QUEUE_CAPACITY);
        let in_flight = Arc::<InFlightCalls>::default();
        let writer_calls = Arc::clone(&in_flight);
        let reader_calls = Arc::clone(&in_flight);
        let (reset_on_drop, dropped) = oneshot::channel();
        let preface = Bytes::copy_from_slice(&encode_preface(service));
        let writer = Arc::new(Mutex::new(RequestWriter {
            stream: FrameWriter {
                send,
                chunks: vec![preface],
            },
            queue: frames,
            // The task flushes when it is first polled.
            task: Waker::noop().clone(),
        }));
        let weak_writer = Arc::downgrade(&writer);
        tasks.spawn(async move {
            // Write errors can be ignored: the reader detects the end of the stream.
            tokio::select! {
                biased;
                _ = dropped => {}
                () = poll_fn(|cx| writer.lock().poll_failed(cx)) => {}
            }
            let _ = writer.lock().stream.send.reset(VarInt::default());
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
            writer: weak_writer,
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
            channel: self,
            call_id,
            cancel_slot: slots.next(),
        };
        let frame = Frame {
            kind: FrameKind::Request,
            id: call_id,
            body: request,
        };
        request_slot.send(frame);
        self.flush();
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
        self.flush();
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
        let is_queued = self.queue.try_send(frame).is_ok();
        self.flush();
        is_queued
    }

    /// Writes the queued frames, or leaves them to the writer task. Does not wait for the stream.
    pub(super) fn flush(&self) {
        let Some(writer) = self.writer.upgrade() else {
            return;
        };
        let mut writer = writer.lock();
        if writer.flush().is_err() {
            // The task meets the same error, and closes the channel.
            writer.task.wake_by_ref();
        }
    }

    /// Ignores any further responses to the call.
    pub(super) fn forget(&self, call_id: u64) {
        self.in_flight.calls.lock().remove(&call_id);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.in_flight.is_closed.load(Ordering::SeqCst)
    }
}

impl RequestWriter {
    /// If the stream blocks, it wakes the writer task once it has room.
    fn flush(&mut self) -> Result<(), WriteError> {
        let mut cx = Context::from_waker(&self.task);
        let next_frame = || self.queue.try_recv().ok();
        match self.stream.poll_write(&mut cx, next_frame) {
            Poll::Ready(result) => result,
            Poll::Pending => Ok(()),
        }
    }

    /// The work of the writer task. Ready once a write has failed.
    fn poll_failed(&mut self, cx: &Context<'_>) -> Poll<()> {
        self.task.clone_from(cx.waker());
        match self.flush() {
            Ok(()) => Poll::Pending,
            Err(_) => Poll::Ready(()),
        }
    }
}

impl FrameWriter {
    /// Writes frames in batches until `next_frame` has none left.
    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        mut next_frame: impl FnMut() -> Option<Frame>,
    ) -> Poll<Result<(), WriteError>> {
        loop {
            if self.chunks.is_empty() {
                let frames = std::iter::from_fn(&mut next_frame);
                let batch: Vec<Frame> = frames.take(MAX_BATCH_FRAMES).collect();
                if batch.is_empty() {
                    return Poll::Ready(Ok(()));
                }
                encode_frames(batch.iter().map(Frame::as_frame_ref), &mut self.chunks);
            }
            let written = ready!(pin!(self.send.write_chunks(&mut self.chunks)).poll(cx))?;
            self.chunks.drain(..written.chunks);
        }
    }

    /// Empties `queue` into the stream. Cancel-safe.
    async fn write(&mut self, queue: &mut VecDeque<Frame>) -> Result<(), WriteError> {
        poll_fn(|cx| self.poll_write(cx, || queue.pop_front())).await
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
        let in_flight = &self.channel.in_flight;
        let is_unanswered = in_flight.calls.lock().remove(&self.call_id).is_some();
        if is_unanswered && let Some(slot) = self.cancel_slot.take() {
            slot.send(Frame::empty(FrameKind::Cancel, self.call_id));
            self.channel.flush();
        }
    }
}

/// Serves the requests of one stream until it ends. If the stream fails, running handlers are
/// dropped, because no caller is waiting for them.
pub(crate) async fn serve_stream(
    caller: Caller,
    service: Service,
    (send, mut receive): (SendStream, RecvStream),
    request_handler: Arc<dyn Serve>,
    max_frame_bytes: usize,
) -> Result<(), FrameError> {
    let mut writer = FrameWriter {
        send,
        chunks: Vec::new(),
    };
    // While this is full, the stream is not read, and neither handlers nor subscriptions run.
    let mut responses = VecDeque::new();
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
                    let frame = respond(id, service, response, max_frame_bytes);
                    handlers.push(Abortable::new(frame, registration));
                }
            }
        }
        let has_room = handlers.len() + subscribers.len() < max_concurrent;
        let can_respond = responses.len() < WRITE_QUEUE_CAPACITY;
        let has_output = !responses.is_empty() || !writer.chunks.is_empty();
        let frame = tokio::select! {
            chunk = receive.read_chunk(usize::MAX, true), if has_room && can_respond => {
                match chunk {
                    Ok(Some(chunk)) => reader.push(chunk.bytes),
                    // The caller finished the stream: complete the requests in progress.
                    Ok(None) => break,
                    Err(_) => return Ok(()),
                }
                continue;
            }
            Some(response) = handlers.next(), if can_respond => {
                // An error means that the call was cancelled, so no response is sent.
                let Ok(frame): Result<Frame, Aborted> = response else { continue };
                abort_handles.remove(&frame.id);
                frame
            }
            Some(frame) = subscribers.next_response(), if can_respond => frame,
            written = writer.write(&mut responses), if has_output => match written {
                Ok(()) => continue,
                Err(_) => return Ok(()),
            },
            // Subscriptions that have ended take up all the room.
            else => return std::future::pending().await,
        };
        responses.push_back(frame);
        // quinn never yields, and the handlers need not.
        tokio::task::coop::consume_budget().await;
    }
    // An error only means that the stream is already closed.
    let _ = drain_handlers(responses, handlers, writer).await;
    Ok(())
}

/// Replaces an oversized response with an empty one, which every service takes for a failure. The
/// caller would otherwise close the connection, which also carries Raft, the feed and the leases.
async fn respond(
    call_id: u64,
    service: Service,
    response: impl Future<Output = Bytes>,
    max_bytes: usize,
) -> Frame {
    let mut body = response.await;
    let bytes = body.len();
    if bytes > max_bytes {
        tracing::warn!(?service, bytes, max_bytes, "response is too large to send");
        body = Bytes::new();
    }
    Frame {
        kind: FrameKind::Response,
        id: call_id,
        body,
    }
}

/// Waits for the running handlers and writes their responses, then finishes the stream.
async fn drain_handlers(
    mut responses: VecDeque<Frame>,
    mut handlers: FutureSet<'_, Result<Frame, Aborted>>,
    mut writer: FrameWriter,
) -> Result<(), WriteError> {
    writer.write(&mut responses).await?;
    while let Some(response) = handlers.next().await {
        responses.extend(response.ok());
        writer.write(&mut responses).await?;
    }
    Ok(writer.send.finish()?)
}
