//! What goes over a line, as bytes. Written by hand: it is on the way of every message.
//!
//! ```text
//! opening      0 | line: 8 | life: 8
//! batch        1 | lane: 1 | number: 8 | messages
//! acceptances  2 | line: 8 | (lane: 1 | number: 8)*
//!
//! message      traits: 1 | topic: 2+n | properties: 4+n | payload: 4+n
//!              | left: 8, if it expires | groups: 2 and (2+n)*, if there are any
//!              | publisher: 8, if there are groups; 0 for none
//! ```
//!
//! Numbers are little-endian; a text or bytes follow their length.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use quorate_model::ids::Incarnation;
use quorate_model::retained::QoS;
use quorate_model::stable_hash::ClientHash;
use quorate_mqtt::message::{MessageMeta, MessageRef};
use quorate_mqtt::moment::MonotonicTime;
use thiserror::Error;

const OPENING: u8 = 0;
const BATCH: u8 = 1;
const ACCEPTANCES: u8 = 2;
pub(super) const HEADER_BYTES: usize = 10;
const NUMBER_AT: usize = 2;

const QOS: u8 = 0b0011;
const RETAIN: u8 = 0b0100;
const EXPIRES: u8 = 0b1000;
const HAS_GROUPS: u8 = 0b1_0000;
/// How often the message was sent on by a node that had no member of its group any more.
const HOPS_AT: u32 = 5;
pub(crate) const MOST_HOPS: u8 = 0b111;

/// A frame of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Frame {
    /// The first one: the line begins, or goes on after a lost connection.
    Opening {
        line: u64,
        /// Of the node that it leads to.
        life: Incarnation,
    },
    Batch {
        lane: u8,
        number: u64,
        /// For [`read_messages`].
        messages: Bytes,
    },
    Acceptances(BatchAcks),
}

/// How far the batches of a line are accepted, in each lane.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BatchAcks {
    pub(super) line: u64,
    pub(super) lanes: BTreeMap<u8, u64>,
}

/// Why bytes of another node are no frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum BatchError {
    #[error("a frame ends too early")]
    Truncated,
    #[error("there is no frame of the kind {0}")]
    UnknownKind(u8),
    #[error("a message has the traits {0:#x}")]
    Traits(u8),
    #[error("a text is not UTF-8")]
    Text,
    #[error("a message has no topic")]
    NoTopic,
}

/// Gathers the messages of a turn for one node.
#[derive(Default)]
pub(crate) struct BatchWriter(Vec<u8>);

/// A message where it lies in a batch, with the filters of the groups that it is for.
#[derive(Debug)]
pub(crate) struct ReceivedMessage<'a> {
    pub(crate) message: MessageRef<'a>,
    pub(crate) groups: Vec<&'a str>,
    pub(crate) hops: u8,
}

impl BatchAcks {
    /// What is known of an earlier line means nothing any more.
    pub(super) fn note(&mut self, line: u64, lane: u8, number: u64) {
        if line > self.line {
            *self = Self {
                line,
                lanes: BTreeMap::new(),
            };
        }
        if line == self.line {
            let known = self.lanes.entry(lane).or_default();
            *known = number.max(*known);
        }
    }
}

impl BatchWriter {
    pub(crate) const fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn add<'g>(
        &mut self,
        message: &MessageRef<'_>,
        groups: impl ExactSizeIterator<Item = &'g str>,
        hops: u8,
        now: MonotonicTime,
    ) {
        self.make_header();
        let bytes = &mut self.0;
        let traits = &message.traits;
        let expires = traits.expires != MonotonicTime::NEVER;
        let mut marks = traits.qos as u8;
        marks |= if traits.retain { RETAIN } else { 0 };
        marks |= if expires { EXPIRES } else { 0 };
        marks |= if groups.len() > 0 { HAS_GROUPS } else { 0 };
        marks |= hops.min(MOST_HOPS) << HOPS_AT;
        bytes.push(marks);
        // A topic is no longer than that, as no string of MQTT is.
        put_short(bytes, message.topic.as_bytes());
        put_long(bytes, message.properties);
        put_long(bytes, message.payload);
        if expires {
            bytes.extend_from_slice(&now.millis_until(traits.expires).to_le_bytes());
        }
        if groups.len() > 0 {
            // More groups than that have no place in a message; nobody has them.
            let most = groups.len().min(usize::from(u16::MAX));
            bytes.extend_from_slice(&(most as u16).to_le_bytes());
            for group in groups.take(most) {
                put_short(bytes, group.as_bytes());
            }
            let publisher = traits.publisher.map_or(0, |mark| mark.0);
            bytes.extend_from_slice(&publisher.to_le_bytes());
        }
    }

    fn make_header(&mut self) {
        if self.0.is_empty() {
            self.0.resize(HEADER_BYTES, 0);
        }
    }

    /// The messages so far, for [`read_messages`].
    pub(super) fn into_messages(mut self) -> Bytes {
        self.make_header();
        Bytes::from(self.0).slice(HEADER_BYTES..)
    }

    /// The messages so far, as the batch of that lane with that number. One without any
    /// is accepted when all before it are.
    pub(crate) fn seal(mut self, lane: u8, number: u64) -> Bytes {
        self.make_header();
        let mut bytes = self.0;
        bytes[0] = BATCH;
        bytes[1] = lane;
        bytes[NUMBER_AT..HEADER_BYTES].copy_from_slice(&number.to_le_bytes());
        bytes.into()
    }
}

impl Frame {
    pub(crate) fn opening(line: u64, life: Incarnation) -> Bytes {
        let mut bytes = vec![OPENING];
        bytes.extend_from_slice(&line.to_le_bytes());
        bytes.extend_from_slice(&life.get().to_le_bytes());
        bytes.into()
    }

    pub(crate) fn acceptances(accepted: &BatchAcks) -> Bytes {
        let mut bytes = vec![ACCEPTANCES];
        bytes.extend_from_slice(&accepted.line.to_le_bytes());
        for (lane, number) in &accepted.lanes {
            bytes.push(*lane);
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.into()
    }

    pub(crate) fn read(bytes: &Bytes) -> Result<Self, BatchError> {
        let mut rest = Reader(bytes);
        match rest.byte()? {
            OPENING => Ok(Self::Opening {
                line: rest.number()?,
                life: Incarnation::new(rest.number()?),
            }),
            BATCH => {
                let (lane, number) = (rest.byte()?, rest.number()?);
                let messages = bytes.slice(HEADER_BYTES..);
                Ok(Self::Batch {
                    lane,
                    number,
                    messages,
                })
            }
            ACCEPTANCES => {
                let mut accepted = BatchAcks {
                    line: rest.number()?,
                    lanes: BTreeMap::new(),
                };
                while !rest.0.is_empty() {
                    accepted.lanes.insert(rest.byte()?, rest.number()?);
                }
                Ok(Self::Acceptances(accepted))
            }
            kind => Err(BatchError::UnknownKind(kind)),
        }
    }
}

/// Calls `found` with each message of a batch.
pub(crate) fn read_messages(
    bytes: &[u8],
    now: MonotonicTime,
    mut found: impl FnMut(ReceivedMessage<'_>),
) -> Result<(), BatchError> {
    let mut rest = Reader(bytes);
    while !rest.0.is_empty() {
        found(rest.message(now)?);
    }
    Ok(())
}

fn put_short(bytes: &mut Vec<u8>, text: &[u8]) {
    let length = u16::try_from(text.len());
    let length = length.unwrap_or_else(|_| panic!("a text of {} bytes", text.len()));
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(text);
}

fn put_long(bytes: &mut Vec<u8>, text: &[u8]) {
    bytes.extend_from_slice(&(text.len() as u32).to_le_bytes());
    bytes.extend_from_slice(text);
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], BatchError> {
        let (taken, rest) = self
            .0
            .split_at_checked(count)
            .ok_or(BatchError::Truncated)?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], BatchError> {
        let taken = self.take(N)?;
        taken.try_into().map_err(|_| BatchError::Truncated)
    }

    fn byte(&mut self) -> Result<u8, BatchError> {
        Ok(self.array::<1>()?[0])
    }

    fn number(&mut self) -> Result<u64, BatchError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    fn short_text(&mut self) -> Result<&'a str, BatchError> {
        let length = u16::from_le_bytes(self.array()?);
        let text = self.take(usize::from(length))?;
        str::from_utf8(text).map_err(|_| BatchError::Text)
    }

    fn long(&mut self) -> Result<&'a [u8], BatchError> {
        let length = u32::from_le_bytes(self.array()?);
        self.take(length as usize)
    }

    fn message(&mut self, now: MonotonicTime) -> Result<ReceivedMessage<'a>, BatchError> {
        let marks = self.byte()?;
        let qos = match marks & QOS {
            0 => QoS::AtMostOnce,
            1 => QoS::AtLeastOnce,
            2 => QoS::ExactlyOnce,
            _ => return Err(BatchError::Traits(marks)),
        };
        let topic = self.short_text()?;
        if topic.is_empty() {
            return Err(BatchError::NoTopic);
        }
        let (properties, payload) = (self.long()?, self.long()?);
        let expires = match marks & EXPIRES != 0 {
            true => now.plus_millis(self.number()?),
            false => MonotonicTime::NEVER,
        };
        let mut groups = Vec::new();
        let mut publisher = None;
        if marks & HAS_GROUPS != 0 {
            for _ in 0..u16::from_le_bytes(self.array()?) {
                groups.push(self.short_text()?);
            }
            let mark = self.number()?;
            publisher = (mark != 0).then_some(ClientHash(mark));
        }
        let traits = MessageMeta {
            qos,
            retain: marks & RETAIN != 0,
            expires,
            publisher,
        };
        Ok(ReceivedMessage {
            message: MessageRef::new(traits, topic, properties, payload),
            groups,
            hops: marks >> HOPS_AT,
        })
    }
}

impl fmt::Debug for BatchWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BatchWriter({} bytes)", self.0.len())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW: MonotonicTime = MonotonicTime::from_millis(1_000);

    type Content = (u8, bool, Option<u64>, String, Vec<u8>, Vec<u8>, Vec<String>);

    fn content() -> impl Strategy<Value = Content> {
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

    fn write(contents: &[Content]) -> Bytes {
        let mut writer = BatchWriter::default();
        for (qos, retain, left, topic, properties, payload, groups) in contents {
            let qos = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][usize::from(*qos)];
            let traits = MessageMeta {
                qos,
                retain: *retain,
                expires: left.map_or(MonotonicTime::NEVER, |left| NOW.plus_millis(left)),
                publisher: retain.then_some(ClientHash(7)),
            };
            let message = MessageRef::new(traits, topic, properties, payload);
            writer.add(
                &message,
                groups.iter().map(String::as_str),
                payload.len() as u8 % 8,
                NOW,
            );
        }
        writer.seal(3, 77)
    }

    proptest! {
        #[test]
        fn what_is_read_is_what_was_written(contents in prop::collection::vec(content(), 1..5)) {
            let Ok(Frame::Batch { lane: 3, number: 77, messages }) = Frame::read(&write(&contents))
            else {
                panic!("another frame");
            };
            let mut read = Vec::new();
            read_messages(&messages, NOW, |received| {
                let MessageRef { traits, topic, properties, payload, .. } = received.message;
                assert_eq!(usize::from(received.hops), payload.len() % 8);
                let has_publisher = traits.retain && !received.groups.is_empty();
                assert_eq!(traits.publisher, has_publisher.then_some(ClientHash(7)));
                let left = (traits.expires != MonotonicTime::NEVER)
                    .then(|| NOW.millis_until(traits.expires));
                let groups = received.groups.into_iter().map(str::to_owned).collect();
                read.push((
                    traits.qos as u8, traits.retain, left, topic.to_owned(),
                    properties.to_vec(), payload.to_vec(), groups,
                ));
            }).unwrap();
            prop_assert_eq!(read, contents);
        }

        /// Whatever another node sends is refused or read, and neither ends this one.
        #[test]
        fn any_bytes(
            contents in prop::collection::vec(content(), 1..3),
            damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
            cut in any::<prop::sample::Index>(),
        ) {
            let mut bytes = write(&contents).to_vec();
            for (at, byte) in damage {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
            bytes.truncate(cut.index(bytes.len() + 1));
            if let Ok(Frame::Batch { messages, .. }) = Frame::read(&bytes.into()) {
                let _ = read_messages(&messages, NOW, |_| ());
            }
        }
    }

    #[test]
    fn frames() {
        let mut accepted = BatchAcks::default();
        accepted.note(8, 0, 5);
        accepted.note(8, 7, u64::MAX);
        let life = Incarnation::new(3);
        for (bytes, frame) in [
            (Frame::opening(9, life), Frame::Opening { line: 9, life }),
            (Frame::acceptances(&accepted), Frame::Acceptances(accepted)),
        ] {
            assert_eq!(Frame::read(&bytes), Ok(frame));
            assert_eq!(
                Frame::read(&bytes.slice(..bytes.len() - 1)),
                Err(BatchError::Truncated)
            );
        }
        let unknown = Bytes::from_static(&[9]);
        assert_eq!(Frame::read(&unknown), Err(BatchError::UnknownKind(9)));
    }
}
