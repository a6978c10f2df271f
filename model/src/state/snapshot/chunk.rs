//! The chunks of a snapshot of the Raft-replicated cluster state, and validation of their order.
//! Between the header and the end, each chunk holds rows of one table, as key-value pairs or as
//! packed pages.
//!
//! ```text
//! Header Members* RouteSlots? Routes* ... Clients* End(digest, index)
//! ```

use rkyv::{Archive, Deserialize, Serialize};

use crate::access::command::AccessHeader;
use crate::access::{StoredRule, User, UserName};
use crate::admin::{ApiKey, AuditEntry, Operator};
use crate::cluster::Cluster;
use crate::cluster::alarm::LogAlarm;
use crate::cluster::authority::CertificateAuthority;
use crate::cluster::ban::{Ban, BanSubject};
use crate::cluster::clock::ClockOffset;
use crate::cluster::config::ConfigOverrides;
use crate::cluster::event::Event;
use crate::cluster::hints::Hints;
use crate::cluster::log_layout::LogLayout;
use crate::cluster::member::Member;
use crate::cluster::rebalance::Rebalance;
use crate::cluster::token::Token;
use crate::frame::{self, Format, FrameError};
use crate::ids::Offset;
use crate::ids::{ApiKeyId, Digest, NodeId, ObjectId, Origin, Revision, Timestamp, TokenId};
use crate::object::{ConnectorState, Object, ObjectStatus};
use crate::quota::Quotas;
use crate::retained::Retained;
use crate::retained::replaced::RetainedId;
use crate::routing::route_table::Section;
use crate::session::group::LoggedGroup;
use crate::session::reactor_cursor::ReactorId;
use crate::session::will::{TakenWill, WillId};
use crate::state::clients::ClientMap;
use crate::state::schema::AppliedRequest;
use crate::state::snapshot::restore::RestoreError;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;
use crate::version;

pub(in crate::state) const CHUNK_FORMAT: Format = Format::new(*b"QSNP", 2);
/// Has a [`HeaderV1`]. Written until the upgrade to cluster version 2 is finalized.
pub(in crate::state) const CHUNK_FORMAT_V1: Format = Format::new(*b"QSNP", 1);

/// One frame of a snapshot, with the header type of its format. The variant order is part of the
/// disk and wire format.
#[derive(Debug, Archive, Serialize, Deserialize)]
pub(in crate::state) enum Chunk<H> {
    Header(H),
    Members(Vec<(NodeId, Member)>),
    Hints(Vec<(NodeId, Hints)>),
    /// Precedes the routes.
    RouteSlots(Vec<Option<Origin>>),
    Routes(Section, Vec<Vec<u8>>),
    Retained(Vec<(TopicName, Retained)>),
    Bans(Vec<(BanSubject, Ban)>),
    LogLayout(LogLayout),
    Alarms(Vec<(LogAlarm, ())>),
    Quotas(Quotas),
    Rebalance(Rebalance),
    ClockOffset(ClockOffset),
    Settings(Vec<(String, String)>),
    Clients(ClientMap, Vec<Vec<u8>>),
    Tombstones(Vec<(NodeId, Revision)>),
    Requests(Vec<(NodeId, AppliedRequest)>),
    Tokens(Vec<(TokenId, Token)>),
    Authorities(Vec<(u32, CertificateAuthority)>),
    Events(Vec<((Revision, u32), Event)>),
    End {
        /// A hash of the state, which the restored state must match.
        digest: Digest,
        /// The number of chunks before this one. The digest does not reveal every missing chunk,
        /// because it leaves out what differs between nodes, such as dropped routes.
        index: u64,
    },
    TakenWills(Vec<(WillId, TakenWill)>),
    Groups(Vec<(TopicFilter, LoggedGroup)>),
    /// Precedes the users and rules.
    Access(AccessHeader),
    Users {
        is_draft: bool,
        rows: Vec<(UserName, User)>,
    },
    Rules {
        is_draft: bool,
        rows: Vec<StoredRule>,
    },
    ApiKeys(Vec<(ApiKeyId, ApiKey)>),
    Operators(Vec<(UserName, Operator)>),
    AuditLog(Vec<(u64, AuditEntry)>),
    ReactorCursors(Vec<(ReactorId, Vec<Offset>)>),
    SessionDrops(Vec<(UserName, Revision)>),
    RemovedUsers(Vec<(UserName, ())>),
    PublishAuditLog(Vec<(u64, AuditEntry)>),
    Replaced(Vec<(RetainedId, Retained)>),
    Objects(Vec<(ObjectId, Object)>),
    ObjectStatuses(Vec<(ObjectId, ObjectStatus)>),
    LastObjectId(ObjectId),
    Connectors(Vec<(ObjectId, ConnectorState)>),
}

/// The parts of the state that are not tables.
#[derive(Debug, Archive, Serialize, Deserialize)]
pub(in crate::state) struct Header {
    pub revision: Revision,
    pub chain_hash: Digest,
    pub time: Timestamp,
    /// `None` if the cluster has not been formed yet.
    pub cluster: Option<Cluster>,
    pub voters: Vec<NodeId>,
    pub voters_changed_at: Revision,
    pub config: ConfigOverrides,
}

#[derive(Debug, Archive, Serialize, Deserialize)]
pub(in crate::state) struct HeaderV1 {
    revision: Revision,
    chain_hash: Digest,
    time: Timestamp,
    cluster: Option<Cluster>,
    voters: Vec<NodeId>,
    voters_changed_at: Revision,
}

impl From<HeaderV1> for Header {
    fn from(header: HeaderV1) -> Self {
        Self {
            revision: header.revision,
            chain_hash: header.chain_hash,
            time: header.time,
            cluster: header.cluster,
            voters: header.voters,
            voters_changed_at: header.voters_changed_at,
            config: ConfigOverrides::default(),
        }
    }
}

impl Header {
    /// Converts the header to the previous format, unless the cluster has moved on from it.
    pub(in crate::state) fn into_v1(self) -> Result<HeaderV1, Box<Self>> {
        let version = self.cluster.as_ref().map(|cluster| cluster.version);
        if version >= Some(version::V2) || self.config != ConfigOverrides::default() {
            return Err(Box::new(self));
        }
        Ok(HeaderV1 {
            revision: self.revision,
            chain_hash: self.chain_hash,
            time: self.time,
            cluster: self.cluster,
            voters: self.voters,
            voters_changed_at: self.voters_changed_at,
        })
    }
}

pub(in crate::state) fn is_v1(chunk: &[u8]) -> bool {
    frame::version_of(chunk) == Some(CHUNK_FORMAT_V1.version)
}

/// Checks the chunks of a snapshot as they arrive, without storing them. It verifies that the
/// snapshot is decodable and complete; the digest and the invariants are checked on restore.
#[derive(Debug, Default)]
pub struct ChunkValidator {
    order: ChunkOrder,
    revision: Revision,
}

/// Enforces the chunk order: one header, any number of row chunks, one end chunk.
#[derive(Debug, Default)]
pub(crate) struct ChunkOrder {
    chunks_seen: usize,
    has_ended: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChunkKind {
    Header,
    Rows,
    End,
}

impl ChunkValidator {
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        // Only the header's contents are needed. Later chunks are validated in place, without being
        // deserialised.
        let kind = match (self.order.chunks_seen, is_v1(bytes)) {
            (0, true) => frame::decode(CHUNK_FORMAT_V1, bytes)
                .map(|chunk| self.read_header::<HeaderV1>(chunk)),
            (0, false) => {
                frame::decode(CHUNK_FORMAT, bytes).map(|chunk| self.read_header::<Header>(chunk))
            }
            (_, true) => frame::with_archived::<Chunk<HeaderV1>, _>(
                CHUNK_FORMAT_V1,
                bytes,
                ArchivedChunk::kind,
            ),
            (_, false) => {
                frame::with_archived::<Chunk<Header>, _>(CHUNK_FORMAT, bytes, ArchivedChunk::kind)
            }
        };
        self.order
            .push(kind.map_err(|source| self.order.decode_error(source))?)
    }

    fn read_header<H: Into<Header>>(&mut self, chunk: Chunk<H>) -> ChunkKind {
        let kind = chunk.kind();
        if let Chunk::Header(header) = chunk {
            self.revision = header.into().revision;
        }
        kind
    }

    /// Returns the snapshot's revision, or an error if chunks are missing.
    pub fn finish(&self) -> Result<Revision, RestoreError> {
        self.order.finish().map(|()| self.revision)
    }
}

impl ChunkOrder {
    pub(crate) fn push(&mut self, kind: ChunkKind) -> Result<(), RestoreError> {
        // What should have come instead, or `None` if `kind` is allowed here.
        let expected = match (self.chunks_seen, self.has_ended, kind) {
            (0, _, ChunkKind::Header) | (1.., false, ChunkKind::Rows | ChunkKind::End) => None,
            (0, _, _) => Some("the header"),
            (_, true, _) => Some("no more chunks"),
            _ => Some("a table"),
        };
        if let Some(expected) = expected {
            let index = self.chunks_seen;
            return Err(RestoreError::OutOfOrder { index, expected });
        }
        self.chunks_seen += 1;
        self.has_ended = kind == ChunkKind::End;
        Ok(())
    }

    pub(super) const fn chunks_seen(&self) -> usize {
        self.chunks_seen
    }

    pub(crate) fn finish(&self) -> Result<(), RestoreError> {
        self.has_ended.then_some(()).ok_or(RestoreError::Incomplete)
    }

    /// Wraps a decoding error with the index of the current chunk.
    pub(crate) fn decode_error(&self, source: FrameError) -> RestoreError {
        let index = self.chunks_seen;
        RestoreError::Chunk { index, source }
    }
}

impl<H: Archive> ArchivedChunk<H> {
    fn kind(&self) -> ChunkKind {
        match self {
            Self::Header(_) => ChunkKind::Header,
            Self::End { .. } => ChunkKind::End,
            _ => ChunkKind::Rows,
        }
    }
}

impl<H> Chunk<H> {
    pub(in crate::state) fn kind(&self) -> ChunkKind {
        match self {
            Self::Header(_) => ChunkKind::Header,
            Self::End { .. } => ChunkKind::End,
            _ => ChunkKind::Rows,
        }
    }
}
