//! Tests of the dispatcher against a shard in memory.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use quorate_model::ids::{
    Incarnation, NodeId, ObjectId, Offset, Origin, Revision, TenantId, Timestamp,
};
use quorate_model::message_log::objects::{
    Amount, Eviction, Failure, Gap, ObjectCheckpoint, ObjectCommand, ObjectCursor, ObjectRow,
    ObjectTables, Pending, Place, Progress,
};
use quorate_model::message_log::{
    Addressees, Assignment, Author, ConsumerReport, FailedAttempt, FetchedMessage, GroupReport,
    LoggedFor, Placement, Record,
};
use quorate_model::object::{DeliveryPolicy, HeldPublishers};
use quorate_model::retained::QoS;
use quorate_model::routing::affinity::{Affinity, RoutingKey};
use quorate_model::stable_hash::{ClientHash, stable_hash};
use quorate_model::state::GroupCursor;
use quorate_model::topic::filter::TopicFilter;
use quorate_raft_store::StoreError;
use tokio::time::Instant;

use super::consumers::ConsumerId;
use super::cursor::FORCED_RECALL_ACKS;
use super::delivery_state::MAX_QUEUED;
use super::dispatcher::{Dispatcher, Outcomes, Source, Visitor};
use super::schedule::CROWD_OF_RETRIES;

const GROUP: &str = "$share/g/#";
const QUEUE: &str = "$object/1";
/// The revision at which the groups were created.
const SINCE: Revision = Revision::new(3);
/// A limit that admits one message at a time.
const ONE: u64 = 1;
const UNLIMITED: u64 = u64::MAX;

/// Every group exists, and has members on the nodes that are up. Node 2 appends all messages.
struct Log {
    /// The topic and view revision of each message.
    messages: Vec<(String, Revision)>,
    nodes_up: Vec<u64>,
    since: Revision,
    cursor: Offset,
    visited: Cell<usize>,
    logged_for: &'static str,
    objects: ObjectTables,
    policy: DeliveryPolicy,
    cluster_version: u16,
    time: Timestamp,
}

/// Each topic has a publisher of its own. The first of several levels is its login.
fn publisher(topic: &str) -> u64 {
    stable_hash(0, topic.as_bytes())
}

fn record(topic: &str) -> Vec<u8> {
    let record = Record {
        qos: QoS::AtLeastOnce,
        retain: false,
        publisher: Some(ClientHash(publisher(topic))),
        expires: None,
        author: Author {
            client_id: Some(topic),
            principal: topic.split_once('/').map(|(login, _)| login),
        },
        delay: None,
        properties: &[],
        payload: &[],
    };
    record.to_bytes()
}

impl Source for Log {
    fn earlier_backlog(&self, _: &TopicFilter) -> u64 {
        0
    }

    fn is_closed(&self) -> bool {
        false
    }

    fn end(&self) -> Offset {
        Offset::new(self.messages.len() as u64)
    }

    fn scan(
        &self,
        range: Range<Offset>,
        visit: Visitor<'_>,
    ) -> Result<(Offset, usize), StoreError> {
        let mut offset = range.start;
        let end = range.end.min(self.end());
        while offset < end && offset.get() < range.start.get() + 1_000 {
            let (topic, view_revision) = &self.messages[offset.get() as usize];
            self.visited.set(self.visited.get() + 1);
            let body = if self.logged_for.is_empty() {
                Vec::new()
            } else {
                record(topic)
            };
            let message = FetchedMessage {
                offset,
                view_revision: *view_revision,
                time: Timestamp::default(),
                topic,
                filters: LoggedFor::new(self.logged_for),
                body: &body,
                addressees: Addressees::default(),
            };
            if !visit(NodeId::new(2), message) {
                break;
            }
            offset = offset.next();
        }
        Ok((offset, 0))
    }

    fn skip(&self, from: Offset, _: &[TopicFilter]) -> Offset {
        from
    }

    fn first_routed_since(&self, _: Revision) -> Offset {
        Offset::default()
    }

    fn cursor(&self, _: &TopicFilter) -> Option<GroupCursor> {
        Some(GroupCursor {
            since: self.since,
            next: self.cursor,
        })
    }

    fn nodes_with_members(&self, _: &TopicFilter) -> Vec<NodeId> {
        self.nodes_up.iter().copied().map(NodeId::new).collect()
    }

    fn is_active(&self, origin: Origin) -> bool {
        self.nodes_up.contains(&origin.node.get())
    }

    fn entry_time(&self) -> Timestamp {
        self.time
    }

    fn policy(&self, id: ObjectId) -> Option<DeliveryPolicy> {
        self.objects.progress(id).map(|_| self.policy)
    }

    fn held_publishers(&self, _: ObjectId) -> HeldPublishers {
        HeldPublishers::Nobody
    }

    fn owner(&self, _: ObjectId) -> TenantId {
        TenantId::DEFAULT
    }

    fn cluster_version(&self) -> u16 {
        self.cluster_version
    }

    fn objects(&self) -> ObjectTables {
        self.objects.clone()
    }
}

struct Fixture {
    log: Log,
    dispatcher: Dispatcher,
    placement: Placement,
    session: u64,
    now: Instant,
}

fn consumer(node: u64) -> ConsumerId {
    let origin = Origin {
        node: NodeId::new(node),
        incarnation: Incarnation::new(1),
    };
    ConsumerId { origin, reactor: 0 }
}

fn offsets(values: &[u64]) -> Vec<Offset> {
    values.iter().copied().map(Offset::new).collect()
}

fn progress(group: &str, limit: u64, acked: &[u64], returned: &[u64]) -> GroupReport {
    GroupReport {
        group: TopicFilter::new(group).unwrap(),
        limit,
        members: 1,
        acked: offsets(acked),
        returned: offsets(returned),
        held: None,
        failed: Vec::new(),
        max_messages: u32::MAX,
        is_busy: false,
    }
}

fn registration(group: &str, limit: u64, acked: &[u64], held: &[u64]) -> GroupReport {
    let held = offsets(held).into_iter().map(|offset| (offset, 300));
    GroupReport {
        held: Some(held.collect()),
        ..progress(group, limit, acked, &[])
    }
}

impl Fixture {
    /// The groups are newer than the leader's term.
    fn new() -> Self {
        let now = Instant::now();
        Self {
            log: Log {
                messages: Vec::new(),
                nodes_up: vec![1, 2],
                since: SINCE,
                cursor: Offset::default(),
                visited: Cell::new(0),
                logged_for: "",
                objects: ObjectTables::default(),
                policy: DeliveryPolicy::DEFAULT,
                cluster_version: 4,
                time: Timestamp::default(),
            },
            dispatcher: Dispatcher::new(1, Revision::new(2), Offset::default(), now),
            placement: Placement::RoundRobin,
            session: 1,
            now,
        }
    }

    fn append(&mut self, topic: &str, count: usize) {
        let message = (topic.to_owned(), SINCE);
        self.log
            .messages
            .extend(std::iter::repeat_n(message, count));
    }

    /// Makes every message one of `QUEUE`, which holds those from `cursor` on.
    fn store_queue(&mut self, cursor: u64) {
        let mut stored = Progress::default();
        stored.cursor.offset = Offset::new(cursor);
        stored.cursor.passed.messages = cursor;
        stored.appended.messages = self.log.end().get();
        let row = ObjectRow::Progress(ObjectId::new(1), Some(stored));
        self.log.objects.apply_rows(vec![row]);
        self.log.logged_for = "$object/1\0";
    }

    /// Makes the first `count` messages pending, as those of the publisher of `topic`.
    fn store_pending(&mut self, topic: &str, count: u64, due: Timestamp) {
        self.store_queue(count);
        let row = Pending::new(Timestamp::default(), 1, publisher(topic), due);
        let to_row =
            |offset| ObjectRow::Pending(ObjectId::new(1), Offset::new(offset), Some(row.clone()));
        self.log
            .objects
            .apply_rows((0..count).map(to_row).collect());
    }

    /// Commits the outcomes of `QUEUE` as the shard's leader does. Its messages have no size.
    fn commit_outcomes(&mut self) {
        let place = |offset: Offset| Place {
            offset,
            passed: Amount {
                messages: offset.get(),
                bytes: 0,
            },
        };
        let outcomes = self.dispatcher.outcomes(&self.log);
        let time = self.log.time;
        for object in &outcomes.objects {
            let Place { offset, passed } = place(object.cursor);
            let command = ObjectCommand::Checkpoint(ObjectCheckpoint {
                cursor: ObjectCursor {
                    offset,
                    passed,
                    time,
                },
                unacked: object.unacked.clone(),
                acked: object.acked.clone(),
            });
            self.log.objects.execute(object.id, &command, time);
        }
        for ahead in &outcomes.ahead {
            let gap = |offset: &Offset| Gap {
                start: place(*offset),
                end: place(offset.next()),
            };
            let command = ObjectCommand::Evict(Box::new(Eviction {
                gaps: ahead.settled.iter().map(gap).collect(),
                dead_letters: ahead.failed.clone().into_iter().collect(),
                ..Eviction::default()
            }));
            self.log.objects.execute(ahead.id, &command, time);
        }
        self.dispatcher
            .on_outcomes_committed(&self.log, self.now, &outcomes);
    }

    /// Starts a new term, in which node 1 has no room yet, and holds `held`.
    fn lead_queue(&mut self, held: &[u64]) {
        self.dispatcher = Dispatcher::new(2, SINCE, Offset::default(), self.now);
        self.report(2, vec![registration(QUEUE, 0, &[], &[])]);
        assert!(self.receive(2).is_empty());
        self.report(1, vec![registration(QUEUE, 0, &[], held)]);
    }

    /// Returns the next jobs, which node 1 then holds.
    fn take_jobs(&mut self, max_messages: u32) -> Vec<u64> {
        let report = GroupReport {
            max_messages,
            ..progress(QUEUE, UNLIMITED, &[], &[])
        };
        self.report(1, vec![report]);
        self.receive_offsets(1)
    }

    fn finish_jobs(&mut self, count: u32) -> Vec<u64> {
        let jobs = self.take_jobs(count);
        self.report(1, vec![progress(QUEUE, 0, &jobs, &[])]);
        jobs
    }

    fn refresh_objects(&mut self) {
        self.dispatcher
            .on_outcomes_committed(&self.log, self.now, &Outcomes::default());
    }

    fn report(&mut self, node: u64, groups: Vec<GroupReport>) {
        let report = ConsumerReport {
            opens_session: true,
            min_revision: SINCE,
            placement: self.placement,
            groups,
            number: 1,
        };
        self.dispatcher
            .report(&self.log, self.now, consumer(node), self.session, &report)
            .unwrap();
    }

    fn register(&mut self, node: u64, limit: u64) {
        self.report(node, vec![registration(GROUP, limit, &[], &[])]);
    }

    fn poll(&mut self, node: u64) -> Assignment {
        while self.dispatcher.step(&self.log).unwrap() {}
        let polled = self
            .dispatcher
            .poll(&self.log, self.now, consumer(node), self.session);
        polled.unwrap().0
    }

    /// Polls until nothing is left. Returns each offset and whether it is a redelivery.
    fn receive(&mut self, node: u64) -> Vec<(u64, bool)> {
        let mut received = Vec::new();
        loop {
            let assignment = self.poll(node);
            if assignment.deliveries.is_empty() {
                return received;
            }
            let read: BTreeSet<Offset> = assignment.batch.messages().map(|m| m.offset).collect();
            for delivery in assignment.deliveries {
                assert!(read.contains(&delivery.offset));
                received.push((delivery.offset.get(), delivery.is_redelivery));
            }
        }
    }

    fn receive_offsets(&mut self, node: u64) -> Vec<u64> {
        let received = self.receive(node).into_iter();
        received.map(|(offset, _)| offset).collect()
    }

    fn checkpoint(&mut self) -> Vec<u64> {
        let checkpoints = self.dispatcher.checkpoints(self.now);
        self.dispatcher.on_committed(&checkpoints);
        checkpoints.iter().map(|entry| entry.cursor.get()).collect()
    }
}

#[test]
fn message_has_one_holder_until_it_is_acked() {
    let mut fixture = Fixture::new();
    fixture.log.messages.push(("t".into(), Revision::new(2)));
    fixture.append("t", 4);
    fixture.register(1, ONE);
    fixture.register(2, ONE);
    // The first message predates the group.
    assert_eq!(fixture.receive(1), [(1, false)]);
    assert_eq!(fixture.receive(2), [(2, false)]);
    fixture.report(1, vec![progress(GROUP, 0, &[], &[1])]);
    fixture.report(2, vec![progress(GROUP, ONE, &[2], &[])]);
    assert_eq!(fixture.receive(2), [(1, true)]);
    assert_eq!(fixture.checkpoint(), [1]);

    fixture.log.nodes_up = vec![1];
    fixture.dispatcher.tick(&fixture.log, fixture.now);
    fixture.report(1, vec![progress(GROUP, UNLIMITED, &[], &[])]);
    assert_eq!(fixture.receive(1), [(1, true), (3, false), (4, false)]);
    fixture.report(1, vec![progress(GROUP, UNLIMITED, &[1, 3, 4], &[])]);
    assert_eq!(fixture.checkpoint(), [5]);
    assert_eq!(fixture.poll(1).cursors[0].1, Some(Offset::new(5)));
    fixture.append("$other", 9);
    assert!(fixture.receive(1).is_empty() && fixture.checkpoint().is_empty());
}

#[test]
fn nodes_get_messages_in_proportion_to_their_members() {
    let mut fixture = Fixture::new();
    for (node, members) in [(1, 2), (2, 1)] {
        let report = GroupReport {
            members,
            ..registration(GROUP, UNLIMITED, &[], &[])
        };
        fixture.report(node, vec![report]);
    }
    fixture.append("t", 120);
    assert_eq!([1, 2].map(|node| fixture.receive(node).len()), [80, 40]);
}

#[test]
fn new_session_recovers_a_lost_response() {
    let mut fixture = Fixture::new();
    fixture.append("t", 3);
    fixture.register(1, UNLIMITED);
    assert_eq!(fixture.receive_offsets(1), [0, 1, 2]);
    fixture.session = 2;
    fixture.report(1, vec![registration(GROUP, UNLIMITED, &[0], &[1])]);
    let old_poll = fixture
        .dispatcher
        .poll(&fixture.log, fixture.now, consumer(1), 1);
    assert!(old_poll.is_err());
    assert_eq!(fixture.receive(1), [(2, true)]);
}

#[test]
fn new_leader_resumes_as_soon_as_all_nodes_have_registered() {
    let mut fixture = Fixture::new();
    fixture.append("t", 4);
    fixture.dispatcher = Dispatcher::new(2, SINCE, Offset::new(3), fixture.now);
    fixture.report(1, vec![registration(GROUP, UNLIMITED, &[0], &[])]);
    assert!(fixture.receive(1).is_empty());
    // The members on node 2 are offline.
    fixture.report(2, vec![registration(GROUP, 0, &[], &[1])]);
    assert_eq!(fixture.receive(1), [(2, true), (3, false)]);
    assert_eq!(fixture.checkpoint(), [1]);
}

#[test]
fn many_groups_share_one_scan_and_bounded_checkpoints() {
    const GROUPS: u64 = 50_000;
    let mut fixture = Fixture::new();
    let name = |number| format!("$share/g/t/{number}");
    let groups = (0..GROUPS).map(|number| registration(&name(number), UNLIMITED, &[], &[]));
    fixture.report(1, groups.collect());
    (0..GROUPS).for_each(|number| fixture.append(&format!("t/{number}"), 1));
    assert!(fixture.receive_offsets(1).into_iter().eq(0..GROUPS));
    // Each message is read once to match it and once to send it.
    assert!(fixture.log.visited.get() as u64 <= 2 * GROUPS + 100);
    let acks = (0..GROUPS).map(|number| progress(&name(number), UNLIMITED, &[number], &[]));
    fixture.report(1, acks.collect());
    let sizes = std::iter::repeat_with(|| fixture.checkpoint().len());
    let sizes: Vec<usize> = sizes.take_while(|size| *size > 0).collect();
    assert!(sizes.iter().all(|size| *size <= 2_048));
    assert_eq!(sizes.iter().sum::<usize>() as u64, GROUPS);
}

#[test]
fn large_message_counts_once_for_all_of_its_groups() {
    let mut fixture = Fixture::new();
    let names: Vec<String> = (0..100)
        .map(|number| format!("$share/{number}/#"))
        .collect();
    let paused = names.iter().map(|name| registration(name, 0, &[], &[]));
    fixture.report(1, paused.collect());
    fixture.append(&"t".repeat(60_000), 20);
    assert!(fixture.receive(1).is_empty());
    // The outbox now lists all messages of one group before those of the next.
    let resumed = names.iter().map(|name| progress(name, UNLIMITED, &[], &[]));
    fixture.report(1, resumed.collect());
    for messages in [18, 2] {
        let assignment = fixture.poll(1);
        assert_eq!(assignment.batch.messages().count(), messages);
        assert_eq!(assignment.deliveries.len(), messages * names.len());
    }
}

#[test]
fn stuck_group_delays_no_other_and_catches_up_later() {
    const STUCK: &str = "$share/stuck/#";
    let mut fixture = Fixture::new();
    let count = 3 * MAX_QUEUED;
    fixture.register(1, UNLIMITED);
    fixture.report(2, vec![registration(STUCK, 0, &[], &[])]);
    fixture.append("t", count);
    assert!(fixture.receive_offsets(1).into_iter().eq(0..count as u64));
    fixture.report(2, vec![progress(STUCK, UNLIMITED, &[], &[])]);
    assert!(fixture.receive_offsets(2).into_iter().eq(0..count as u64));
}

#[test]
fn message_that_is_never_acked_is_recalled() {
    let mut fixture = Fixture::new();
    fixture.append("t", 2);
    fixture.register(1, ONE);
    fixture.register(2, ONE);
    assert_eq!(fixture.receive_offsets(2), [1]);
    fixture.report(2, vec![progress(GROUP, ONE, &[1], &[])]);
    assert_eq!(fixture.receive_offsets(1), [0]);
    fixture.report(1, vec![progress(GROUP, 0, &[], &[])]);
    // The first recall only establishes which messages are old.
    let acks = vec![1; FORCED_RECALL_ACKS as usize];
    for _ in 0..2 {
        assert!(fixture.receive(2).is_empty());
        fixture.report(2, vec![progress(GROUP, ONE, &acks, &[])]);
        fixture.checkpoint();
    }
    assert_eq!(fixture.receive(2), [(0, true)]);
}

fn too_large(offset: u64) -> GroupReport {
    let attempt = FailedAttempt {
        offset: Offset::new(offset),
        number: 1,
        failure: Failure::TooLarge,
    };
    GroupReport {
        failed: vec![attempt],
        ..progress(GROUP, UNLIMITED, &[], &[])
    }
}

/// Message 0 is too large for node 1, and node 2 has not registered yet.
fn group_with_an_oversized_message() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.register(1, UNLIMITED);
    fixture.append("t", 1);
    assert_eq!(attempts(&mut fixture, 1), [(0, 0)]);
    fixture.report(1, vec![too_large(0)]);
    assert!(fixture.receive(1).is_empty());
    fixture
}

/// Polls once. Returns each offset with its failed attempts.
fn attempts(fixture: &mut Fixture, node: u64) -> Vec<(u64, u32)> {
    let deliveries = fixture.poll(node).deliveries.into_iter();
    deliveries
        .map(|delivery| (delivery.offset.get(), delivery.failed_attempts))
        .collect()
}

#[test]
fn oversized_message_waits_for_another_node_and_delays_no_other() {
    let mut fixture = group_with_an_oversized_message();
    fixture.register(2, 0);
    fixture.append("t", 1);
    assert_eq!(fixture.receive_offsets(1), [1]);
    fixture.report(1, vec![progress(GROUP, UNLIMITED, &[1], &[])]);
    assert!(fixture.checkpoint().is_empty());
    fixture.report(2, vec![progress(GROUP, ONE, &[], &[])]);
    assert_eq!(fixture.receive(2), [(0, false)]);
    fixture.report(2, vec![progress(GROUP, ONE, &[0], &[])]);
    assert_eq!(fixture.checkpoint(), [2]);
}

#[test]
fn oversized_message_gets_a_last_attempt_once_every_node_has_refused_it() {
    let mut fixture = group_with_an_oversized_message();
    fixture.register(2, UNLIMITED);
    assert_eq!(attempts(&mut fixture, 2), [(0, 0)]);
    let refusal = GroupReport {
        limit: 0,
        ..too_large(0)
    };
    fixture.report(2, vec![refusal]);
    assert_eq!(attempts(&mut fixture, 1), [(0, 1)]);
}

#[test]
fn oversized_message_does_not_wait_for_a_node_that_is_gone_or_has_no_connected_member() {
    let mut fixture = group_with_an_oversized_message();
    let offline = GroupReport {
        members: 0,
        ..registration(GROUP, 0, &[], &[])
    };
    fixture.report(2, vec![offline]);
    assert_eq!(attempts(&mut fixture, 1), [(0, 1)]);

    let mut fixture = group_with_an_oversized_message();
    fixture.log.nodes_up = vec![1];
    fixture.dispatcher.tick(&fixture.log, fixture.now);
    assert_eq!(attempts(&mut fixture, 1), [(0, 1)]);
}

#[test]
fn oversized_message_waits_for_a_hung_node_only_until_it_is_overdue() {
    let mut fixture = group_with_an_oversized_message();
    fixture.register(2, 0);
    fixture.append("t", 1);
    assert_eq!(fixture.receive_offsets(1), [1]);
    // The first recall only establishes which messages are old.
    let acks = vec![1; FORCED_RECALL_ACKS as usize];
    for _ in 0..2 {
        assert!(fixture.receive(1).is_empty());
        fixture.report(1, vec![progress(GROUP, UNLIMITED, &acks, &[])]);
        fixture.checkpoint();
    }
    assert_eq!(attempts(&mut fixture, 1), [(0, 1)]);
}

/// Appends messages that node 1 refuses until the queue is full, and then one more.
fn fill_queue_with_oversized_messages(fixture: &mut Fixture) {
    fixture.append("t", MAX_QUEUED);
    let refused = fixture.receive_offsets(1).into_iter();
    let refusals = GroupReport {
        failed: refused
            .flat_map(|offset| too_large(offset).failed)
            .collect(),
        ..progress(GROUP, UNLIMITED, &[], &[])
    };
    fixture.report(1, vec![refusals]);
    fixture.append("t", 1);
    assert!(fixture.receive(1).is_empty());
}

#[test]
fn oversized_messages_that_wait_are_bounded() {
    let mut fixture = Fixture::new();
    fixture.register(1, UNLIMITED);
    fixture.register(2, 0);
    fill_queue_with_oversized_messages(&mut fixture);

    fixture.report(1, vec![progress(GROUP, 0, &[], &[])]);
    fixture.report(2, vec![progress(GROUP, UNLIMITED, &[], &[])]);
    let received = fixture.receive_offsets(2);
    assert!(received.into_iter().eq(0..=MAX_QUEUED as u64));
}

/// Node 2 holds message 0 and has no room. The next `MAX_QUEUED` messages wait for it.
fn group_paused_by_oversized_messages() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.register(2, ONE);
    fixture.append("t", 1);
    assert_eq!(fixture.receive_offsets(2), [0]);
    fixture.register(1, UNLIMITED);
    fill_queue_with_oversized_messages(&mut fixture);
    idle_for(&mut fixture, 0);
    fixture
}

/// Both nodes poll in vain after `seconds`, and the leader then does its periodic work.
fn idle_for(fixture: &mut Fixture, seconds: u64) {
    fixture.now += Duration::from_secs(seconds);
    assert!(fixture.receive(1).is_empty());
    assert!(fixture.receive(2).is_empty());
    fixture.dispatcher.tick(&fixture.log, fixture.now);
    while fixture.dispatcher.step(&fixture.log).unwrap() {}
    fixture.checkpoint();
}

#[test]
fn oversized_messages_stall_a_group_only_once_for_a_hung_member() {
    let mut fixture = group_paused_by_oversized_messages();
    idle_for(&mut fixture, 59);
    idle_for(&mut fixture, 1);
    assert_eq!(attempts(&mut fixture, 1).first(), Some(&(1, 1)));
    let next = MAX_QUEUED as u64 + 1;
    assert_eq!(fixture.receive_offsets(1).last(), Some(&next));
    fixture.report(1, vec![too_large(next)]);
    assert_eq!(attempts(&mut fixture, 1), [(next, 1)]);

    // After an ack, messages wait for the member again.
    fixture.report(2, vec![progress(GROUP, 0, &[0], &[])]);
    fixture.append("t", 1);
    assert_eq!(attempts(&mut fixture, 1), [(next + 1, 0)]);
    fixture.report(1, vec![too_large(next + 1)]);
    assert!(fixture.receive(1).is_empty());
}

#[test]
fn oversized_messages_keep_waiting_for_a_member_that_is_only_slow() {
    let mut fixture = group_paused_by_oversized_messages();
    for offset in 0..3 {
        idle_for(&mut fixture, 59);
        fixture.report(2, vec![progress(GROUP, ONE, &[offset], &[])]);
        assert_eq!(attempts(&mut fixture, 2), [(offset + 1, 0)]);
    }
}

#[test]
fn oversized_messages_keep_waiting_while_no_other_member_has_room() {
    let mut fixture = group_paused_by_oversized_messages();
    fixture.report(1, vec![progress(GROUP, 0, &[], &[])]);
    idle_for(&mut fixture, 60);
    fixture.report(2, vec![progress(GROUP, ONE, &[0], &[])]);
    assert_eq!(attempts(&mut fixture, 2), [(1, 0)]);
}

#[test]
fn keyed_message_waits_for_its_node_while_that_has_members() {
    let mut fixture = Fixture::new();
    fixture.placement = Placement::Keyed(Affinity::Topic);
    fixture.register(1, UNLIMITED);
    fixture.register(2, ONE);
    let mut shares = [Vec::new(), Vec::new()];
    for offset in 0..40_u64 {
        let topic = offset.to_string();
        let node = RoutingKey::from_name(&topic).select_node([1, 2].map(NodeId::new));
        shares[node.unwrap().get() as usize - 1].push(offset);
        fixture.append(&topic, 1);
    }
    assert_eq!(fixture.receive_offsets(1), shares[0]);
    assert_eq!(fixture.receive_offsets(2), shares[1][..1]);
    fixture.report(2, vec![progress(GROUP, 0, &[], &[])]);
    assert_eq!(fixture.receive_offsets(1), shares[1][1..]);
}

#[test]
fn local_placement_prefers_the_node_of_the_publisher() {
    let mut fixture = Fixture::new();
    fixture.placement = Placement::Local;
    fixture.register(1, UNLIMITED);
    fixture.register(2, ONE);
    fixture.append("t", 3);
    assert_eq!(fixture.receive_offsets(2), [0]);
    assert_eq!(fixture.receive_offsets(1), [1, 2]);
}

#[test]
fn dropped_messages_are_not_delivered_although_they_are_still_stored() {
    let mut fixture = Fixture::new();
    fixture.register(1, 0);
    let dropped = MAX_QUEUED + 10;
    fixture.append("t", dropped + 1);
    assert!(fixture.receive(1).is_empty());
    fixture.log.cursor = Offset::new(dropped as u64);
    fixture.dispatcher.tick(&fixture.log, fixture.now);
    assert!(fixture.receive(1).is_empty());
    fixture.report(1, vec![progress(GROUP, UNLIMITED, &[], &[])]);
    assert_eq!(fixture.receive_offsets(1), [dropped as u64]);
}

#[test]
fn recreated_group_does_not_get_the_messages_of_its_predecessor() {
    let mut fixture = Fixture::new();
    fixture.register(1, UNLIMITED);
    fixture.append("t", 1);
    fixture.log.since = SINCE.next();
    fixture.log.messages.push(("t".into(), SINCE.next()));
    let assignment = fixture.poll(1);
    assert!(assignment.deliveries.is_empty());
    assert_eq!(assignment.cursors[0].1, None);
    fixture.register(1, UNLIMITED);
    assert_eq!(fixture.receive(1), [(1, false)]);
}

#[test]
fn fetch_session_is_closed_only_once_it_has_been_silent() {
    let mut fixture = Fixture::new();
    fixture.register(1, ONE);
    for (silence_s, is_open) in [(1, true), (1, true), (2, false)] {
        fixture.now += Duration::from_secs(silence_s);
        fixture.dispatcher.tick(&fixture.log, fixture.now);
        let polled = fixture
            .dispatcher
            .poll(&fixture.log, fixture.now, consumer(1), 1);
        assert_eq!(polled.is_ok(), is_open);
    }
}

#[test]
fn stale_stored_cursor_does_not_move_a_group_back() {
    let mut fixture = Fixture::new();
    fixture.append("t", 2);
    fixture.register(1, UNLIMITED);
    assert_eq!(fixture.receive_offsets(1), [0, 1]);
    fixture.report(1, vec![progress(GROUP, UNLIMITED, &[0, 1], &[])]);
    assert_eq!(fixture.checkpoint(), [2]);
    // The review still reads a cursor of 0.
    fixture.dispatcher.tick(&fixture.log, fixture.now);
    assert!(fixture.receive(1).is_empty() && fixture.checkpoint().is_empty());
}

#[test]
fn messages_of_a_failed_node_are_reassigned_whatever_cost_it_reported() {
    for cost in [0, u64::MAX] {
        let mut fixture = Fixture::new();
        fixture.append("t", 2);
        let report = GroupReport {
            held: Some(vec![(Offset::new(0), cost), (Offset::new(1), cost)]),
            ..progress(GROUP, 0, &[], &[])
        };
        fixture.report(2, vec![report]);
        fixture.register(1, UNLIMITED);
        assert!(fixture.receive(1).is_empty());
        fixture.log.nodes_up = vec![1];
        fixture.dispatcher.tick(&fixture.log, fixture.now);
        assert_eq!(fixture.receive(1), [(0, true), (1, true)]);
    }
}

#[test]
fn new_leader_of_a_queue_waits_and_leaves_held_messages_with_their_holder() {
    let mut fixture = Fixture::new();
    fixture.append("t", 2);
    fixture.store_queue(0);
    fixture.dispatcher = Dispatcher::new(2, SINCE, Offset::new(2), fixture.now);
    fixture.report(1, vec![registration(QUEUE, UNLIMITED, &[], &[0])]);
    fixture.refresh_objects();
    assert!(fixture.receive(1).is_empty());
    fixture.now += Duration::from_secs(2);
    fixture.refresh_objects();
    assert_eq!(fixture.receive(1), [(1, true)]);
}

#[test]
fn message_that_is_purged_while_it_is_held_is_not_assigned_again() {
    let mut fixture = Fixture::new();
    fixture.append("t", 1);
    fixture.store_queue(0);
    fixture.report(1, vec![registration(QUEUE, ONE, &[], &[])]);
    assert_eq!(fixture.receive_offsets(1), [0]);
    fixture.append("t", 1);
    fixture.store_queue(1);
    fixture.refresh_objects();
    fixture.report(1, vec![progress(QUEUE, ONE, &[], &[0])]);
    assert_eq!(fixture.receive_offsets(1), [1]);
}

#[test]
fn queue_has_one_state_however_its_key_is_spelled() {
    let mut fixture = Fixture::new();
    fixture.append("t", 1);
    fixture.store_queue(0);
    fixture.report(1, vec![registration(QUEUE, ONE, &[], &[])]);
    assert_eq!(fixture.receive_offsets(1), [0]);
    fixture.report(2, vec![registration("$object/01", ONE, &[], &[])]);
    assert!(fixture.receive(2).is_empty());
}

fn failure(offset: u64, number: u32) -> GroupReport {
    let attempt = FailedAttempt {
        offset: Offset::new(offset),
        number,
        failure: Failure::TimedOut,
    };
    GroupReport {
        failed: vec![attempt],
        ..progress(QUEUE, UNLIMITED, &[], &[])
    }
}

#[test]
fn backlog_of_one_publisher_holds_back_no_other_in_an_ordered_queue() {
    const FLOOD: u64 = MAX_QUEUED as u64 + 6_000;
    let mut fixture = Fixture::new();
    fixture.log.policy.is_ordered = true;
    fixture.append("flood", FLOOD as usize);
    fixture.append("other", 2);
    fixture.append("flood", 1);
    fixture.store_queue(0);
    fixture.report(1, vec![registration(QUEUE, UNLIMITED, &[], &[])]);
    assert_eq!(fixture.receive_offsets(1), [0, FLOOD]);

    fixture.report(1, vec![failure(FLOOD, 1)]);
    fixture.commit_outcomes();
    assert!(fixture.receive(1).is_empty());
    fixture.log.time = Timestamp::new(3_600_000);
    fixture.refresh_objects();
    assert_eq!(fixture.receive(1), [(FLOOD, true)]);
    fixture.report(1, vec![progress(QUEUE, UNLIMITED, &[FLOOD], &[])]);
    assert_eq!(fixture.receive_offsets(1), [FLOOD + 1]);

    let outcomes = fixture.dispatcher.outcomes(&fixture.log);
    let checkpoint = &outcomes.objects[0];
    assert!(checkpoint.cursor.get() < FLOOD);
    assert_eq!(checkpoint.acked, offsets(&[FLOOD]));

    let mut previous = 0;
    for next in (1..FLOOD).chain([FLOOD + 2]) {
        fixture.report(1, vec![progress(QUEUE, UNLIMITED, &[previous], &[])]);
        assert_eq!(fixture.receive_offsets(1), [next]);
        previous = next;
    }
    let outcomes = fixture.dispatcher.outcomes(&fixture.log);
    assert_eq!(outcomes.objects[0].cursor.get(), FLOOD + 1);
    assert!(outcomes.ahead.is_empty());
}

fn expiry(offset: u64) -> GroupReport {
    let mut report = failure(offset, 1);
    report.failed[0].failure = Failure::Expired;
    report
}

#[test]
fn expired_job_of_an_ordered_queue_does_not_hold_its_publisher_until_the_commit() {
    let mut fixture = Fixture::new();
    fixture.log.policy.is_ordered = true;
    fixture.append("a", 5);
    fixture.store_queue(0);
    fixture.report(1, vec![registration(QUEUE, UNLIMITED, &[], &[])]);
    for offset in 0..3 {
        assert_eq!(fixture.receive_offsets(1), [offset]);
        fixture.report(1, vec![expiry(offset)]);
    }
    assert_eq!(fixture.receive_offsets(1), [3]);

    // The next leader could deliver any other dead letter, so that one must be committed first.
    let last_attempt = fixture.log.policy.max_attempts;
    fixture.report(1, vec![failure(3, last_attempt)]);
    assert!(fixture.receive(1).is_empty());
    fixture.commit_outcomes();
    assert_eq!(fixture.receive_offsets(1), [4]);
    let dead_letters = fixture.log.objects.dead_letters(ObjectId::new(1));
    assert_eq!(dead_letters.messages, 4);
}

#[test]
fn retried_dead_letter_holds_back_the_unassigned_job_of_its_publisher() {
    let mut fixture = Fixture::new();
    fixture.log.policy.is_ordered = true;
    fixture.append("a", 3);
    fixture.store_queue(0);
    fixture.report(1, vec![registration(QUEUE, UNLIMITED, &[], &[])]);
    assert_eq!(fixture.receive_offsets(1), [0]);
    let last_failure = GroupReport {
        limit: 0,
        ..failure(0, fixture.log.policy.max_attempts)
    };
    fixture.report(1, vec![last_failure]);
    fixture.commit_outcomes();

    let retry = ObjectCommand::Retry(offsets(&[0]));
    let time = fixture.log.time;
    fixture.log.objects.execute(ObjectId::new(1), &retry, time);
    fixture.report(1, vec![registration(QUEUE, UNLIMITED, &[], &[])]);
    assert_eq!(fixture.receive_offsets(1), [0]);
    fixture.report(1, vec![progress(QUEUE, UNLIMITED, &[0], &[])]);
    assert_eq!(fixture.receive_offsets(1), [1]);
}

/// Node 1 holds job 1 when the leader changes, and the expiry of job 0 is not committed.
fn new_leader_after_an_expiry() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.log.policy.is_ordered = true;
    fixture.append("a", 4);
    fixture.store_queue(0);
    fixture.report(1, vec![registration(QUEUE, UNLIMITED, &[], &[])]);
    assert_eq!(fixture.receive_offsets(1), [0]);
    fixture.report(1, vec![expiry(0)]);
    assert_eq!(fixture.receive_offsets(1), [1]);
    fixture.dispatcher = Dispatcher::new(2, SINCE, fixture.log.end(), fixture.now);
    fixture.report(2, vec![registration(QUEUE, UNLIMITED, &[], &[])]);
    fixture
}

#[test]
fn expiry_that_is_repeated_to_a_new_leader_keeps_the_order() {
    for is_scanned_first in [false, true] {
        let mut fixture = new_leader_after_an_expiry();
        if is_scanned_first {
            assert!(fixture.receive(2).is_empty());
        }
        let report = GroupReport {
            failed: expiry(0).failed,
            ..registration(QUEUE, 0, &[], &[1])
        };
        fixture.report(1, vec![report]);
        fixture.now += Duration::from_secs(2);
        fixture.refresh_objects();
        assert!(fixture.receive(2).is_empty());
        fixture.report(1, vec![progress(QUEUE, 0, &[1], &[])]);
        assert_eq!(fixture.receive_offsets(2), [2]);
        fixture.commit_outcomes();
        let dead_letters = fixture.log.objects.dead_letters(ObjectId::new(1));
        assert_eq!(dead_letters.messages, 1);
    }
}

#[test]
fn expiry_that_is_lost_with_the_leader_comes_before_the_later_jobs_again() {
    let mut fixture = new_leader_after_an_expiry();
    fixture.now += Duration::from_secs(2);
    fixture.refresh_objects();
    assert_eq!(fixture.receive(2), [(0, true)]);
    fixture.report(2, vec![expiry(0)]);
    assert_eq!(fixture.receive(2), [(1, true)]);
}

/// Node 1 is busy with job 0. Node 2 has let the last attempt of job 1 time out, and has room.
fn queue_with_a_suspect(jobs: usize) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.append("t", jobs);
    fixture.store_queue(0);
    for node in [1, 2] {
        fixture.report(node, vec![registration(QUEUE, ONE, &[], &[])]);
        assert_eq!(fixture.receive_offsets(node), [node - 1]);
    }
    let report = GroupReport {
        members: 0,
        ..failure(1, fixture.log.policy.max_attempts)
    };
    fixture.report(2, vec![report]);
    fixture
}

#[test]
fn suspect_consumer_is_throttled_only_while_another_can_take_jobs() {
    let busy = || progress(QUEUE, 0, &[], &[]);
    let without_members = GroupReport {
        members: 0,
        ..busy()
    };
    let without_capacity = GroupReport {
        max_messages: 0,
        ..busy()
    };
    for report in [without_members, without_capacity] {
        let mut fixture = queue_with_a_suspect(5);
        fixture.report(1, vec![busy()]);
        assert_eq!(fixture.receive_offsets(2), [2]);
        fixture.report(1, vec![report]);
        assert_eq!(fixture.receive_offsets(2), [3, 4]);
    }
}

#[test]
fn suspect_consumer_is_not_throttled_for_one_whose_session_is_closed() {
    let mut fixture = queue_with_a_suspect(5);
    fixture.now += Duration::from_secs(2);
    assert_eq!(fixture.receive_offsets(2), [2]);
    fixture.dispatcher.tick(&fixture.log, fixture.now);
    assert_eq!(fixture.receive_offsets(2), [3, 4]);
}

#[test]
fn returned_job_with_half_of_its_attempts_used_is_no_probe() {
    let mut fixture = queue_with_a_suspect(2);
    let half = fixture.log.policy.max_attempts / 2;
    fixture.report(1, vec![failure(0, half)]);
    fixture.commit_outcomes();
    fixture.log.time = Timestamp::new(3_600_000);
    fixture.refresh_objects();
    assert_eq!(fixture.receive_offsets(1), [0]);

    fixture.report(1, vec![progress(QUEUE, 0, &[], &[0])]);
    assert!(fixture.receive(2).is_empty());
    fixture.report(1, vec![progress(QUEUE, ONE, &[], &[])]);
    assert_eq!(fixture.receive_offsets(1), [0]);
}

/// More than the leader loads.
const BURST: u64 = MAX_QUEUED as u64 + 500;

fn queue_with_a_burst(is_ordered: bool, other_jobs: usize) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.log.policy.is_ordered = is_ordered;
    fixture.append("flood", BURST as usize);
    fixture.append("other", other_jobs);
    fixture.store_queue(0);
    fixture.lead_queue(&[]);
    fixture
}

#[test]
fn jobs_of_other_publishers_take_turns_with_a_burst() {
    for is_ordered in [false, true] {
        // More than a publisher's share, so that some are deferred too.
        let mut fixture = queue_with_a_burst(is_ordered, 1_100);
        for number in 0..1_100 {
            assert_eq!(fixture.finish_jobs(1), [BURST + number]);
            assert_eq!(fixture.finish_jobs(1), [number]);
        }
    }
}

#[test]
fn burst_under_many_client_ids_delays_no_other_login() {
    let mut fixture = Fixture::new();
    for client in 0..1_000 {
        fixture.append(&format!("flood/{client}"), 10);
    }
    fixture.append("other/1", 1);
    fixture.store_queue(0);
    fixture.lead_queue(&[]);
    assert_eq!(fixture.finish_jobs(2), [0, 10_000]);
    fixture.commit_outcomes();
    assert_eq!(fixture.log.objects.pending_rows(), 0);
}

#[test]
fn even_backlog_is_delivered_oldest_first_without_gaps_or_repeated_scans() {
    const JOBS: u64 = 16_000;
    for publishers in [8, 500, 4_000] {
        let mut fixture = Fixture::new();
        (0..JOBS).for_each(|number| fixture.append(&(number % publishers).to_string(), 1));
        fixture.store_queue(0);
        fixture.lead_queue(&[]);
        for first in (0..JOBS).step_by(4_000) {
            let jobs = fixture.finish_jobs(4_000);
            assert!(jobs.into_iter().eq(first..first + 4_000), "{publishers}");
            fixture.commit_outcomes();
            assert_eq!(fixture.log.objects.gap_count(ObjectId::new(1)), 0);
        }
        assert!(fixture.log.visited.get() as u64 <= 3 * JOBS);
    }
}

#[test]
fn failures_behind_a_deferred_backlog_are_committed_and_outlast_the_leader() {
    let queue = ObjectId::new(1);
    for is_ordered in [false, true] {
        let mut fixture = queue_with_a_burst(is_ordered, 2);
        let last_attempt = fixture.log.policy.max_attempts;
        for attempt in [1, last_attempt] {
            assert_eq!(fixture.take_jobs(1), [BURST]);
            let report = GroupReport {
                limit: 0,
                ..failure(BURST, attempt)
            };
            fixture.report(1, vec![report]);
            fixture.commit_outcomes();
            let row = fixture.log.objects.pending(queue, Offset::new(BURST));
            assert_eq!(row.unwrap().failed_attempts, attempt);
            fixture.log.time = fixture.log.time.plus_millis(3_600_000);
            fixture.lead_queue(&[]);
        }
        assert_eq!(fixture.log.objects.dead_letters(queue).messages, 1);
        assert_eq!(fixture.finish_jobs(2), [0, BURST + 1]);
    }
}

#[test]
fn new_leader_leaves_a_deferred_job_with_its_holder() {
    let mut fixture = queue_with_a_burst(false, 0);
    fixture.lead_queue(&[BURST - 1]);
    assert!(fixture.take_jobs(u32::MAX).into_iter().eq(0..BURST - 1));
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn uneven_backlogs_are_delivered_once_and_in_order_despite_failures_and_new_leaders() {
    for seed in 2..4_u64 {
        let random = |number: u64| stable_hash(seed, &number.to_le_bytes());
        let mut fixture = Fixture::new();
        fixture.log.policy.is_ordered = seed % 2 == 1;
        let total = 30_000;
        for number in 0..total {
            let value = random(number / 7);
            let client = (value >> 8) % [8, 8, 40, 600][value as usize % 4];
            fixture.append(&format!("{}/{client}", client % 3), 1);
        }
        fixture.store_queue(0);
        fixture.lead_queue(&[]);
        let mut latest = BTreeMap::new();
        let mut failed = BTreeSet::new();
        let mut done = BTreeSet::new();
        for round in 1_u64.. {
            let mut report = progress(QUEUE, 0, &[], &[]);
            for job in fixture.take_jobs(100) {
                let topic = fixture.log.messages[job as usize].0.clone();
                assert!(
                    failed.contains(&job) || latest.insert(topic, job) < Some(job),
                    "{seed} {job}"
                );
                if random(!job).is_multiple_of(97) && failed.insert(job) {
                    report.failed.extend(failure(job, 1).failed);
                } else {
                    assert!(done.insert(job), "{seed}: {job} is repeated");
                    report.acked.push(Offset::new(job));
                }
            }
            fixture.report(1, vec![report]);
            if round % 20 == 0 {
                fixture.log.time = fixture.log.time.plus_millis(3_600_000);
                fixture.commit_outcomes();
            }
            if round % 140 == 0 {
                fixture.lead_queue(&[]);
            }
            if fixture.log.objects.waiting(ObjectId::new(1)).messages == 0 {
                break;
            }
            assert!(round < total, "{seed}: the queue has stalled");
        }
        assert_eq!(done.len() as u64, total);
    }
}

#[test]
fn node_that_reports_but_does_not_poll_loses_its_assignments() {
    let mut fixture = Fixture::new();
    fixture.register(1, UNLIMITED);
    fixture.register(2, UNLIMITED);
    fixture.append("t", 4);
    let mut received = fixture.receive(1);
    for _ in 0..2 {
        fixture.now += Duration::from_secs(1);
        fixture.report(2, vec![progress(GROUP, UNLIMITED, &[], &[])]);
        fixture.dispatcher.tick(&fixture.log, fixture.now);
        received.extend(fixture.receive(1));
    }
    assert_eq!(received.len(), 4);
}

#[test]
fn retries_of_one_publisher_hold_back_only_its_own_jobs() {
    let mut fixture = Fixture::new();
    fixture.append("flood", CROWD_OF_RETRIES as usize + 2);
    fixture.append("other", 1);
    fixture.store_pending("flood", CROWD_OF_RETRIES, Timestamp::new(1));
    fixture.report(1, vec![registration(QUEUE, UNLIMITED, &[], &[])]);
    assert_eq!(fixture.receive_offsets(1), [CROWD_OF_RETRIES + 2]);

    let done = ObjectRow::Pending(ObjectId::new(1), Offset::default(), None);
    fixture.log.objects.apply_rows(vec![done]);
    fixture.refresh_objects();
    let deferred = [CROWD_OF_RETRIES, CROWD_OF_RETRIES + 1];
    assert_eq!(fixture.receive_offsets(1), deferred);
}

#[test]
fn due_messages_of_another_principal_pass_a_burst_in_the_order_of_their_times() {
    let id = ObjectId::DELAYED;
    let key = id.key();
    let burst = MAX_QUEUED as u64 + 100;
    let mut fixture = Fixture::new();
    fixture.append("t", burst as usize + 3);
    let mut stored = Progress::default();
    stored.cursor.offset = fixture.log.end();
    let mut rows = vec![ObjectRow::Progress(id, Some(stored))];
    let messages = (0..burst).map(|_| (1, 1));
    let messages = messages.chain([(2, 30), (2, 20), (2, 10)]);
    for (offset, (principal, due)) in (0..).zip(messages) {
        let row = Pending::new(Timestamp::default(), 1, principal, Timestamp::new(due));
        rows.push(ObjectRow::Pending(id, Offset::new(offset), Some(row)));
    }
    fixture.log.objects.apply_rows(rows);
    let report = |fixture: &mut Fixture, report| {
        let limited = GroupReport {
            max_messages: 4,
            ..report
        };
        fixture.report(1, vec![limited]);
        fixture.receive_offsets(1)
    };
    fixture.log.time = Timestamp::new(1);
    let first = registration(key.as_str(), UNLIMITED, &[], &[]);
    assert_eq!(report(&mut fixture, first), [0, 1, 2, 3]);

    fixture.log.time = Timestamp::new(30);
    fixture.refresh_objects();
    let mut acked = 0;
    for next in [burst + 2, burst + 1, burst, 4, 5] {
        let ack = progress(key.as_str(), UNLIMITED, &[acked], &[]);
        assert_eq!(report(&mut fixture, ack), [next]);
        acked = next;
    }
}

#[test]
fn due_message_that_a_consumer_holds_is_not_assigned_again_when_its_turn_comes() {
    let id = ObjectId::DELAYED;
    let key = id.key();
    let mut fixture = Fixture::new();
    fixture.append("t", 2);
    let mut stored = Progress::default();
    stored.cursor.offset = fixture.log.end();
    let mut rows = vec![ObjectRow::Progress(id, Some(stored))];
    for (offset, due) in [(0, 1), (1, 2)] {
        let row = Pending::new(Timestamp::default(), 1, 1, Timestamp::new(due));
        rows.push(ObjectRow::Pending(id, Offset::new(offset), Some(row)));
    }
    fixture.log.objects.apply_rows(rows);
    // The second is not loaded yet, like one beyond its sender's share.
    fixture.log.time = Timestamp::new(1);
    fixture.report(1, vec![registration(key.as_str(), UNLIMITED, &[], &[1])]);
    fixture.log.time = Timestamp::new(2);
    fixture.refresh_objects();
    assert_eq!(fixture.receive_offsets(1), [0]);
}

#[test]
fn dead_letters_stop_a_queue_only_before_version_4() {
    let count = ObjectTables::MAX_PENDING;
    let mut fixture = Fixture::new();
    fixture.log.cluster_version = 3;
    fixture.append("t", count as usize + 1);
    fixture.store_pending("t", count, Timestamp::NEVER);
    fixture.report(1, vec![registration(QUEUE, UNLIMITED, &[], &[])]);
    assert!(fixture.receive(1).is_empty());
    fixture.log.cluster_version = 4;
    fixture.dispatcher.tick(&fixture.log, fixture.now);
    fixture.receive(1);
    fixture.refresh_objects();
    assert_eq!(fixture.receive_offsets(1), [count]);
}

/// Tries every sequence of three reports from two nodes. The first precedes the scan.
#[test]
fn contradictory_reports_break_no_invariant() {
    for group in [GROUP, QUEUE] {
        let attempt = FailedAttempt {
            offset: Offset::new(0),
            number: 1,
            failure: Failure::TimedOut,
        };
        let reports = [
            registration(group, ONE, &[], &[]),
            registration(group, 0, &[], &[1, 0, 0, u64::MAX]),
            registration(group, UNLIMITED, &[0], &[0]),
            progress(group, ONE, &[0, 0, u64::MAX], &[0]),
            progress(group, UNLIMITED, &[], &[0, 1, 1]),
            GroupReport {
                failed: vec![attempt],
                ..progress(group, ONE, &[], &[])
            },
        ];
        let choices = reports.len() * 2;
        for sequence in 0..choices.pow(3) {
            let mut fixture = Fixture::new();
            fixture.append("t", 3);
            fixture.store_queue(0);
            for step in 0..3 {
                let choice = sequence / choices.pow(step) % choices;
                let node = 1 + choice as u64 % 2;
                fixture.report(node, vec![reports[choice / 2].clone()]);
                fixture.receive(node);
            }
            // No report has settled the last message, so it must outlive both nodes.
            fixture.log.nodes_up = vec![3];
            fixture.dispatcher.tick(&fixture.log, fixture.now);
            fixture.report(3, vec![registration(group, UNLIMITED, &[], &[])]);
            assert!(
                fixture.receive_offsets(3).contains(&2),
                "{group} {sequence}"
            );
        }
    }
}
