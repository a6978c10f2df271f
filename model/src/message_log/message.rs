//! Messages as they are kept, one after the other.
//!
//! ```text
//! message  flags 1 | length of the topic 2 | length of the rest 4 |
//!          session 8, epoch 8, packet id 2, if flagged | topic | rest
//! ```
//!
//! What the rest is, only those know who publish and deliver.

use crate::ids::{Epoch, Revision, SessionId};
use crate::message_log::{PublishId, UnreleasedId};

const HEAD_BYTES: usize = 7;
const ID_BYTES: usize = 18;
/// Only QoS 2 comes with ids.
const HAS_ID: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredMessage<'a> {
    /// For what is to be kept once, however often it comes.
    pub id: Option<PublishId>,
    pub topic: &'a str,
    pub rest: &'a [u8],
}

/// Puts messages together for one command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageWriter {
    bytes: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("what is at byte {at} is no message")]
pub struct MalformedMessages {
    pub at: usize,
}

impl MessageWriter {
    /// # Panics
    /// If the topic is longer than an MQTT string, or the rest than any packet.
    pub fn add(&mut self, message: &StoredMessage<'_>) {
        let lengths = (
            u16::try_from(message.topic.len()),
            u32::try_from(message.rest.len()),
        );
        let (Ok(topic), Ok(rest)) = lengths else {
            panic!("a topic of {} bytes", message.topic.len());
        };
        self.bytes
            .push(if message.id.is_some() { HAS_ID } else { 0 });
        self.bytes.extend_from_slice(&topic.to_le_bytes());
        self.bytes.extend_from_slice(&rest.to_le_bytes());
        if let Some(id) = message.id {
            let UnreleasedId { session, packet } = id.unreleased;
            for number in [session.get(), id.epoch.revision().get()] {
                self.bytes.extend_from_slice(&number.to_le_bytes());
            }
            self.bytes.extend_from_slice(&packet.to_le_bytes());
        }
        self.bytes.extend_from_slice(message.topic.as_bytes());
        self.bytes.extend_from_slice(message.rest);
    }

    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

/// The messages in their order, until one cannot be read.
pub fn read_messages(
    bytes: &[u8],
) -> impl Iterator<Item = Result<StoredMessage<'_>, MalformedMessages>> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let rest = bytes.get(at..).filter(|rest| !rest.is_empty())?;
        let Some((message, length)) = read(rest) else {
            let malformed = MalformedMessages { at };
            at = bytes.len();
            return Some(Err(malformed));
        };
        at += length;
        Some(Ok(message))
    })
}

/// The first message, and what it takes.
fn read(bytes: &[u8]) -> Option<(StoredMessage<'_>, usize)> {
    let (head, bytes) = bytes.split_first_chunk::<HEAD_BYTES>()?;
    let topic_bytes = usize::from(u16::from_le_bytes([head[1], head[2]]));
    let rest_bytes = u32::from_le_bytes([head[3], head[4], head[5], head[6]]) as usize;
    let (id, bytes, id_bytes) = match head[0] {
        0 => (None, bytes, 0),
        HAS_ID => {
            let (session, bytes) = bytes.split_first_chunk::<8>()?;
            let (epoch, bytes) = bytes.split_first_chunk::<8>()?;
            let (packet, bytes) = bytes.split_first_chunk::<2>()?;
            let session = SessionId::new(u64::from_le_bytes(*session));
            let epoch = Revision::new(u64::from_le_bytes(*epoch));
            let packet = u16::from_le_bytes(*packet);
            let id = PublishId {
                unreleased: UnreleasedId { session, packet },
                epoch: Epoch::new(epoch),
            };
            (Some(id), bytes, ID_BYTES)
        }
        _ => return None,
    };
    let (topic, bytes) = bytes.split_at_checked(topic_bytes)?;
    let message = StoredMessage {
        id,
        topic: str::from_utf8(topic).ok()?,
        rest: bytes.get(..rest_bytes)?,
    };
    Some((message, HEAD_BYTES + id_bytes + topic_bytes + rest_bytes))
}
