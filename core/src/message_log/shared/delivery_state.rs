//! The messages of one group, and who has them.
//!
//! ```text
//! next ── dealt ──> taken ── the node says that it is done ──> gone
//!   ^                 |
//!   |                 `── the node does not have it any more ──> back ── dealt ──> taken
//!   `── all before the first of them is done, and the cluster is told so
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_model::ids::{Incarnation, NodeId, Offset, Origin, Revision};
use quorate_model::message_log::{GroupFetchRequest, MessageBatch, MessageBatchWriter};
use quorate_model::state::GroupCursor;
use quorate_model::topic::filter::TopicFilter;
use tokio::time::Instant;

use crate::message_log::filter_set::FilterSet;
use crate::message_log::shared::consumers::Consumers;

/// When so many others of the group were dealt since, and it has taken so long, a message is somebody
/// else's, whatever its node says.
const OVERDUE: u64 = 50_000;
const LONG: Duration = Duration::from_secs(60);
/// After so many, however short that was: nodes keep in mind what is done, as long as something before
/// it is not.
const TOO_MANY: u64 = 250_000;
/// With so many dealt since the first that is not done, nothing more is.
const STUCK: u64 = 500_000;

/// The messages of one group.
pub(crate) struct GroupDeliveryState {
    wanted: FilterSet,
    since: Revision,
    /// The last question of each node.
    asked: BTreeMap<NodeId, (Incarnation, u64)>,
    /// When it deals, whoever has not said a word. None from then on.
    opens: Option<Instant>,
    /// Who has said what it has.
    heard: BTreeSet<NodeId>,
    /// The last leader may have dealt those before it.
    inherited: Offset,
    /// Every message before this offset has been dispatched.
    next: Offset,
    consumers: Consumers,
    taken: BTreeMap<Offset, Origin>,
    back: BTreeSet<Offset>,
    /// Done all the same, from `next` on.
    done: BTreeSet<Offset>,
    /// How many were dealt.
    count: u64,
    first: First,
    /// Those before it were taken from whoever had them for long.
    recalled: Offset,
    /// The cluster knows that all before it are done.
    pub(crate) noted: Offset,
    /// Something was dealt since then, or was not done by then.
    is_noteworthy: bool,
}

/// The first message that is not done.
struct First {
    number: Offset,
    /// How many were dealt when it became that.
    count: u64,
    /// Since then, or since it was taken from somebody: when that was, how many there were, and where
    /// the others began.
    since: Instant,
    count_since: u64,
    next: Offset,
}

impl First {
    fn new(number: Offset, next: Offset, count: u64) -> Self {
        Self {
            number,
            count,
            since: Instant::now(),
            count_since: count,
            next,
        }
    }

    fn is_overdue(&self, count: u64) -> bool {
        let later = count - self.count_since;
        later >= TOO_MANY || later >= OVERDUE && self.is_long_ago()
    }

    fn is_long_ago(&self) -> bool {
        self.since.elapsed() >= LONG
    }
}

impl GroupDeliveryState {
    pub(crate) fn new(group: &TopicFilter, stand: &GroupCursor, opens: Option<Instant>) -> Self {
        Self {
            wanted: FilterSet::new(&[group.unshared()]),
            since: stand.since,
            asked: BTreeMap::new(),
            opens,
            heard: BTreeSet::new(),
            inherited: Offset::default(),
            next: stand.next,
            consumers: Consumers::default(),
            taken: BTreeMap::new(),
            back: BTreeSet::new(),
            done: BTreeSet::new(),
            count: 0,
            first: First::new(stand.next, stand.next, 0),
            recalled: Offset::default(),
            noted: stand.next,
            is_noteworthy: false,
        }
    }

    /// Whether the node has not asked again since: then it does not wait for the answer, and would
    /// never say what became of the messages in it.
    pub(crate) fn is_latest(&mut self, take: &GroupFetchRequest) -> bool {
        let asked = (take.by.incarnation, take.wish.number);
        let latest = self.asked.entry(take.by.node).or_insert(asked);
        *latest = asked.max(*latest);
        *latest == asked
    }

    /// What a node says of its messages, `end` being after the last one that there is. Returns whether
    /// it has let go of any.
    pub(crate) fn hear(&mut self, take: &GroupFetchRequest, end: Offset) -> bool {
        for number in take.wish.done.iter().filter(|number| **number < end) {
            self.taken.remove(number);
            self.back.remove(number);
            if *number >= self.next {
                self.done.insert(*number);
            }
        }
        let by = take.by;
        let held = take.wish.held.iter().filter(|number| **number < end);
        let held: BTreeSet<Offset> = held.copied().collect();
        let has_lost = self.take_back(|number, of| of.node == by.node && !held.contains(&number));
        for number in held {
            if number < self.recalled {
                continue;
            }
            // What the last leader dealt, or was taken for lost.
            if self.back.remove(&number) || number >= self.next {
                self.taken.entry(number).or_insert(by);
            }
        }
        if take.wish.affinity.is_none() {
            self.consumers.remove(by.node);
        } else if take.wish.room > 0 || self.taken.values().any(|holder| *holder == by) {
            self.consumers.refresh(by.node, Instant::now());
        }
        has_lost
    }

    /// That node has said all that the last leader may not have known.
    pub(crate) fn note_heard(&mut self, node: NodeId) {
        if self.opens.is_some() {
            self.heard.insert(node);
        }
    }

    /// Those nodes are gone. Returns whether they had any messages.
    pub(crate) fn lose(&mut self, is_gone: impl Fn(Origin) -> bool) -> bool {
        self.take_back(|_, by| is_gone(by))
    }

    fn take_back(&mut self, is_lost: impl Fn(Offset, Origin) -> bool) -> bool {
        let before = self.taken.len();
        let (taken, back) = (&mut self.taken, &mut self.back);
        taken.retain(|number, by| {
            let is_lost = is_lost(*number, *by);
            back.extend(is_lost.then_some(*number));
            !is_lost
        });
        self.taken.len() < before
    }

    /// Whether it deals: not before all have said what they have. `end` is after the last message that
    /// there is, and `may_have` the nodes that may have some.
    pub(crate) fn is_open(&mut self, end: Offset, may_have: impl FnOnce() -> Vec<NodeId>) -> bool {
        let Some(opens) = self.opens else {
            return true;
        };
        let is_open =
            opens <= Instant::now() || may_have().iter().all(|it| self.heard.contains(it));
        if is_open {
            self.opens = None;
            self.inherited = end;
        }
        is_open
    }

    /// Where to scan for the polling node, and whether the scan is for redeliveries. `None` while
    /// the group is too far ahead of its oldest unacknowledged message.
    pub(crate) fn scan_start(&mut self, take: &GroupFetchRequest) -> Option<(Offset, bool)> {
        let is_busy = |node| self.taken.values().any(|holder| holder.node == node);
        self.consumers.expire(Instant::now(), is_busy);
        Some(match self.look_from(&take.wish.held)? {
            (from, false) => (from.max(self.consumers.cursor(take.by.node)), false),
            redelivery => redelivery,
        })
    }

    /// From where on to look for messages for a node that has those, and whether they have come back.
    /// None if others have too many.
    fn look_from(&mut self, held: &[Offset]) -> Option<(Offset, bool)> {
        let end = self.end();
        // A stalled consumer holds `next` back, but its messages must still become overdue.
        let scanned = self.next.max(self.consumers.max_cursor());
        if end != self.first.number {
            self.first = First::new(end, scanned, self.count);
        } else if self.first.is_overdue(self.count) || self.is_stuck() && self.first.is_long_ago() {
            let (count, overdue) = (self.first.count, self.first.next);
            self.recalled = overdue;
            self.take_back(|number, _| number < overdue);
            self.first = First {
                count,
                ..First::new(end, scanned, self.count)
            };
        }
        let mut back = self.back.iter();
        if let Some(first) = back.find(|number| held.binary_search(number).is_err()) {
            return Some((*first, true));
        }
        (!self.is_stuck()).then_some((self.next, false))
    }

    const fn is_stuck(&self) -> bool {
        self.count - self.first.count > STUCK
    }

    /// Whether somebody may have had the messages there.
    pub(crate) fn is_again(&self, (from, is_back): (Offset, bool)) -> bool {
        is_back || from < self.inherited
    }

    pub(crate) const fn wanted(&mut self) -> &mut FilterSet {
        &mut self.wanted
    }

    /// Gives a node as many of the messages as it has room for. `found` is what there is from there
    /// on.
    pub(crate) fn deal(
        &mut self,
        found: &MessageBatch,
        is_back: bool,
        take: &GroupFetchRequest,
    ) -> MessageBatch {
        let mut dealt = MessageBatchWriter::default();
        let (mut count, mut end) = (0, found.next);
        for message in found.messages() {
            let number = message.number;
            let is_due = match is_back {
                true => {
                    self.back.contains(&number) && take.wish.held.binary_search(&number).is_err()
                }
                false => !self.done.contains(&number) && !self.taken.contains_key(&number),
            };
            if message.view < self.since {
                continue;
            }
            if !is_due {
                // The last leader has dealt it, and may not have noted what became of it.
                self.is_noteworthy |= !is_back;
                continue;
            }
            // Any node may take a redelivery: the assigned one has already failed to deliver it.
            if !is_back && !self.consumers.is_assigned(take, &message) {
                continue;
            }
            if count == take.wish.room {
                end = number;
                break;
            }
            count += 1;
            self.count += 1;
            self.is_noteworthy = true;
            dealt.add(&message);
            self.taken.insert(number, take.by);
            self.back.remove(&number);
        }
        if is_back {
            // What is not in the log is not needed any more.
            let held = &take.wish.held;
            self.back
                .retain(|number| *number >= end || held.binary_search(number).is_ok());
        } else {
            self.next = self.next.max(self.consumers.advance(take.by.node, end));
            self.done = self.done.split_off(&self.next);
        }
        dealt.finish(end)
    }

    /// How far the group is, if the cluster should know. It need not for a group that nothing comes for.
    pub(crate) fn news(&mut self) -> Option<Offset> {
        let end = self.end();
        let is_news = self.is_noteworthy && end > self.noted;
        if is_news {
            // Consumers may be ahead of `next`.
            self.is_noteworthy = end < self.next || !self.taken.is_empty() || !self.done.is_empty();
        }
        is_news.then_some(end)
    }

    /// The cluster was not told.
    pub(crate) const fn note_again(&mut self) {
        self.is_noteworthy = true;
    }

    /// As if all that was dealt were done.
    pub(crate) fn let_go(&mut self) {
        self.taken.clear();
    }

    /// All before it are done.
    pub(crate) fn end(&self) -> Offset {
        let taken = self.taken.keys().next();
        let open = taken.into_iter().chain(self.back.first());
        open.copied().fold(self.next, Offset::min)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_model::ids::Timestamp;
    use quorate_model::message_log::{FetchedMessage, GroupFetch, Record};
    use quorate_model::retained::QoS;
    use quorate_model::routing::affinity::{Affinity, RoutingKey};
    use quorate_model::stable_hash::ClientHash;

    use super::*;
    use crate::message_log::shared::dispatcher::SharedDispatcher;

    const GROUP: &str = "$share/g/t";
    const FAR: Offset = Offset::new(1_000_000);

    fn number(number: u64) -> Offset {
        Offset::new(number)
    }

    /// Of a group that begins with the entry 3.
    fn deck(known: u64) -> GroupDeliveryState {
        let (dealer, group) = (
            SharedDispatcher::default(),
            TopicFilter::new(GROUP).unwrap(),
        );
        dealer.lead(1, Revision::new(known));
        let stand = GroupCursor {
            since: Revision::new(3),
            next: number(0),
        };
        assert!(dealer.deck(2, &group, &stand).is_none());
        let deck = dealer.deck(1, &group, &stand).unwrap();
        dealer.forget(&group);
        Arc::into_inner(deck).unwrap().into_inner()
    }

    fn take(node: u64, held: &[u64], done: &[u64], room: u32) -> GroupFetchRequest {
        let numbers = |all: &[u64]| all.iter().copied().map(number).collect();
        GroupFetchRequest {
            by: Origin {
                node: NodeId::new(node),
                incarnation: Incarnation::new(1),
            },
            wish: GroupFetch {
                shard: 0,
                group: TopicFilter::new(GROUP).unwrap(),
                known: Revision::default(),
                dealer: 1,
                done: numbers(done),
                held: numbers(held),
                room,
                affinity: None,
                number: 0,
            },
        }
    }

    /// The log has so many messages, each third of them older than the group.
    fn ask(deck: &mut GroupDeliveryState, take: &GroupFetchRequest, end: u64) -> Vec<u64> {
        deck.hear(take, number(end));
        let Some((from, is_back)) = deck.scan_start(take) else {
            return Vec::new();
        };
        let mut found = MessageBatchWriter::default();
        for at in from.get()..end {
            let content = Record {
                qos: QoS::AtLeastOnce,
                retain: false,
                publisher: Some(ClientHash(at)),
                expires: None,
                properties: b"",
                payload: b"",
            };
            found.add(&FetchedMessage {
                number: number(at),
                view: Revision::new(if at % 3 == 0 { 2 } else { 4 }),
                time: Timestamp::default(),
                topic: "t",
                rest: &content.to_bytes(),
            });
        }
        let dealt = deck.deal(&found.finish(number(end)), is_back, take);
        dealt.messages().map(|it| it.number.get()).collect()
    }

    #[test]
    fn who_has_asked_again_gets_no_earlier_answer() {
        let mut deck = deck(2);
        let mut first = take(1, &[], &[], 2);
        let mut second = first.clone();
        (first.wish.number, second.wish.number) = (1, 2);
        assert!(deck.is_latest(&first) && deck.is_latest(&first));
        assert!(deck.is_latest(&second) && !deck.is_latest(&first));
        assert!(deck.is_latest(&take(2, &[], &[], 2)));
        // In another life it begins anew.
        first.by.incarnation = Incarnation::new(2);
        assert!(deck.is_latest(&first));
    }

    #[test]
    fn each_message_is_somebodys_until_it_is_done() {
        let mut deck = deck(2);
        assert!(deck.is_open(number(10), || vec![NodeId::new(1)]));
        assert_eq!(ask(&mut deck, &take(1, &[], &[], 2), 10), [1, 2]);
        assert_eq!(ask(&mut deck, &take(2, &[], &[], 2), 10), [4, 5]);
        assert_eq!((deck.end(), deck.next), (number(1), number(7)));
        assert_eq!(deck.news(), Some(number(1)));
        deck.noted = number(1);
        assert_eq!(deck.news(), None);
        assert!(!deck.hear(&take(1, &[1], &[2], 0), FAR));
        // It has let go of one, which is dealt before all others, and once.
        assert!(deck.hear(&take(1, &[], &[], 0), FAR));
        assert_eq!(ask(&mut deck, &take(2, &[], &[4, 5], 9), 10), [1]);
        assert_eq!(ask(&mut deck, &take(2, &[1], &[], 9), 10), [7, 8]);
        let second = take(2, &[], &[], 0).by;
        assert!(deck.lose(|by| by == second));
        assert_eq!(ask(&mut deck, &take(1, &[], &[], 2), 10), [1, 7]);
        assert_eq!(ask(&mut deck, &take(1, &[1, 7], &[], 2), 10), [8]);
        deck.hear(&take(1, &[], &[1, 7, 8], 0), FAR);
        assert_eq!(deck.news(), Some(number(10)));
        deck.noted = number(10);
        // Nothing of what has come is for the group.
        assert_eq!(ask(&mut deck, &take(1, &[], &[], 9), 10), [0; 0]);
        deck.next = number(12);
        assert_eq!(deck.news(), None);
    }

    #[test]
    fn a_new_leader_goes_by_what_nodes_say() {
        let mut deck = deck(3);
        let nodes = [1, 2].map(NodeId::new);
        let may_have = || nodes.to_vec();
        assert!(!deck.is_open(number(9), may_have));
        deck.hear(&take(1, &[2], &[1], 0), FAR);
        deck.note_heard(nodes[0]);
        assert!(!deck.is_open(number(9), may_have));
        deck.note_heard(nodes[1]);
        assert!(deck.is_open(number(9), may_have));
        let from = deck.look_from(&[]).unwrap();
        assert!(deck.is_again(from));
        assert_eq!(ask(&mut deck, &take(2, &[], &[5], 9), 10), [4, 7, 8]);
        assert_eq!(deck.end(), number(2));
        deck.hear(&take(1, &[], &[2], 0), FAR);
        assert_eq!(deck.end(), number(4));
    }

    /// It may be all that there is for the group for a long time, and the log is kept until then.
    #[test]
    fn what_the_last_leader_has_dealt_is_noted() {
        let mut deck = deck(2);
        assert_eq!(ask(&mut deck, &take(1, &[2], &[1], 9), 3), [0; 0]);
        assert_eq!(deck.news(), Some(number(2)));
        deck.noted = number(2);
        deck.hear(&take(1, &[], &[2], 9), FAR);
        assert_eq!(deck.news(), Some(number(3)));
    }

    #[test]
    fn what_is_not_in_the_log_any_more_holds_up_nobody() {
        let mut deck = deck(2);
        assert_eq!(ask(&mut deck, &take(1, &[], &[], 1), 10), [1]);
        deck.hear(&take(1, &[], &[], 0), FAR);
        let nothing = MessageBatch::nothing(number(6));
        deck.deal(&nothing, true, &take(1, &[], &[], 9));
        assert_eq!(deck.look_from(&[]), Some((number(2), false)));
    }

    #[test]
    fn who_keeps_a_message_for_ever_holds_up_nobody() {
        let mut deck = deck(2);
        assert_eq!(ask(&mut deck, &take(1, &[], &[], 1), 2), [1]);
        // Two of three are for the group.
        let far = TOO_MANY * 3 / 2 + 100;
        let rest = ask(&mut deck, &take(2, &[], &[], u32::MAX), far);
        deck.hear(&take(2, &[], &rest, 0), FAR);
        assert_eq!(deck.end(), number(1));
        // Whoever has it is not asked to take it again.
        assert_eq!(ask(&mut deck, &take(1, &[1], &[], 9), far), [0; 0]);
        assert_eq!(ask(&mut deck, &take(2, &[], &[], 9), far), [1]);
        deck.hear(&take(1, &[1], &[], 9), FAR);
        deck.hear(&take(2, &[], &[1], 9), FAR);
        assert_eq!(deck.end(), number(far));
        // If there is nobody else, not everything is kept in mind.
        deck.taken.insert(number(far), take(1, &[], &[], 0).by);
        deck.next = number(far + 1);
        assert_eq!(deck.look_from(&[number(far)]), Some((deck.next, false)));
        deck.count += STUCK + 1;
        assert_eq!(deck.look_from(&[number(far)]), None);
    }

    /// Other messages of the log are no reason to hurry.
    #[test]
    fn a_long_job_is_done_once() {
        let mut deck = deck(2);
        assert_eq!(ask(&mut deck, &take(1, &[], &[], 1), 2), [1]);
        deck.next = number(10 * STUCK);
        assert_eq!(ask(&mut deck, &take(2, &[], &[], 9), 2), [0; 0]);
        deck.count += OVERDUE;
        assert_eq!(ask(&mut deck, &take(2, &[], &[], 9), 2), [0; 0]);
        deck.first.since -= LONG;
        assert_eq!(ask(&mut deck, &take(2, &[], &[], 9), 2), [1]);
        // From now on it is that node's.
        deck.count += OVERDUE;
        assert_eq!(ask(&mut deck, &take(3, &[], &[], 9), 2), [0; 0]);
    }

    fn keyed(node: u64, held: &[u64], done: &[u64]) -> GroupFetchRequest {
        let mut take = take(node, held, done, 99);
        take.wish.affinity = Some(Affinity::Publisher);
        take
    }

    /// A group with consumers 1 and 2, and the share of each among the first 40 messages.
    fn partitioned() -> (GroupDeliveryState, [Vec<u64>; 2]) {
        let mut deck = deck(2);
        let nodes = [1, 2].map(NodeId::new);
        let shares = nodes.map(|node| {
            deck.hear(&keyed(node.get(), &[], &[]), FAR);
            let wanted = (0..40_u64).filter(|at| !at.is_multiple_of(3));
            wanted
                .filter(|at| RoutingKey(*at).node(nodes) == Some(node))
                .collect()
        });
        (deck, shares)
    }

    #[test]
    fn affinity_reserves_messages_for_their_node() {
        let (mut deck, [first, second]) = partitioned();
        assert_eq!(ask(&mut deck, &keyed(1, &[], &[]), 40), first);
        assert_eq!(ask(&mut deck, &keyed(1, &[], &first), 40), [0; 0]);
        assert!(deck.end() <= number(second[0]));
        assert_eq!(ask(&mut deck, &keyed(2, &[], &[]), 40), second);
        deck.hear(&keyed(2, &[], &second), FAR);
        assert_eq!(deck.news(), Some(number(40)));
    }

    #[test]
    fn messages_are_recalled_from_a_consumer_that_never_scans() {
        let (mut deck, [first, second]) = partitioned();
        // Node 2 got this message from the previous leader and has no room for more.
        deck.hear(&keyed(2, &second[..1], &[]), FAR);
        assert_eq!(ask(&mut deck, &keyed(1, &[], &[]), 40), first);
        let mut recalled = Vec::new();
        for _ in 0..2 {
            deck.count += TOO_MANY;
            recalled.extend(ask(&mut deck, &keyed(1, &[], &first), 40));
        }
        assert_eq!(recalled, second[..1]);
    }

    #[test]
    fn skipped_messages_are_reassigned_when_their_node_leaves() {
        let (mut deck, [first, second]) = partitioned();
        assert_eq!(ask(&mut deck, &keyed(1, &[], &[]), 40), first);
        deck.hear(&take(2, &[], &[], 0), FAR);
        let (done, held) = first.split_at(2);
        assert_eq!(ask(&mut deck, &keyed(1, held, done), 40), second);
    }
}
