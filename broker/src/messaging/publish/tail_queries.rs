//! Asks the peers that get a will from the log to report its delivery.
//!
//! A query and its report are empty batches, so they survive a lost connection. Both are
//! acknowledged at once: only the will waits, and with it its client's next connection.

use std::collections::BTreeMap;
use std::mem;

use quorate_model::ids::NodeId;
use quorate_mqtt::time::MonotonicTime;

use crate::internode::peers::{BatchKey, BatchWriter, LinkFault, Marker, TailPosition};
use crate::messaging::persistent::WillRecipient;
use crate::shared::Shared;
use crate::state::turn::{Timer, Turn};
use crate::util::ids::{PendingAckId, ReactorNumber};

/// A draining node must remove its wills before it exits, or another node publishes them again.
const DRAINING_TIMEOUT_MS: u64 = 250;

/// Each end keeps a query for at most `Timing::ordering_timeout`.
pub(super) struct TailQueries {
    sent: BTreeMap<(NodeId, TailPosition, WillRecipient), SentQuery>,
    received: Vec<ReceivedQuery>,
    has_timer: bool,
}

/// Wills that get no report from `peer`.
pub(super) struct Unreported {
    pub(super) peer: NodeId,
    pub(super) position: TailPosition,
    pub(super) wills: Vec<PendingAckId>,
    /// The peer is an addressee, and its time has not run out, so its link must keep the order.
    pub(super) needs_barrier: bool,
}

struct SentQuery {
    sent_at: MonotonicTime,
    wills: Vec<PendingAckId>,
}

struct ReceivedQuery {
    peer: NodeId,
    /// A report in the lane of the query reaches the reactor that has asked.
    lane: ReactorNumber,
    position: TailPosition,
    received_at: MonotonicTime,
}

impl TailQueries {
    pub(super) const fn new() -> Self {
        Self {
            sent: BTreeMap::new(),
            received: Vec::new(),
            has_timer: false,
        }
    }

    pub(super) fn ask(
        &mut self,
        (peer, recipient): (NodeId, WillRecipient),
        position: TailPosition,
        wills: Vec<PendingAckId>,
        shared: &Shared,
        turn: &mut Turn,
    ) -> Option<Unreported> {
        if !can_report(peer, shared) {
            let needs_barrier = recipient == WillRecipient::Addressee;
            return Some(Unreported {
                peer,
                position,
                wills,
                needs_barrier,
            });
        }
        send(peer, turn.reactor(), Marker::Query(position), shared);
        let query = self
            .sent
            .entry((peer, position, recipient))
            .or_insert_with(|| SentQuery {
                sent_at: turn.now(),
                wills: Vec::new(),
            });
        query.wills.extend(wills);
        self.set_timer(turn);
        None
    }

    /// Returns the wills that the caller must confirm.
    pub(super) fn on_report(&mut self, peer: NodeId, position: TailPosition) -> Vec<PendingAckId> {
        let recipients = [WillRecipient::Reader, WillRecipient::Addressee];
        let queries = recipients.map(|recipient| self.sent.remove(&(peer, position, recipient)));
        let queries = queries.into_iter().flatten();
        queries.flat_map(|query| query.wills).collect()
    }

    pub(super) fn on_query(
        &mut self,
        batch: &BatchKey,
        position: TailPosition,
        shared: &Shared,
        turn: &mut Turn,
    ) {
        let query = ReceivedQuery {
            peer: batch.receiver.node,
            lane: ReactorNumber(batch.lane),
            position,
            received_at: turn.now(),
        };
        if !query.try_answer(shared, turn) {
            self.received.push(query);
            self.set_timer(turn);
        }
    }

    /// Reports the positions that this node has reached.
    pub(super) fn answer(&mut self, shared: &Shared, turn: &Turn) {
        self.received
            .retain(|query| !query.try_answer(shared, turn));
    }

    pub(super) fn on_timer(&mut self, shared: &Shared, turn: &mut Turn) -> Vec<Unreported> {
        let timeout_ms = if turn.is_draining() {
            DRAINING_TIMEOUT_MS
        } else {
            shared.config.timing.ordering_timeout().as_millis() as u64
        };
        let now = turn.now();
        self.received
            .retain(|query| now < query.received_at.plus_millis(timeout_ms));
        let mut unreported = Vec::new();
        self.sent.retain(|&(peer, position, recipient), query| {
            let has_time = now < query.sent_at.plus_millis(timeout_ms);
            let waits = has_time && can_report(peer, shared);
            if !waits {
                let is_cut_short = has_time || turn.is_draining();
                unreported.push(Unreported {
                    peer,
                    position,
                    wills: mem::take(&mut query.wills),
                    needs_barrier: is_cut_short && recipient == WillRecipient::Addressee,
                });
            }
            waits
        });
        self.has_timer = false;
        if !self.sent.is_empty() || !self.received.is_empty() {
            self.set_timer(turn);
        }
        unreported
    }

    /// No event signals a timeout or a stall, so a timer runs while any query is open.
    fn set_timer(&mut self, turn: &mut Turn) {
        if !self.has_timer {
            self.has_timer = true;
            turn.set_timer_in(1, Timer::TailQueries);
        }
    }
}

impl ReceivedQuery {
    /// A draining node answers at once, because it has no subscribers left.
    fn try_answer(&self, shared: &Shared, turn: &Turn) -> bool {
        let TailPosition { shard, end } = self.position;
        let is_reached = turn.is_vacated() || shared.log.poll_delivered(shard, end);
        if is_reached {
            send(self.peer, self.lane, Marker::Report(self.position), shared);
        }
        is_reached
    }
}

/// A suspended node delivers nothing from the log. The cluster version stands in for the protocol
/// version, because a link outlives its connections and may be relayed.
fn can_report(peer: NodeId, shared: &Shared) -> bool {
    let mut is_able = false;
    shared.control.view(&mut |view| {
        is_able = view.cluster_version() >= 4 && !view.is_suspended(peer);
    });
    let link = shared.peers.sender(peer);
    is_able && link.is_some_and(|link| link.fault() != Some(LinkFault::Stalled))
}

fn send(peer: NodeId, lane: ReactorNumber, marker: Marker, shared: &Shared) {
    if let Some(link) = shared.peers.sender(peer) {
        // If the link has been closed, the timer of the node that has asked ends the wait.
        let _ = link.send(lane, BatchWriter::with_marker(marker), Vec::new());
    }
}
