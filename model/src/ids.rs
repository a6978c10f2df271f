//! Strongly typed IDs, counters and timestamps used throughout the cluster state.

use std::fmt;

use rkyv::{Archive, Deserialize, Serialize};

macro_rules! integer_newtype {
    ($(#[$doc:meta])* $name:ident($inner:ty), $format:literal) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize,
        )]
        pub struct $name($inner);

        impl $name {
            pub const fn new(value: $inner) -> Self {
                Self(value)
            }

            pub const fn get(self) -> $inner {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $format, self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "(", $format, ")"), self.0)
            }
        }
    };
}

integer_newtype! {
    /// A node's identity, generated randomly at its first start. Its name and addresses are only
    /// attributes.
    NodeId(u64), "{:016x}"
}
integer_newtype! {
    /// Identifies a tenant, even among successive ones with the same name.
    TenantId(u32), "{}"
}
integer_newtype! {
    /// Identifies an ACL rule and its tenant. Rules are numbered from 1 in the order in which they
    /// were added.
    RuleId(u64), "{}"
}
integer_newtype! {
    /// Identifies an import of users or rules while it is staged.
    ImportId(u64), "{:016x}"
}
integer_newtype! {
    /// Increases whenever a node restarts, or rejoins after the cluster marked it down. Requests
    /// from older incarnations are rejected.
    Incarnation(u64), "{}"
}
integer_newtype! {
    /// The index of an entry in the metadata group's Raft log. Totally orders all changes to the
    /// cluster state.
    Revision(u64), "{}"
}
integer_newtype! {
    /// The index of an entry in the Raft log of one shard of the message log. An entry holds any
    /// number of messages, each of which has an [`Offset`].
    ShardIndex(u64), "{}"
}
integer_newtype! {
    /// The sequence number of a request within one incarnation of a node; used to deduplicate
    /// retries.
    Sequence(u64), "{}"
}
integer_newtype! {
    /// Milliseconds since the Unix epoch on the leader's wall clock. Never used to time leases.
    Timestamp(u64), "{}"
}
integer_newtype! {
    /// The position of a message in one shard of the message log.
    Offset(u64), "{}"
}
integer_newtype! {
    /// The position of a message in a stream. A stream's offsets start at 0, and are consecutive
    /// except across a restore.
    StreamOffset(u64), "{}"
}

integer_newtype! {
    /// Identifies a stream or queue, even among successive ones with the same name.
    ObjectId(u64), "{}"
}

integer_newtype! {
    /// Uniquely identifies a persistent session, even among successive sessions of one client.
    SessionId(u64), "{:x}"
}
integer_newtype! {
    /// The public ID of a join token. The token's secret is not stored on any core.
    TokenId(u64), "{:016x}"
}
integer_newtype! {
    /// The public ID of an API key.
    ApiKeyId(u64), "{:016x}"
}
integer_newtype! {
    /// Generated when a cluster is formed; keeps nodes of different clusters apart.
    ClusterId(u128), "{:032x}"
}
integer_newtype! {
    /// A 128-bit hash used to check that two nodes hold the same state.
    Digest(u128), "{:032x}"
}

/// The revision at which a node claimed a client ID. Of two owners, the one with the higher epoch
/// wins.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Debug,
    Default,
    Archive,
    Serialize,
    Deserialize,
)]
pub struct Epoch(Revision);

/// One incarnation of one node, such as the sender of a request.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Archive, Serialize, Deserialize,
)]
pub struct Origin {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

impl Epoch {
    pub const fn new(revision: Revision) -> Self {
        Self(revision)
    }

    pub const fn revision(self) -> Revision {
        self.0
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Origin {
    /// A pseudo node never restarts, so it has one incarnation.
    pub const fn of_pseudo_node(node: NodeId) -> Self {
        Self {
            node,
            incarnation: Incarnation(0),
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.node, self.incarnation)
    }
}

impl NodeId {
    /// The pseudo node ID of the message log. The route table maps topic filters to the nodes that
    /// need the matching messages; a filter mapped to this ID has its messages appended to the log.
    pub const LOG: Self = Self(0);
    /// The bit that is set in every pseudo node ID returned by `reader`.
    const READER_BIT: u64 = 1 << 63;

    /// Derives a new node's ID from a random number, avoiding the reserved pseudo node IDs.
    pub const fn from_random(random: u64) -> Self {
        match random & !Self::READER_BIT {
            0 => Self(1),
            id => Self(id),
        }
    }

    /// This node's pseudo ID as a reader of the message log. The route table lists under it the
    /// filters of the persistent sessions that this node serves from the log.
    #[must_use]
    pub const fn reader(self) -> Self {
        Self(self.0 | Self::READER_BIT)
    }

    pub(crate) const fn is_reader(self) -> bool {
        self.0 & Self::READER_BIT != 0
    }

    /// Whether this ID can belong to a real node, as opposed to `LOG` or a reader pseudo node.
    pub const fn is_real_node(self) -> bool {
        self.0 != Self::LOG.0 && !self.is_reader()
    }

    /// The inverse of `reader`: the real node behind a reader. Leaves any other ID unchanged.
    pub(crate) const fn reader_owner(self) -> Self {
        Self(self.0 & !Self::READER_BIT)
    }
}
impl SessionId {
    /// The ID of the `count`th session created by the entry at `revision`. The entry size limit
    /// keeps `count` below 2^20.
    pub(crate) const fn from_revision(revision: Revision, count: u64) -> Self {
        Self(revision.0 << 20 | count)
    }

    /// Whether the session was created after `revision`. A restore jumps to revisions whose high
    /// bits an ID lacks, and for those this is false.
    pub const fn is_after(self, revision: Revision) -> bool {
        self.0 >> 20 > revision.0
    }
}
impl Revision {
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}
impl ShardIndex {
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}
impl Incarnation {
    /// Saturates, because a node may continue from an incarnation that a peer has reported.
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}
impl Sequence {
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}
impl Offset {
    /// A sentinel greater than the offset of any message.
    pub const MAX: Self = Self(u64::MAX);

    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}
impl Timestamp {
    pub const NEVER: Self = Self(u64::MAX);

    pub const fn millis_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    #[must_use]
    pub const fn plus_millis(self, millis: u64) -> Self {
        Self(self.0.saturating_add(millis))
    }

    #[must_use]
    pub const fn minus_millis(self, millis: u64) -> Self {
        Self(self.0.saturating_sub(millis))
    }
}
