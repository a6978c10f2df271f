//! Follows the end (*tail*) of one shard of the message log on behalf of this node's sessions.
//!
//! Up-to-date (*tailing*) sessions share one sequence of fetches. A session that is behind first
//! reads its older messages separately, then asks to *join* the tailing sessions. A fetch for such
//! a *joiner* starts at the joiner's offset instead of at the tail.
//!
//! ```text
//! FetchRequest ──> core node ──> TailBatch ──> every reactor thread: tailing sessions get
//!      ^                                       their messages, caught-up sessions join them
//!      |                                                     |
//!      `───────────── when all reactors are done <───────────'
//! ```
//!
//! A fetch is normally a long poll: the core holds it until there is a message for a session on
//! this node or the poll times out. When a joiner is waiting, the fetch is *urgent* instead: the
//! core responds at once. The next fetch is sent only after every reactor has *dispatched* the
//! batch (delivered the messages to its sessions), so batches cannot pile up.

use parking_lot::Mutex;
use quorate_model::ids::{Offset, Revision};
use quorate_model::message_log::{LogRead, MessageBatch};

/// A session at most this many messages behind the end may join the tail.
const MAX_JOIN_LAG: u64 = 1_024;
/// The maximum number of outstanding fetches. There can be several, because a joining session
/// supersedes the current long poll with a fetch that includes it.
const MAX_IN_FLIGHT: usize = 8;

/// Decides which fetch to send next for one shard; the caller sends it. Shared by all reactors.
#[derive(Debug, Default)]
pub(crate) struct Tail(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The tail: the offset up to which the shard has been fetched. `None` until the shard's end is
    /// known.
    next: Option<Offset>,
    /// The revision of the cluster state that a core must have applied before it serves a fetch, so
    /// that it knows this node's sessions: the highest `claim_revision` passed to `join`.
    min_revision: Revision,
    /// The lowest offset needed by the joiners for which no fetch has been sent yet.
    join_from: Option<Offset>,
    /// The sequence number of the latest fetch. Responses to earlier ones are discarded.
    seq: u64,
    /// The latest fetch is in flight and is not a long poll.
    is_urgent: bool,
    /// The number of outstanding fetches, including superseded ones.
    in_flight: usize,
    /// The number of reactors still dispatching the latest batch.
    busy_reactors: usize,
    /// The latest batch ended before the tail and so served only joining sessions. The next fetch
    /// serves the tailing ones.
    last_was_for_joiners: bool,
}

/// A fetch for the caller to send to a core. `seq` and `min_revision` are copied from `State`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FetchRequest {
    seq: u64,
    /// The first offset to read, or `LogRead::END` to ask only for the shard's end offset.
    pub(crate) from: Offset,
    pub(crate) min_revision: Revision,
    /// A joining session is waiting, so the core must respond at once, even with no messages.
    pub(crate) is_urgent: bool,
}

/// The messages returned by one fetch, shared by all reactors.
#[derive(Debug)]
pub(crate) struct TailBatch {
    pub(crate) shard: u8,
    request: FetchRequest,
    /// The messages. `batch.next` is the offset at which the core stopped reading.
    pub(crate) batch: MessageBatch,
    /// After this batch, tailing sessions have all messages before this offset. It is greater than
    /// `batch.next` if the batch was fetched for joiners and did not reach the tail.
    pub(crate) tail_offset: Offset,
}

/// What the caller must do after a fetch has completed.
#[derive(Debug)]
pub(crate) enum FetchOutcome {
    /// Nothing: a newer fetch has replaced this one.
    Superseded,
    /// A newer fetch has replaced this one, but joining sessions were waiting for the number of
    /// outstanding fetches to fall: send this request.
    Refetch(FetchRequest),
    /// The fetch asked only for the shard's end offset. Notify the reactors, which need that offset
    /// to start new sessions, and send this request.
    EndOffset(FetchRequest),
    /// Pass this batch to every reactor.
    Batch(TailBatch),
}

impl TailBatch {
    /// Returns whether the batch has no gap for a session that is at offset `next` and that this
    /// node has owned since revision `claim_revision`. A core returns only messages for this node's
    /// sessions, so a core that had not applied that revision may have left some out.
    pub(crate) fn covers(&self, next: Offset, claim_revision: Revision) -> bool {
        self.request.from <= next && self.request.min_revision >= claim_revision
    }

    /// Returns whether the batch has messages or advances the offset.
    pub(crate) fn made_progress(&self) -> bool {
        !self.batch.is_empty() || self.batch.next > self.request.from
    }

    /// Returns whether an urgent fetch came back empty. That does not prove that there are no newer
    /// messages, because the responding core may lag behind the others.
    pub(crate) fn is_empty_urgent_response(&self) -> bool {
        self.request.is_urgent && self.batch.is_empty()
    }
}

impl Tail {
    /// Returns the last known end offset of the shard.
    pub(crate) fn end(&self) -> Option<Offset> {
        self.0.lock().next
    }

    /// Returns the initial request, for the shard's end offset, unless it has already been sent.
    pub(crate) fn start(&self) -> Option<FetchRequest> {
        let mut state = self.0.lock();
        (state.seq == 0).then(|| state.new_fetch(LogRead::END, false))
    }

    pub(crate) fn is_started(&self) -> bool {
        self.0.lock().seq > 0
    }

    /// Returns whether a session at offset `next` is close enough to the end to join the tail.
    pub(crate) fn is_near(&self, next: Offset) -> bool {
        let end = self.0.lock().next.unwrap_or_default();
        end.get().saturating_sub(next.get()) <= MAX_JOIN_LAG
    }

    /// Registers a session that wants to join the tail at offset `next`, and that this node has
    /// owned since revision `claim_revision`. Returns a fetch to send now, or `None` if the session
    /// has to wait for a later one.
    pub(crate) fn join(&self, next: Offset, claim_revision: Revision) -> Option<FetchRequest> {
        let mut state = self.0.lock();
        state.request_join_from(next);
        state.min_revision = state.min_revision.max(claim_revision);
        let can_fetch = state.next.is_some() && state.in_flight < MAX_IN_FLIGHT;
        // Only a long poll is superseded. An urgent fetch or a dispatch ends soon by itself, and a
        // later fetch then includes this session.
        (can_fetch && state.is_long_polling()).then(|| state.next_fetch())
    }

    /// Handles the response to `request`. `batch` is `None` if the fetch failed, which leads to a
    /// retry. `reactors` is the number of reactors that must dispatch the batch.
    pub(crate) fn on_response(
        &self,
        shard: u8,
        request: FetchRequest,
        batch: Option<MessageBatch>,
        reactors: usize,
    ) -> FetchOutcome {
        let mut state = self.0.lock();
        state.in_flight -= 1;
        if request.seq != state.seq {
            // The response is discarded, but it frees a slot for joiners that `join` could not
            // serve because `MAX_IN_FLIGHT` was reached.
            return if state.is_long_polling() && state.join_from.is_some() {
                FetchOutcome::Refetch(state.next_fetch())
            } else {
                FetchOutcome::Superseded
            };
        }
        state.is_urgent = false;
        // Treat a failure as an empty batch, which does not move the tail.
        let batch = batch.unwrap_or_else(|| MessageBatch::empty(request.from));
        // A fetch from `LogRead::END` asks only for the shard's end offset.
        if request.from == LogRead::END {
            // If the fetch failed, the end is still unknown and the next fetch asks for it again.
            if batch.next != LogRead::END {
                state.advance(batch.next);
            }
            return FetchOutcome::EndOffset(state.next_fetch());
        }
        state.last_was_for_joiners = state.next > Some(batch.next);
        let tail_offset = state.advance(batch.next);
        state.busy_reactors = reactors;
        FetchOutcome::Batch(TailBatch {
            shard,
            request,
            batch,
            tail_offset,
        })
    }

    /// Records that a reactor has dispatched the latest batch. The last reactor to do so gets the
    /// next fetch to send.
    pub(crate) fn finish_dispatch(&self) -> Option<FetchRequest> {
        let mut state = self.0.lock();
        state.busy_reactors -= 1;
        (state.busy_reactors == 0).then(|| state.next_fetch())
    }
}

impl State {
    /// Moves the tail forward and returns it. A batch for joiners never moves it back.
    fn advance(&mut self, next: Offset) -> Offset {
        let next = self.next.map_or(next, |previous| previous.max(next));
        self.next = Some(next);
        next
    }

    /// Returns whether the latest fetch is a long poll that is still in flight. When no reactor is
    /// dispatching a batch, the next fetch has always been sent.
    const fn is_long_polling(&self) -> bool {
        self.busy_reactors == 0 && !self.is_urgent
    }

    fn request_join_from(&mut self, from: Offset) {
        self.join_from = Some(self.join_from.map_or(from, |join_from| join_from.min(from)));
    }

    /// Creates a fetch from the tail, or from an earlier offset if joiners need one.
    fn next_fetch(&mut self) -> FetchRequest {
        let next = self.next.unwrap_or(LogRead::END);
        if std::mem::take(&mut self.last_was_for_joiners) {
            // Serve the tailing sessions before any further joiners. Otherwise a reconnect storm,
            // during which some session is always joining, would starve them. If joiners are
            // waiting, this fetch is urgent, so that their turn comes soon.
            return self.new_fetch(next, self.join_from.is_some());
        }
        let join_from = self.join_from.take();
        let from = join_from.map_or(next, |join_from| join_from.min(next));
        self.new_fetch(from, join_from.is_some())
    }

    fn new_fetch(&mut self, from: Offset, is_urgent: bool) -> FetchRequest {
        self.seq += 1;
        self.in_flight += 1;
        self.is_urgent = is_urgent;
        FetchRequest {
            seq: self.seq,
            from,
            min_revision: self.min_revision,
            is_urgent,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offset(number: u64) -> Offset {
        Offset::new(number)
    }

    /// A successful response that has no messages and ends at offset `next`.
    fn response(next: u64) -> Option<MessageBatch> {
        Some(MessageBatch::empty(offset(next)))
    }

    #[track_caller]
    fn expect_batch(outcome: FetchOutcome) -> TailBatch {
        match outcome {
            FetchOutcome::Batch(batch) => batch,
            other => panic!("expected a batch: {other:?}"),
        }
    }

    /// Returns a tail that knows that its shard ends at `end`, and its outstanding long poll.
    fn started_tail(end: u64) -> (Tail, FetchRequest) {
        let tail = Tail::default();
        let first = tail.start().unwrap();
        assert!(tail.start().is_none());
        assert_eq!((first.from, tail.end()), (LogRead::END, None));
        let FetchOutcome::EndOffset(next) = tail.on_response(0, first, response(end), 2) else {
            panic!("expected the end offset");
        };
        assert_eq!((next.from, tail.end()), (offset(end), Some(offset(end))));
        (tail, next)
    }

    #[test]
    fn next_fetch_waits_for_all_reactors() {
        let (tail, request) = started_tail(7);
        let tail_batch = expect_batch(tail.on_response(0, request, response(9), 2));
        assert!(tail_batch.covers(offset(7), Revision::default()));
        assert!(!tail_batch.covers(offset(6), Revision::default()));
        assert_eq!(tail.finish_dispatch(), None);
        assert_eq!(tail.finish_dispatch().unwrap().from, offset(9));
    }

    #[test]
    fn joining_session_triggers_immediate_fetch() {
        let (tail, long_poll) = started_tail(100);
        let request = tail.join(offset(90), Revision::new(5)).unwrap();
        assert_eq!(request.from, offset(90));
        assert_eq!(request.min_revision, Revision::new(5));
        let outcome = tail.on_response(0, long_poll, response(101), 1);
        assert!(matches!(outcome, FetchOutcome::Superseded));
        let tail_batch = expect_batch(tail.on_response(0, request, response(101), 1));
        assert!(tail_batch.covers(offset(90), Revision::new(5)));
        assert!(!tail_batch.covers(offset(90), Revision::new(6)));
        // No fetch is sent while a batch is being dispatched.
        assert_eq!(tail.join(offset(95), Revision::new(6)), None);
        let next = tail.finish_dispatch().unwrap();
        assert_eq!(next.from, offset(95));
        assert_eq!(next.min_revision, Revision::new(6));
    }

    #[test]
    fn joiners_alternate_with_tailing_sessions_without_long_polling() {
        let (tail, long_poll) = started_tail(100);
        let first = tail.join(offset(90), Revision::default()).unwrap();
        assert_eq!(tail.join(offset(80), Revision::default()), None);
        let tail_batch = expect_batch(tail.on_response(0, first, response(95), 1));
        // The batch ends before the tail, so it is not enough to start tailing.
        assert_eq!(tail_batch.batch.next, offset(95));
        assert_eq!(tail_batch.tail_offset, offset(100));
        let next = tail.finish_dispatch().unwrap();
        // The tailing sessions continue from their own offset.
        assert_eq!((next.from, next.is_urgent), (offset(100), true));
        assert_eq!(tail.join(offset(99), Revision::default()), None);
        expect_batch(tail.on_response(0, next, response(100), 1));
        let next = tail.finish_dispatch().unwrap();
        assert_eq!((next.from, next.is_urgent), (offset(80), true));
        let outcome = tail.on_response(0, long_poll, response(100), 1);
        assert!(matches!(outcome, FetchOutcome::Superseded));
    }

    #[test]
    fn burst_of_joins_is_limited_to_max_in_flight() {
        let (tail, first) = started_tail(100);
        let join = || tail.join(offset(99), Revision::default());
        // Each round leaves one more superseded long poll outstanding.
        while let Some(request) = join() {
            expect_batch(tail.on_response(0, request, response(100), 1));
            tail.finish_dispatch().unwrap();
        }
        assert_eq!(tail.0.lock().in_flight, MAX_IN_FLIGHT);
        // The freed slot goes to the session that could not get one.
        let outcome = tail.on_response(0, first, response(100), 1);
        assert!(matches!(outcome, FetchOutcome::Refetch(next) if next.from == offset(99)));
    }

    #[test]
    fn failed_fetch_is_retried() {
        let tail = Tail::default();
        let first = tail.start().unwrap();
        let FetchOutcome::EndOffset(retry) = tail.on_response(0, first, None, 2) else {
            panic!("expected the end offset");
        };
        assert_eq!((retry.from, tail.end()), (LogRead::END, None));
        let (tail, request) = started_tail(7);
        let tail_batch = expect_batch(tail.on_response(0, request, None, 1));
        assert!(tail_batch.batch.is_empty());
        assert_eq!(tail.finish_dispatch().unwrap().from, offset(7));
    }
}
