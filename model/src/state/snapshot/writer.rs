//! Encodes the cluster state at one revision (Raft log index) as a snapshot, table by table, in
//! chunks of bounded size.
//!
//! The state has two parts: the *view*, which every node holds, and the tables that only cores
//! hold.

use crate::cluster::ban::BanSubject;
use crate::frame;
use crate::ids::{Digest, NodeId, Revision, TokenId};
use crate::routing::route_table::{RouteKey, Routes};
use crate::session::client_id::ClientId;
use crate::state::Progress;
use crate::state::core_tables::CoreRows;
use crate::state::snapshot::chunk::{CHUNK_FORMAT, Chunk};
use crate::state::view::ViewTables;
use crate::table::{Schema, Table};
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

/// A chunk is closed once its rows reach this size, so it may exceed it by one row.
pub(crate) const CHUNK_BYTES: usize = 96 * 1024;

/// A point-in-time copy of the state that is encoded one chunk at a time.
#[derive(Debug)]
pub struct StateSnapshot {
    scope: Scope,
    /// How far the state has advanced: its revision, its time and a hash of all entries applied.
    progress: Progress,
    view: ViewTables,
    core: CoreRows,
    /// `None` once the last chunk has been produced.
    next_stage: Option<Stage>,
}

/// Whether a snapshot covers all tables or only the view, which nodes outside Raft replicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    All,
    View,
}

/// The next chunk to write. Table stages hold the last key written, if any.
#[derive(Clone, Debug)]
enum Stage {
    Header,
    Members(Option<NodeId>),
    /// Which nodes have subscribers for which topic filters.
    Routes(Option<RouteKey>),
    Retained(Option<TopicName>),
    Bans(Option<BanSubject>),
    Settings(Option<String>),
    Core(CoreStage),
    End,
}

/// The stages for the tables that are not part of the view.
#[derive(Clone, Debug)]
enum CoreStage {
    /// The node that owns each client ID.
    Owners(Option<ClientId>),
    /// Removed nodes.
    Tombstones(Option<NodeId>),
    /// The last applied request of each node, to deduplicate retries.
    Requests(Option<NodeId>),
    /// Join tokens, which admit nodes to the cluster.
    Tokens(Option<TokenId>),
    /// Certificate authorities (CAs), by serial.
    Authorities(Option<u32>),
    /// The history of membership and credential changes, by revision and position within it.
    Events(Option<(Revision, u32)>),
    Wills(Option<ClientId>),
    Sessions(Option<ClientId>),
    Subscriptions(Option<(ClientId, TopicFilter)>),
}

impl StateSnapshot {
    pub(in crate::state) fn new(progress: Progress, view: ViewTables, core: CoreRows) -> Self {
        Self {
            scope: Scope::All,
            progress,
            view,
            core,
            next_stage: Some(Stage::Header),
        }
    }

    /// A snapshot of the view alone, for nodes outside Raft. It omits the core-only tables, which
    /// include the CA key.
    pub(in crate::state) fn view_only(progress: Progress, view: ViewTables) -> Self {
        Self {
            scope: Scope::View,
            ..Self::new(progress, view, CoreRows::default())
        }
    }

    pub fn revision(&self) -> Revision {
        self.progress.revision
    }

    /// A hash of the included tables, with which the reader verifies what it has restored.
    pub fn digest(&self) -> Digest {
        match self.scope {
            Scope::All => self.view.digest().with(self.core.digest()),
            Scope::View => self.view.digest(),
        }
    }

    /// Whether the last chunk has been produced.
    pub fn is_finished(&self) -> bool {
        self.next_stage.is_none()
    }

    /// Encodes the next chunk. Returns `None` after the last one.
    pub fn next_chunk(&mut self) -> Option<Vec<u8>> {
        loop {
            let stage = self.next_stage.take()?;
            let (chunk, next_stage) = self.chunk_at(stage);
            self.next_stage = next_stage;
            if let Some(chunk) = chunk {
                return Some(frame::encode(CHUNK_FORMAT, &chunk));
            }
        }
    }

    /// Returns the chunk for `stage`, or `None` if its table is exhausted, and the next stage.
    fn chunk_at(&self, stage: Stage) -> (Option<Chunk>, Option<Stage>) {
        use Stage as S;
        let view = &self.view;
        match stage {
            S::Header => (Some(self.header()), Some(S::Members(None))),
            S::Members(last_key) => table_chunk(
                &view.members,
                last_key,
                Chunk::Members,
                S::Members,
                S::Routes(None),
            ),
            S::Routes(last_key) => rows_to_chunk::<Routes>(
                view.routes.rows_after(last_key.as_ref(), CHUNK_BYTES),
                Chunk::Routes,
                S::Routes,
                S::Retained(None),
            ),
            S::Retained(last_key) => table_chunk(
                &view.retained,
                last_key,
                Chunk::Retained,
                S::Retained,
                S::Bans(None),
            ),
            S::Bans(last_key) => table_chunk(
                &view.bans,
                last_key,
                Chunk::Bans,
                S::Bans,
                S::Settings(None),
            ),
            S::Settings(last_key) => table_chunk(
                &view.settings,
                last_key,
                Chunk::Settings,
                S::Settings,
                match self.scope {
                    Scope::All => S::Core(CoreStage::Owners(None)),
                    Scope::View => S::End,
                },
            ),
            S::Core(stage) => self.core_chunk_at(stage),
            S::End => {
                let digest = self.digest();
                (Some(Chunk::End { digest }), None)
            }
        }
    }

    fn core_chunk_at(&self, stage: CoreStage) -> (Option<Chunk>, Option<Stage>) {
        use CoreStage as C;
        let core = &self.core;
        match stage {
            C::Owners(last_key) => table_chunk(
                &core.owners,
                last_key,
                Chunk::Owners,
                |last_key| Stage::Core(C::Owners(last_key)),
                Stage::Core(C::Tombstones(None)),
            ),
            C::Tombstones(last_key) => table_chunk(
                &core.tombstones,
                last_key,
                Chunk::Tombstones,
                |last_key| Stage::Core(C::Tombstones(last_key)),
                Stage::Core(C::Requests(None)),
            ),
            C::Requests(last_key) => table_chunk(
                &core.requests,
                last_key,
                Chunk::Requests,
                |last_key| Stage::Core(C::Requests(last_key)),
                Stage::Core(C::Tokens(None)),
            ),
            C::Tokens(last_key) => table_chunk(
                &core.tokens,
                last_key,
                Chunk::Tokens,
                |last_key| Stage::Core(C::Tokens(last_key)),
                Stage::Core(C::Authorities(None)),
            ),
            C::Authorities(last_key) => table_chunk(
                &core.authorities,
                last_key,
                Chunk::Authorities,
                |last_key| Stage::Core(C::Authorities(last_key)),
                Stage::Core(C::Events(None)),
            ),
            C::Events(last_key) => table_chunk(
                &core.events,
                last_key,
                Chunk::Events,
                |last_key| Stage::Core(C::Events(last_key)),
                Stage::Core(C::Wills(None)),
            ),
            C::Wills(last_key) => table_chunk(
                &core.wills,
                last_key,
                Chunk::Wills,
                |last_key| Stage::Core(C::Wills(last_key)),
                Stage::Core(C::Sessions(None)),
            ),
            C::Sessions(last_key) => table_chunk(
                &core.sessions,
                last_key,
                Chunk::Sessions,
                |last_key| Stage::Core(C::Sessions(last_key)),
                Stage::Core(C::Subscriptions(None)),
            ),
            C::Subscriptions(last_key) => table_chunk(
                &core.subscriptions,
                last_key,
                Chunk::Subscriptions,
                |last_key| Stage::Core(C::Subscriptions(last_key)),
                Stage::End,
            ),
        }
    }

    fn header(&self) -> Chunk {
        Chunk::Header {
            revision: self.progress.revision,
            chain_hash: self.progress.chain_hash,
            time: self.progress.time,
            cluster: self.view.cluster.clone(),
            voters: self.core.voters.iter().copied().collect(),
        }
    }
}

type Rows<S> = Vec<(<S as Schema>::Key, <S as Schema>::Value)>;

/// Takes the next chunk of rows from `table`, starting after `last_key`. `resume_stage` builds the
/// stage that continues this table; `next_table` is the stage that follows the table.
fn table_chunk<S: Schema>(
    table: &Table<S>,
    last_key: Option<S::Key>,
    make_chunk: fn(Rows<S>) -> Chunk,
    resume_stage: fn(Option<S::Key>) -> Stage,
    next_table: Stage,
) -> (Option<Chunk>, Option<Stage>) {
    let rows = table.rows_after(last_key.as_ref(), CHUNK_BYTES);
    rows_to_chunk::<S>(rows, make_chunk, resume_stage, next_table)
}

/// Wraps `rows` in a chunk and resumes after the last of them. If there are none, moves on to
/// `next_table`.
fn rows_to_chunk<S: Schema>(
    rows: Rows<S>,
    make_chunk: fn(Rows<S>) -> Chunk,
    resume_stage: fn(Option<S::Key>) -> Stage,
    next_table: Stage,
) -> (Option<Chunk>, Option<Stage>) {
    match rows.last() {
        None => (None, Some(next_table)),
        Some((key, _)) => {
            let next_stage = resume_stage(Some(key.clone()));
            (Some(make_chunk(rows)), Some(next_stage))
        }
    }
}
