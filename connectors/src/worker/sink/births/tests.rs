//! Workers against the cores' real tables. Every birth has one alias, which is 1.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use flate2::Compression;
use flate2::write::ZlibEncoder;
use futures::FutureExt;
use parking_lot::Mutex;
use quorate_model::ids::{ObjectId, Offset, Revision, StreamOffset, Timestamp};
use quorate_model::message_log::objects::{NumberedBatch, SinkBatch};
use quorate_model::message_log::{
    Addressees, Author, FetchedMessage, LoggedFor, MessageBatchWriter, Record,
};
use quorate_model::object::{
    BirthBatch, BirthCursor, BirthPage, BirthTables, NodeEvent, Object, ObjectKind, ObjectName,
    ObjectSpec,
};
use quorate_model::retained::QoS;
use quorate_model::stable_hash::AddressHash;
use quorate_model::tenant::TenantId;
use quorate_rules::Value;
use quorate_rules::sparkplug::decode;

use super::Births;
use super::events::birth_topic;
use crate::contract::Attempt;
use crate::settings::{SPARKPLUG_SEQ, Share};
use crate::worker::birth_store::BirthStore;
use crate::worker::fixture::MemoryHost;
use crate::worker::sink_log::SinkLog;

const ALIAS: [u8; 2] = [0x10, 1];
const DAY_MS: u64 = 24 * 3_600_000;

#[derive(Default)]
struct Cores(Mutex<State>);

#[derive(Default)]
struct State {
    tables: BirthTables,
    revision: u64,
    /// That of the sink whose batches follow.
    tenant: TenantId,
    /// Totals of what has been recorded, and of what has been loaded.
    events: usize,
    event_bytes: usize,
    page_bytes: usize,
}

impl BirthStore for Cores {
    fn record(&self, batch: BirthBatch) -> Attempt<'_, ()> {
        let state = &mut *self.0.lock();
        state.revision += 1;
        state.events += batch.events.len();
        state.event_bytes += batch.events.iter().map(NodeEvent::bytes).sum::<usize>();
        let revision = Revision::new(state.revision);
        state.tables.record(&batch, state.tenant, revision);
        Box::pin(async { Ok(()) })
    }

    fn load(
        &self,
        sink: ObjectId,
        since: Revision,
        after: Option<BirthCursor>,
    ) -> Attempt<'_, BirthPage> {
        let mut state = self.0.lock();
        let bytes = state.tables.page(sink, since, after).to_bytes();
        state.page_bytes += bytes.len();
        let page = BirthPage::from_bytes(&bytes).unwrap();
        Box::pin(async { Ok(page) })
    }
}

fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    let mut encoded = vec![(number << 3) | 2];
    let mut length = bytes.len();
    while length >= 0x80 {
        encoded.push(length as u8 | 0x80);
        length >>= 7;
    }
    encoded.push(length as u8);
    encoded.extend_from_slice(bytes);
    encoded
}

fn compress(payload: &[u8]) -> Vec<u8> {
    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(payload).unwrap();
    let body = encoder.finish().unwrap();
    [field(4, b"SPBV1.0_COMPRESSED"), field(5, &body)].concat()
}

/// One partition.
struct Rig<'c> {
    cores: &'c Cores,
    sink: Object,
    worker: Births,
    /// The time, topic and record of each message that is held, by its offset and number.
    held: BTreeMap<u64, (Timestamp, String, Vec<u8>)>,
    end: u64,
    /// The following messages have these.
    time: Timestamp,
    client: &'static str,
    address: AddressHash,
    bd_seq: u8,
    encode: fn(&[u8]) -> Vec<u8>,
}

impl<'c> Rig<'c> {
    fn new(cores: &'c Cores, share: Share) -> Self {
        Self {
            cores,
            sink: Object {
                id: ObjectId::new(1).partition(share.partition),
                name: ObjectName::new("test").unwrap(),
                created: Timestamp::default(),
                spec: ObjectSpec::new(ObjectKind::Sink, Vec::new()),
            },
            worker: Births::new(share),
            held: BTreeMap::new(),
            end: 0,
            time: Timestamp::default(),
            client: "edge",
            address: AddressHash(1),
            bd_seq: 0,
            encode: <[u8]>::to_vec,
        }
    }

    /// A message is `TOPIC SEQ NAME`, without the first two levels of its topic. The name's first
    /// letter is that of alias 1. A leading `-` marks one that is never stored, and `!` one that is removed.
    fn publish(&mut self, script: &str) {
        for line in script.split(", ").filter(|line| !line.starts_with('-')) {
            let mut words = line.trim_start_matches('!').split(' ');
            let topic = format!("spBv1.0/g/{}", words.next().unwrap());
            let mut payload = Vec::new();
            if let Some(seq) = words.next() {
                let seq: u8 = seq.parse().unwrap();
                payload.extend([0x18, seq | 0x80, seq >> 7]);
            }
            let (name, padding) = words.next().unwrap_or("-").split_at(1);
            payload.extend(field(2, &field(1, padding.as_bytes())));
            payload.extend(field(2, &[&field(1, name.as_bytes())[..], &ALIAS].concat()));
            let bd_seq = [field(1, b"bdSeq"), vec![0x58, self.bd_seq]];
            payload.extend(field(2, &bd_seq.concat()));
            let payload = (self.encode)(&payload);
            let record = Record {
                qos: QoS::AtMostOnce,
                retain: false,
                publisher: None,
                expires: None,
                author: Author {
                    client_id: Some(self.client),
                    principal: None,
                },
                delay: None,
                properties: &[],
                payload: &payload,
            };
            if !line.starts_with('!') {
                let message = (self.time, topic, record.to_bytes_with(Some(self.address)));
                self.held.insert(self.end, message);
            }
            self.end += 1;
        }
    }

    /// Reads all messages. Returns the name that each one with data gets, or `?`.
    fn read(&self) -> String {
        let mut batch = MessageBatchWriter::default();
        for (offset, (time, topic, body)) in &self.held {
            batch.add(&FetchedMessage {
                offset: Offset::new(*offset),
                view_revision: Revision::default(),
                time: *time,
                topic,
                filters: LoggedFor::default(),
                addressees: Addressees::default(),
                body,
            });
        }
        let numbered = NumberedBatch {
            read: SinkBatch {
                batch: batch.finish(Offset::new(self.end)),
                ..SinkBatch::default()
            },
            numbers: self.held.keys().copied().map(StreamOffset::new).collect(),
        };
        let recording = self.worker.record(self.cores, &self.sink, &numbered);
        recording.now_or_never().unwrap().unwrap();
        let data = field(2, &ALIAS);
        let mut names = String::new();
        for message in numbered.read.batch.messages() {
            if birth_topic(message.topic).is_none() {
                continue;
            }
            let aliases = self.worker.aliases_for(&message);
            let decoded = decode(&data, aliases.as_deref()).unwrap();
            let Value::Array(metrics) = decoded.get("metrics") else {
                panic!("there are no metrics");
            };
            names += match metrics[0].get("name") {
                Value::Text(name) => &name[..],
                _ => "?",
            };
        }
        names
    }

    fn deliver(&mut self, script: &str) -> String {
        self.publish(script);
        let names = self.read();
        self.held.clear();
        names
    }

    fn replace_worker(&mut self) {
        self.worker = Births::new(self.worker.share);
    }
}

/// The names must not depend on how the messages are divided among reads and workers.
#[track_caller]
fn assert_names(script: &str, expected: &str) {
    let cores = Cores::default();
    let mut rig = Rig::new(&cores, Share::WHOLE);
    rig.publish(script);
    assert_eq!(rig.read(), expected, "in one read");
    rig.replace_worker();
    assert_eq!(rig.read(), expected, "in a repeated read");
    let cores = Cores::default();
    let mut rig = Rig::new(&cores, Share::WHOLE);
    let mut names = String::new();
    for message in script.split(", ") {
        names += &rig.deliver(message);
        rig.replace_worker();
    }
    assert_eq!(names, expected, "with a worker for each message");
}

#[test]
fn message_gets_the_birth_of_its_time() {
    assert_names(
        "NDATA/n 7, NBIRTH/n 0 a, DBIRTH/n/d 1 b, NDATA/n 2, NCMD/n 9, DDATA/n/d 3, DDATA/n/e 4, \
         DDEATH/n/d 5, DBIRTH/n/d 6 c, DDATA/n/d 7, NDATA/n 8, NBIRTH/n 0 d, NDATA/n 1",
        "?ab?cad",
    );
    assert_names("NBIRTH/n 254 a, NDATA/n 255, NDATA/n 0, NDATA/n 1", "aaa");
}

#[test]
fn gap_in_seq_ends_the_names_of_that_node_until_it_is_reborn() {
    assert_names(
        "NBIRTH/n 0 a, NBIRTH/m 0 x, NDATA/n 1, NDATA/n 2, -NBIRTH/n 0 b, NDATA/n 1, NDATA/m 1, \
         NDATA/n 2, NBIRTH/n 0 a, NDATA/n 1",
        "aa?x?a",
    );
    assert_names(
        "NBIRTH/n 0 a, DBIRTH/n/d 1 b, -DBIRTH/n/d 2 c, NDATA/n 3, DDATA/n/d 4",
        "??",
    );
    assert_names(
        "NBIRTH/n 0 a, DBIRTH/n/d 1 b, NBIRTH/n 0 a, DDATA/n/d 1, NDATA/n 2",
        "?a",
    );
}

#[test]
fn late_message_of_the_previous_connection_counts_as_a_current_one() {
    let moved = "NBIRTH/n 0 a, NDATA/n 1, NDATA/n 2, NBIRTH/n 0 b, NDATA/n 1";
    // The first `NDATA/n 3` is the late one.
    assert_names(&format!("{moved}, NDATA/n 3, NDATA/n 2"), "aab??");
    assert_names(
        &format!("{moved}, NDATA/n 2, NDATA/n 3, NDATA/n 3, NDATA/n 4"),
        "aabbb??",
    );
    // The birth of `a` is the late one.
    assert_names("NBIRTH/n 0 b, NBIRTH/n 0 a, NDATA/n 1, NDATA/n 2", "aa");
}

#[test]
fn compressed_messages_have_names_and_numbers() {
    let cores = Cores::default();
    let mut rig = Rig::new(&cores, Share::WHOLE);
    rig.encode = compress;
    assert_eq!(rig.deliver("NBIRTH/n 0 a, NDATA/n 1, NDATA/n 3"), "a?");
    assert_eq!(rig.deliver("NBIRTH/n 0 b, NDATA/n 1"), "b");
    rig.encode = <[u8]>::to_vec;
    assert_eq!(rig.deliver("NDEATH/n, NDATA/n 2"), "?");
}

#[test]
fn compressed_bombs_cost_only_their_client_and_only_while_they_last() {
    let cores = Cores::default();
    let mut rig = Rig::new(&cores, Share::WHOLE);
    // These empty blocks count as about 4 MiB of work.
    rig.encode = |_| {
        let mut body = vec![0x78_u8, 0x9c];
        body.extend([0_u8, 0, 0, 0xff, 0xff].repeat(1_000));
        [field(4, b"SPBV1.0_COMPRESSED"), field(5, &body)].concat()
    };
    rig.deliver(&["NDATA/n"; 20].join(", "));
    rig.encode = compress;
    assert_eq!(rig.deliver("NBIRTH/n 0 a, NDATA/n 1"), "?");
    rig.client = "other";
    assert_eq!(rig.deliver("NBIRTH/m 0 b, NDATA/m 1"), "b");
    rig.client = "edge";
    rig.time = Timestamp::new(10_000);
    assert_eq!(rig.deliver("NBIRTH/n 0 a, NDATA/n 1"), "a");
}

#[test]
fn removed_messages_end_the_names_if_they_could_hide_a_birth() {
    assert_names("NBIRTH/n 0 a, !NBIRTH/n 0 b, NDATA/n 1", "?");
    assert_names(
        "NBIRTH/n 0 a, NDATA/n 1, !NBIRTH/n 0 b, !NDATA/n 1, NDATA/n 2",
        "a?",
    );
    assert_names("NBIRTH/n 0 a, NDATA/n 1, !NDATA/m 1, NDATA/n 2", "aa");
    assert_names("!NDATA/n 5, NBIRTH/n 0 a, NDATA/n 1", "a");
}

#[test]
fn messages_that_are_removed_after_a_read_cost_no_names() {
    let cores = Cores::default();
    let mut rig = Rig::new(&cores, Share::WHOLE);
    rig.deliver("NBIRTH/n 0 a, NDATA/n 1");
    let first = std::mem::replace(&mut rig.worker, Births::new(Share::WHOLE));
    rig.deliver("NBIRTH/n 0 b, NDATA/n 1");
    rig.worker = first;
    assert_eq!(rig.deliver("NDATA/n 2"), "b");
}

#[test]
fn node_that_does_not_count_keeps_its_names() {
    assert_names("NBIRTH/n 0 a, NDATA/n 0, NDATA/n 0, NDATA/n", "aaa");
    assert_names("NBIRTH/n 0 a, NDATA/n 0, !NBIRTH/n 0 b, NDATA/n 0", "a?");
    assert_names("NBIRTH/n 0 a, NDATA/n 1, NDATA/n 2, NDATA/n 2", "aa?");
    let cores = Cores::default();
    let mut rig = Rig::new(&cores, Share::WHOLE);
    let connector = rig.sink.spec.connector_mut().unwrap();
    connector.options.set(SPARKPLUG_SEQ.name, "False");
    let names = rig.deliver("NBIRTH/n 0 a, NDATA/n 9, !NBIRTH/n 0 b, NDATA/n 10");
    assert_eq!(names, "a?");
}

#[test]
fn death_ends_only_the_names_of_its_own_session() {
    assert_names("NBIRTH/n 0 a, NDEATH/n, -NBIRTH/n 0 b, NDATA/n 1", "?");
    let cores = Cores::default();
    let mut rig = Rig::new(&cores, Share::WHOLE);
    rig.deliver("NBIRTH/n 0 a");
    rig.client = "previous";
    assert_eq!(rig.deliver("NDEATH/n, NDATA/n 1"), "a");
    rig.client = "edge";
    rig.bd_seq = 1;
    assert_eq!(rig.deliver("NDEATH/n, NDATA/n 2"), "a");
}

#[test]
fn only_different_births_shorten_the_history() {
    let same = ["NBIRTH/n 0 a, NDATA/n 1, NDEATH/n"; 20];
    assert_names(&same.join(", "), &"a".repeat(20));
    let cores = Cores::default();
    let mut rig = Rig::new(&cores, Share::WHOLE);
    let different = ["NBIRTH/n 0 a, NDATA/n 1, NBIRTH/n 0 b, NDATA/n 1"; 9];
    let names = rig.deliver(&different.join(", "));
    assert_eq!(names, format!("??{}", "ab".repeat(8)));
}

#[test]
fn chain_continues_in_the_next_generation_of_partitions() {
    let cores = Cores::default();
    let mut old = Rig::new(&cores, Share::WHOLE);
    old.publish("NBIRTH/n 0 a, NBIRTH/m 0 x, NDATA/m 1, NDATA/m 2");
    assert_eq!(old.read(), "xx");
    let share = Share {
        partition: 2,
        index: 1,
        count: 2,
        is_closed: false,
    };
    let mut new = Rig::new(&cores, share);
    let script = "NDATA/n 1, -NBIRTH/m 0 y, NDATA/m 1, NBIRTH/n 0 b, NDATA/n 1";
    assert_eq!(new.deliver(script), "a?b");
    old.replace_worker();
    assert_eq!(old.read(), "xx");
}

#[test]
fn flood_of_births_leaves_room_for_others_and_expires() {
    let cores = Cores::default();
    let mut rig = Rig::new(&cores, Share::WHOLE);
    let large = "x".repeat(1_000_000);
    let medium = "y".repeat(900_000);
    rig.client = "flood";
    rig.deliver("NBIRTH/small 0 a");
    for node in 0..34 {
        rig.deliver(&format!("NBIRTH/{node} 0 {large}"));
    }
    assert_eq!(rig.deliver("NDATA/0 1, NDATA/33 1"), "x?");
    // A birth that does not fit still ends its predecessor.
    let script = format!("NBIRTH/small 0 {large}, NDATA/small 1");
    assert_eq!(rig.deliver(&script), "?");
    rig.client = "edge";
    assert_eq!(rig.deliver(&format!("NBIRTH/n 0 {medium}, NDATA/n 1")), "y");

    rig.time = Timestamp::new(20 * DAY_MS);
    rig.deliver("NDATA/n 2");
    rig.time = Timestamp::new(40 * DAY_MS);
    rig.deliver("NDATA/other 1");
    rig.client = "flood";
    let script = format!("NDATA/n 3, NDATA/0 2, NBIRTH/33 0 {large}, NDATA/33 1");
    assert_eq!(rig.deliver(&script), "y?x");
}

#[test]
fn rebirth_loads_only_its_own_row_without_the_known_metrics() {
    let cores = Cores::default();
    let mut rig = Rig::new(&cores, Share::WHOLE);
    for node in 0..100 {
        rig.publish(&format!("NBIRTH/{node} 0 o"));
    }
    let large = "x".repeat(600_000);
    rig.publish(&format!(
        "NBIRTH/n 0 a{large}, NDATA/n 1, NBIRTH/n 0 b{large}, NDATA/n 1"
    ));
    rig.publish("NBIRTH/m 0 m, NDATA/m 1");
    assert_eq!(rig.read(), "abm");
    cores.0.lock().page_bytes = 0;
    for _ in 0..3 {
        rig.publish("NBIRTH/n 0 c");
        assert_eq!(rig.read(), "abm");
    }
    assert!(cores.0.lock().page_bytes < 3_000);
}

#[test]
fn largest_client_of_a_user_makes_room_for_the_others() {
    let cores = Cores::default();
    let mut rig = Rig::new(&cores, Share::WHOLE);
    let large = "x".repeat(1_000_000);
    rig.deliver("NBIRTH/old 0 o");
    rig.client = "one";
    rig.publish("NBIRTH/f 0 f, DBIRTH/f/a 1 a, DDATA/f/a 2");
    let lagging = rig.held.clone();
    assert_eq!(rig.deliver("DBIRTH/f/a 3 b, DDATA/f/a 4"), "ab");
    for device in 5..36 {
        rig.client = if device < 30 { "one" } else { "two" };
        rig.deliver(&format!("DBIRTH/f/d{device} {device} {large}"));
    }
    rig.client = "sibling";
    assert_eq!(rig.deliver(&format!("NBIRTH/n 0 {large}, NDATA/n 1")), "x");
    assert_eq!(rig.deliver("NDATA/old 1, DDATA/f/a 36"), "o?");
    // The next birth of an evicted topic does not name the earlier messages.
    assert_eq!(rig.deliver("DBIRTH/f/a 37 c, DDATA/f/a 38"), "c");
    rig.held = lagging;
    assert_eq!(rig.read(), "?");
    rig.replace_worker();
    assert_eq!(rig.read(), "?");
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn sinks_of_one_tenant_leave_room_for_other_tenants() {
    let cores = Cores::default();
    let large = "x".repeat(1_000_000);
    let stored_births = |sink: u64, tenant: u32, births: usize| {
        cores.0.lock().tenant = TenantId::new(tenant);
        let mut rig = Rig::new(&cores, Share::WHOLE);
        rig.sink.id = ObjectId::new(sink);
        let scripts = (0..births).map(|node| format!("NBIRTH/{node} 0 {large}, NDATA/{node} 1"));
        scripts.filter(|script| rig.deliver(script) == "x").count()
    };
    let of_one: usize = (1..=5).map(|sink| stored_births(sink, 1, 15)).sum();
    assert!((60..=67).contains(&of_one), "{of_one}");
    assert_eq!(stored_births(6, 2, 5), 5);
}

#[test]
fn events_of_a_node_do_not_grow_with_its_messages() {
    let patterns: [fn(usize) -> String; 4] = [
        |_| "NDATA/n 5".to_owned(),
        |index| format!("NDATA/n {}", index * index % 251),
        |index| format!("NDATA/n {}", index / 2),
        |_| "NDEATH/n".to_owned(),
    ];
    for pattern in patterns {
        let cores = Cores::default();
        let mut rig = Rig::new(&cores, Share::WHOLE);
        let messages: Vec<String> = (0..200).map(pattern).collect();
        rig.publish("NBIRTH/n 0 a");
        rig.deliver(&messages.join(", "));
        assert!(cores.0.lock().events <= 4);
    }
}

#[test]
fn repeated_birth_is_recorded_without_its_metrics() {
    let cores = Cores::default();
    let mut rig = Rig::new(&cores, Share::WHOLE);
    let script = format!("NBIRTH/n 0 {}, NDATA/n 1, NDEATH/n", "x".repeat(100_000));
    rig.deliver(&script);
    cores.0.lock().event_bytes = 0;
    for _ in 0..10 {
        assert_eq!(rig.deliver(&script), "x");
        rig.replace_worker();
    }
    assert!(cores.0.lock().event_bytes < 20_000);
}

#[test]
fn repeated_birth_has_names_although_another_partition_has_expired_its_row() {
    let cores = Cores::default();
    let [mut quiet, mut busy] = [0, 1].map(|index| {
        let share = Share {
            partition: index,
            index,
            count: 2,
            is_closed: false,
        };
        Rig::new(&cores, share)
    });
    quiet.deliver("NBIRTH/n 0 a");
    busy.time = Timestamp::new(40 * DAY_MS);
    for node in 0..9 {
        busy.deliver(&format!("NBIRTH/{node} 0 {}", "x".repeat(1_000_000)));
    }
    quiet.time = busy.time;
    assert_eq!(quiet.deliver("NBIRTH/n 0 a, NDATA/n 1"), "a");
}

#[test]
fn loop_of_births_costs_only_its_client_and_only_while_it_lasts() {
    let cores = Cores::default();
    let mut rig = Rig::new(&cores, Share::WHOLE);
    let large = "x".repeat(1_000_000);
    rig.client = "flood";
    rig.deliver("NBIRTH/other 0 o");
    for name in ["a", "b"].repeat(30) {
        rig.deliver(&format!("NBIRTH/f 0 {name}{large}"));
    }
    assert!(cores.0.lock().event_bytes < 52_000_000);
    assert_eq!(rig.deliver("NDATA/f 1, NDATA/other 1"), "?o");

    let small = ["NBIRTH/f 0 c, NDATA/f 1, NDEATH/f"; 1_000].join(", ");
    rig.deliver(&small);
    cores.0.lock().events = 0;
    assert_eq!(rig.deliver(&small), "?".repeat(1_000));
    assert!(cores.0.lock().events <= 4);

    rig.client = "edge";
    assert_eq!(rig.deliver(&format!("NBIRTH/n 0 {large}, NDATA/n 1")), "x");
    rig.client = "flood";
    rig.time = Timestamp::new(60_000);
    assert_eq!(rig.deliver(&format!("NBIRTH/f 0 {large}, NDATA/f 1")), "x");
}

#[test]
fn loop_of_births_under_changing_client_ids_costs_only_new_names_at_its_address() {
    let cores = Cores::default();
    let mut rig = Rig::new(&cores, Share::WHOLE);
    rig.deliver("NBIRTH/n 0 n, DBIRTH/n/d 1 d");
    let large = "x".repeat(1_000_000);
    rig.publish(&format!("NBIRTH/f 0 a{large}, NBIRTH/f 0 b{large}"));
    let births = std::mem::take(&mut rig.held);
    rig.end -= 2;
    for number in 0..45 {
        let client = format!("flood{number}");
        for (time, topic, body) in births.values() {
            let mut record = Record::decode(body).unwrap();
            record.author.client_id = Some(client.as_str());
            let body = record.to_bytes_with(Some(rig.address));
            rig.held.insert(rig.end, (*time, topic.clone(), body));
            rig.end += 1;
        }
        rig.read();
        rig.held.clear();
    }
    let bytes = cores.0.lock().event_bytes;
    assert!(bytes < 86_000_000, "{bytes}");

    // A node behind the same proxy keeps its names when it is reborn, also after a gap.
    let rebirth = "NBIRTH/n 0 n, DBIRTH/n/d 1 d, NDATA/n 2, DDATA/n/d 3";
    rig.deliver("NDEATH/n");
    assert_eq!(rig.deliver(rebirth), "nd");
    assert_eq!(rig.deliver("NDATA/n 9, DDATA/n/d 10"), "??");
    assert_eq!(rig.deliver(rebirth), "nd");
    // A birth that is left out ends its predecessor, and no other.
    assert_eq!(rig.deliver("DBIRTH/n/d 4 e, DDATA/n/d 5, NDATA/n 6"), "?n");

    rig.address = AddressHash(2);
    assert_eq!(rig.deliver("NBIRTH/m 0 m, NDATA/m 1"), "m");
    rig.address = AddressHash(1);
    rig.time = Timestamp::new(10_000);
    assert_eq!(rig.deliver("DBIRTH/n/d 7 e, DDATA/n/d 8"), "e");
}

#[test]
fn data_of_unknown_nodes_and_devices_is_not_recorded() {
    let cores = Cores::default();
    let mut rig = Rig::new(&cores, Share::WHOLE);
    rig.deliver("DBIRTH/n/d 0 a");
    cores.0.lock().event_bytes = 0;
    for number in 1..200 {
        rig.publish(&format!("NDATA/m{number} 1, NDEATH/k{number}"));
        rig.publish(&format!("DDATA/n/e{number} {number}"));
    }
    assert!(rig.deliver("DDATA/n/d 200").ends_with("?a"));
    assert!(cores.0.lock().event_bytes < 1_000);
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn merging_of_events_changes_no_name() {
    let steps = [
        "NDATA/n 0",
        "NDATA/n 1",
        "DDATA/n/d 2",
        "NDATA/n",
        "DBIRTH/n/d 1 b",
    ];
    for number in 0..steps.len().pow(5) {
        let mut script = vec!["NBIRTH/n 0 a"];
        for digit in 0..5 {
            script.push(steps[number / steps.len().pow(digit) % steps.len()]);
        }
        // These show whether the node is known to count.
        script.push("NBIRTH/n 0 c, NDATA/n 0");
        let script = script.join(", ");
        let cores = Cores::default();
        let mut rig = Rig::new(&cores, Share::WHOLE);
        let singly: String = script.split(", ").map(|one| rig.deliver(one)).collect();
        let cores = Cores::default();
        let merged = Rig::new(&cores, Share::WHOLE).deliver(&script);
        assert_eq!(merged, singly, "{script}");
    }
}

#[tokio::test(start_paused = true)]
async fn paused_sink_with_a_retried_message_reads_once_a_second() {
    let cores = Cores::default();
    let rig = Rig::new(&cores, Share::WHOLE);
    let host = Arc::new(MemoryHost::default());
    host.shard.lock().has_retries = true;
    let log = SinkLog::new(host.clone());
    tokio::select! {
        never = rig.worker.follow(&cores, &log, &rig.sink) => never,
        never = log.run() => never,
        () = tokio::time::sleep(Duration::from_secs(10)) => {}
    }
    let reads = host.shard.lock().reads;
    assert!((9..=11).contains(&reads), "{reads}");
}

#[test]
fn data_has_the_birth_of_its_own_tenant() {
    let tenant = TenantId::new(7);
    let birth = birth_topic(&tenant.qualify_topic("spBv1.0/g/NDATA/n"));
    assert_eq!(birth.unwrap(), tenant.qualify_topic("spBv1.0/g/NBIRTH/n"));
}
