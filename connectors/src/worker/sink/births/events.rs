//! Sums up a read for the cores, which decide from it which Sparkplug birth is in force.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::ops::Bound;

use quorate_model::ids::{StreamOffset, TenantId, Timestamp};
use quorate_model::message_log::{FetchedMessage, Record};
use quorate_model::object::{
    Birth, BirthMark, BirthPayer, BirthVersion, NodeEvent, NodeEventKind, Object,
};
use quorate_model::stable_hash::{AddressHash, stable_hash};
use quorate_model::tenant;
use quorate_rules::sparkplug::{self, Aliases, Envelope, Kind, Topic};

use super::{Histories, checks_seq};
use crate::worker::sink::allowance::Allowances;

/// A command ends with the event that reaches this size, including the metrics that it omits.
const COMMAND_BYTES: usize = 256 * 1024;
/// It also ends after this much decompression, so that the worker lets other tasks run.
const COMMAND_WORK: usize = 16 << 20;

/// The events of one command.
pub(super) struct NodeEvents<'a> {
    /// That of the sink.
    tenant: TenantId,
    checks_seq: bool,
    partition: u8,
    allowances: &'a mut Allowances,
    decompression: &'a mut Allowances,
    /// After the last message that was added, and the time of that.
    mark: BirthMark,
    time: Timestamp,
    events: Vec<NodeEvent>,
    /// The index of each edge node's last event, and how that began.
    latest: HashMap<String, (usize, Start)>,
    /// The topics of the births in `events`.
    born: HashSet<String>,
    /// The nodes whose chain has been ended for lack of allowance, without a birth since.
    muted: HashSet<String>,
    bytes: usize,
    work: usize,
}

/// How an event follows the previous one of its node. Between two births or deaths, a node's data
/// makes at most one event of each kind, whatever its `seq`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    /// Only the cores know whether the chain continues.
    Unknown,
    /// With the same `seq`. That ends the chain if the node is known to count, and otherwise
    /// further repeats do not end it either.
    Repeat,
    /// The chain has ended, so no birth is in force, and further gaps change nothing.
    Gap,
}

impl<'a> NodeEvents<'a> {
    pub(super) fn new(
        sink: &Object,
        partition: u8,
        mark: BirthMark,
        allowances: &'a mut Allowances,
        decompression: &'a mut Allowances,
    ) -> Self {
        Self {
            tenant: sink.name.tenant(),
            checks_seq: checks_seq(sink),
            partition,
            allowances,
            decompression,
            mark,
            time: Timestamp::default(),
            events: Vec::new(),
            latest: HashMap::new(),
            born: HashSet::new(),
            muted: HashSet::new(),
            bytes: 0,
            work: 0,
        }
    }

    pub(super) const fn is_full(&self) -> bool {
        self.bytes >= COMMAND_BYTES || self.work >= COMMAND_WORK
    }

    pub(super) fn finish(self) -> (BirthMark, Timestamp, Vec<NodeEvent>) {
        (self.mark, self.time, self.events)
    }

    /// Ignores a message that has been examined already. `stored` must have all births that
    /// the cores had at the first mark.
    pub(super) fn add(
        &mut self,
        message: &FetchedMessage<'_>,
        number: StreamOffset,
        stored: &Histories,
    ) {
        if message.offset < self.mark.next {
            return;
        }
        // After a restore, the numbers can also go back.
        let skipped = number.get().abs_diff(self.mark.next_number.get());
        self.mark = BirthMark {
            next: message.offset.next(),
            next_number: StreamOffset::new(number.get() + 1),
            missed: self.mark.missed.saturating_add(skipped),
        };
        self.time = message.time;
        self.allowances.advance(message.time);
        let Some(record) = Record::decode(message.body) else {
            return;
        };
        let payload = self.plain_payload(message, &record);
        let record = Record {
            payload: &payload,
            ..record
        };
        let Some(mut event) = self.describe(message, &record) else {
            return;
        };
        // A node without births has no names to lose.
        let is_known = self.latest.contains_key(&event.node) || has_births(stored, &event.node);
        if !is_known && event.birth_mut().is_none() {
            return;
        }
        let client = record.author.client_key();
        if let NodeEventKind::Data { births, .. } = &mut event.kind {
            births.retain(|topic| stored.contains_key(topic.as_str()) || self.born.contains(topic));
        } else if self.allowances.clients.has_room(client) {
            if let Some(birth) = event.birth_mut() {
                self.omit_metrics(birth, Record::address_of(message.body), stored);
                self.born.insert(birth.topic.clone());
                self.muted.remove(&event.node);
            }
            self.allowances.clients.charge(client, event.bytes());
        } else if is_known && self.muted.insert(event.node.clone()) {
            event.kind = self.end_of_chain(&event.node, &record);
        } else {
            return;
        }
        self.push(event);
    }

    /// Empty if the payload cannot be decompressed, or not within the allowances. The message then
    /// has no `seq`, and declares no names.
    fn plain_payload<'r>(
        &mut self,
        message: &FetchedMessage<'_>,
        record: &Record<'r>,
    ) -> Cow<'r, [u8]> {
        let Some(envelope) = Envelope::parse(record.payload) else {
            return Cow::Borrowed(record.payload);
        };
        let client = record.author.client_key();
        let holder = record.author.holder_key_in(self.tenant, message.topic);
        let sender = Record::address_of(message.body).key_in(holder);
        self.decompression.advance(message.time);
        let Allowances { clients, senders } = &mut *self.decompression;
        if !clients.has_room(client) || !senders.has_room(sender) {
            return Cow::Borrowed(&[]);
        }
        let (payload, work) = envelope.open();
        clients.charge(client, work);
        senders.charge(sender, work);
        self.work += work;
        Cow::Owned(payload.unwrap_or_default())
    }

    /// Refers to a stored version, if the birth repeats that. Only other metrics count against the
    /// sender, so that a fleet behind a proxy can be reborn any number of times.
    fn omit_metrics(&mut self, birth: &mut Birth, address: AddressHash, stored: &Histories) {
        let by_partition = stored.get(birth.topic.as_str());
        let history = by_partition.and_then(|histories| histories.get(&self.partition));
        let hash = BirthVersion::hash_of(&birth.metrics);
        let bytes = birth.metrics.len();
        let sender = address.key_in(birth.payer.holder);
        if let Some(history) = history.filter(|history| history.is_repeated_by(hash)) {
            birth.repeats = Some(hash);
            birth.metrics = Vec::new();
            self.bytes += bytes;
            if history.has_ended() {
                // The cores add a version, which the workers load.
                self.allowances.clients.charge(birth.payer.client, bytes);
            }
        } else if self.allowances.senders.has_room(sender) {
            self.allowances.senders.charge(sender, bytes);
        } else {
            // It still ends its predecessor.
            birth.metrics = Vec::new();
        }
    }

    fn push(&mut self, event: NodeEvent) {
        let mut start = Start::Unknown;
        if let Some(&(index, run_start)) = self.latest.get(&event.node) {
            let run = &mut self.events[index];
            match start_after(run, run_start, &event) {
                Some(own) => start = own,
                None => {
                    self.bytes += extend_run(run, &event);
                    return;
                }
            }
        }
        self.bytes += event.bytes();
        let latest = (self.events.len(), start);
        self.latest.insert(event.node.clone(), latest);
        self.events.push(event);
    }

    /// `None` unless an edge node publishes on the topic.
    fn describe(&self, message: &FetchedMessage<'_>, record: &Record<'_>) -> Option<NodeEvent> {
        let (prefix, plain) = tenant::split(message.topic);
        let topic = Topic::parse(plain)?;
        let seq = sparkplug::seq(record.payload).filter(|_| self.checks_seq);
        let kind = match topic.kind {
            Kind::NodeCommand | Kind::DeviceCommand => return None,
            Kind::NodeBirth => NodeEventKind::NodeBirth {
                birth: self.birth(message.topic, record),
                session: session(record),
            },
            Kind::NodeDeath => NodeEventKind::Death {
                session: session(record),
            },
            Kind::DeviceBirth if is_storable(message.topic) => {
                NodeEventKind::DeviceBirth(self.birth(message.topic, record))
            }
            // Without a birth to store or to use, a message still takes a number.
            Kind::NodeData | Kind::DeviceData | Kind::DeviceBirth | Kind::DeviceDeath => {
                let birth = birth_topic(message.topic).filter(|birth| is_storable(birth));
                NodeEventKind::Data {
                    births: birth.into_iter().collect(),
                    last_seq: seq,
                    advances: false,
                }
            }
        };
        let node = format!("{prefix}spBv1.0/{}/NBIRTH/{}", topic.group, topic.node);
        is_storable(&node).then_some(NodeEvent {
            node,
            offset: message.offset,
            time: message.time,
            missed: self.mark.missed,
            seq,
            kind,
        })
    }

    /// A birth that is malformed or too large has no metrics, and so still ends its predecessor.
    fn birth(&self, topic: &str, record: &Record<'_>) -> Birth {
        let aliases = Aliases::from_birth(record.payload);
        let metrics = aliases.ok().map(|aliases| aliases.to_birth());
        let metrics = metrics.filter(|metrics| metrics.len() <= Birth::MAX_METRICS_BYTES);
        Birth {
            topic: topic.to_owned(),
            metrics: metrics.unwrap_or_default(),
            repeats: None,
            payer: self.payer(topic, record),
        }
    }

    /// An `NBIRTH` without metrics, which also ends the births of the node's devices.
    fn end_of_chain(&self, node: &str, record: &Record<'_>) -> NodeEventKind {
        NodeEventKind::NodeBirth {
            birth: Birth {
                topic: node.to_owned(),
                metrics: Vec::new(),
                repeats: None,
                payer: self.payer(node, record),
            },
            session: session(record),
        }
    }

    fn payer(&self, topic: &str, record: &Record<'_>) -> BirthPayer {
        BirthPayer {
            holder: record.author.holder_key_in(self.tenant, topic),
            client: record.author.client_key(),
        }
    }
}

fn session(record: &Record<'_>) -> u64 {
    let number = sparkplug::birth_death_seq(record.payload).unwrap_or(u64::MAX);
    stable_hash(record.author.client_key(), &number.to_le_bytes())
}

/// Whether the node with this `NBIRTH` topic, or one of its devices, has a history.
fn has_births(stored: &Histories, node: &str) -> bool {
    if stored.contains_key(node) {
        return true;
    }
    let Some((group, name)) = node.rsplit_once("/NBIRTH/") else {
        unreachable!("a node is known by the topic of its NBIRTH");
    };
    let devices = format!("{group}/DBIRTH/{name}/");
    let from = (Bound::Included(devices.as_str()), Bound::Unbounded);
    let first = stored.range::<str, _>(from).next();
    first.is_some_and(|(topic, _)| topic.starts_with(devices.as_str()))
}

const fn is_storable(topic: &str) -> bool {
    topic.len() <= Birth::MAX_TOPIC_BYTES
}

/// `None` if `next` can join `run`, which is the latest event of its node.
fn start_after(run: &NodeEvent, start: Start, next: &NodeEvent) -> Option<Start> {
    if next.missed != run.missed {
        return Some(Start::Unknown);
    }
    let NodeEventKind::Data {
        last_seq, advances, ..
    } = run.kind
    else {
        let is_same_death =
            matches!(run.kind, NodeEventKind::Death { .. }) && run.kind == next.kind;
        return (!is_same_death).then_some(Start::Unknown);
    };
    if !matches!(next.kind, NodeEventKind::Data { .. }) {
        return Some(Start::Unknown);
    }
    let (previous, seq) = last_seq.zip(next.seq)?;
    if start == Start::Gap || seq == previous.wrapping_add(1) {
        return None;
    }
    if seq != previous || advances {
        return Some(Start::Gap);
    }
    (start != Start::Repeat).then_some(Start::Repeat)
}

/// Returns by how much `run` has grown.
fn extend_run(run: &mut NodeEvent, next: &NodeEvent) -> usize {
    let NodeEventKind::Data {
        births,
        last_seq,
        advances,
    } = &mut run.kind
    else {
        return 0;
    };
    let NodeEventKind::Data { births: needed, .. } = &next.kind else {
        return 0;
    };
    *advances |= last_seq.is_some_and(|seq| next.seq == Some(seq.wrapping_add(1)));
    *last_seq = next.seq;
    let mut added = 0;
    for topic in needed {
        if !births.contains(topic) {
            added += size_of::<String>() + topic.len();
            births.push(topic.clone());
        }
    }
    added
}

/// `None` unless the stored topic is one of data. The birth is in the same tenant.
pub(super) fn birth_topic(stored: &str) -> Option<String> {
    let (prefix, topic) = tenant::split(stored);
    let Topic {
        group,
        kind,
        node,
        device,
    } = Topic::parse(topic)?;
    match kind {
        Kind::NodeData => Some(format!("{prefix}spBv1.0/{group}/NBIRTH/{node}")),
        Kind::DeviceData => Some(format!("{prefix}spBv1.0/{group}/DBIRTH/{node}/{}", device?)),
        _ => None,
    }
}
