//! The RPCs with which one core measures the backlogs in a shard that another core may store.

use std::iter::Sum;
use std::ops::{Add, AddAssign, SubAssign};

use rkyv::{Archive, Deserialize, Serialize};

use crate::access::UserName;
use crate::ids::{Offset, Revision, TenantId, Timestamp};
use crate::session::reader_id::ReaderId;

/// Asks for the exact backlogs of some sessions and groups.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BacklogQuery {
    pub shard: u8,
    /// The revision of the cluster state that the core must have applied first.
    pub min_revision: Revision,
    /// Newer messages are left out.
    pub until: Timestamp,
    pub readers: Vec<ReaderId>,
    /// The most spans per reader. The oldest spans are the shortest.
    pub max_spans: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ShardBacklogs {
    /// For each reader of the query, its unconsumed messages, oldest first.
    pub readers: Vec<Vec<BacklogSpan>>,
}

/// Consecutive messages of one backlog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BacklogSpan {
    /// No message of the span is older.
    pub time: Timestamp,
    /// The offset after the last message.
    pub end: Offset,
    pub size: BacklogSize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BacklogSize {
    pub messages: u64,
    /// The size of the topics and records.
    pub bytes: u64,
    /// What counts towards `sessions.max_log_bytes`: the share of the entries and of the index.
    pub stored_bytes: u64,
}

/// How much a replica of a shard stores. Takes no work to find out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ShardSize {
    /// The oldest stored offset, and the end.
    pub start: Offset,
    pub end: Offset,
    /// Includes garbage.
    pub stored_bytes: u64,
}

/// Asks who holds the messages of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SurveyQuery {
    pub shard: u8,
    /// The revision of the cluster state that the core must have applied first.
    pub min_revision: Revision,
    /// Newer messages are left out, and possibly some that were appended shortly before.
    pub until: Timestamp,
    /// If set, only the offline sessions whose backlogs exceed this are listed.
    pub offline_above: Option<BacklogSize>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ShardSurvey {
    /// The stored size of the messages that some consumer has yet to consume.
    pub live_bytes: u64,
    /// Whether `until` has left out any message.
    pub has_newer_messages: bool,
    /// The largest holders that fit into a response, largest first.
    pub holders: Vec<HolderUsage>,
}

/// What the log is charged to: a principal with all its sessions and groups, or else an anonymous
/// session or group by itself. Against principals, the accountant adds up the anonymous ones.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub enum Holder {
    Principal(UserName),
    Anonymous(ReaderId),
    /// All sessions and groups of a tenant other than the default one.
    Tenant(TenantId),
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct HolderUsage {
    pub holder: Holder,
    pub usage: Usage,
    /// Largest first. Never empty, but the smaller ones may be missing.
    pub consumers: Vec<(ReaderId, Usage)>,
}

/// The messages that a consumer or holder keeps in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Usage {
    /// A message counts once for each of the distinct filters that match it.
    pub size: BacklogSize,
    /// The stored size if each message is divided among the subscriptions that hold it. The shares
    /// of all consumers add up to [`ShardSurvey::live_bytes`].
    pub share: u64,
}

impl BacklogSize {
    pub const UNLIMITED: Self = Self {
        messages: u64::MAX,
        bytes: u64::MAX,
        stored_bytes: u64::MAX,
    };

    /// Whether any measure is above that of `limit`.
    pub const fn exceeds(self, limit: Self) -> bool {
        self.messages > limit.messages
            || self.bytes > limit.bytes
            || self.stored_bytes > limit.stored_bytes
    }
}

impl AddAssign for BacklogSize {
    fn add_assign(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
        self.stored_bytes += other.stored_bytes;
    }
}

impl SubAssign for BacklogSize {
    fn sub_assign(&mut self, other: Self) {
        self.messages -= other.messages;
        self.bytes -= other.bytes;
        self.stored_bytes -= other.stored_bytes;
    }
}

impl Add for BacklogSize {
    type Output = Self;

    fn add(mut self, other: Self) -> Self {
        self += other;
        self
    }
}

impl Sum for BacklogSize {
    fn sum<I: Iterator<Item = Self>>(sizes: I) -> Self {
        sizes.fold(Self::default(), Self::add)
    }
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Self) {
        self.size += other.size;
        self.share += other.share;
    }
}

impl BacklogSpan {
    /// Extends the span by further messages.
    pub fn extend(&mut self, other: Self) {
        self.time = self.time.min(other.time);
        self.end = self.end.max(other.end);
        self.size += other.size;
    }
}

impl Holder {
    /// A consumer from release 0.3 can have the prefix of an ID beyond `last_tenant`. It counts as
    /// the default tenant's, also because that release cannot decode [`Self::Tenant`].
    pub fn of(consumer: &ReaderId, user: Option<&UserName>, last_tenant: TenantId) -> Self {
        let tenant = consumer.tenant();
        match user {
            _ if !tenant.is_default() && tenant <= last_tenant => Self::Tenant(tenant),
            Some(user) => Self::Principal(user.clone()),
            None => Self::Anonymous(consumer.clone()),
        }
    }

    pub const fn user(&self) -> Option<&UserName> {
        match self {
            Self::Principal(user) => Some(user),
            Self::Anonymous(_) | Self::Tenant(_) => None,
        }
    }
}
