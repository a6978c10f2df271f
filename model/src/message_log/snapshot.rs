//! Snapshots of a shard's state. The messages are not in them: they stay in the log.
//!
//! ```text
//! Head Requests* Publishers* Unreleased* End(digest)
//! ```

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{Digest, Epoch, NodeId, Offset, Revision, SessionId, Timestamp};
use crate::message_log::state::Progress;
use crate::message_log::{ShardState, UnreleasedId};
use crate::protocol::frame::{self, Format};
use crate::state::schema::AppliedRequest;
use crate::state::{CHUNK_BYTES, ChunkKind, ChunkOrder, RestoreError};

const CHUNK: Format = Format::new(*b"QSHD", 1);

#[derive(Debug, Archive, Serialize, Deserialize)]
enum Chunk {
    Head {
        revision: Revision,
        chain: Digest,
        time: Timestamp,
        next: Offset,
        free: Offset,
    },
    Requests(Vec<(NodeId, AppliedRequest)>),
    Publishers(Vec<(SessionId, Epoch)>),
    Unreleased(Vec<UnreleasedId>),
    End {
        digest: Digest,
    },
}

/// A state that is written out piece by piece.
#[derive(Debug)]
pub struct ShardSnapshot {
    state: ShardState,
    next: Option<Stage>,
}

/// Where the next chunk starts: after the given key of that table.
#[derive(Clone, Copy, Debug)]
enum Stage {
    Head,
    Requests(Option<NodeId>),
    Publishers(Option<SessionId>),
    Unreleased(Option<UnreleasedId>),
    End,
}

/// Checks the chunks one by one, as they arrive, without keeping them.
#[derive(Debug, Default)]
pub struct ShardChunkValidator {
    order: ChunkOrder,
    revision: Revision,
}

impl ShardSnapshot {
    pub(super) const fn new(state: ShardState) -> Self {
        Self {
            state,
            next: Some(Stage::Head),
        }
    }

    /// The next chunk, sealed; none after the last one.
    pub fn next_chunk(&mut self) -> Option<Vec<u8>> {
        loop {
            let (chunk, next) = self.chunk_at(self.next?);
            self.next = next;
            if let Some(chunk) = chunk {
                return Some(frame::seal(CHUNK, &chunk));
            }
        }
    }

    fn chunk_at(&self, stage: Stage) -> (Option<Chunk>, Option<Stage>) {
        let state = &self.state;
        match stage {
            Stage::Head => (Some(self.head()), Some(Stage::Requests(None))),
            Stage::Requests(last) => {
                let rows = state.requests.rows_after(last.as_ref(), CHUNK_BYTES);
                match rows.last().map(|(node, _)| *node) {
                    None => (None, Some(Stage::Publishers(None))),
                    last => (Some(Chunk::Requests(rows)), Some(Stage::Requests(last))),
                }
            }
            Stage::Publishers(last) => {
                let rows = state.publishers.rows_after(last.as_ref(), CHUNK_BYTES);
                match rows.last().map(|(session, _)| *session) {
                    None => (None, Some(Stage::Unreleased(None))),
                    last => (Some(Chunk::Publishers(rows)), Some(Stage::Publishers(last))),
                }
            }
            Stage::Unreleased(last) => {
                let rows = state.unreleased.rows_after(last.as_ref(), CHUNK_BYTES);
                let ids: Vec<_> = rows.into_iter().map(|(id, ())| id).collect();
                match ids.last().copied() {
                    None => (None, Some(Stage::End)),
                    last => (Some(Chunk::Unreleased(ids)), Some(Stage::Unreleased(last))),
                }
            }
            Stage::End => {
                let digest = state.digest();
                (Some(Chunk::End { digest }), None)
            }
        }
    }

    fn head(&self) -> Chunk {
        let Progress {
            revision,
            chain,
            time,
            next,
            free,
        } = self.state.progress;
        Chunk::Head {
            revision,
            chain,
            time,
            next,
            free,
        }
    }
}

impl ShardState {
    /// The state that an image was made of. Nothing is returned unless every chunk is there, in
    /// order, and the digest of all rows is the image's.
    pub fn restore(
        chunks: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Self, RestoreError> {
        let (mut state, mut order) = (Self::default(), ChunkOrder::default());
        let mut found = Digest::EMPTY;
        for bytes in chunks {
            let chunk = frame::open::<Chunk>(CHUNK, bytes.as_ref());
            let chunk = chunk.map_err(|source| order.unreadable(source))?;
            order.take(chunk.kind())?;
            match chunk {
                Chunk::Head {
                    revision,
                    chain,
                    time,
                    next,
                    free,
                } => {
                    state.progress = Progress {
                        revision,
                        chain,
                        time,
                        next,
                        free,
                    };
                }
                Chunk::Requests(rows) => {
                    for (node, applied) in rows {
                        state.requests.insert(node, applied);
                    }
                }
                Chunk::Publishers(rows) => {
                    for (session, epoch) in rows {
                        state.publishers.insert(session, epoch);
                    }
                }
                Chunk::Unreleased(ids) => {
                    for id in ids {
                        state.unreleased.insert(id, ());
                    }
                }
                Chunk::End { digest } => found = digest,
            }
        }
        order.finish()?;
        let computed = state.digest();
        if found != computed {
            return Err(RestoreError::DigestMismatch { found, computed });
        }
        if state.progress.free > state.progress.next {
            let detail = String::from("messages are free that have not come yet");
            return Err(RestoreError::Contradiction { detail });
        }
        Ok(state)
    }
}

impl ShardChunkValidator {
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        let chunk = frame::open::<Chunk>(CHUNK, bytes);
        let chunk = chunk.map_err(|source| self.order.unreadable(source))?;
        if let Chunk::Head { revision, .. } = chunk {
            self.revision = revision;
        }
        self.order.take(chunk.kind())
    }

    /// The revision of the state, if nothing of it is missing.
    pub fn finish(&self) -> Result<Revision, RestoreError> {
        self.order.finish().map(|()| self.revision)
    }
}

impl Chunk {
    const fn kind(&self) -> ChunkKind {
        match self {
            Self::Head { .. } => ChunkKind::Head,
            Self::End { .. } => ChunkKind::End,
            Self::Requests(_) | Self::Publishers(_) | Self::Unreleased(_) => ChunkKind::Rows,
        }
    }
}
