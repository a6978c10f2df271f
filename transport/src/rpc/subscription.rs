//! A *subscription* is a call to which the server pushes any number of responses. It shares the
//! stream of its service with the other calls.
//!
//! ```text
//! caller ── Subscribe ──> server
//!        <── Response ───
//!        <── Response ───   while the subscription has credit
//!        ─── Credit ────>   for the responses that the caller has taken
//!        ─── Report ────>   at any time; it has no response
//!        ─── Cancel ────>   when the caller drops it
//! ```
//!
//! Up to `WINDOW` units are in flight, ahead of the stream's later responses. Beyond that, a slow
//! caller costs the server one response, which waits for credit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::{AbortHandle, Abortable};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use tokio::sync::{Semaphore, mpsc};

use crate::future_set::FutureSet;
use crate::rpc::channel::RpcChannel;
use crate::rpc::frame::{Frame, FrameKind};

/// The credit with which a subscription starts. A response costs one unit per started `UNIT_BYTES`.
pub(super) const WINDOW: u32 = 256;
const UNIT_BYTES: usize = 4 * 1024;
/// What one credit frame returns.
const CREDIT: u32 = WINDOW / 4;
/// Leaves room for the credit that the caller has yet to return, however large a response is.
const MAX_COST: u32 = WINDOW / 2;

fn cost(response: &Bytes) -> u32 {
    let units = response.len().div_ceil(UNIT_BYTES);
    units.clamp(1, MAX_COST as usize) as u32
}

/// The calling end of a subscription. Dropping it cancels the subscription.
#[derive(Debug)]
pub struct Subscription {
    channel: Arc<RpcChannel>,
    call_id: u64,
    responses: mpsc::Receiver<Bytes>,
    unreturned_credit: u32,
    cancel_slot: Option<mpsc::OwnedPermit<Frame>>,
    /// The node's count of requests, which includes reports.
    rpcs: Arc<AtomicU64>,
}

impl Subscription {
    pub(super) const fn new(
        channel: Arc<RpcChannel>,
        call_id: u64,
        responses: mpsc::Receiver<Bytes>,
        cancel_slot: mpsc::OwnedPermit<Frame>,
        rpcs: Arc<AtomicU64>,
    ) -> Self {
        Self {
            channel,
            call_id,
            responses,
            unreturned_credit: 0,
            cancel_slot: Some(cancel_slot),
            rpcs,
        }
    }

    /// Returns `None` if the stream has closed. A server that has nothing more to send is silent,
    /// so the caller needs a timeout. Cancel-safe.
    pub async fn next(&mut self) -> Option<Bytes> {
        let response = self.responses.recv().await?;
        self.unreturned_credit += cost(&response);
        while self.unreturned_credit >= CREDIT
            && self
                .channel
                .try_send(Frame::empty(FrameKind::Credit, self.call_id))
        {
            self.unreturned_credit -= CREDIT;
        }
        Some(response)
    }

    /// Returns false if the stream has closed or its write queue is full.
    pub fn report(&self, body: Bytes) -> bool {
        self.rpcs.fetch_add(1, Ordering::Relaxed);
        self.channel.try_send(Frame {
            kind: FrameKind::Report,
            id: self.call_id,
            body,
        })
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.channel.forget(self.call_id);
        if let Some(slot) = self.cancel_slot.take() {
            slot.send(Frame::empty(FrameKind::Cancel, self.call_id));
            self.channel.flush();
        }
    }
}

/// The serving end of a subscription. It is dropped when the caller cancels.
pub struct ServedSubscription {
    /// Polled as the caller's credit allows.
    pub responses: BoxStream<'static, Bytes>,
    pub on_report: ReportHandler,
}

/// Called with each report, also while the subscription has no credit. Must not block.
type ReportHandler = Box<dyn FnMut(&[u8]) + Send>;

impl ServedSubscription {
    /// A subscription that ignores reports.
    pub fn new(responses: impl Stream<Item = Bytes> + Send + 'static) -> Self {
        Self {
            responses: responses.boxed(),
            on_report: Box::new(|_| {}),
        }
    }
}

/// The serving ends of the subscriptions on one stream.
#[derive(Default)]
pub(super) struct Subscribers {
    /// By call ID. An entry stays until it is cancelled, even if its responses have ended.
    open: BTreeMap<u64, Subscriber>,
    /// Yields a subscription's next response, and the following ones.
    responses: FutureSet<'static, (Option<Frame>, Responses)>,
}

type Responses = Abortable<BoxStream<'static, Frame>>;

struct Subscriber {
    credit: Arc<Semaphore>,
    abort: AbortHandle,
    on_report: ReportHandler,
}

impl Subscribers {
    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    pub(super) fn open(&mut self, call_id: u64, served: ServedSubscription) {
        self.cancel(call_id);
        let credit = Arc::new(Semaphore::new(WINDOW as usize));
        let available = Arc::clone(&credit);
        let frames = served.responses.then(move |body| {
            let available = Arc::clone(&available);
            async move {
                // The semaphore is never closed.
                if let Ok(spent) = available.acquire_many(cost(&body)).await {
                    spent.forget();
                }
                Frame {
                    kind: FrameKind::Response,
                    id: call_id,
                    body,
                }
            }
        });
        let (frames, abort) = futures::stream::abortable(frames.boxed());
        self.responses.push(frames.into_future());
        let subscriber = Subscriber {
            credit,
            abort,
            on_report: served.on_report,
        };
        self.open.insert(call_id, subscriber);
    }

    pub(super) fn report(&mut self, call_id: u64, body: &[u8]) {
        if let Some(subscriber) = self.open.get_mut(&call_id) {
            (subscriber.on_report)(body);
        }
    }

    pub(super) fn add_credit(&self, call_id: u64) {
        if let Some(Subscriber { credit, .. }) = self.open.get(&call_id)
            && credit.available_permits() < WINDOW as usize
        {
            credit.add_permits(CREDIT as usize);
        }
    }

    pub(super) fn cancel(&mut self, call_id: u64) {
        if let Some(subscriber) = self.open.remove(&call_id) {
            subscriber.abort.abort();
        }
    }

    /// Returns `None` if no subscription can have a further response. Cancel-safe.
    pub(super) async fn next_response(&mut self) -> Option<Frame> {
        loop {
            let (frame, following) = self.responses.next().await?;
            if frame.is_some() {
                self.responses.push(following.into_future());
                return frame;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn count_ready(subscribers: &mut Subscribers) -> u32 {
        let next = || subscribers.next_response().now_or_never().flatten();
        std::iter::from_fn(next).count() as u32
    }

    #[test]
    fn responses_stop_without_credit_and_after_a_cancel() {
        for (bytes, cost) in [(0, 1), (2 * UNIT_BYTES, 2), (16 << 20, MAX_COST)] {
            let mut subscribers = Subscribers::default();
            let response = Bytes::from(vec![0; bytes]);
            subscribers.open(
                7,
                ServedSubscription::new(futures::stream::repeat(response)),
            );
            assert_eq!(count_ready(&mut subscribers), WINDOW / cost);
            subscribers.add_credit(7);
            subscribers.add_credit(7);
            assert_eq!(count_ready(&mut subscribers), 2 * CREDIT / cost);
            subscribers.add_credit(7);
            subscribers.cancel(7);
            assert_eq!(count_ready(&mut subscribers), 0);
        }
    }
}
