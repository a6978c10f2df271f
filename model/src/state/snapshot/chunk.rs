//! The chunks of a snapshot of the Raft-replicated cluster state, and validation of their order.
//! Between the header and the end, each chunk holds rows of one table, as key-value pairs or as
//! packed pages.
//!
//! ```text
//! Header Members* RouteSlots? Routes* ... Clients* End(digest, index)
//! ```

use rkyv::{Archive, Deserialize, Serialize};

use crate::access::command::AccessHeader;
use crate::access::revocations::RevocationKey;
use crate::access::{OldPassword, RevokedUser, Rule, StoredRule, Tenant, User, UserName};
use crate::admin::{ApiKey, AuditEntry, Operator};
use crate::cluster::Cluster;
use crate::cluster::alarm::LogAlarm;
use crate::cluster::alarm_history::AlarmPeriod;
use crate::cluster::authority::CertificateAuthority;
use crate::cluster::ban::{Ban, BanSubject};
use crate::cluster::clock::ClockOffset;
use crate::cluster::config::ConfigOverrides;
use crate::cluster::event::Event;
use crate::cluster::hints::Hints;
use crate::cluster::log_layout::LogLayout;
use crate::cluster::log_limits::LogLimits;
use crate::cluster::member::Member;
use crate::cluster::profile::Profile;
use crate::cluster::rebalance::Rebalance;
use crate::cluster::shard_map::ShardMap;
use crate::cluster::token::Token;
use crate::frame::{self, Format, FrameError};
use crate::ids::Offset;
use crate::ids::{
    ApiKeyId, Digest, NodeId, ObjectId, Origin, Revision, TenantId, Timestamp, TokenId,
};
use crate::object::births::{BirthTotal, EdgeNode};
use crate::object::{
    BirthHistory, BirthKey, ConnectorState, Object, ObjectStatus, ObjectUsage, Options,
    Partitioning, PayloadSchema, Relocation,
};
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

pub(in crate::state) const CHUNK_FORMAT: Format = Format::new(*b"QSNP", 2);

/// One frame of a snapshot. The variant order is part of the disk and wire format.
#[derive(Debug, Archive, Serialize, Deserialize)]
pub(in crate::state) enum Chunk {
    Header(Header),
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
    AlarmHistory(Vec<AlarmPeriod>),
    ConfigSecrets(Vec<((), Options)>),
    Revocations {
        is_draft: bool,
        rows: Vec<(RevocationKey, Rule)>,
    },
    OldPasswords {
        is_draft: bool,
        rows: Vec<(UserName, OldPassword)>,
    },
    RevokedUsers {
        is_draft: bool,
        rows: Vec<(UserName, RevokedUser)>,
    },
    PasswordResets {
        is_draft: bool,
        rows: Vec<(UserName, Revision)>,
    },
    ObjectUsages(Vec<(ObjectId, ObjectUsage)>),
    Relocations(Vec<(ObjectId, Relocation)>),
    Profiles(Vec<(NodeId, Profile)>),
    LastBackup(Vec<((), Timestamp)>),
    LogLimits(Box<LogLimits>),
    RetainedWrites(Vec<(u16, Timestamp)>),
    ShardMap(Box<ShardMap>),
    Partitionings(Vec<(ObjectId, Partitioning)>),
    /// Follows the objects, which keep the earlier versions from being pruned.
    Schemas(Vec<PayloadSchema>),
    BirthHistories(Vec<(BirthKey, BirthHistory)>),
    BirthTotals(Vec<(ObjectId, BirthTotal)>),
    Tenants {
        is_draft: bool,
        rows: Vec<Tenant>,
    },
    FormerAuthorities {
        is_draft: bool,
        rows: Vec<([u8; 32], ())>,
    },
    LastTenantId {
        is_draft: bool,
        id: TenantId,
    },
    TenantAuditLog(Vec<(u64, AuditEntry)>),
    EdgeNodes(Vec<(BirthKey, EdgeNode)>),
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
        let kind = if self.order.chunks_seen == 0 {
            frame::decode(CHUNK_FORMAT, bytes).map(|chunk| self.read_header(&chunk))
        } else {
            frame::with_archived::<Chunk, _>(CHUNK_FORMAT, bytes, ArchivedChunk::kind)
        };
        self.order
            .push(kind.map_err(|source| self.order.decode_error(source))?)
    }

    fn read_header(&mut self, chunk: &Chunk) -> ChunkKind {
        let kind = chunk.kind();
        if let Chunk::Header(header) = chunk {
            self.revision = header.revision;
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

impl ArchivedChunk {
    fn kind(&self) -> ChunkKind {
        match self {
            Self::Header(_) => ChunkKind::Header,
            Self::End { .. } => ChunkKind::End,
            _ => ChunkKind::Rows,
        }
    }
}

impl Chunk {
    pub(in crate::state) fn kind(&self) -> ChunkKind {
        match self {
            Self::Header(_) => ChunkKind::Header,
            Self::End { .. } => ChunkKind::End,
            _ => ChunkKind::Rows,
        }
    }
}

#[cfg(test)]
mod tests {
    use rkyv::rancor::BoxedError;
    use rkyv::util::AlignedVec;

    use super::ArchivedChunk;

    /// `METADATA_SECTIONS` in `tests/it/golden_v4/snapshots.rs`.
    const GOLDEN_SECTIONS: u8 = 59;

    #[test]
    fn every_section_is_in_a_golden_snapshot() {
        let mut bytes = AlignedVec::<16>::new();
        bytes.resize(size_of::<ArchivedChunk>(), 0);
        bytes.as_mut_slice()[0] = GOLDEN_SECTIONS;
        let error = rkyv::access::<ArchivedChunk, BoxedError>(bytes.as_slice()).err();
        let reason = error.map(|error| error.to_string()).unwrap_or_default();
        assert!(
            reason.contains(&format!("invalid discriminant '{GOLDEN_SECTIONS}'")),
            "a new section needs a golden snapshot of its version: {reason}"
        );
    }
}
