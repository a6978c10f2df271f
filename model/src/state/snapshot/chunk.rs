//! The pieces of a snapshot and their order.
//!
//! ```text
//! Head(revision, chain, time, cluster, voters) Members* Routes* ... Subscriptions* End(digest)
//! ```

use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::cluster::authority::CertificateAuthority;
use crate::cluster::ban::{Ban, BanSubject};
use crate::cluster::event::Event;
use crate::cluster::member::Member;
use crate::cluster::token::Token;
use crate::ids::{Digest, Incarnation, NodeId, Revision, Timestamp, TokenId};
use crate::protocol::frame::{self, Format, FrameError};
use crate::retained::Retained;
use crate::session::client_id::ClientId;
use crate::session::owner::Owner;
use crate::session::will::StoredWill;
use crate::session::{PersistentSession, PersistentSubscription};
use crate::state::schema::{AppliedRequest, RouteKey};
use crate::state::snapshot::restore::RestoreError;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

pub(in crate::state) const CHUNK: Format = Format::new(*b"QSNP", 1);

#[derive(Debug, Archive, Serialize, Deserialize)]
pub(in crate::state) enum Chunk {
    Head {
        revision: Revision,
        chain: Digest,
        time: Timestamp,
        cluster: Option<Cluster>,
        voters: Vec<NodeId>,
    },
    Members(Vec<(NodeId, Member)>),
    Routes(Vec<(RouteKey, Incarnation)>),
    Retained(Vec<(TopicName, Retained)>),
    Bans(Vec<(BanSubject, Ban)>),
    Settings(Vec<(String, String)>),
    Owners(Vec<(ClientId, Owner)>),
    Tombstones(Vec<(NodeId, Revision)>),
    Requests(Vec<(NodeId, AppliedRequest)>),
    Tokens(Vec<(TokenId, Token)>),
    Authorities(Vec<(u32, CertificateAuthority)>),
    Events(Vec<((Revision, u32), Event)>),
    End {
        digest: Digest,
    },
    Wills(Vec<(ClientId, StoredWill)>),
    Sessions(Vec<(ClientId, PersistentSession)>),
    Subscriptions(Vec<((ClientId, TopicFilter), PersistentSubscription)>),
}

/// Checks the chunks of a snapshot one by one, as they arrive, without keeping
/// them. What passes is readable and complete; whether its rows agree with its
/// digest and each other is seen when it is restored.
#[derive(Debug, Default)]
pub struct ChunkValidator {
    order: ChunkOrder,
    revision: Revision,
}

/// One head, then rows, then one end.
#[derive(Debug, Default)]
pub(crate) struct ChunkOrder {
    taken: usize,
    has_ended: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChunkKind {
    Head,
    Rows,
    End,
}

impl ChunkValidator {
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        let kind = if self.order.taken == 0 {
            self.read_head(bytes)
        } else {
            frame::view::<Chunk, _>(CHUNK, bytes, ArchivedChunk::kind)
        };
        self.order
            .take(kind.map_err(|source| self.order.unreadable(source))?)
    }

    fn read_head(&mut self, bytes: &[u8]) -> Result<ChunkKind, FrameError> {
        let chunk = frame::open::<Chunk>(CHUNK, bytes)?;
        if let Chunk::Head { revision, .. } = chunk {
            self.revision = revision;
        }
        Ok(chunk.kind())
    }

    /// The revision of the state, if nothing of it is missing.
    pub fn finish(&self) -> Result<Revision, RestoreError> {
        self.order.finish().map(|()| self.revision)
    }
}

impl ChunkOrder {
    pub(crate) fn take(&mut self, kind: ChunkKind) -> Result<(), RestoreError> {
        let expected = match (self.taken, self.has_ended, kind) {
            (0, _, ChunkKind::Head) | (1.., false, ChunkKind::Rows | ChunkKind::End) => None,
            (0, _, _) => Some("the head"),
            (_, true, _) => Some("nothing"),
            _ => Some("a table"),
        };
        if let Some(expected) = expected {
            let index = self.taken;
            return Err(RestoreError::OutOfOrder { index, expected });
        }
        self.taken += 1;
        self.has_ended = kind == ChunkKind::End;
        Ok(())
    }

    pub(crate) fn finish(&self) -> Result<(), RestoreError> {
        self.has_ended.then_some(()).ok_or(RestoreError::Incomplete)
    }

    pub(crate) fn unreadable(&self, source: FrameError) -> RestoreError {
        let index = self.taken;
        RestoreError::Chunk { index, source }
    }
}

impl ArchivedChunk {
    fn kind(&self) -> ChunkKind {
        match self {
            Self::Head { .. } => ChunkKind::Head,
            Self::End { .. } => ChunkKind::End,
            _ => ChunkKind::Rows,
        }
    }
}

impl Chunk {
    pub(in crate::state) fn kind(&self) -> ChunkKind {
        match self {
            Self::Head { .. } => ChunkKind::Head,
            Self::End { .. } => ChunkKind::End,
            _ => ChunkKind::Rows,
        }
    }
}
