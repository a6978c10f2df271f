//! Tests the index of a shard, and everything that decides from it, against a plain list of
//! messages. The state machines run without Raft.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use proptest::prelude::*;
use quorate_model::Target;
use quorate_model::access::{TopicSet, UserName};
use quorate_model::ids::{
    Epoch, Incarnation, NodeId, Offset, Origin, Revision, Sequence, ShardIndex, Timestamp,
};
use quorate_model::message_log::objects::ObjectTables;
use quorate_model::message_log::{
    Addressees, AddresseesBuf, Author, BacklogSize, Compaction, FetchedMessage, Holder,
    LoggedForBuf, MessageBatchWriter, MessageWriter, ReadDepth, Record, ShardCommand, ShardSurvey,
    StoredMessage,
};
use quorate_model::protocol::wire;
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::hold::{Hold, Withholding};
use quorate_model::session::reader_id::ReaderId;
use quorate_model::session::{Cursor, SessionCheckpoint, SessionRequest};
use quorate_model::state::ClusterState;
use quorate_model::state::command::{Batch, Command, Request};
use quorate_model::state::view::ClusterView;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_raft_store::{Machine, PointRecord, StoreError};

use super::liveness::Liveness;
use super::{budget, compaction, fair_share};
use crate::config::CoreConfig;
use crate::message_log::index::{
    AttachmentId, Attachments, Expiry, IndexSnapshot, Period, PointLists, Subscriptions,
};
use crate::message_log::machine::{ShardMachine, decode_lists};
use crate::message_log::survey::Survey;
use crate::message_log::{backlog, catch_up};
use crate::raft::propose::batch_cache::BatchCache;
use crate::samples;

const ORIGIN: Origin = Origin {
    node: NodeId::new(1),
    incarnation: Incarnation::new(1),
};
/// Every fourth entry is a snapshot point.
const POINT_INTERVAL_BYTES: u64 = 16_384;
const AMPLE_INDEX_BYTES: usize = 1 << 30;

/// What the Raft store keeps of the snapshot points.
#[derive(Default)]
struct Points {
    records: Mutex<BTreeMap<u64, PointRecord>>,
    reads: AtomicUsize,
}

impl Attachments for Points {
    fn read(&self, id: AttachmentId) -> Result<Option<Vec<u8>>, StoreError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let records = self.records.lock();
        let record = records.get(&id.point.get());
        Ok(record.map(|record| record.attachments[id.number as usize].clone()))
    }

    fn read_lists(&self, point: ShardIndex) -> Result<Option<PointLists>, StoreError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let records = self.records.lock();
        let record = records.get(&point.get());
        let lists = record.map(|record| decode_lists(point, &record.summary));
        lists.transpose()
    }
}

struct Message {
    view_revision: Revision,
    time: Timestamp,
    expires: Option<Timestamp>,
    topic: TopicName,
    filters: LoggedForBuf,
    addressees: AddresseesBuf,
    body: Vec<u8>,
}

impl Message {
    fn stored(&self) -> StoredMessage<'_> {
        StoredMessage {
            id: None,
            topic: self.topic.as_str(),
            filters: self.filters.get(),
            body: &self.body,
            addressees: self.addressees.get(),
        }
    }
}

/// A cluster state and one shard.
struct World {
    cluster: ClusterState,
    epochs: BTreeMap<ClientId, Epoch>,
    machine: ShardMachine,
    index_bytes: usize,
    points: Arc<Points>,
    /// The entries of the shard, from index 1 on.
    entries: Vec<Vec<u8>>,
    /// Every message that was ever appended, by offset.
    messages: Vec<Message>,
    /// Given to each new message.
    addressees: AddresseesBuf,
}

fn new_machine(index_bytes: usize) -> ShardMachine {
    ShardMachine::new(
        Arc::new(BatchCache::new(1)),
        POINT_INTERVAL_BYTES,
        index_bytes,
    )
}

fn client(name: &str) -> ClientId {
    ClientId::new(name).unwrap()
}

fn reader(name: &str) -> ReaderId {
    ReaderId::Session(client(name))
}

fn batch<C>(sequence: u64, time: Timestamp, command: C) -> Batch<C> {
    let request = Request {
        origin: ORIGIN,
        sequence: Sequence::new(sequence),
        commands: vec![command],
    };
    Batch {
        time,
        requests: vec![request],
    }
}

impl World {
    fn new() -> Self {
        Self::with_index_bytes(AMPLE_INDEX_BYTES)
    }

    fn with_index_bytes(index_bytes: usize) -> Self {
        let mut world = Self {
            cluster: ClusterState::new(1),
            epochs: BTreeMap::new(),
            machine: new_machine(index_bytes),
            index_bytes,
            points: Arc::default(),
            entries: Vec::new(),
            messages: Vec::new(),
            addressees: AddresseesBuf::default(),
        };
        world.machine.skip(0);
        world.store_point(0);
        world.commit(samples::form(ORIGIN));
        world
    }

    /// Each entry of the shard takes a millisecond.
    fn now(&self) -> Timestamp {
        Timestamp::new(1_000 + self.entries.len() as u64)
    }

    fn expiry(&self) -> Expiry {
        Expiry {
            appended_before: Timestamp::default(),
            expires_before: self.now(),
        }
    }

    fn period(&self) -> Period {
        Period {
            expiry: self.expiry(),
            until: Timestamp::NEVER,
        }
    }

    fn index(&self) -> IndexSnapshot {
        self.machine.index(self.points.clone()).unwrap()
    }

    fn end(&self) -> Offset {
        Offset::new(self.messages.len() as u64)
    }

    fn commit(&mut self, command: Command) {
        let revision = self.cluster.revision().next();
        let batch = batch(revision.get(), self.now(), command);
        self.cluster
            .apply(revision, &batch, &wire::encode_batch(&batch));
    }

    fn commit_to_shard(&mut self, command: ShardCommand) {
        let index = self.entries.len() as u64 + 1;
        let entry = wire::encode_batch(&batch(index, self.now(), command));
        self.machine.apply(index, &entry).unwrap();
        self.store_point(index);
        self.entries.push(entry);
    }

    fn store_point(&mut self, index: u64) {
        let mut records = self.points.records.lock();
        records.extend(self.machine.take_snapshot_point().map(|new| (index, new)));
    }

    /// Creates the session if necessary. Its principal is the first letter of its name.
    fn subscribe(&mut self, name: &str, filter: &str) {
        let client = client(name);
        if !self.epochs.contains_key(&client) {
            let cursor = Cursor {
                shard: 0,
                next: self.end(),
                sent: self.end(),
                received: Vec::new(),
                unconfirmed: Vec::new(),
            };
            let request = SessionRequest {
                user: Some(UserName::new(&name[..1]).unwrap()),
                cursors: vec![cursor],
                ..SessionRequest::new(None, 3_600)
            };
            self.commit(Command::ClaimSession {
                client: client.clone(),
                request,
            });
            let epoch = Epoch::new(self.cluster.revision());
            self.epochs.insert(client.clone(), epoch);
        }
        self.commit(samples::subscribe(&client, self.epochs[&client], filter));
    }

    fn consume(&mut self, name: &str, next: Offset) {
        self.commit(Command::AdvanceCursors {
            shard: 0,
            readers: vec![(reader(name), next)],
            drops_messages: false,
        });
    }

    /// Appends one entry. Its messages expire after `lifetime` further entries.
    fn publish<'a>(&mut self, topics: impl IntoIterator<Item = &'a str>, lifetime: Option<u64>) {
        let view_revision = self.cluster.revision();
        let expires = lifetime.map(|lifetime| self.now().plus_millis(lifetime));
        let mut writer = MessageWriter::default();
        for topic in topics {
            let topic = TopicName::new(topic).unwrap();
            let mut filters = LoggedForBuf::default();
            self.cluster.view().for_each_target(&topic, |target| {
                if let Target::Log(filter) = target {
                    filters.push(filter);
                }
            });
            let record = Record {
                qos: QoS::AtLeastOnce,
                retain: false,
                publisher: None,
                expires,
                author: Author::default(),
                properties: &[],
                payload: &vec![0; self.messages.len() % 7],
                delay: None,
            };
            let message = Message {
                view_revision,
                time: self.now(),
                expires,
                topic,
                filters,
                addressees: self.addressees.clone(),
                body: record.to_bytes(),
            };
            writer.add(&message.stored());
            self.messages.push(message);
        }
        self.commit_to_shard(ShardCommand::Append {
            view_revision,
            messages: writer.into_bytes(),
        });
    }

    /// The offsets of the needed messages that have not expired, as the collector finds them.
    fn needed(&self) -> Vec<Offset> {
        let sessions = self.cluster.sessions_snapshot();
        let objects = ObjectTables::default();
        let mut liveness = Liveness::new(&sessions, &objects, 0);
        let index = self.index();
        let mut offsets = Vec::new();
        for extent in index.extents() {
            let needed = liveness.needed_in(&index, extent).unwrap();
            let postings = needed.into_iter().map(|(posting, _)| posting);
            let unexpired = postings.filter(|posting| !self.expiry().has_expired(posting));
            offsets.extend(unexpired.map(|posting| posting.offset));
        }
        let period = Period {
            expiry: self.expiry(),
            until: Timestamp::NEVER,
        };
        let size = liveness.needed_size(&index, period).unwrap().total;
        assert_eq!(size.messages, offsets.len() as u64, "the total backlog");
        offsets
    }

    fn trim(&mut self) {
        let before = self.needed().first().copied().unwrap_or(self.end());
        self.commit_to_shard(ShardCommand::Trim {
            before,
            removed_nodes: Vec::new(),
            ended_sessions: Vec::new(),
        });
    }

    /// Compacts the shard up to one of its snapshot points. Returns the purge point after each run.
    fn compact(&mut self, choice: usize) -> Vec<ShardIndex> {
        let points = self.machine.point_sizes();
        let Some(&(point, _)) = points.get(choice % points.len().max(1)) else {
            return Vec::new();
        };
        let purge_points = self.compact_until_interrupted(point, usize::MAX);
        assert!(self.machine.purge_point() >= point, "nothing can be purged");
        purge_points
    }

    fn compact_until_interrupted(&mut self, point: ShardIndex, runs: usize) -> Vec<ShardIndex> {
        let mut purge_points = Vec::new();
        let sessions = self.cluster.sessions_snapshot();
        let objects = ObjectTables::default();
        let mut liveness = Liveness::new(&sessions, &objects, 0);
        let index = self.index();
        for mut range in compaction::ranges(&index, point) {
            while !range.is_empty() && purge_points.len() < runs {
                let plan =
                    compaction::plan_run(&index, &mut liveness, self.expiry(), range.clone());
                let plan = plan.unwrap();
                let mut kept = MessageBatchWriter::default();
                for offset in plan.offsets {
                    let message = &self.messages[offset.get() as usize];
                    let revision = message.view_revision;
                    let fetched =
                        FetchedMessage::new(offset, revision, message.time, message.stored());
                    compaction::copy(fetched, &mut kept);
                }
                self.commit_to_shard(ShardCommand::Compact(Box::new(Compaction {
                    from: range.start,
                    kept: kept.finish(plan.end),
                })));
                range.start = plan.end;
                purge_points.push(self.machine.purge_point());
            }
        }
        purge_points
    }

    /// Purges the Raft log and starts a new machine. Returns how many entries that applied.
    fn restart(&mut self) -> usize {
        let purge_point = self.machine.purge_point().get();
        let mut restarted = new_machine(self.index_bytes);
        restarted.replace(self.machine.oldest_state().build());
        let mut records = self.points.records.lock();
        records.retain(|index, _| *index > purge_point);
        for (index, record) in records.iter() {
            let restored = restarted.restore_snapshot_point(*index, &record.summary);
            restored.unwrap();
        }
        let newest_point = restarted.state().last_applied().get();
        let remaining = &self.entries[newest_point as usize..];
        for (index, entry) in (newest_point + 1..).zip(remaining) {
            restarted.apply(index, entry).unwrap();
            assert_eq!(restarted.take_snapshot_point(), None);
        }
        assert_eq!(restarted.state().digest(), self.machine.state().digest());
        assert_eq!(restarted.point_sizes(), self.machine.point_sizes());
        assert_eq!(restarted.retained_bytes(), self.machine.retained_bytes());
        self.machine = restarted;
        remaining.len()
    }

    fn has_expired(&self, offset: Offset) -> bool {
        let expires = self.messages[offset.get() as usize].expires;
        expires.is_some_and(|expires| expires < self.now())
    }

    /// The session's backlog, found by matching every message.
    fn expected_backlog(&self, name: &str) -> Vec<Offset> {
        let sessions = self.cluster.sessions_snapshot();
        let positions: Vec<_> = sessions.positions(&reader(name), 0).collect();
        let mut offsets = Vec::new();
        for (offset, message) in (0..).map(Offset::new).zip(&self.messages) {
            let is_needed = positions.iter().any(|(filter, position)| {
                filter.matches(&message.topic) && position.needs(offset, message.view_revision)
            });
            if is_needed && !self.has_expired(offset) {
                offsets.push(offset);
            }
        }
        offsets
    }

    fn subscriptions(&self, name: &str) -> Subscriptions {
        let sessions = self.cluster.sessions_snapshot();
        sessions.positions(&reader(name), 0).collect()
    }

    /// A session whose node has read the shard up to `next`.
    fn reader_at(&self, name: &str, next: Offset) -> catch_up::Reader {
        let sessions = self.cluster.sessions_snapshot();
        let subscriptions = catch_up::subscriptions_from(&sessions, &reader(name), 0, next);
        catch_up::Reader {
            next,
            subscriptions: Some(subscriptions),
            max_kib: None,
        }
    }

    /// The offsets that catch-up reads return to the session, and the number of reads.
    fn catch_up(&self, name: &str) -> (Vec<Offset>, usize) {
        let mut next = Offset::default();
        let mut offsets = Vec::new();
        for reads in 1.. {
            let readers = [self.reader_at(name, next)];
            let (read, progress) =
                catch_up::plan(&self.index(), &readers, ReadDepth::All, Vec::new()).unwrap();
            assert_eq!(read, progress[0].offsets);
            offsets.extend(read);
            if progress[0].oldest_unread.is_none() {
                assert_eq!(progress[0].next, self.end());
                return (offsets, reads);
            }
            assert!(progress[0].next > readers[0].next, "the read is stuck");
            next = progress[0].next;
        }
        unreachable!()
    }

    fn survey(&self) -> ShardSurvey {
        let sessions = self.cluster.sessions_snapshot();
        let index = self.index();
        let survey = Survey::run(&index, &sessions, 0, self.period()).unwrap();
        survey.report(|_, _| true)
    }

    /// The number of times that postings have been read from the disk since the last call.
    fn take_disk_reads(&self) -> usize {
        self.points.reads.swap(0, Ordering::Relaxed)
    }

    fn check(&self) {
        let survey = self.survey();
        let holders = survey.holders.iter();
        let surveyed: BTreeMap<_, _> = holders.flat_map(|h| h.consumers.iter().cloned()).collect();
        let mut needed = BTreeSet::new();
        for name in SESSIONS {
            let expected = self.expected_backlog(name);
            let (mut read, _) = self.catch_up(name);
            read.retain(|offset| !self.has_expired(*offset));
            assert_eq!(read, expected, "catch-up of {name}");

            let readers = [self.subscriptions(name)];
            for max_spans in [1, 6, 40] {
                let backlogs = backlog::measure(&self.index(), &readers, self.period(), max_spans);
                let mut counted = 0;
                for span in &backlogs.unwrap()[0] {
                    counted += span.size.messages as usize;
                    let before_end = expected.partition_point(|offset| *offset < span.end);
                    assert_eq!(counted, before_end, "backlog of {name}");
                }
                assert_eq!(counted, expected.len(), "backlog of {name}");
            }

            let usage = surveyed.get(&reader(name)).copied().unwrap_or_default();
            assert!(
                usage.size.messages >= expected.len() as u64,
                "survey of {name}"
            );
            needed.extend(expected);
        }
        assert_eq!(self.needed(), Vec::from_iter(needed));
        // Each share is rounded up, once for each subscription.
        let shares: u64 = surveyed.values().map(|usage| usage.share).sum();
        let rounding = (SESSIONS.len() * FILTERS.len()) as u64;
        assert!(shares <= survey.live_bytes + rounding, "{survey:?}");
    }
}

const SESSIONS: [&str; 4] = ["a1", "a2", "b1", "c1"];
const FILTERS: [&str; 4] = ["t/1", "t/2", "t/+", "u"];
const TOPICS: [&str; 5] = ["t/1", "t/2", "t/3", "u", "v"];

#[derive(Clone, Debug)]
enum Action {
    Subscribe(&'static str, &'static str),
    Publish(Vec<&'static str>, Option<u64>),
    /// Consumes all but this many messages of the shard.
    Consume(&'static str, u64),
    Trim,
    Compact(usize),
    Restart,
}

fn action() -> impl Strategy<Value = Action> {
    let session = || prop::sample::select(&SESSIONS[..]);
    let filter = prop::sample::select(&FILTERS[..]);
    let topics = || prop::sample::select(&TOPICS[..]);
    let few_or_pages = prop_oneof![
        30 => prop::collection::vec(topics(), 1..6),
        1 => prop::collection::vec(topics(), 500..600),
    ];
    let lifetime = prop::option::weighted(0.2, 0..30_u64);
    prop_oneof![
        3 => (session(), filter).prop_map(|(name, filter)| Action::Subscribe(name, filter)),
        16 => (few_or_pages, lifetime).prop_map(|(topics, life)| Action::Publish(topics, life)),
        3 => (session(), 0..40_u64).prop_map(|(name, left)| Action::Consume(name, left)),
        1 => Just(Action::Trim),
        2 => any::<usize>().prop_map(Action::Compact),
        1 => Just(Action::Restart),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    #[ignore = "slow: run by .ci/full slow-tests"]
    fn index_agrees_with_a_list_of_all_messages(
        actions in prop::collection::vec(action(), 0..90),
        index_bytes in prop::sample::select(&[0, 200, AMPLE_INDEX_BYTES][..]),
    ) {
        let mut world = World::with_index_bytes(index_bytes);
        for action in actions {
            match action {
                Action::Subscribe(name, filter) => world.subscribe(name, filter),
                Action::Publish(topics, lifetime) => {
                    world.publish(topics, lifetime);
                    continue;
                }
                Action::Consume(name, left) => {
                    let next = world.end().get().saturating_sub(left);
                    world.consume(name, Offset::new(next));
                }
                Action::Trim => world.trim(),
                Action::Compact(choice) => drop(world.compact(choice)),
                Action::Restart => _ = world.restart(),
            }
            world.check();
        }
        world.check();
    }
}

/// `archiver` has 4,000 messages in 100 blocks, and `device` has one in their midst. Nothing is
/// cached.
fn world_with_a_backlog() -> World {
    let mut world = World::new();
    world.subscribe("archiver", "telemetry/#");
    world.subscribe("device", "command");
    world.subscribe("idle", "nothing");
    for entry in 0..400 {
        let topic = if entry == 200 {
            "command"
        } else {
            "telemetry/2"
        };
        world.publish(["telemetry/1"; 9].into_iter().chain([topic]), None);
    }
    world.restart();
    world
}

#[test]
fn restart_applies_only_the_entries_after_the_newest_point() {
    let mut world = world_with_a_backlog();
    assert!(world.restart() < 4);
    assert_eq!(world.take_disk_reads(), 0);
    assert_eq!(world.catch_up("archiver").0.len(), 3_999);
}

#[test]
fn compaction_frees_space_as_it_passes_an_earlier_copy() {
    let mut world = world_with_a_backlog();
    world.compact(0);
    for _ in 0..400 {
        world.publish(["telemetry/1"; 10], None);
    }

    let newest = world.machine.point_sizes().len() - 1;
    assert_frees_space_steadily(&world.compact(newest));
    assert_eq!(world.needed().len(), 8_000);
}

#[track_caller]
fn assert_frees_space_steadily(purge_points: &[ShardIndex]) {
    let stalls = purge_points.chunk_by(|earlier, later| earlier == later);
    let longest_stall = stalls.map(<[_]>::len).max().unwrap();
    assert!(longest_stall <= 2, "{purge_points:?}");
}

/// Publishes `messages`, and then copies the oldest point `copies` times, each time followed by
/// `appends` new messages.
fn copy_a_backlog(world: &mut World, messages: usize, copies: usize, appends: usize) {
    for _ in 0..messages {
        world.publish(["t"], None);
    }
    for _ in 0..copies {
        world.compact(0);
        for _ in 0..appends {
            world.publish(["t"], None);
        }
    }
}

#[test]
fn compaction_frees_space_where_runs_alternate_with_appends() {
    let mut world = World::new();
    world.subscribe("a1", "t");
    copy_a_backlog(&mut world, 400, 100, 3);

    let newest = world.machine.point_sizes().len() - 1;
    assert_frees_space_steadily(&world.compact(newest));
    world.check();
}

#[test]
fn compaction_frees_space_although_it_is_interrupted() {
    let mut world = World::new();
    world.subscribe("a1", "t");
    // The oldest point then has the highest offsets.
    copy_a_backlog(&mut world, 400, 99, 0);

    let &(newest, _) = world.machine.point_sizes().last().unwrap();
    let mut purge_points = Vec::new();
    while world.machine.purge_point() < newest {
        let step = world.compact_until_interrupted(newest, 1);
        assert_eq!(step.len(), 1);
        purge_points.extend(step);
    }
    assert_frees_space_steadily(&purge_points);
    world.check();
}

#[test]
fn compaction_merges_runs_that_alternate_with_appends() {
    let mut world = World::new();
    world.subscribe("a1", "t");
    for round in 0..4 {
        copy_a_backlog(&mut world, 64, 16, 3);
        world.compact(world.machine.point_sizes().len() - 1);
        let runs = world.machine.state().runs_after(Offset::default()).count();
        assert!(runs <= 24, "{runs} runs after round {round}");
    }
    world.check();
}

#[test]
fn catch_up_reads_nothing_of_another_backlog() {
    let world = world_with_a_backlog();
    assert_eq!(world.catch_up("idle"), (Vec::new(), 1));
    assert_eq!(world.take_disk_reads(), 0);
    assert_eq!(world.catch_up("device"), (vec![Offset::new(2_009)], 1));
    assert_eq!(world.take_disk_reads(), 1);
}

/// Each of 200 devices has one message in each of 40 blocks. The lists take 700 kB.
fn world_with_a_list_for_each_message(index_bytes: usize) -> World {
    let mut world = World::with_index_bytes(index_bytes);
    let devices: Vec<_> = (0..200).map(|number| format!("d{number}")).collect();
    for device in &devices {
        world.subscribe(device, device);
    }
    for _ in 0..40 {
        for part in devices.chunks(50) {
            world.publish(part.iter().map(String::as_str), None);
        }
    }
    world
}

#[test]
fn index_of_a_fleet_stays_within_its_memory() {
    const INDEX_BYTES: usize = 100_000;
    let mut world = world_with_a_list_for_each_message(INDEX_BYTES);
    for _ in 0..2 {
        assert!(world.machine.index_memory_size() <= INDEX_BYTES);
        assert_eq!(world.survey().holders[0].usage.size.messages, 8_000);
        assert_eq!(world.catch_up("d7").0, world.expected_backlog("d7"));
        assert!(world.machine.index_memory_size() <= INDEX_BYTES);
        world.compact(1);
        world.restart();
    }
    for number in 0..200 {
        world.consume(&format!("d{number}"), world.end());
    }
    world.trim();
    assert_eq!(world.machine.index_memory_size(), 0);
}

#[test]
fn bloom_filters_shrink_to_fit_and_miss_no_message() {
    let world = world_with_a_list_for_each_message(4_000);
    // The cache keeps one block of 18 kB. Unfolded, the Bloom filters would take another 20 kB.
    assert!(world.machine.index_memory_size() <= 22_000);
    assert_eq!(world.catch_up("d7").0, world.expected_backlog("d7"));
}

#[test]
fn large_backlog_does_not_crowd_a_small_one_out_of_a_read() {
    let world = world_with_a_backlog();
    let names = ["idle", "archiver", "device"];
    let readers = names.map(|name| world.reader_at(name, Offset::default()));
    let (_, progress) =
        catch_up::plan(&world.index(), &readers, ReadDepth::All, Vec::new()).unwrap();
    assert!(progress[1].oldest_unread.is_some());
    assert_eq!(progress[2].offsets, [Offset::new(2_009)]);
    assert_eq!(progress[2].oldest_unread, None);
}

#[test]
fn read_gives_a_session_no_more_than_its_node_has_room_for() {
    let world = world_with_a_backlog();
    let reader = catch_up::Reader {
        max_kib: NonZeroU16::new(4),
        ..world.reader_at("archiver", Offset::default())
    };
    let (_, progress) =
        catch_up::plan(&world.index(), &[reader], ReadDepth::All, Vec::new()).unwrap();
    let backlog = world.expected_backlog("archiver");
    let count = progress[0].offsets.len();
    assert!((1..=32).contains(&count), "{count} messages");
    assert_eq!(progress[0].offsets, backlog[..count]);
    assert_eq!(progress[0].next, backlog[count]);
}

/// The broadcasts lie in another session's backlog, whose postings exceed the cache.
#[test]
fn fleet_that_missed_the_same_broadcasts_loads_each_block_once() {
    const BROADCASTS: usize = 5;
    let mut world = World::new();
    world.subscribe("archiver", "telemetry");
    world.subscribe("device", "all");
    for _ in 0..BROADCASTS {
        world.publish(iter::repeat_n("telemetry", 16_000).chain(["all"]), None);
    }
    world.restart();
    let readers = ["device"; 10].map(|name| world.reader_at(name, Offset::default()));
    let (_, progress) =
        catch_up::plan(&world.index(), &readers, ReadDepth::All, Vec::new()).unwrap();
    assert_eq!(progress[9].offsets.len(), BROADCASTS);
    assert_eq!(world.take_disk_reads(), BROADCASTS);
}

/// Reading ahead for the first sessions would load each block again for the later ones.
#[test]
fn fleet_that_fills_a_read_from_one_block_loads_no_other() {
    let world = world_with_a_backlog();
    let readers = ["archiver"; 300].map(|name| world.reader_at(name, Offset::default()));
    catch_up::plan(&world.index(), &readers, ReadDepth::All, Vec::new()).unwrap();
    assert_eq!(world.take_disk_reads(), 1);
}

/// The node of a connected session does not learn that the cores have advanced its cursor.
#[test]
fn catch_up_skips_the_messages_that_were_counted_as_dropped() {
    let mut world = world_with_a_backlog();
    world.consume("archiver", Offset::new(3_000));
    assert_eq!(world.catch_up("archiver").0.len(), 1_000);
}

/// Each of a thousand payers gets only 64 spans.
#[test]
fn one_round_drops_most_of_a_cut_with_few_spans() {
    let world = world_with_a_backlog();
    let readers = [world.subscriptions("archiver")];
    let backlogs = backlog::measure(&world.index(), &readers, world.period(), 64).unwrap();
    for cut in [10, 500, 2_000, 3_900] {
        let limit = BacklogSize {
            messages: 3_999 - cut,
            ..BacklogSize::UNLIMITED
        };
        let dropped = fair_share::oldest_spans(&[&backlogs[0]], limit)[0].size;
        let expected = cut * 2 / 3..=cut;
        assert!(expected.contains(&dropped.messages), "{cut}: {dropped:?}");
    }
}

#[test]
fn expired_messages_of_others_cause_no_reads_of_a_backlog() {
    let mut world = World::new();
    world.subscribe("archiver", "telemetry");
    world.subscribe("device", "command");
    for _ in 0..40 {
        world.publish(["command"], Some(0));
        world.publish(["telemetry"], None);
    }
    world.restart();
    assert_eq!(world.survey().holders[0].usage.size.messages, 40);
    let readers = ["archiver", "device"].map(|name| world.subscriptions(name));
    backlog::measure(&world.index(), &readers, world.period(), 1).unwrap();
    assert_eq!(world.take_disk_reads(), 0);
}

#[test]
fn nearly_full_log_is_not_surveyed_for_each_append() {
    let budget = budget::Budget { bytes: 100 << 20 };
    assert!(!budget.is_survey_urgent(95 << 20, 4_096));
    assert!(budget.is_survey_urgent(95 << 20, 1 << 20));
    // Appends wait, so the log cannot grow.
    assert!(budget.is_survey_urgent(113 << 20, 0));
}

#[test]
fn retention_reads_nothing_of_an_untouched_or_consumed_backlog() {
    let mut world = world_with_a_backlog();
    let survey = world.survey();
    let holders = survey.holders.iter();
    let holders = holders.map(|holder| (holder.holder.clone(), holder.usage.size.messages));
    let principal = |name| Holder::Principal(UserName::new(name).unwrap());
    assert!(holders.eq([(principal("a"), 3_999), (principal("d"), 1)]));

    world.consume("archiver", world.end());
    world.consume("device", world.end());
    assert_eq!(world.needed(), []);
    assert_eq!(world.survey().live_bytes, 0);
    assert_eq!(world.take_disk_reads(), 0);
}

#[test]
fn expired_messages_soon_stop_counting_against_their_holder() {
    let mut world = World::new();
    world.subscribe("a1", "t");
    world.publish(["t"; 9], Some(1_000));
    world.publish(["t"], None);
    let config = CoreConfig::new(ORIGIN.node, ORIGIN.incarnation);
    let period = Period {
        expiry: budget::expiry(
            &config,
            &ClusterView::new(0),
            world.now().plus_millis(4_000),
        ),
        until: Timestamp::NEVER,
    };
    let sessions = world.cluster.sessions_snapshot();
    let index = world.index();
    let survey = Survey::run(&index, &sessions, 0, period).unwrap();
    let holders = survey.report(|_, _| true).holders;
    assert_eq!(holders[0].usage.size.messages, 1);
}

#[test]
fn principal_is_charged_once_for_the_sessions_that_share_a_filter() {
    let mut world = World::new();
    for name in ["a1", "a2", "a3"] {
        world.subscribe(name, "shared");
    }
    world.subscribe("b1", "own");
    for _ in 0..20 {
        world.publish(["shared", "own", "own"], None);
    }
    let survey = world.survey();
    let holders = survey.holders.iter();
    let holders = holders.map(|holder| (holder.consumers.len(), holder.usage.size.messages));
    assert!(holders.eq([(1, 40), (3, 20)]), "{survey:?}");
}

/// Otherwise a terabyte of zeros would fit into the log, and each compaction would copy it.
#[test]
fn messages_count_at_their_uncompressed_size() {
    const BYTES: u64 = 1_000_000;
    let mut messages = MessageWriter::default();
    messages.add(&StoredMessage {
        id: None,
        topic: "t",
        filters: LoggedForBuf::default().get(),
        addressees: Addressees::default(),
        body: &vec![0; BYTES as usize],
    });
    let append = ShardCommand::Append {
        view_revision: Revision::default(),
        messages: messages.into_bytes(),
    };
    let encoded = wire::encode_batch(&batch(1, Timestamp::default(), append));
    let mut machine = new_machine(AMPLE_INDEX_BYTES);
    machine.apply(1, &wire::compress_batch(encoded)).unwrap();
    assert!(machine.retained_bytes() > BYTES);
    assert_eq!(machine.start_of_newest(BYTES), Offset::new(1));
    assert_eq!(machine.start_of_newest(2 * BYTES), Offset::new(0));
}

/// Otherwise the grace period of small messages could keep more than the whole budget.
#[test]
fn newest_messages_count_with_the_padding_of_their_entries() {
    let mut world = World::new();
    for _ in 0..100 {
        world.publish(["t"], None);
    }
    let start = world.machine.start_of_newest(10 * 4_096);
    assert!((90..95).contains(&start.get()), "{start}");
}

/// A run that exceeds an entry could never be committed, and would keep the log from shrinking.
#[test]
fn addressees_do_not_enlarge_a_run() {
    let mut world = World::new();
    world.subscribe("a1", "t");
    let group = TopicFilter::new(format!("$share/{}/t", "g".repeat(60_000))).unwrap();
    world.addressees.push(ORIGIN.node, Some(&group));
    for _ in 0..20 {
        world.publish(["t"], None);
    }
    world.compact(world.machine.point_sizes().len() - 1);
    let largest = world.entries.iter().map(Vec::len).max().unwrap();
    assert!(largest < compaction::RUN_BYTES, "{largest}");
    assert_eq!(world.catch_up("a1").0.len(), 20);
}

/// Otherwise a live subscriber with long group names could have a small backlog evicted.
#[test]
fn consumer_is_not_charged_for_addressees() {
    let mut world = World::new();
    world.subscribe("a1", "t");
    let group = TopicFilter::new(format!("$share/{}/t", "g".repeat(60_000))).unwrap();
    world.addressees.push(ORIGIN.node, Some(&group));
    world.publish(["t"], None);
    let survey = world.survey();
    assert!(survey.live_bytes < 1_000, "{survey:?}");
}

#[test]
fn hold_keeps_its_range_and_nothing_that_follows() {
    let mut world = World::new();
    world.subscribe("a1", "t/+");
    world.subscribe("a1", "u");
    world.publish(["t/1", "t/1", "u", "t/2", "t/1", "t/1"], None);
    let cursor = Cursor {
        next: Offset::new(5),
        ..Cursor::default()
    };
    let hold = Hold {
        shard: 0,
        start: Offset::new(1),
        end: Offset::new(4),
        topics: TopicSet {
            all_of: vec!["t/#".into()],
            none_of: Vec::new(),
        },
        revision: world.cluster.revision(),
        denied_by: Some(1),
    };
    world.commit(Command::CommitCursorsWithHolds {
        client: client("a1"),
        checkpoint: SessionCheckpoint {
            cursors: vec![cursor],
            ..SessionCheckpoint::default()
        },
        epoch: world.epochs[&client("a1")],
        withholding: Box::new(Withholding {
            holds: vec![hold],
            ..Withholding::default()
        }),
    });
    for (next, needed) in [(0, vec![1, 3, 5]), (2, vec![3, 5]), (4, vec![5])] {
        world.consume("a1", Offset::new(next));
        world.check();
        assert_eq!(
            world.needed(),
            Vec::from_iter(needed.into_iter().map(Offset::new))
        );
    }
}
