//! Snapshots: a state at one revision, in chunks of bounded size.

use crate::cluster::ban::BanSubject;
use crate::ids::{Digest, NodeId, Revision, TokenId};
use crate::protocol::frame;
use crate::session::client_id::ClientId;
use crate::state::Progress;
use crate::state::core_tables::CoreRows;
use crate::state::schema::{RouteKey, Routes};
use crate::state::snapshot::chunk::{CHUNK, Chunk};
use crate::state::table::{Schema, Table};
use crate::state::view::ViewTables;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

/// What a chunk holds at least before it is closed; one row may be larger.
pub(crate) const CHUNK_BYTES: usize = 96 * 1024;

/// A point-in-time copy of a state that is written out piece by piece.
#[derive(Debug)]
pub struct StateSnapshot {
    scope: Scope,
    progress: Progress,
    view: ViewTables,
    core: CoreRows,
    next: Option<Stage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    All,
    View,
}

/// Where the next chunk starts: after the given key of that table.
#[derive(Clone, Debug)]
enum Stage {
    Head,
    Members(Option<NodeId>),
    Routes(Option<RouteKey>),
    Retained(Option<TopicName>),
    Bans(Option<BanSubject>),
    Settings(Option<String>),
    Core(CoreStage),
    End,
}

#[derive(Clone, Debug)]
enum CoreStage {
    Owners(Option<ClientId>),
    Tombstones(Option<NodeId>),
    Requests(Option<NodeId>),
    Tokens(Option<TokenId>),
    Authorities(Option<u32>),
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
            next: Some(Stage::Head),
        }
    }

    /// What replicants may know, and no more.
    pub(in crate::state) fn of_view(progress: Progress, view: ViewTables) -> Self {
        Self {
            scope: Scope::View,
            ..Self::new(progress, view, CoreRows::default())
        }
    }

    pub fn revision(&self) -> Revision {
        self.progress.revision
    }

    pub fn digest(&self) -> Digest {
        match self.scope {
            Scope::All => self.view.digest().with(self.core.digest()),
            Scope::View => self.view.digest(),
        }
    }

    /// Whether the last chunk was taken.
    pub fn is_over(&self) -> bool {
        self.next.is_none()
    }

    /// The next chunk, sealed; none after the last one.
    pub fn next_chunk(&mut self) -> Option<Vec<u8>> {
        loop {
            let stage = self.next.take()?;
            let (chunk, next) = self.chunk_at(stage);
            self.next = next;
            if let Some(chunk) = chunk {
                return Some(frame::seal(CHUNK, &chunk));
            }
        }
    }

    /// The chunk of a stage, none where its table is exhausted, and the stage
    /// that follows.
    fn chunk_at(&self, stage: Stage) -> (Option<Chunk>, Option<Stage>) {
        use Stage as S;
        let view = &self.view;
        match stage {
            S::Head => (Some(self.head()), Some(S::Members(None))),
            S::Members(last) => cut(
                &view.members,
                last,
                Chunk::Members,
                S::Members,
                S::Routes(None),
            ),
            S::Routes(last) => cut_rows::<Routes>(
                view.routes.rows_after(last.as_ref(), CHUNK_BYTES),
                Chunk::Routes,
                S::Routes,
                S::Retained(None),
            ),
            S::Retained(last) => cut(
                &view.retained,
                last,
                Chunk::Retained,
                S::Retained,
                S::Bans(None),
            ),
            S::Bans(last) => cut(&view.bans, last, Chunk::Bans, S::Bans, S::Settings(None)),
            S::Settings(last) => cut(
                &view.settings,
                last,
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
            C::Owners(last) => cut(
                &core.owners,
                last,
                Chunk::Owners,
                |last| Stage::Core(C::Owners(last)),
                Stage::Core(C::Tombstones(None)),
            ),
            C::Tombstones(last) => cut(
                &core.tombstones,
                last,
                Chunk::Tombstones,
                |last| Stage::Core(C::Tombstones(last)),
                Stage::Core(C::Requests(None)),
            ),
            C::Requests(last) => cut(
                &core.requests,
                last,
                Chunk::Requests,
                |last| Stage::Core(C::Requests(last)),
                Stage::Core(C::Tokens(None)),
            ),
            C::Tokens(last) => cut(
                &core.tokens,
                last,
                Chunk::Tokens,
                |last| Stage::Core(C::Tokens(last)),
                Stage::Core(C::Authorities(None)),
            ),
            C::Authorities(last) => cut(
                &core.authorities,
                last,
                Chunk::Authorities,
                |last| Stage::Core(C::Authorities(last)),
                Stage::Core(C::Events(None)),
            ),
            C::Events(last) => cut(
                &core.events,
                last,
                Chunk::Events,
                |last| Stage::Core(C::Events(last)),
                Stage::Core(C::Wills(None)),
            ),
            C::Wills(last) => cut(
                &core.wills,
                last,
                Chunk::Wills,
                |last| Stage::Core(C::Wills(last)),
                Stage::Core(C::Sessions(None)),
            ),
            C::Sessions(last) => cut(
                &core.sessions,
                last,
                Chunk::Sessions,
                |last| Stage::Core(C::Sessions(last)),
                Stage::Core(C::Subscriptions(None)),
            ),
            C::Subscriptions(last) => cut(
                &core.subscriptions,
                last,
                Chunk::Subscriptions,
                |last| Stage::Core(C::Subscriptions(last)),
                Stage::End,
            ),
        }
    }

    fn head(&self) -> Chunk {
        Chunk::Head {
            revision: self.progress.revision,
            chain: self.progress.chain,
            time: self.progress.time,
            cluster: self.view.cluster.clone(),
            voters: self.core.voters.iter().copied().collect(),
        }
    }
}

type Rows<S> = Vec<(<S as Schema>::Key, <S as Schema>::Value)>;

fn cut<S: Schema>(
    table: &Table<S>,
    last: Option<S::Key>,
    chunk: fn(Rows<S>) -> Chunk,
    again: fn(Option<S::Key>) -> Stage,
    following: Stage,
) -> (Option<Chunk>, Option<Stage>) {
    let rows = table.rows_after(last.as_ref(), CHUNK_BYTES);
    cut_rows::<S>(rows, chunk, again, following)
}

fn cut_rows<S: Schema>(
    rows: Rows<S>,
    chunk: fn(Rows<S>) -> Chunk,
    again: fn(Option<S::Key>) -> Stage,
    following: Stage,
) -> (Option<Chunk>, Option<Stage>) {
    match rows.last() {
        None => (None, Some(following)),
        Some((key, _)) => {
            let next = again(Some(key.clone()));
            (Some(chunk(rows)), Some(next))
        }
    }
}
