//! Follows the end (*tail*) of one shard of the message log on behalf of this node's sessions.
//!
//! ```text
//! LogRead ──> core node ──> TailBatch ──> every reactor thread delivers it to its sessions
//!    ^                                                     |
//!    `───────────── when all reactors are done <───────────'
//! ```
//!
//! A fetch takes the next batch that a core has pushed. It has the messages for this node's
//! persistent sessions, and those addressed to the node. Only one is delivered at a time. The
//! tail only moves forward: a session that is behind gets its messages from catch-up reads, and
//! delays no other.

use std::mem;
use std::sync::Once;

use parking_lot::Mutex;
use quorate_model::ids::{Offset, Revision};
use quorate_model::message_log::{LogRead, MessageBatch, TailMessages};

/// Decides which fetch to send next for one shard; the caller sends it. Shared by all reactors.
#[derive(Debug, Default)]
pub(crate) struct Tail(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    stage: Stage,
    /// The offset up to which the shard has been fetched. `None` until the shard's end is known.
    next: Option<Offset>,
    /// The revision of the cluster state that a core must have applied before it serves a fetch, so
    /// that it knows this node's sessions.
    min_revision: Revision,
    /// The number of reactors still delivering the latest batch.
    busy_reactors: usize,
    /// The offset up to which all reactors have delivered the shard. `delivered <= next`.
    delivered: Offset,
    /// A reactor waits for `delivered` to advance.
    is_watched: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Unused,
    /// The first fetch waits until the shards of the earlier generations have been delivered.
    Held,
    Fetching,
    /// The shard is closed, and the tail has no more to bring.
    Finished,
}

/// The messages returned by one fetch, shared by all reactors.
#[derive(Debug)]
pub(crate) struct TailBatch {
    /// It starts where the previous batch has ended.
    pub(crate) request: LogRead,
    /// The messages. `batch.next` is the offset at which the core stopped reading.
    pub(crate) batch: MessageBatch,
    /// See [`TailMessages::may_lack_addressed`].
    pub(crate) may_lack_addressed: bool,
    /// The first reactor records the batch's retained messages as pending, and the others wait.
    pub(crate) retained_recorded: Once,
}

/// What the caller must do after a fetch has completed.
#[derive(Debug)]
pub(crate) enum FetchOutcome {
    /// The fetch asked only for the shard's end offset. Notify the reactors, which need that offset
    /// to start new sessions, and send this request.
    EndOffset(LogRead),
    /// Pass this batch to every reactor.
    Batch(TailBatch),
}

impl TailBatch {
    /// Whether this batch and all later ones have every message of a session that this node has
    /// owned since `claim_revision`. A core that had not applied the claim may have left some out.
    pub(crate) fn covers(&self, claim_revision: Revision) -> bool {
        self.request.min_revision >= claim_revision
    }
}

impl Tail {
    /// Returns the last known end offset of the shard.
    pub(crate) fn end(&self) -> Option<Offset> {
        self.0.lock().next
    }

    /// Returns the initial request, unless it has already been sent. Without `from`, that asks for
    /// the shard's end offset.
    pub(crate) fn start(&self, shard: u8, from: Option<Offset>) -> Option<LogRead> {
        let mut state = self.0.lock();
        if state.stage != Stage::Unused {
            return None;
        }
        state.stage = Stage::Fetching;
        state.next = from;
        Some(state.next_fetch(shard))
    }

    /// Like `start` at the shard's beginning, but the first request comes from [`Self::release`].
    pub(crate) fn hold(&self) {
        let mut state = self.0.lock();
        if state.stage == Stage::Unused {
            state.stage = Stage::Held;
            state.next = Some(Offset::default());
        }
    }

    pub(crate) fn release(&self, shard: u8) -> Option<LogRead> {
        let mut state = self.0.lock();
        if state.stage != Stage::Held {
            return None;
        }
        state.stage = Stage::Fetching;
        Some(state.next_fetch(shard))
    }

    /// Takes the place of `start` for a shard that is closed at `end`.
    pub(crate) fn skip_to(&self, end: Offset) {
        let mut state = self.0.lock();
        if state.stage == Stage::Unused {
            state.stage = Stage::Finished;
            state.next = Some(end);
            state.delivered = end;
        }
    }

    /// Ends the tail, instead of sending the request from `finish_dispatch`.
    pub(crate) fn finish(&self) {
        self.0.lock().stage = Stage::Finished;
    }

    pub(crate) fn is_fetching(&self) -> bool {
        self.0.lock().stage == Stage::Fetching
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.0.lock().stage == Stage::Finished
    }

    /// The offset before which all reactors have delivered the shard, apart from their broadcasts.
    pub(crate) fn delivered(&self) -> Offset {
        self.0.lock().delivered
    }

    /// Makes the fetches that are sent from now on cover a session claimed at `claim_revision`.
    pub(crate) fn cover(&self, claim_revision: Revision) {
        let mut state = self.0.lock();
        state.min_revision = state.min_revision.max(claim_revision);
    }

    /// Handles the response to `request`. `response` is `None` if the fetch failed, which leads to a
    /// retry. `reactors` is the number of reactors that must deliver the batch.
    pub(crate) fn on_response(
        &self,
        request: LogRead,
        response: Option<TailMessages>,
        reactors: usize,
    ) -> FetchOutcome {
        let mut state = self.0.lock();
        if request.from == LogRead::END {
            state.next = response.map(|response| response.batch.next);
            state.delivered = state.next.unwrap_or_default();
            return FetchOutcome::EndOffset(state.next_fetch(request.shard));
        }
        // Treat a failure as an empty batch, which does not move the tail.
        let TailMessages {
            mut batch,
            may_lack_addressed,
        } = response.unwrap_or_default();
        batch.next = batch.next.max(request.from);
        state.next = Some(batch.next);
        state.busy_reactors = reactors;
        FetchOutcome::Batch(TailBatch {
            request,
            batch,
            may_lack_addressed,
            retained_recorded: Once::new(),
        })
    }

    /// Records that a reactor has delivered the latest batch. The last reactor to do so gets the
    /// next fetch to send.
    pub(crate) fn finish_dispatch(&self, shard: u8) -> Option<LogRead> {
        let mut state = self.0.lock();
        state.busy_reactors -= 1;
        if state.busy_reactors > 0 {
            return None;
        }
        state.delivered = state.next.unwrap_or_default();
        Some(state.next_fetch(shard))
    }

    /// Returns whether this node's subscribers have their messages that precede `end`. If not,
    /// the next [`Self::take_watched`] returns true.
    pub(crate) fn poll_delivered(&self, end: Offset) -> bool {
        let mut state = self.0.lock();
        // No client connects before the tail has a position.
        let is_delivered = state.next.is_none() || state.delivered >= end;
        state.is_watched |= !is_delivered;
        is_delivered
    }

    /// Returns whether the reactors must be told that all of them have delivered a batch.
    pub(crate) fn take_watched(&self) -> bool {
        mem::take(&mut self.0.lock().is_watched)
    }
}

impl State {
    fn next_fetch(&self, shard: u8) -> LogRead {
        LogRead {
            shard,
            from: self.next.unwrap_or(LogRead::END),
            min_revision: self.min_revision,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A successful response that has no messages and ends at offset `next`.
    fn response(next: u64) -> Option<TailMessages> {
        Some(MessageBatch::empty(Offset::new(next)).into())
    }

    #[track_caller]
    fn expect_batch(outcome: FetchOutcome) -> TailBatch {
        match outcome {
            FetchOutcome::Batch(batch) => batch,
            other @ FetchOutcome::EndOffset(_) => panic!("expected a batch: {other:?}"),
        }
    }

    /// Returns a tail that knows that its shard ends at offset 7, and its outstanding fetch.
    fn started_tail() -> (Tail, LogRead) {
        let tail = Tail::default();
        let mut request = tail.start(0, None).unwrap();
        assert!(tail.start(0, None).is_none());
        for response in [None, response(7)] {
            assert_eq!((request.from, tail.end()), (LogRead::END, None));
            let FetchOutcome::EndOffset(next) = tail.on_response(request, response, 2) else {
                panic!("expected the end offset");
            };
            request = next;
        }
        assert_eq!(request.from, Offset::new(7));
        (tail, request)
    }

    #[test]
    fn next_fetch_waits_for_all_reactors_and_covers_the_new_sessions() {
        let (tail, request) = started_tail();
        let claim = Revision::new(5);
        tail.cover(claim);
        assert!(!expect_batch(tail.on_response(request, response(9), 2)).covers(claim));
        assert_eq!(tail.finish_dispatch(0), None);
        let request = tail.finish_dispatch(0).unwrap();
        assert_eq!(request.from, Offset::new(9));
        assert!(expect_batch(tail.on_response(request, response(9), 2)).covers(claim));
    }

    #[test]
    fn batch_is_delivered_once_the_last_reactor_has_finished_it() {
        let (tail, request) = started_tail();
        assert!(tail.poll_delivered(Offset::new(7)));
        assert!(!tail.take_watched());
        tail.on_response(request, response(9), 2);
        tail.finish_dispatch(0);
        assert!(!tail.poll_delivered(Offset::new(9)));
        tail.finish_dispatch(0);
        assert!(tail.take_watched());
        assert!(tail.poll_delivered(Offset::new(9)));
    }

    #[test]
    fn failed_fetch_is_retried() {
        let (tail, request) = started_tail();
        let failed = expect_batch(tail.on_response(request, None, 1));
        assert_eq!(failed.batch, MessageBatch::empty(request.from));
        assert_eq!(tail.finish_dispatch(0), Some(request));
    }
}
