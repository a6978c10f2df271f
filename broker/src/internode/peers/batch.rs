//! The wire format for forwarding messages between brokers. It is encoded by hand because every
//! forwarded message passes through it.
//!
//! The sender keeps each batch until it is acknowledged, so a link can resume on a new connection.
//! A link that replaces an earlier one has a higher ID.
//!
//! There are four kinds of frame, identified by their first byte:
//!
//! ```text
//! open     0 | link ID: 8 | incarnation: 8
//! batch    1 | lane: 1 | seq: 8 | (tail or commit)? | message*
//! acks     2 | link ID: 8 | (lane: 1 | seq: 8)*
//! members  3 | (group filter: 2+n | connected members: 4)*
//!
//! message  flags: 1 | topic: 2+n | properties: 4+n | payload: 4+n
//!          | milliseconds to expiry: 8, if it expires
//!          | group count: 2 | (group filter: 2+n)* | publisher hash: 8, if it has groups
//! tail     15 (barrier), 47 (query) or 79 (report) | shard: 1 | end offset: 8
//! commit   111 (query) | ID: 8, or 143 (report) | ID: 8 | revision: 8
//! ```
//!
//! Sizes are in bytes. Integers are little-endian, and strings and byte arrays are length-prefixed.
//! A topic that the prefix of its tenant makes too long is written as an empty one, and then as 4+n.
//! A *group* is a shared subscription that the receiver is to deliver the message to. The
//! *publisher hash* is a hash of the publisher's client ID (0 if there is none), by which the
//! receiver may choose the group's member.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use quorate_model::ids::{Incarnation, Offset, Revision};
use quorate_model::retained::QoS;
use quorate_model::stable_hash::ClientHash;
use quorate_model::tenant::{self, MAX_STORED_TOPIC_BYTES};
use quorate_model::text::MAX_TEXT_BYTES;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::{MessageMeta, MessageRef};
use quorate_mqtt::time::MonotonicTime;
use thiserror::Error;

use crate::internode::batching::Patience;

const KIND_OPEN: u8 = 0;
const KIND_BATCH: u8 = 1;
const KIND_ACKS: u8 = 2;
const KIND_MEMBERS: u8 = 3;
/// The size of a batch frame's header: kind, lane and sequence number.
pub(super) const HEADER_BYTES: usize = 10;
/// The position of the sequence number in that header.
const SEQ_OFFSET: usize = 2;

// These are not valid as a message's flags, because there is no QoS 3.
const TAG_BARRIER: u8 = 0b1111;
const TAG_QUERY: u8 = 0b10_1111;
const TAG_REPORT: u8 = 0b100_1111;
const TAG_COMMIT_QUERY: u8 = 0b110_1111;
const TAG_COMMIT_REPORT: u8 = 0b1000_1111;

const QOS_MASK: u8 = 0b0011;
const FLAG_RETAIN: u8 = 0b0100;
const FLAG_EXPIRES: u8 = 0b1000;
const FLAG_HAS_GROUPS: u8 = 0b1_0000;
/// The top three flag bits hold the *hop count*: how many times the message was passed on by a node
/// that had no connected member of the message's group.
const HOPS_SHIFT: u32 = 5;
/// The largest hop count that fits in those bits.
pub(crate) const MAX_HOPS: u8 = 0b111;

/// A decoded frame from another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Frame {
    /// The first frame on a stream: starts a link, or resumes it after a lost connection.
    Open {
        link_id: u64,
        /// The incarnation of the receiving node that the link is meant for.
        incarnation: Incarnation,
    },
    Batch {
        lane: u8,
        seq: u64,
        /// Encoded messages; decode them with [`read_entries`].
        messages: Bytes,
    },
    Acks(BatchAcks),
    /// How many connected members the sender now has in these groups.
    Members(Vec<(TopicFilter, u32)>),
}

/// A node has *reached* this once it has delivered the messages of `shard` that precede `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TailPosition {
    pub(crate) shard: u8,
    pub(crate) end: Offset,
}

/// What a batch says besides its messages. Queries and reports need cluster version 4.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Marker {
    /// The receiver defers this batch, and the peer's later ones, until it reaches the position.
    Barrier(TailPosition),
    /// The receiver defers nothing, and sends a report once it reaches the position.
    Query(TailPosition),
    Report(TailPosition),
    /// The receiver sends a report once the retain commands that it has queued have their results.
    CommitQuery {
        id: u64,
    },
    CommitReport {
        id: u64,
        revision: Revision,
    },
}

/// Cumulative acknowledgements for one link: the highest acknowledged sequence number in each lane.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BatchAcks {
    pub(super) link_id: u64,
    pub(super) lanes: BTreeMap<u8, u64>,
}

/// Why a frame from another node could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum BatchError {
    #[error("frame is truncated")]
    Truncated,
    #[error("unknown frame kind {0}")]
    UnknownKind(u8),
    #[error("invalid message flags {0:#x}")]
    InvalidFlags(u8),
    #[error("string is not valid UTF-8")]
    InvalidUtf8,
    #[error("message has an empty topic")]
    EmptyTopic,
    #[error("invalid group filter")]
    InvalidFilter,
}

/// Encodes messages for one node into a batch. The buffer starts with space for the frame header,
/// which `into_frame` fills in.
#[derive(Default)]
pub(crate) struct BatchWriter {
    bytes: Vec<u8>,
    /// Unless this is `None`, the sender of the batch must poll the link.
    pub(crate) patience: Patience,
}

/// A message borrowed from a batch, with the filters of the shared subscriptions that it is for.
#[derive(Debug)]
pub(crate) struct ReceivedMessage<'a> {
    pub(crate) message: MessageRef<'a>,
    pub(crate) groups: Vec<&'a str>,
    /// See `HOPS_SHIFT`.
    pub(crate) hops: u8,
}

impl BatchAcks {
    /// Records an acknowledgement. A newer link discards the acks of older ones, and acks for an
    /// older link are ignored.
    pub(super) fn record(&mut self, link_id: u64, lane: u8, seq: u64) {
        if link_id > self.link_id {
            *self = Self {
                link_id,
                lanes: BTreeMap::new(),
            };
        }
        if link_id == self.link_id {
            let highest = self.lanes.entry(lane).or_default();
            *highest = seq.max(*highest);
        }
    }
}

impl BatchWriter {
    pub(crate) fn with_marker(marker: Marker) -> Self {
        let mut writer = Self::default();
        writer.reserve_header();
        let bytes = &mut writer.bytes;
        match marker {
            Marker::Barrier(position) => put_position(bytes, TAG_BARRIER, position),
            Marker::Query(position) => put_position(bytes, TAG_QUERY, position),
            Marker::Report(position) => put_position(bytes, TAG_REPORT, position),
            Marker::CommitQuery { id } => {
                bytes.push(TAG_COMMIT_QUERY);
                bytes.extend(id.to_le_bytes());
            }
            Marker::CommitReport { id, revision } => {
                bytes.push(TAG_COMMIT_REPORT);
                bytes.extend(id.to_le_bytes());
                bytes.extend(revision.get().to_le_bytes());
            }
        }
        writer
    }

    /// The size of the frame so far in bytes, or 0 if no message has been added.
    pub(crate) const fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Appends a message. Its expiry is encoded relative to `now`, because nodes do not share a
    /// clock. `groups` are the filters of the shared subscriptions that the message is for, and
    /// `hops` is its hop count.
    pub(crate) fn add<'g>(
        &mut self,
        message: &MessageRef<'_>,
        groups: impl ExactSizeIterator<Item = &'g str>,
        hops: u8,
        now: MonotonicTime,
    ) {
        self.reserve_header();
        let bytes = &mut self.bytes;
        let meta = &message.meta;
        let expires = meta.expires != MonotonicTime::NEVER;
        let mut flags = meta.qos as u8;
        flags |= if meta.retain { FLAG_RETAIN } else { 0 };
        flags |= if expires { FLAG_EXPIRES } else { 0 };
        flags |= if groups.len() > 0 { FLAG_HAS_GROUPS } else { 0 };
        flags |= hops.min(MAX_HOPS) << HOPS_SHIFT;
        bytes.push(flags);
        if message.topic.len() <= MAX_TEXT_BYTES {
            put_u16_prefixed(bytes, message.topic.as_bytes());
        } else {
            put_u16_prefixed(bytes, &[]);
            put_u32_prefixed(bytes, message.topic.as_bytes());
        }
        put_u32_prefixed(bytes, message.properties);
        put_u32_prefixed(bytes, message.payload);
        if expires {
            bytes.extend_from_slice(&now.millis_until(meta.expires).to_le_bytes());
        }
        if groups.len() > 0 {
            // The count has 16 bits; no real message matches more groups than that.
            let count = groups.len().min(usize::from(u16::MAX));
            bytes.extend_from_slice(&(count as u16).to_le_bytes());
            for group in groups.take(count) {
                put_u16_prefixed(bytes, group.as_bytes());
            }
            // The hash is sent only with groups, because it serves to choose a member.
            let publisher = meta.publisher.map_or(0, |hash| hash.0);
            bytes.extend_from_slice(&publisher.to_le_bytes());
        }
    }

    fn reserve_header(&mut self) {
        if self.bytes.is_empty() {
            self.bytes.resize(HEADER_BYTES, 0);
        }
    }

    /// Returns the encoded messages without the frame header, for [`read_entries`].
    pub(super) fn into_messages(mut self) -> Bytes {
        self.reserve_header();
        Bytes::from(self.bytes).slice(HEADER_BYTES..)
    }

    /// Finishes the batch as frame `seq` of `lane`. An empty batch acts as a barrier: it is
    /// acknowledged once all earlier ones are.
    pub(crate) fn into_frame(mut self, lane: u8, seq: u64) -> Bytes {
        self.reserve_header();
        let mut bytes = self.bytes;
        bytes[0] = KIND_BATCH;
        bytes[1] = lane;
        bytes[SEQ_OFFSET..HEADER_BYTES].copy_from_slice(&seq.to_le_bytes());
        bytes.into()
    }
}

impl Frame {
    pub(crate) fn encode_open(link_id: u64, incarnation: Incarnation) -> Bytes {
        let mut bytes = vec![KIND_OPEN];
        bytes.extend_from_slice(&link_id.to_le_bytes());
        bytes.extend_from_slice(&incarnation.get().to_le_bytes());
        bytes.into()
    }

    pub(crate) fn encode_acks(acks: &BatchAcks) -> Bytes {
        let mut bytes = vec![KIND_ACKS];
        bytes.extend_from_slice(&acks.link_id.to_le_bytes());
        for (lane, seq) in &acks.lanes {
            bytes.push(*lane);
            bytes.extend_from_slice(&seq.to_le_bytes());
        }
        bytes.into()
    }

    /// Takes from `counts` until the frame has `max_bytes`.
    pub(super) fn encode_members(
        counts: &mut BTreeMap<TopicFilter, u32>,
        max_bytes: usize,
    ) -> Bytes {
        let mut bytes = vec![KIND_MEMBERS];
        while bytes.len() < max_bytes
            && let Some((group, count)) = counts.pop_first()
        {
            put_u16_prefixed(&mut bytes, group.as_str().as_bytes());
            bytes.extend_from_slice(&count.to_le_bytes());
        }
        bytes.into()
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, BatchError> {
        let mut reader = Reader(bytes);
        match reader.read_u8()? {
            KIND_OPEN => Ok(Self::Open {
                link_id: reader.read_u64()?,
                incarnation: Incarnation::new(reader.read_u64()?),
            }),
            KIND_BATCH => {
                let lane = reader.read_u8()?;
                let seq = reader.read_u64()?;
                let messages = bytes.slice(HEADER_BYTES..);
                Ok(Self::Batch {
                    lane,
                    seq,
                    messages,
                })
            }
            KIND_ACKS => {
                let mut acks = BatchAcks {
                    link_id: reader.read_u64()?,
                    lanes: BTreeMap::new(),
                };
                while !reader.0.is_empty() {
                    acks.lanes.insert(reader.read_u8()?, reader.read_u64()?);
                }
                Ok(Self::Acks(acks))
            }
            KIND_MEMBERS => {
                let mut counts = Vec::new();
                while !reader.0.is_empty() {
                    let group = TopicFilter::stored(reader.read_str()?);
                    let group = group.map_err(|_| BatchError::InvalidFilter)?;
                    counts.push((group, u32::from_le_bytes(reader.read_array()?)));
                }
                Ok(Self::Members(counts))
            }
            kind => Err(BatchError::UnknownKind(kind)),
        }
    }
}

/// Copies a locally encoded batch frame, leaving out its QoS 0 messages.
pub(super) fn without_qos0(frame: &[u8]) -> Bytes {
    let mut reader = Reader(split_marker(&frame[HEADER_BYTES..]).1);
    let mut kept = frame[..frame.len() - reader.0.len()].to_vec();
    while !reader.0.is_empty() {
        let rest = reader.0;
        match reader.read_entry(MonotonicTime::NEVER) {
            Ok(entry) if entry.message.meta.qos == QoS::AtMostOnce => {}
            Ok(_) => kept.extend_from_slice(&rest[..rest.len() - reader.0.len()]),
            Err(error) => panic!("failed to decode a locally encoded batch: {error}"),
        }
    }
    kept.into()
}

/// Splits a batch into its marker, if any, and its entries.
pub(crate) fn split_marker(bytes: &[u8]) -> (Option<Marker>, &[u8]) {
    let mut reader = Reader(bytes);
    match reader.read_marker() {
        Ok(marker) => (Some(marker), reader.0),
        Err(_) => (None, bytes),
    }
}

/// Decodes the entries of a batch and calls `on_entry` with each. Expiry times are counted from
/// `now`.
pub(crate) fn read_entries(
    bytes: &[u8],
    now: MonotonicTime,
    mut on_entry: impl FnMut(ReceivedMessage<'_>),
) -> Result<(), BatchError> {
    let result = read_entries_while(bytes, now, |entry| {
        on_entry(entry);
        true
    });
    result.map(drop)
}

/// Like [`read_entries`], but stops once `on_entry` returns false. Returns the number of bytes
/// read. The rest of `bytes` is a valid batch.
pub(crate) fn read_entries_while(
    bytes: &[u8],
    now: MonotonicTime,
    mut on_entry: impl FnMut(ReceivedMessage<'_>) -> bool,
) -> Result<usize, BatchError> {
    let mut reader = Reader(split_marker(bytes).1);
    while !reader.0.is_empty() && on_entry(reader.read_entry(now)?) {}
    Ok(bytes.len() - reader.0.len())
}

fn put_position(bytes: &mut Vec<u8>, tag: u8, position: TailPosition) {
    bytes.extend([tag, position.shard]);
    bytes.extend(position.end.get().to_le_bytes());
}

fn put_u16_prefixed(bytes: &mut Vec<u8>, data: &[u8]) {
    let length = u16::try_from(data.len());
    let length = length.unwrap_or_else(|_| {
        panic!(
            "string of {} bytes is too long for a 16-bit length",
            data.len()
        )
    });
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(data);
}

fn put_u32_prefixed(bytes: &mut Vec<u8>, data: &[u8]) {
    bytes.extend_from_slice(&(data.len() as u32).to_le_bytes());
    bytes.extend_from_slice(data);
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], BatchError> {
        self.0.split_off(..count).ok_or(BatchError::Truncated)
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], BatchError> {
        let head = self.take(N)?;
        head.try_into().map_err(|_| BatchError::Truncated)
    }

    fn read_u8(&mut self) -> Result<u8, BatchError> {
        Ok(self.read_array::<1>()?[0])
    }

    fn read_u64(&mut self) -> Result<u64, BatchError> {
        Ok(u64::from_le_bytes(self.read_array()?))
    }

    fn read_str(&mut self) -> Result<&'a str, BatchError> {
        let length = u16::from_le_bytes(self.read_array()?);
        let data = self.take(usize::from(length))?;
        str::from_utf8(data).map_err(|_| BatchError::InvalidUtf8)
    }

    fn read_bytes(&mut self) -> Result<&'a [u8], BatchError> {
        let length = u32::from_le_bytes(self.read_array()?);
        self.take(length as usize)
    }

    fn read_marker(&mut self) -> Result<Marker, BatchError> {
        Ok(match self.read_u8()? {
            TAG_BARRIER => Marker::Barrier(self.read_position()?),
            TAG_QUERY => Marker::Query(self.read_position()?),
            TAG_REPORT => Marker::Report(self.read_position()?),
            TAG_COMMIT_QUERY => Marker::CommitQuery {
                id: self.read_u64()?,
            },
            TAG_COMMIT_REPORT => Marker::CommitReport {
                id: self.read_u64()?,
                revision: Revision::new(self.read_u64()?),
            },
            flags => return Err(BatchError::InvalidFlags(flags)),
        })
    }

    #[cold]
    fn read_long_topic(&mut self) -> Option<&'a str> {
        let topic = str::from_utf8(self.read_bytes().ok()?).ok()?;
        let lengths = MAX_TEXT_BYTES + 1..=MAX_STORED_TOPIC_BYTES;
        lengths.contains(&topic.len()).then_some(topic)
    }

    fn read_position(&mut self) -> Result<TailPosition, BatchError> {
        Ok(TailPosition {
            shard: self.read_u8()?,
            end: Offset::new(self.read_u64()?),
        })
    }

    #[inline]
    fn read_entry(&mut self, now: MonotonicTime) -> Result<ReceivedMessage<'a>, BatchError> {
        let flags = self.read_u8()?;
        let qos = match flags & QOS_MASK {
            0 => QoS::AtMostOnce,
            1 => QoS::AtLeastOnce,
            2 => QoS::ExactlyOnce,
            _ => return Err(BatchError::InvalidFlags(flags)),
        };
        let mut topic = self.read_str()?;
        if topic.is_empty() {
            topic = self.read_long_topic().unwrap_or_default();
        }
        if tenant::plain(topic).is_empty() {
            return Err(BatchError::EmptyTopic);
        }
        let properties = self.read_bytes()?;
        let payload = self.read_bytes()?;
        let expires = if flags & FLAG_EXPIRES != 0 {
            now.plus_millis(self.read_u64()?)
        } else {
            MonotonicTime::NEVER
        };
        let mut groups = Vec::new();
        let mut publisher = None;
        if flags & FLAG_HAS_GROUPS != 0 {
            for _ in 0..u16::from_le_bytes(self.read_array()?) {
                groups.push(self.read_str()?);
            }
            let hash = self.read_u64()?;
            publisher = (hash != 0).then_some(ClientHash(hash));
        }
        let meta = MessageMeta {
            qos,
            retain: flags & FLAG_RETAIN != 0,
            expires,
            publisher,
        };
        Ok(ReceivedMessage {
            message: MessageRef::new(meta, topic, properties, payload),
            groups,
            hops: flags >> HOPS_SHIFT,
        })
    }
}

impl fmt::Debug for BatchWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BatchWriter({} bytes)", self.bytes.len())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW: MonotonicTime = MonotonicTime::from_millis(1_000);

    /// QoS, retain flag, milliseconds to expiry, topic, properties, payload and groups.
    type MessageFields = (u8, bool, Option<u64>, String, Vec<u8>, Vec<u8>, Vec<String>);

    fn message_fields() -> impl Strategy<Value = MessageFields> {
        let bytes = || prop::collection::vec(any::<u8>(), 0..20);
        (
            0..3_u8,
            any::<bool>(),
            prop::option::of(0..1_000_000_u64),
            "[a-z/é]{1,20}",
            bytes(),
            bytes(),
            prop::collection::vec("[a-z]{1,5}", 0..3),
        )
    }

    fn encode_batch(inputs: &[MessageFields]) -> Bytes {
        // The publisher and the hop count are derived from other fields, so that the round-trip
        // test can predict them.
        let mut writer = BatchWriter::default();
        for (qos, retain, ttl_ms, topic, properties, payload, groups) in inputs {
            let qos = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][usize::from(*qos)];
            let meta = MessageMeta {
                qos,
                retain: *retain,
                expires: ttl_ms.map_or(MonotonicTime::NEVER, |ttl_ms| NOW.plus_millis(ttl_ms)),
                publisher: retain.then_some(ClientHash(7)),
            };
            let message = MessageRef::new(meta, topic, properties, payload);
            writer.add(
                &message,
                groups.iter().map(String::as_str),
                payload.len() as u8 % 8,
                NOW,
            );
        }
        writer.into_frame(3, 77)
    }

    proptest! {
        #[test]
        fn batch_round_trips(inputs in prop::collection::vec(message_fields(), 1..5)) {
            let Ok(Frame::Batch { lane: 3, seq: 77, messages }) = Frame::decode(&encode_batch(&inputs))
            else {
                panic!("expected batch 77 of lane 3");
            };
            let mut decoded = Vec::new();
            read_entries(&messages, NOW, |received| {
                let MessageRef { meta, topic, properties, payload, .. } = received.message;
                assert_eq!(usize::from(received.hops), payload.len() % 8);
                let has_publisher = meta.retain && !received.groups.is_empty();
                assert_eq!(meta.publisher, has_publisher.then_some(ClientHash(7)));
                let ttl_ms = (meta.expires != MonotonicTime::NEVER)
                    .then(|| NOW.millis_until(meta.expires));
                let groups = received.groups.into_iter().map(str::to_owned).collect();
                decoded.push((
                    meta.qos as u8, meta.retain, ttl_ms, topic.to_owned(),
                    properties.to_vec(), payload.to_vec(), groups,
                ));
            }).unwrap();
            prop_assert_eq!(decoded, inputs);
        }

        #[test]
        fn batch_can_be_read_in_parts(inputs in prop::collection::vec(message_fields(), 1..5)) {
            let Ok(Frame::Batch { messages, .. }) = Frame::decode(&encode_batch(&inputs)) else {
                panic!("expected a batch");
            };
            let mut whole = 0;
            let mut parts = 0;
            let mut rest = &messages[..];
            read_entries(rest, NOW, |_| whole += 1).unwrap();
            while !rest.is_empty() {
                rest = &rest[read_entries_while(rest, NOW, |_| false).unwrap()..];
                parts += 1;
            }
            prop_assert_eq!(parts, whole);
        }

        /// Whatever another node sends is either decoded or rejected.
        #[test]
        fn corrupt_frames_do_not_panic(
            inputs in prop::collection::vec(message_fields(), 1..3),
            corruptions in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
            truncate_at in any::<prop::sample::Index>(),
        ) {
            let mut bytes = encode_batch(&inputs).to_vec();
            for (index, byte) in corruptions {
                let index = index.index(bytes.len());
                bytes[index] = byte;
            }
            bytes.truncate(truncate_at.index(bytes.len() + 1));
            if let Ok(Frame::Batch { messages, .. }) = Frame::decode(&bytes.into()) {
                let _ = read_entries(&messages, NOW, |_| ());
            }
        }
    }

    #[test]
    fn markers_keep_their_encoding_and_are_not_messages() {
        let position = TailPosition {
            shard: 2,
            end: Offset::new(9),
        };
        for (tag, marker) in [
            (15_u8, Marker::Barrier(position)),
            (47, Marker::Query(position)),
            (79, Marker::Report(position)),
        ] {
            let bytes = BatchWriter::with_marker(marker).into_messages();
            assert_eq!(bytes[..], [tag, 2, 9, 0, 0, 0, 0, 0, 0, 0]);
            assert_eq!(split_marker(&bytes).0, Some(marker));
            read_entries(&bytes, NOW, |entry| panic!("{entry:?}")).unwrap();
        }
        let id = 7;
        let revision = Revision::new(9);
        for (tag, marker) in [
            (111, Marker::CommitQuery { id }),
            (143, Marker::CommitReport { id, revision }),
        ] {
            let bytes = BatchWriter::with_marker(marker).into_messages();
            assert_eq!(bytes[..2], [tag, 7]);
            assert_eq!(split_marker(&bytes), (Some(marker), &[][..]));
        }
    }

    #[test]
    fn control_frames_round_trip_and_reject_bad_input() {
        let mut acks = BatchAcks::default();
        acks.record(8, 0, 5);
        acks.record(8, 7, u64::MAX);
        let incarnation = Incarnation::new(3);
        let open = Frame::Open {
            link_id: 9,
            incarnation,
        };
        let count = (TopicFilter::new("$share/g/t").unwrap(), 2);
        let members = Frame::encode_members(&mut BTreeMap::from([count.clone()]), usize::MAX);
        for (bytes, frame) in [
            (members, Frame::Members(vec![count])),
            (Frame::encode_open(9, incarnation), open),
            (Frame::encode_acks(&acks), Frame::Acks(acks)),
        ] {
            assert_eq!(Frame::decode(&bytes), Ok(frame));
            assert_eq!(
                Frame::decode(&bytes.slice(..bytes.len() - 1)),
                Err(BatchError::Truncated)
            );
        }
        let unknown = Bytes::from_static(&[9]);
        assert_eq!(Frame::decode(&unknown), Err(BatchError::UnknownKind(9)));
    }

    #[test]
    fn frames_match_golden_file() {
        let mut file = quorate_faults::golden::GoldenFile::default();
        let position = TailPosition {
            shard: 2,
            end: Offset::new(9),
        };
        let markers = quorate_faults::every_variant![
            Marker::Barrier(position),
            Marker::Query(position),
            Marker::Report(position),
            Marker::CommitQuery { id: 7 },
            Marker::CommitReport {
                id: 7,
                revision: Revision::new(8)
            },
        ];
        for marker in markers {
            let frame = BatchWriter::with_marker(marker).into_frame(3, 77);
            file.push(&format!("{marker:?}"), &frame);
        }

        let fields = |qos: u8, retain: bool, topic: String| -> MessageFields {
            (
                qos,
                retain,
                None,
                topic,
                vec![1, 1],
                vec![2, 3, 4],
                Vec::new(),
            )
        };
        let mut full = fields(2, true, "plant/7".to_owned());
        full.2 = Some(60_000);
        full.6 = vec!["$share/workers/plant/#".to_owned()];
        let mut acks = BatchAcks::default();
        acks.record(8, 1, 5);
        let mut counts = BTreeMap::from([(TopicFilter::new("$share/g/t").unwrap(), 2)]);
        let frames = [
            ("open", Frame::encode_open(9, Incarnation::new(3))),
            (
                "batch",
                encode_batch(&[full, fields(1, false, "t".to_owned())]),
            ),
            ("acks", Frame::encode_acks(&acks)),
            ("members", Frame::encode_members(&mut counts, usize::MAX)),
        ];
        quorate_faults::assert_every_variant!(
            frames.iter().map(|(_, bytes)| Frame::decode(bytes).unwrap()),
            Frame: Open, Batch, Acks, Members
        );
        for (label, bytes) in &frames {
            file.push(label, bytes);
        }
        let long = encode_batch(&[fields(0, false, "t".repeat(65_536))]);
        file.push("the start of a long topic", &long[..20]);
        file.assert_matches(env!("CARGO_MANIFEST_DIR"), "link.v4.bin");
    }
}
