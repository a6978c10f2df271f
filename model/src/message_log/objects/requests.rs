//! The requests about objects. Any replica of their shard serves them. Seeks, statistics and
//! listings are linearizable.

use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;

use super::dead_letter::DeadLetter;
use super::rows::{Amount, Pending};
use crate::ids::{ObjectId, Offset, StreamOffset, TenantId, Timestamp};
use crate::message_log::Author;
use crate::object::StreamStart;
use crate::session::event;
use crate::state::view::ClusterView;
use crate::stored_message::MessageBatch;
use crate::tenant;
use crate::topic::filter::TopicFilter;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ObjectRequest {
    Seek(ObjectId, StreamStart),
    Read(StreamRead),
    Stats(Vec<ObjectId>),
    List(ListRequest),
    /// Reads a sink's next messages, from its cursor or from the offset if that is later. Without an
    /// offset, the read is linearizable.
    ReadSink(ObjectId, Option<Offset>),
    /// Waits up to half a second until some of these sinks have retries, or have grown beyond the given
    /// [`SinkBatch::end`].
    AwaitSinks(Vec<(ObjectId, StreamOffset)>),
    /// Commits a checkpoint for each of these sinks. Repeating the request is harmless.
    CommitSinks(Vec<ObjectOutcomes>),
    /// Lists only the messages that match. Its work is bounded, so a page can be empty and still
    /// have a successor. This and the following requests need cluster version 4.
    Find(Box<Search>),
    /// Retries or purges one page of the messages that match.
    Resolve(BulkAction, Box<Search>),
    /// Asks which of up to [`SinkBatch::MAX_CHECKED`] of its messages a sink no longer holds.
    Removed(ObjectId, Vec<Offset>),
    /// Adds to a source's dead letters, unless they are full. Repeating the request adds copies.
    StoreDeadLetters(ObjectId, Vec<DeadLetter>),
    /// `ReadSink`, once the replica has attached the sink and applied this many rewinds.
    ReadRewoundSink(u32, ObjectId, Option<Offset>),
    /// `CommitSinks`, with the number of rewinds that each worker knows of in place of zero. The
    /// outcomes of a sink that has had another number are ignored.
    CommitRewoundSinks(Vec<(u32, ObjectOutcomes)>),
    /// `ReadRewoundSink`, or `ReadSink` for zero rewinds, with the number of each message.
    ReadNumberedSink(u32, ObjectId, Option<Offset>),
    /// Adds to `Stats`, whose format has no room for the size of the dead letters. Linearizable.
    Sizes(ObjectId),
}

/// The size of `ObjectRequest` is part of the format, so `List` must remain its largest variant.
const _: () = assert!(size_of::<ArchivedObjectRequest>() == 40);

impl ObjectRequest {
    /// The partitions that it is about, which must all be on one shard.
    pub fn partitions(&self) -> Vec<ObjectId> {
        match self {
            Self::Seek(id, _)
            | Self::ReadSink(id, _)
            | Self::Removed(id, _)
            | Self::Sizes(id)
            | Self::StoreDeadLetters(id, _)
            | Self::ReadNumberedSink(_, id, _)
            | Self::ReadRewoundSink(_, id, _) => vec![*id],
            Self::List(page) => vec![page.object],
            Self::Find(search) | Self::Resolve(_, search) => vec![search.page.object],
            Self::Stats(ids) => ids.clone(),
            Self::Read(read) => read.streams.iter().map(|(id, _)| *id).collect(),
            Self::AwaitSinks(ends) => ends.iter().map(|(id, _)| *id).collect(),
            Self::CommitSinks(sinks) => sinks.iter().map(|sink| sink.id).collect(),
            Self::CommitRewoundSinks(sinks) => sinks.iter().map(|(_, sink)| sink.id).collect(),
        }
    }

    /// The shard to send it to. `None` if `view` is too old to tell.
    pub fn shard_in(&self, view: &ClusterView) -> Option<u8> {
        let mut ids = self.partitions().into_iter();
        let existing = ids.find(|id| !view.catalog().is_deleted(*id));
        view.shard_of_object(existing.unwrap_or(ObjectId::DELAYED))
    }
}

/// Each variant responds to the request of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ObjectResponse {
    Seek(Result<StreamPosition, SeekError>),
    Read(StreamBatch),
    /// In the order of the request.
    Stats(Vec<ObjectStats>),
    List(Listing),
    ReadSink(SinkBatch),
    AwaitSinks(Vec<ObjectId>),
    CommitSinks,
    Find(Listing),
    Resolve(Resolution),
    Removed(Vec<Offset>),
    StoreDeadLetters {
        is_stored: bool,
    },
    ReadNumberedSink(Box<NumberedBatch>),
    Sizes(Box<ObjectSizes>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SinkBatch {
    pub batch: MessageBatch,
    /// The replica has messages after the batch.
    pub has_more: bool,
    /// The sink has pending messages other than dead letters. They must be delivered first.
    pub has_retries: bool,
    /// The batch is empty because the sink has too many dead letters.
    pub is_blocked: bool,
    /// Increases with each message that the sink captures.
    pub end: StreamOffset,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct NumberedBatch {
    pub read: SinkBatch,
    /// One for each message. They skip those that have been removed or settled.
    pub numbers: Vec<StreamOffset>,
}

impl SinkBatch {
    pub const MAX_MESSAGES: u32 = 2_048;
    pub const MAX_CHECKED: usize = 8_192;
}

/// What the consumers of one object have done. The fields are as in `ObjectCheckpoint`. From
/// cluster version 4 on, a sink may also list acks and dead letters beyond `cursor`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ObjectOutcomes {
    pub id: ObjectId,
    pub cursor: Offset,
    pub unacked: Vec<(Offset, Pending)>,
    pub acked: Vec<Offset>,
}

/// Where a reader is in a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StreamPosition {
    /// That of the next message.
    pub offset: StreamOffset,
    /// The next message is the stream's first at or after this offset of the shard.
    pub shard_offset: Offset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Archive, Serialize, Deserialize)]
pub enum SeekError {
    #[error("offset {requested} is no longer kept; the stream starts at {first}")]
    Removed {
        requested: StreamOffset,
        first: StreamOffset,
    },
    #[error("offset {requested} is beyond the end of the stream; its next offset is {next}")]
    BeyondEnd {
        requested: StreamOffset,
        next: StreamOffset,
    },
}

/// Reads the next messages of some streams. Its work is bounded, so a read with `topics` can return
/// no message without having reached the end.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StreamRead {
    pub streams: Vec<(ObjectId, StreamPosition)>,
    pub topics: Option<TopicFilter>,
    /// The core has limits of its own. One message may exceed `max_bytes`.
    pub max_messages: u32,
    pub max_bytes: u32,
    /// Waits up to half a second for a message, and leaves out the streams that have none.
    pub waits: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StreamBatch {
    /// Each message once, however many streams it is in.
    pub batch: MessageBatch,
    pub parts: Vec<StreamPart>,
}

/// What a read has found in one stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StreamPart {
    pub stream: ObjectId,
    /// The offset that the request has named.
    pub from: StreamOffset,
    /// The number of messages from there on that retention had already removed.
    pub missed: u64,
    /// The offset of each message, and its index in the batch.
    pub messages: Vec<(StreamOffset, u32)>,
    pub next: StreamPosition,
    /// Whether the replica has no later message.
    pub is_at_end: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ObjectStats {
    /// Includes the dead letters.
    pub held: Amount,
    pub dead_letters: u64,
    /// When the oldest message of a stream or queue was appended, apart from dead letters.
    pub oldest: Option<Timestamp>,
    /// Meaningful only for a stream.
    pub first_offset: StreamOffset,
    pub next_offset: StreamOffset,
    /// The messages that the object has ever captured, lost to its size limit, and lost to its age
    /// limit.
    pub appended: u64,
    pub dropped: u64,
    pub expired: u64,
}

impl ObjectStats {
    /// Adds those of another partition of the object. The offsets stay.
    pub fn include(&mut self, other: &Self) {
        self.held = self.held + other.held;
        self.dead_letters += other.dead_letters;
        self.oldest = self.oldest.into_iter().chain(other.oldest).min();
        self.appended += other.appended;
        self.dropped += other.dropped;
        self.expired += other.expired;
    }
}

/// What counts against each of an object's two size limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ObjectSizes {
    pub waiting: Amount,
    pub dead_letters: Amount,
}

/// Lists the messages of a queue, or the delayed ones, in the order in which they were appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ListRequest {
    pub object: ObjectId,
    pub selection: Selection,
    pub from: Offset,
    pub limit: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Selection {
    /// The messages that are yet to be acknowledged or published.
    Waiting,
    DeadLetters,
    /// The pending messages other than dead letters.
    Retries,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Listing {
    pub batch: MessageBatch,
    /// For each message of the batch, its row if it has one.
    pub pending: Vec<Option<Pending>>,
    /// Where the next page starts. `None` after the last.
    pub next: Option<Offset>,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Search {
    /// The object, and where to start. All messages of a stream count as `Selection::Waiting`.
    pub page: ListRequest,
    /// Messages from this offset on are left out.
    pub end: Offset,
    pub filter: MessageFilter,
}

/// A message must match each field that is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MessageFilter {
    pub principal: Option<String>,
    pub client_id: Option<String>,
    /// A part of the text of its last failure.
    pub reason: Option<String>,
    /// Leaves out the broker's events about a client, which otherwise count as its messages.
    pub omits_events: bool,
    /// That of its topic.
    pub tenant: Option<TenantId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum BulkAction {
    /// Changes nothing.
    Count,
    /// Affects only dead letters.
    Retry,
    Purge,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Resolution {
    /// The messages of this page that have matched.
    pub count: u64,
    /// Their size.
    pub bytes: u64,
    /// Where the next page starts. `None` after the last.
    pub next: Option<Offset>,
}

impl MessageFilter {
    pub fn matches(&self, topic: &str, author: Author<'_>, row: Option<&Pending>) -> bool {
        let equals = |wanted: &Option<String>, name| wanted.is_none() || wanted.as_deref() == name;
        let failure = row.and_then(|row| row.last_failure.as_ref());
        let has_reason = |part: &str| failure.is_some_and(|text| text.to_string().contains(part));
        self.tenant.is_none_or(|tenant| tenant.owns(topic))
            && equals(&self.principal, author.principal)
            && equals(&self.client_id, author.client_id)
            && self.reason.as_deref().is_none_or(has_reason)
            && !(self.omits_events && tenant::plain(topic).starts_with(event::TOPIC_PREFIX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenant_selects_messages_without_an_author_too() {
        let tenants = [TenantId::DEFAULT, TenantId::new(1), TenantId::new(2)];
        for wanted in tenants {
            let filter = MessageFilter {
                tenant: Some(wanted),
                ..MessageFilter::default()
            };
            for owner in tenants {
                let matches = filter.matches(&owner.qualify_topic("a"), Author::default(), None);
                assert_eq!(matches, owner == wanted);
            }
        }
    }

    #[test]
    fn events_about_a_user_are_its_messages_unless_they_are_omitted() {
        let author = Author {
            client_id: Some("meter"),
            principal: Some("thief"),
        };
        let mut filter = MessageFilter {
            principal: Some("thief".to_owned()),
            ..MessageFilter::default()
        };
        let event = "$SYS/brokers/node/clients/meter/disconnected";
        assert!(filter.matches(event, author, None));
        filter.omits_events = true;
        assert!(!filter.matches(event, author, None));
        assert!(filter.matches("readings", author, None));
    }
}
