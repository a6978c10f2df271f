//! The RPCs with which a node consumes the message log for its *members* (subscribers) of shared
//! subscriptions. A shard's leader assigns each message of a group to one *consumer*, which is one
//! reactor of a node, and serves all the groups of that reactor. In the object shard, a queue's
//! consumers are the members of a group, and so is the node that publishes the delayed messages.
//!
//! A consumer has at most two requests in flight per shard: a *report* of what has changed, which
//! is answered at once, and a *poll*, to which the leader goes on pushing assignments. Both belong
//! to a numbered *fetch session*.
//!
//! After any failure the consumer opens a new session and lists everything that it holds. The
//! leader reassigns the rest, so a lost request or response loses no message.

use std::mem::offset_of;
use std::time::Duration;

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{Offset, Origin, Revision};
use crate::message_log::objects::{Failure, message_size};
use crate::message_log::{FetchedMessage, MessageBatch};
use crate::routing::affinity::Affinity;
use crate::topic::filter::TopicFilter;

/// Charged per message in addition to its size, so that a limit in bytes also limits the count.
const MESSAGE_OVERHEAD_BYTES: u64 = 256;

/// A [`GroupFetch`] with the node on whose behalf it is made.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GroupFetchRequest {
    /// The node that hosts the members. It may differ from the sender, which can be forwarding.
    pub origin: Origin,
    pub fetch: GroupFetch,
}

impl GroupFetchRequest {
    /// A consumer that waits for an assignment sends a keep-alive if its last is older than this.
    pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(50);
    /// After an assignment, the leader waits for a keep-alive if the last is older than this. That
    /// bounds the messages that a failed node withholds from the group's other members.
    pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_millis(100);
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GroupFetch {
    pub shard: u8,
    pub reactor: u8,
    /// Increases with each fetch session of the consumer.
    pub session: u64,
    /// `None` for a poll.
    pub report: Option<ConsumerReport>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ConsumerReport {
    /// Increases with each report of the consumer.
    pub number: u64,
    /// Set in the first report of a session.
    pub opens_session: bool,
    /// The revision that the leader must have applied, so that it knows the groups.
    pub min_revision: Revision,
    pub placement: Placement,
    pub groups: Vec<GroupReport>,
}

/// How the leader chooses the node for a message that has not been delivered before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Placement {
    /// The nodes that have room take turns, in proportion to their members.
    #[default]
    RoundRobin,
    /// The publisher's node if it has room, and otherwise as `RoundRobin`.
    Local,
    /// The node to which the message's routing key hashes.
    Keyed(Affinity),
}

/// A consumer's progress in one group since its previous report of that group.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GroupReport {
    /// The group's `$share/GROUP/FILTER` filter, or its object's key.
    pub group: TopicFilter,
    /// The leader assigns messages while the consumer holds less than this, by [`delivery_cost`].
    pub limit: u64,
    /// The same for the number of messages.
    pub max_messages: u32,
    /// The number of connected members on the consumer's node, or 0 if all are behind with their
    /// acks. For a queue, that of the reactor's members whose latest delivery has not failed.
    pub members: u32,
    /// Messages that were delivered to a member or cannot be delivered to any.
    pub acked: Vec<Offset>,
    /// Messages that no member has taken or acknowledged, to be assigned again.
    pub returned: Vec<Offset>,
    /// Like `returned`, but each counts as an attempt. A registration repeats those of an object
    /// that may not be committed. For a logged group, from cluster version 4 on, these are the
    /// messages that are too large for every connected member on the consumer's node.
    pub failed: Vec<FailedAttempt>,
    /// Set to *register* the group in the session: every message that the consumer holds, with its
    /// cost, in ascending order. `acked` then has every ack that may not be committed.
    pub held: Option<Vec<(Offset, u64)>>,
    /// A queue's other partitions have used up the consumer's capacity, so a message would wait
    /// there. Version 3 has padding here.
    pub is_busy: bool,
}

// The layout of version 3.
const _: () = assert!(offset_of!(ArchivedGroupReport, is_busy) == 60);
const _: () = assert!(align_of::<ArchivedGroupReport>() == 8);

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FailedAttempt {
    pub offset: Offset,
    /// Starts at 1, and makes an attempt count once however often it is reported.
    pub number: u32,
    pub failure: Failure,
}

/// The shard leader's response to a poll. The response to a report is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Assignment {
    /// Each assigned message once. A message that has been trimmed from the log is missing.
    pub batch: MessageBatch,
    /// In ascending order of offset.
    pub deliveries: Vec<GroupDelivery>,
    /// The groups that `deliveries` refer to, and then the [recalled](Self::recalled_groups) ones,
    /// for which the layout of version 3 has no other place.
    pub groups: Vec<TopicFilter>,
    /// Cursors that have been committed: all of the group's messages below the offset are acked.
    /// `None` means that the group has been deleted, which ends its registration.
    pub cursors: Vec<(TopicFilter, Option<Offset>)>,
    /// In the object shard, in place of committed cursors: the outcomes in the reports up to this number
    /// have been committed.
    pub committed_report: Option<u64>,
    /// The latest report that the leader had applied before this poll. A registration in a later one
    /// takes its group's `deliveries` back.
    pub applied_report: u64,
}

impl Assignment {
    /// The partitions for which this consumer has reported that it is busy, while another is idle.
    /// It should return their messages that no member has taken.
    pub fn recalled_groups(&self) -> &[TopicFilter] {
        let indices = self
            .deliveries
            .iter()
            .map(|delivery| delivery.group as usize);
        let first = indices.max().map_or(0, |last| last + 1);
        self.groups.get(first..).unwrap_or_default()
    }

    /// The deliveries of each message, with that message unless it has been trimmed.
    pub fn by_message(
        &self,
    ) -> impl Iterator<Item = (&[GroupDelivery], Option<FetchedMessage<'_>>)> {
        let mut messages = self.batch.messages().peekable();
        let chunks = self.deliveries.chunk_by(|a, b| a.offset == b.offset);
        chunks.map(move |deliveries| {
            let offset = deliveries[0].offset;
            while messages.next_if(|next| next.offset < offset).is_some() {}
            (deliveries, messages.next_if(|next| next.offset == offset))
        })
    }
}

/// One message that the consumer is to deliver to one member of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GroupDelivery {
    pub offset: Offset,
    /// An index into [`Assignment::groups`].
    pub group: u32,
    /// Whether the message may already have been delivered to a member.
    pub is_redelivery: bool,
    /// For a logged group, 1 if the consumer is to drop the message in case it is too large.
    pub failed_attempts: u32,
}

/// What a message counts towards [`GroupReport::limit`], in bytes.
pub const fn delivery_cost(message: &FetchedMessage<'_>) -> u64 {
    delivery_cost_of_size(message_size(message.topic, message.body))
}

pub const fn delivery_cost_of_size(bytes: u32) -> u64 {
    MESSAGE_OVERHEAD_BYTES + bytes as u64
}
