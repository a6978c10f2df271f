//! Calls over one long stream: requests of many callers in one batch, answers
//! as they come.
//!
//! ```text
//! caller ─ queue ─ writer ══ stream ══ reader ─ handler ─ queue ─ writer ══ ... ─ caller
//! ```
//!
//! A stream a message costs several times as much.
//!
//! Dropping a call, for example on timeout, sends a cancel frame, and the server drops the
//! handler. Each call reserves a queue slot for that frame, so cancelling never has to wait.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::StreamExt;
use futures::future::{AbortHandle, Abortable, Aborted};
use futures::stream::FuturesUnordered;
use quinn::{RecvStream, SendStream, VarInt};
use tokio::sync::{mpsc, oneshot};

use crate::connection::ConnectionContext;
use crate::rpc::frame::{
    Frame, FrameError, FrameKind, FrameReader, PREFACE_BYTES, Preface, gather,
};
use crate::rpc::service::{Caller, Serve, Service};
use crate::tasks::TaskGroup;

/// Requests up to this size share a stream; larger ones would hold the others
/// up and get one of their own.
pub(crate) const SMALL_BYTES: usize = 16 * 1024;
/// Capacity of the write queue. Because each call reserves a slot, this also bounds the calls in
/// flight; further callers wait.
const QUEUE_FRAMES: usize = 1024;
/// Requests that are served at once from one stream; more wait unread. A well-behaved caller
/// stays below this limit, so its cancel frames are always read.
const SERVED_AT_ONCE: usize = QUEUE_FRAMES;
const SERVED_TO_A_STRANGER: usize = 1;

/// The calling end of a lane.
#[derive(Debug)]
pub(crate) struct RpcChannel {
    queue: mpsc::Sender<Frame>,
    waiting: Arc<Waiting>,
    /// Dropping this resets the stream, which discards a partly sent request.
    _reset_on_drop: oneshot::Sender<()>,
}

/// Calls without an answer yet.
#[derive(Debug, Default)]
struct Waiting {
    next: AtomicU64,
    is_closed: AtomicBool,
    calls: Mutex<BTreeMap<u64, oneshot::Sender<Bytes>>>,
}

/// The stream is gone; whether a request was served is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChannelClosed;

/// A call in flight. Cancels the call if dropped before the response has arrived.
struct Pending<'a> {
    waiting: &'a Waiting,
    call: u64,
    cancel_slot: Option<mpsc::Permit<'a, Frame>>,
}

impl RpcChannel {
    /// Takes over a fresh stream; its tasks end with it.
    pub(crate) fn open(
        tasks: &TaskGroup,
        line: &ConnectionContext,
        preface: Preface,
        (mut send, receive): (SendStream, RecvStream),
        limit: usize,
    ) -> Self {
        let (queue, frames) = mpsc::channel(QUEUE_FRAMES);
        let waiting = Arc::<Waiting>::default();
        let (written, read) = (Arc::clone(&waiting), Arc::clone(&waiting));
        let (reset_on_drop, dropped) = oneshot::channel();
        tasks.spawn(async move {
            let preface = Bytes::copy_from_slice(&preface.encode());
            // The reader notices whatever ends the stream.
            tokio::select! {
                biased;
                _ = dropped => {}
                _ = write_frames(&mut send, Some(preface), frames) => {}
            }
            let _ = send.reset(VarInt::default());
            written.close();
        });
        let line = line.clone();
        tasks.spawn(async move {
            if let Err(error) = read.deliver(receive, limit).await {
                line.end_broken(&error);
            }
            read.close();
        });
        Self {
            queue,
            waiting,
            _reset_on_drop: reset_on_drop,
        }
    }

    pub(crate) async fn call(&self, request: Bytes) -> Result<Bytes, ChannelClosed> {
        let mut slots = self
            .queue
            .reserve_many(2)
            .await
            .map_err(|_| ChannelClosed)?;
        let request_slot = slots.next().ok_or(ChannelClosed)?;
        let (sender, answer) = oneshot::channel();
        let call = self.waiting.next.fetch_add(1, Ordering::Relaxed);
        self.waiting.lock().insert(call, sender);
        let _pending = Pending {
            waiting: &self.waiting,
            call,
            cancel_slot: slots.next(),
        };
        // After the insertion: whoever closes the lane sees the call, or the
        // call sees that it is closed.
        if self.waiting.is_closed.load(Ordering::SeqCst) {
            return Err(ChannelClosed);
        }
        let frame = Frame {
            kind: FrameKind::Request,
            call,
            body: request,
        };
        request_slot.send(frame);
        answer.await.map_err(|_| ChannelClosed)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.waiting.is_closed.load(Ordering::SeqCst)
    }
}

impl Waiting {
    async fn deliver(&self, mut receive: RecvStream, limit: usize) -> Result<(), FrameError> {
        let mut reader = FrameReader::new(FrameKind::Response, limit);
        while let Ok(Some(chunk)) = receive.read_chunk(usize::MAX, true).await {
            reader.push(chunk.bytes);
            while let Some(frame) = reader.next()? {
                self.answer(frame);
            }
        }
        Ok(())
    }

    fn answer(&self, frame: Frame) {
        if let Some(waiting) = self.lock().remove(&frame.call) {
            // The caller may have given up in this very moment.
            let _ = waiting.send(frame.body);
        }
    }

    fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, oneshot::Sender<Bytes>>> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        let is_unanswered = self.waiting.lock().remove(&self.call).is_some();
        if is_unanswered && let Some(slot) = self.cancel_slot.take() {
            slot.send(Frame {
                kind: FrameKind::Cancel,
                call: self.call,
                body: Bytes::new(),
            });
        }
    }
}

/// Reads a stream's preface.
pub(crate) async fn read_preface(receive: &mut RecvStream) -> Option<Result<Preface, FrameError>> {
    let mut bytes = [0; PREFACE_BYTES];
    receive.read_exact(&mut bytes).await.ok()?;
    Some(Preface::decode(bytes))
}

/// Serves the requests of one stream until it ends. What is under way then is
/// dropped: nobody waits for it any more.
pub(crate) async fn serve_stream(
    caller: Caller,
    service: Service,
    (mut send, mut receive): (SendStream, RecvStream),
    serve: Arc<dyn Serve>,
    limit: usize,
) -> Result<(), FrameError> {
    let (answers, frames) = mpsc::channel(QUEUE_FRAMES);
    let mut writer = std::pin::pin!(write_frames(&mut send, None, frames));
    let mut handlers = FuturesUnordered::new();
    let mut abort_handles = BTreeMap::<u64, AbortHandle>::new();
    let mut reader = FrameReader::new(FrameKind::Request, limit);
    let at_once = match &caller {
        Caller::Stranger(_) => SERVED_TO_A_STRANGER,
        Caller::Node(_) => SERVED_AT_ONCE,
    };
    loop {
        while handlers.len() < at_once
            && let Some(frame) = reader.next()?
        {
            if frame.kind == FrameKind::Cancel {
                if let Some(handle) = abort_handles.remove(&frame.call) {
                    handle.abort();
                }
                continue;
            }
            let (handle, registration) = AbortHandle::new_pair();
            abort_handles.insert(frame.call, handle);
            let answer = serve.serve(caller.clone(), service, frame.body);
            handlers.push(Abortable::new(respond(frame.call, answer), registration));
        }
        tokio::select! {
            chunk = receive.read_chunk(usize::MAX, true), if handlers.len() < at_once => {
                match chunk {
                    Ok(Some(chunk)) => reader.push(chunk.bytes),
                    // No more requests; what is under way is answered.
                    Ok(None) => break,
                    Err(_) => return Ok(()),
                }
            }
            Some(response) = handlers.next() => {
                let Ok(frame) = response else { continue };
                abort_handles.remove(&frame.call);
                // The writer makes room for it: it has to run meanwhile.
                tokio::select! {
                    sent = answers.send(frame) => if sent.is_err() { return Ok(()) },
                    _ = &mut writer => return Ok(()),
                }
            }
            _ = &mut writer => return Ok(()),
        }
    }
    finish(answers, handlers, writer).await;
    Ok(())
}

async fn respond(call: u64, answer: impl Future<Output = Bytes>) -> Frame {
    Frame {
        kind: FrameKind::Response,
        call,
        body: answer.await,
    }
}

async fn finish(
    answers: mpsc::Sender<Frame>,
    mut handlers: FuturesUnordered<impl Future<Output = Result<Frame, Aborted>>>,
    writer: impl Future<Output = Result<(), quinn::WriteError>>,
) {
    let handled = async move {
        while let Some(response) = handlers.next().await {
            if let Ok(frame) = response
                && answers.send(frame).await.is_err()
            {
                return;
            }
        }
    };
    let (_, _) = futures::join!(handled, writer);
}

/// Writes what is queued, all that waits in one go, until nobody can queue any
/// more; then ends the stream.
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
            // A finished stream cannot be finished again; nothing to do then.
            let _ = send.finish();
            return Ok(());
        }
        gather(batch.iter().map(Frame::borrow), &mut chunks);
        batch.clear();
    }
}
