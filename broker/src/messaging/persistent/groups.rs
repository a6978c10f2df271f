//! Delivers the messages of *logged* groups, which come from the message log. A group is logged if
//! a member has a persistent session, or if it has QoS 1 or 2 members on several nodes.
//!
//! Each group belongs to one reactor of the node, which has one `GroupConsumer` per shard for all
//! of its groups. The shard's leader responds to a poll with an `Assignment`: messages that this
//! node is to deliver to its members. Each delivery carries a `DeliveryLease`; dropping the lease
//! without an ack *returns* the message to the group for redelivery.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use quorate_conf::SharedStrategy;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::message_log::{
    Assignment, FetchedMessage, GroupDelivery, Placement, delivery_cost,
};
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::session::AckLedger;

use super::record;
use crate::internode::message_log::{ConsumerConfig, GroupConsumer, MemberStatus};
use crate::messaging::delivery::{DeliveryHandler, LocalDelivery};
use crate::shared::Shared;
use crate::state::connection::Connections;
use crate::state::mailbox::{GroupResponse, ReactorEvent};
use crate::state::session::Sessions;
use crate::state::turn::{Timer, Turn};
use crate::util::handler;

/// How often the consumers review their groups and report the acks that were not urgent.
const REVIEW_INTERVAL_MS: u64 = 64;
/// How many direct groups each review checks in turn for having become logged.
const DIRECT_GROUPS_PER_REVIEW: usize = 512;
/// The largest window of one group in one shard, in bytes.
const MAX_WINDOW: usize = 256 * 1024;
/// The least that a message costs, which converts a limit on the message count into bytes.
const MIN_MESSAGE_COST: usize = 256;
const STUCK_AFTER_MS: u64 = 256;
/// A strategy with affinity waits longer, because working around a member breaks the affinity.
const STUCK_AFTER_WITH_AFFINITY_MS: u64 = 5_000;

/// The groups that have members on this node and belong to this reactor.
#[derive(Debug, Default)]
pub(crate) struct GroupConsumers {
    /// One per shard; empty until the first group is logged.
    consumers: Vec<GroupConsumer>,
    /// The groups that are not logged. A member on another node can change that at any time.
    direct: BTreeSet<TopicFilter>,
    /// The group in `direct` that was checked last.
    last_checked: Option<TopicFilter>,
    /// A revision at which all consumed groups were logged.
    min_revision: Revision,
    is_timer_armed: bool,
}

pub(crate) struct GroupHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) delivery: &'a mut LocalDelivery,
    pub(crate) groups: &'a mut GroupConsumers,
}

impl GroupHandler<'_> {
    /// Called when the group's local members have changed, or it may have become logged.
    pub(crate) fn on_group_changed(&mut self, group: &TopicFilter) {
        self.update_group(group, self.logged_at(group));
        self.send_all_requests();
        self.arm_timer();
    }

    /// Consumes the groups from the shards that a resize has added.
    pub(crate) fn on_log_changed(&mut self) {
        let known = self.groups.consumers.len();
        if known > 0 && known < self.shared.log.shards().len() {
            self.open_consumers();
            self.send_all_requests();
        }
    }

    /// The view's revision, if the group is logged.
    fn logged_at(&self, group: &TopicFilter) -> Option<Revision> {
        let mut revision = None;
        self.shared.control.view(&mut |view| {
            revision = view.has_route(NodeId::LOG, group).then(|| view.revision());
        });
        revision
    }

    /// Starts or stops consuming the group. It is consumed even while its members are offline, so
    /// that a new shard leader need not wait for this node.
    fn update_group(&mut self, group: &TopicFilter, logged_at: Option<Revision>) {
        let connected = self.shared.router.read().connected_count(group);
        let has_members = connected.is_some();
        let connected = connected.unwrap_or(0);
        // Even a logged group gets its QoS 0 messages by forwarding.
        self.shared.peers.announce_members(group, connected);
        if let Some(revision) = logged_at
            && has_members
            && self.open_consumers()
        {
            self.groups.direct.remove(group);
            self.groups.min_revision = revision;
            for (shard, consumer) in (0..).zip(&mut self.groups.consumers) {
                if self.shared.log.shard(shard).generation().is_some() {
                    consumer.activate(group, connected);
                }
            }
            return;
        }
        if has_members {
            self.groups.direct.insert(group.clone())
        } else {
            self.groups.direct.remove(group)
        };
        for consumer in &mut self.groups.consumers {
            consumer.retire(group);
        }
    }

    /// Creates the consumers if necessary, and returns whether there are any.
    fn open_consumers(&mut self) -> bool {
        let shared = self.shared;
        let reactor = self.turn.reactor();
        let shard_count = shared.log.open().map_or(0, <[_]>::len);
        for shard in self.groups.consumers.len()..shard_count {
            let generation = shared.log.peers_of(shard as u8);
            // The windows of a generation's shards together fit into the queue of a single member.
            let limits = &shared.limits.get();
            let by_count = limits.max_queue_messages.saturating_mul(MIN_MESSAGE_COST);
            let window = limits.max_queue_bytes.min(by_count) / generation.len().max(1);
            let config = ConsumerConfig {
                max_window: window.clamp(1, MAX_WINDOW) as u64,
                stuck_after_ms: match placement(shared) {
                    Placement::Keyed(_) => STUCK_AFTER_WITH_AFFINITY_MS,
                    Placement::RoundRobin | Placement::Local => STUCK_AFTER_MS,
                },
            };
            // Weak, because a mailbox can hold leases, which hold the ledger.
            let mailboxes = Arc::downgrade(&shared.mailboxes);
            let ledger = AckLedger::new(move || {
                if let Some(mailboxes) = mailboxes.upgrade() {
                    let shard = shard as u8;
                    mailboxes[reactor.index()].push(ReactorEvent::GroupOutcomes { shard });
                }
            });
            let mut consumer = GroupConsumer::new(config, ledger, shared.log.leased_bytes());
            // The object shard has no groups. Any other takes over those of the first.
            let first = self.groups.consumers.first();
            let active = first.into_iter().flat_map(GroupConsumer::active_groups);
            for (group, connected) in active.filter(|_| !generation.is_empty()) {
                consumer.activate(group, connected);
            }
            self.groups.consumers.push(consumer);
        }
        shard_count > 0
    }

    fn arm_timer(&mut self) {
        let groups = &mut *self.groups;
        let has_groups =
            !groups.direct.is_empty() || groups.consumers.iter().any(GroupConsumer::has_groups);
        if has_groups && !groups.is_timer_armed {
            groups.is_timer_armed = true;
            self.turn
                .set_timer_in(REVIEW_INTERVAL_MS, Timer::GroupFetch);
        }
    }

    pub(crate) fn on_timer(&mut self) {
        self.groups.is_timer_armed = false;
        self.find_newly_logged_groups();
        let shared = self.shared;
        let now = self.turn.now();
        for consumer in &mut self.groups.consumers {
            consumer.review(now, |group| member_status(shared, group));
        }
        self.send_all_requests();
        self.arm_timer();
    }

    fn find_newly_logged_groups(&mut self) {
        let mut logged = Vec::new();
        let groups = &mut *self.groups;
        self.shared.control.view(&mut |view| {
            if !view.is_log_used() {
                return;
            }
            let from = groups.last_checked.take();
            let from = from.map_or(Bound::Unbounded, Bound::Excluded);
            for (count, group) in (1..).zip(groups.direct.range((from, Bound::Unbounded))) {
                if view.has_route(NodeId::LOG, group) {
                    logged.push((group.clone(), view.revision()));
                }
                if count == DIRECT_GROUPS_PER_REVIEW {
                    groups.last_checked = Some(group.clone());
                    break;
                }
            }
        });
        for (group, revision) in logged {
            self.update_group(&group, Some(revision));
        }
    }

    /// Called when members have acked or returned messages of the shard.
    pub(crate) fn on_outcomes(&mut self, shard: u8) {
        let consumer = &mut self.groups.consumers[usize::from(shard)];
        consumer.collect_outcomes(self.turn.now());
        if self.turn.is_draining() {
            // The reactor may exit before its next review.
            consumer.flush();
        }
        self.send_requests(shard);
    }

    fn send_all_requests(&mut self) {
        for shard in 0..self.groups.consumers.len() {
            self.send_requests(shard as u8);
        }
    }

    /// Sends the shard's report and poll, if they are due. A fenced node sends neither, because the
    /// cluster may have reassigned its messages.
    pub(crate) fn send_requests(&mut self, shard: u8) {
        if self.turn.is_fenced() {
            return;
        }
        let shared = self.shared;
        let reactor = self.turn.reactor();
        let consumer = &mut self.groups.consumers[usize::from(shard)];
        let requests = consumer.next_requests(
            (shard, reactor),
            self.groups.min_revision,
            placement(shared),
            |group| best_status(shared, group),
        );
        for request in requests {
            shared.log.send_group_fetch(request);
        }
    }

    /// Handles a response, and returns the assignments to pass to [`Self::start_assignment`] and
    /// [`Self::deliver`]. Call [`Self::send_requests`] afterwards.
    pub(crate) fn on_response(&mut self, response: GroupResponse) -> Vec<Assignment> {
        let consumer = &mut self.groups.consumers[usize::from(response.shard)];
        if response.session != consumer.session() {
            return Vec::new();
        }
        let assignments = response.assignments.filter(|_| !self.turn.is_fenced());
        consumer.on_response(response.is_poll, assignments.is_some());
        assignments.unwrap_or_default()
    }

    /// Handles all of the assignment but its messages.
    pub(crate) fn start_assignment(&mut self, shard: u8, assignment: &Assignment) {
        self.groups.consumers[usize::from(shard)].start_assignment(assignment.applied_report);
        for (group, cursor) in &assignment.cursors {
            if cursor.is_none() && self.logged_at(group).is_none() {
                self.update_group(group, None);
            }
            self.groups.consumers[usize::from(shard)].on_cursor(group, *cursor);
        }
    }

    /// Delivers one message to a member of each group in `deliveries`, which index `groups`.
    /// `fetched` is `None` if the message has been trimmed from the log.
    pub(crate) fn deliver(
        &mut self,
        shard: u8,
        groups: &[TopicFilter],
        deliveries: &[GroupDelivery],
        fetched: Option<FetchedMessage<'_>>,
    ) {
        let shared = self.shared;
        let now = self.turn.now();
        let cost = fetched.as_ref().map_or(0, delivery_cost);
        let logged = fetched.and_then(|fetched| record::decode(shared, shard, &fetched, now));
        for entry in deliveries {
            let Some(group) = groups.get(entry.group as usize) else {
                continue;
            };
            let consumer = &mut self.groups.consumers[usize::from(shard)];
            let Some(lease) = consumer.lease(group, entry.offset, cost, entry.is_redelivery) else {
                continue;
            };
            let Some(logged) = &logged else {
                // A missing or malformed record can never be delivered.
                lease.ack();
                continue;
            };
            if entry.failed_attempts > 0 {
                lease.mark_last_attempt();
            }
            let router = shared.router.read();
            // Without a connected member, dropping the lease returns the message.
            let Some(number) = router.connected_group(group) else {
                continue;
            };
            self.delivery
                .route_to_group(&router, &logged.message, number, Some(lease));
            drop(router);
            handler!(self => DeliveryHandler { shared, turn, connections, sessions, delivery })
                .deliver_routed(&logged.message);
        }
    }
}

fn placement(shared: &Shared) -> Placement {
    let strategy = shared.config.mqtt.shared_subscription_strategy;
    match strategy.affinity() {
        Some(affinity) => Placement::Keyed(affinity),
        None if strategy == SharedStrategy::Local => Placement::Local,
        None => Placement::RoundRobin,
    }
}

/// Like [`best_status`], but also finds a member that collects a batch beside a ready one.
fn member_status(shared: &Shared, group: &TopicFilter) -> MemberStatus {
    let status = best_status(shared, group);
    let strategy = shared.config.mqtt.shared_subscription_strategy;
    if status == MemberStatus::Ready
        && strategy.has_affinity()
        && shared.router.read().has_member_with_room(group)
    {
        return MemberStatus::ReadyAndBatching;
    }
    status
}

/// The status of the member that is most able to take a message. That is enough for a report, and
/// rarely visits all members.
fn best_status(shared: &Shared, group: &TopicFilter) -> MemberStatus {
    let router = shared.router.read();
    if router.has_ready_member(group) {
        MemberStatus::Ready
    } else if router.has_member_with_room(group) {
        MemberStatus::Batching
    } else if router.connected_group(group).is_some() {
        MemberStatus::Busy
    } else {
        MemberStatus::Offline
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Offset;
    use quorate_model::retained::QoS;
    use quorate_mqtt::packet::SubscriptionOptions;

    use super::*;
    use crate::runtime::fixture::Fixture;
    use crate::state::routing::Subscriber;

    /// The limit after a member has been sent a whole window without acknowledging any of it, while
    /// another member is idle.
    fn limit_beside_an_idle_member(strategy: SharedStrategy) -> u64 {
        let mut fixture = Fixture::new();
        fixture.shared.config.mqtt.shared_subscription_strategy = strategy;
        let group = TopicFilter::new("$share/g/t").unwrap();
        let [batching, idle] = ["batching", "idle"].map(|client| fixture.session(client));
        let shared = &fixture.shared;
        for session in [batching, idle] {
            let subscriber = Subscriber {
                addr: fixture.turn.addr(session),
                subscription_id: None,
                options: SubscriptionOptions::from_qos(QoS::AtLeastOnce),
                logged_since: Subscriber::LIVE,
            };
            let number = fixture.sessions.handle(session).number;
            shared.router.write().subscribe(subscriber, number, &group);
            shared.router.read().set_has_room(subscriber.addr, true);
        }
        let batching = fixture.turn.addr(batching);
        shared.router.read().set_busy(batching, true);

        let config = ConsumerConfig {
            max_window: 1_000,
            stuck_after_ms: STUCK_AFTER_WITH_AFFINITY_MS,
        };
        let mut consumer = GroupConsumer::new(config, AckLedger::new(|| {}), Arc::default());
        let status = |group: &TopicFilter| member_status(shared, group);
        let report = |consumer: &mut GroupConsumer| {
            consumer.activate(&group, 2);
            let source = (0, fixture.turn.reactor());
            let revision = Revision::default();
            let mut requests = consumer.next_requests(source, revision, placement(shared), status);
            consumer.on_response(false, true);
            requests.remove(0).report.unwrap().groups[0].limit
        };
        assert_eq!(report(&mut consumer), 1_000);
        consumer.start_assignment(u64::MAX);
        assert!(consumer.hold(&group, Offset::default(), 1_000, 0));
        consumer.review(fixture.turn.now(), status);
        report(&mut consumer)
    }

    #[test]
    fn idle_member_does_not_stall_the_batch_of_a_member_that_its_messages_are_tied_to() {
        let limit = limit_beside_an_idle_member;
        assert_eq!(limit(SharedStrategy::HashTopic), 2_000);
        assert_eq!(limit(SharedStrategy::Sticky), 2_000);
        assert_eq!(limit(SharedStrategy::RoundRobin), 1_000);
    }

    #[test]
    fn timer_is_armed_once_and_stops_when_no_group_is_left() {
        let mut fixture = Fixture::new();
        let group = TopicFilter::new("$share/g/t").unwrap();
        let session = fixture.session("a");
        let subscriber = Subscriber {
            addr: fixture.turn.addr(session),
            subscription_id: None,
            options: SubscriptionOptions::from_qos(QoS::AtLeastOnce),
            logged_since: Subscriber::LIVE,
        };
        let router = &fixture.shared.router;
        let number = fixture.sessions.handle(session).number;
        router.write().subscribe(subscriber, number, &group);
        let mut handler = GroupHandler {
            shared: &fixture.shared,
            delivery: &mut LocalDelivery::new(fixture.turn.reactor(), 1),
            turn: &mut fixture.turn,
            connections: &mut fixture.connections,
            sessions: &mut fixture.sessions,
            groups: &mut GroupConsumers::default(),
        };
        handler.on_group_changed(&group);
        handler.on_group_changed(&group);
        router.write().unsubscribe(subscriber.addr, &group);
        handler.on_group_changed(&group);
        let deadline = handler.turn.next_deadline().unwrap();
        handler.turn.set_now(deadline);
        let timers = handler.turn.take_expired_timers();
        assert_eq!(timers, Some(vec![Timer::GroupFetch]));
        handler.on_timer();
        assert_eq!(handler.turn.next_deadline(), None);
    }
}
