//! The settings of a sink, and the earlier ones that its waiting messages keep.

use std::num::NonZeroU8;

use rkyv::{Archive, Deserialize, Serialize};

use super::connector::{ConnectorSpec, MAX_CONNECTOR_BYTES, Options};
use super::definition::{ObjectName, plain_filters};
use super::partition::PartitionOffset;
use super::payload_schema::SchemaId;
use super::syntax::StreamStart;
use crate::digest::RowHasher;
use crate::ids::{Offset, Timestamp};
use crate::topic::filter::TopicFilter;

pub(super) const MAX_EDITIONS: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SinkSpec {
    pub connector: ConnectorSpec,
    /// The number of the current edition. Only pruning changes `earlier` without raising it.
    pub edition: u64,
    /// Oldest first, so their numbers and ends ascend.
    pub earlier: Vec<Edition>,
    /// If set, the sink captures nothing. Its topics, if it has any, select among the stream's
    /// messages, and its size limit applies only to its dead letters.
    pub input: Option<StreamInput>,
    /// The version of each schema that the rule names.
    pub schemas: Vec<SchemaId>,
    pub(super) partitions: NonZeroU8,
}

/// The stream that a sink reads. The object shard's leader puts this into effect.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StreamInput {
    pub stream: ObjectName,
    /// Where the sink starts after its creation, or its latest rewind.
    pub start: StreamStart,
    pub rewinds: u32,
}

/// The settings that decide what a sink makes of a message, as they were before an edit. The
/// server, the credentials and the tuning are always the current ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Edition {
    pub number: u64,
    /// The end of each partition at the edit, unless it no longer needs this edition. A restore gives
    /// new messages higher offsets.
    pub ends: Vec<PartitionOffset>,
    /// Only for display.
    pub replaced: Timestamp,
    pub topics: Vec<TopicFilter>,
    pub sql: Option<String>,
    /// Replaces the path of the current URL.
    pub path: Option<String>,
    /// The options that shape a message, none of which is a secret.
    pub options: Options,
    pub schemas: Vec<SchemaId>,
}

impl SinkSpec {
    pub fn new(connector: ConnectorSpec) -> Self {
        Self {
            connector,
            edition: 0,
            earlier: Vec::new(),
            input: None,
            schemas: Vec::new(),
            partitions: NonZeroU8::MIN,
        }
    }

    /// Makes the current settings apply to all messages.
    pub fn forget_editions(&mut self) {
        self.edition += 1;
        self.earlier.clear();
    }

    pub(super) fn has_too_many_editions(&self) -> bool {
        self.earlier.len() > MAX_EDITIONS || self.edition_bytes() > MAX_CONNECTOR_BYTES
    }

    pub(super) fn edition_bytes(&self) -> usize {
        self.earlier.iter().map(Edition::encoded_bytes).sum()
    }

    /// Leaves out `connector`.
    pub(super) fn hash(&self, hasher: &mut RowHasher) {
        hasher.write_u64(self.input.is_some().into());
        if let Some(input) = &self.input {
            input.hash(hasher);
        }
        SchemaId::hash_all(&self.schemas, hasher);
        hasher.write_u64(self.edition);
        hasher.write_u64(self.earlier.len() as u64);
        for edition in &self.earlier {
            edition.hash(hasher);
        }
    }
}

impl StreamInput {
    fn hash(&self, hasher: &mut RowHasher) {
        let (variant, value) = match self.start {
            StreamStart::Earliest => (0, 0),
            StreamStart::Latest => (1, 0),
            StreamStart::Offset(offset) => (2, offset.get()),
            StreamStart::Time(time) => (3, time.get()),
        };
        hasher.write_str(self.stream.as_str());
        hasher.write_u64(variant);
        hasher.write_u64(value);
        hasher.write_u64(self.rewinds.into());
    }
}

impl Edition {
    /// The topics as an operator has written them.
    pub fn plain_topics(&self) -> Vec<String> {
        plain_filters(&self.topics)
    }

    pub fn end_in(&self, partition: u8) -> Option<Offset> {
        let end = self.ends.iter().find(|end| end.number == partition)?;
        Some(end.offset)
    }

    fn encoded_bytes(&self) -> usize {
        let topics = self.topics.iter().map(|topic| 16 + topic.as_str().len());
        let texts = self.sql.iter().chain(&self.path).map(String::len);
        128 + 16 * self.ends.len()
            + topics.chain(texts).sum::<usize>()
            + self.options.encoded_bytes()
            + self.schemas.len() * SchemaId::MAX_ENCODED_BYTES
    }

    fn hash(&self, hasher: &mut RowHasher) {
        hasher.write_u64(self.number);
        hasher.write_u64(self.ends.len() as u64);
        for end in &self.ends {
            hasher.write_u64(end.pack().get());
        }
        hasher.write_u64(self.replaced.get());
        hasher.write_u64(self.topics.len() as u64);
        for topic in &self.topics {
            hasher.write_str(topic.as_str());
        }
        for text in [&self.sql, &self.path] {
            hasher.write_u64(u64::from(text.is_some()));
            hasher.write_str(text.as_deref().unwrap_or_default());
        }
        self.options.hash(hasher);
        SchemaId::hash_all(&self.schemas, hasher);
    }
}
