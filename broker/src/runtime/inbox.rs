//! The events that a reactor has taken from its mailbox and has yet to handle.

use std::collections::VecDeque;
use std::mem;

use crate::internode::peers::ReceivedBatch;
use crate::messaging::forwarding::DeferredBatches;
use crate::shared::Shared;
use crate::state::mailbox::ReactorEvent;
use crate::state::turn::Turn;

/// Events are handled in the order of the mailbox, and one that the work budget interrupts resumes
/// before those behind it. Three kinds can wait while later events pass them. Each kind keeps its
/// own order (the first for each peer), and precedes the remaining events once its wait is over.
///
/// | What waits | Until | Because |
/// | --- | --- | --- |
/// | One peer's batches | [`DeferredBatches`] admits them | They must follow a will in the log. |
/// | All peers' batches | The policy is current, or a drain | A revocation may precede them. |
/// | Messages from the log | The node is unfenced | Other nodes may own their sessions by now. |
///
/// The mailbox is emptied only when nothing else can be handled, so that it becomes congested and
/// its senders pause. Batches wait unacknowledged, so their peer's send queue bounds them.
#[derive(Default)]
pub(super) struct Inbox {
    /// The mailbox has woken the reactor, and does not do so again until it has been emptied.
    has_mail: bool,
    events: VecDeque<ReactorEvent>,
    /// Empty unless the reactor is fenced.
    withheld: Vec<ReactorEvent>,
    deferred: DeferredBatches,
    admitted: VecDeque<ReceivedBatch>,
}

#[derive(Debug)]
pub(super) enum InboxItem {
    /// A batch that has been admitted, and is to be delivered.
    PeerBatch(ReceivedBatch),
    Event(ReactorEvent),
    /// The caller must empty the mailbox into [`Inbox::refill`], and then check the lease.
    Mail,
}

impl Inbox {
    pub(super) const fn on_woken(&mut self) {
        self.has_mail = true;
    }

    /// What waits is not work: an event or a timer ends its wait.
    pub(super) fn has_work(&self, turn: &Turn) -> bool {
        self.has_mail || !self.events.is_empty() || self.has_deliverable_batch(turn)
    }

    fn has_deliverable_batch(&self, turn: &Turn) -> bool {
        let must_wait = turn.awaits_policy() && !turn.is_vacated();
        !self.admitted.is_empty() && !must_wait
    }

    pub(super) fn pop(&mut self, turn: &Turn) -> Option<InboxItem> {
        if self.has_deliverable_batch(turn) {
            return self.admitted.pop_front().map(InboxItem::PeerBatch);
        }
        while let Some(event) = self.events.pop_front() {
            if turn.is_fenced() && event.is_for_persistent_sessions() {
                self.withheld.push(event);
            } else {
                return Some(InboxItem::Event(event));
            }
        }
        mem::take(&mut self.has_mail).then_some(InboxItem::Mail)
    }

    pub(super) fn refill(&mut self, events: VecDeque<ReactorEvent>) {
        assert!(
            self.events.is_empty(),
            "mail taken before the earlier events were handled"
        );
        self.events = events;
    }

    /// Adds an event from the reactor itself.
    pub(super) fn push(&mut self, event: ReactorEvent) {
        self.events.push_back(event);
    }

    /// Takes back what the work budget has left of the event that was popped last.
    pub(super) fn return_event(&mut self, remainder: ReactorEvent) {
        self.events.push_front(remainder);
    }

    /// The same for a batch, which stays admitted.
    pub(super) fn return_batch(&mut self, remainder: ReceivedBatch) {
        self.admitted.push_front(remainder);
    }

    /// Takes the batch of a `PeerBatch` event, which `pop` returns once it may be delivered.
    pub(super) fn admit(&mut self, batch: ReceivedBatch, shared: &Shared, turn: &mut Turn) {
        self.admitted
            .extend(self.deferred.admit(batch, shared, turn));
    }

    pub(super) fn on_timer(&mut self, shared: &Shared, turn: &mut Turn) {
        self.admitted.extend(self.deferred.on_timer(shared, turn));
    }

    pub(super) fn on_tail_delivered(&mut self, shared: &Shared, turn: &mut Turn) {
        self.admitted.extend(self.deferred.take_ready(shared, turn));
    }

    pub(super) fn on_unfenced(&mut self) {
        for event in mem::take(&mut self.withheld).into_iter().rev() {
            self.events.push_front(event);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use quorate_model::ids::NodeId;
    use quorate_model::message_log::ReadDepth;
    use quorate_mqtt::time::MonotonicTime;

    use super::*;
    use crate::internode::peers::{BatchKey, PeerReceiver};
    use crate::runtime::fixture::Fixture;

    /// Each item has a number, by which `drain` reports it.
    const MAIL: u8 = 0;

    fn plain(number: u8) -> ReactorEvent {
        ReactorEvent::GroupOutcomes { shard: number }
    }

    fn logged(number: u8) -> ReactorEvent {
        ReactorEvent::CatchUp {
            depth: ReadDepth::All,
            shard: number,
            response: None,
        }
    }

    fn batch(number: u8) -> ReceivedBatch {
        ReceivedBatch {
            key: BatchKey {
                receiver: Arc::new(PeerReceiver::new(NodeId::new(2))),
                link_id: 1,
                lane: number,
                seq: 1,
            },
            messages: Bytes::new(),
            received_at: MonotonicTime::from_millis(1),
        }
    }

    fn peer(number: u8) -> ReactorEvent {
        ReactorEvent::PeerBatch(batch(number))
    }

    fn inbox_with(events: impl IntoIterator<Item = ReactorEvent>) -> Inbox {
        let mut inbox = Inbox::default();
        inbox.refill(events.into_iter().collect());
        inbox
    }

    fn drain(inbox: &mut Inbox, fixture: &mut Fixture) -> Vec<u8> {
        let mut handled = Vec::new();
        assert!(inbox.has_work(&fixture.turn));
        while let Some(item) = inbox.pop(&fixture.turn) {
            match item {
                InboxItem::Mail => handled.push(MAIL),
                InboxItem::PeerBatch(batch) => handled.push(batch.key.lane),
                InboxItem::Event(ReactorEvent::PeerBatch(batch)) => {
                    inbox.admit(batch, &fixture.shared, &mut fixture.turn);
                }
                InboxItem::Event(
                    ReactorEvent::GroupOutcomes { shard } | ReactorEvent::CatchUp { shard, .. },
                ) => handled.push(shard),
                InboxItem::Event(event) => panic!("unexpected event: {event:?}"),
            }
        }
        assert!(!inbox.has_work(&fixture.turn));
        handled
    }

    #[test]
    fn mail_is_taken_once_and_after_all_earlier_events() {
        let mut inbox = inbox_with([plain(1), peer(2), logged(3)]);
        inbox.on_woken();
        inbox.push(plain(4));
        assert_eq!(drain(&mut inbox, &mut Fixture::new()), [1, 2, 3, 4, MAIL]);
    }

    #[test]
    #[should_panic(expected = "mail taken before")]
    fn refill_does_not_overwrite_events() {
        inbox_with([plain(1)]).refill(VecDeque::new());
    }

    #[test]
    fn remainder_goes_to_the_front_of_its_own_queue() {
        let mut fixture = Fixture::new();
        let mut inbox = inbox_with([plain(4)]);
        inbox.admit(batch(2), &fixture.shared, &mut fixture.turn);
        inbox.return_batch(batch(1));
        inbox.return_event(plain(3));
        assert_eq!(drain(&mut inbox, &mut fixture), [1, 2, 3, 4]);
    }

    #[test]
    fn log_messages_wait_while_fenced_and_then_precede_later_events() {
        let mut fixture = Fixture::new();
        let mut inbox = inbox_with([plain(2), logged(3), peer(4)]);
        inbox.return_event(logged(1));
        inbox.on_woken();
        fixture.turn.fence(1_000);
        assert_eq!(drain(&mut inbox, &mut fixture), [2, 4, MAIL]);
        inbox.refill(VecDeque::from([logged(5)]));
        fixture.turn.unfence();
        inbox.on_unfenced();
        assert_eq!(drain(&mut inbox, &mut fixture), [1, 3, 5]);
    }

    #[test]
    fn batches_that_await_the_policy_block_no_event() {
        let mut fixture = Fixture::new();
        let mut inbox = inbox_with([peer(1), plain(2), peer(3)]);
        inbox.on_woken();
        fixture.turn.set_awaits_policy(true);
        assert_eq!(drain(&mut inbox, &mut fixture), [2, MAIL]);
        inbox.refill(VecDeque::from([plain(4)]));
        fixture.turn.set_awaits_policy(false);
        assert_eq!(drain(&mut inbox, &mut fixture), [1, 3, 4]);
    }

    #[test]
    fn draining_ends_the_wait_for_the_policy() {
        let mut fixture = Fixture::new();
        let mut inbox = inbox_with([peer(1)]);
        fixture.turn.set_awaits_policy(true);
        assert!(drain(&mut inbox, &mut fixture).is_empty());
        fixture.turn.set_vacated();
        assert_eq!(drain(&mut inbox, &mut fixture), [1]);
    }
}
