//! Encodes the cluster state at one revision as a snapshot, table by table, in chunks of bounded
//! size.

use std::sync::Arc;
use std::{fmt, iter};

use crate::access::Policy;
use crate::frame;
use crate::ids::{Digest, Revision};
use crate::state::Progress;
use crate::state::core_tables::CoreRows;
use crate::state::snapshot::chunk::{CHUNK_FORMAT, CHUNK_FORMAT_V1, Chunk, ChunkKind, Header};
use crate::state::view::ViewTables;
use crate::table::{Schema, Table};

/// A chunk is closed once its rows reach this size, so it may exceed it by one row.
const CHUNK_BYTES: usize = 96 * 1024;

/// A point-in-time copy of the state that is encoded one chunk at a time.
#[derive(Debug)]
pub struct StateSnapshot {
    revision: Revision,
    digest: Digest,
    chunks: PendingChunks<(ChunkKind, Vec<u8>)>,
    is_finished: bool,
}

/// The chunks of a snapshot that have not been encoded yet. Each is built on demand.
pub(crate) struct PendingChunks<C>(pub(crate) Box<dyn Iterator<Item = C> + Send + Sync>);

impl<C> fmt::Debug for PendingChunks<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PendingChunks")
    }
}

impl StateSnapshot {
    pub(in crate::state) fn new(
        progress: Progress,
        view: &ViewTables,
        core: &CoreRows,
        digest: Digest,
    ) -> Self {
        let header = Header {
            revision: progress.revision,
            chain_hash: progress.chain_hash,
            time: progress.time,
            cluster: view.cluster.clone(),
            voters: core.voters.iter().copied().collect(),
            voters_changed_at: core.voters_changed_at,
            config: view.config.clone(),
        };
        let chunks: Box<dyn Iterator<Item = _> + Send + Sync> = match header.into_v1() {
            Ok(header) => {
                let chunks = chunks(header, view, core, digest);
                Box::new(chunks.map(|chunk| (chunk.kind(), frame::encode(CHUNK_FORMAT_V1, &chunk))))
            }
            Err(header) => {
                let chunks = chunks(*header, view, core, digest);
                Box::new(chunks.map(|chunk| (chunk.kind(), frame::encode(CHUNK_FORMAT, &chunk))))
            }
        };
        Self {
            revision: progress.revision,
            digest,
            chunks: PendingChunks(chunks),
            is_finished: false,
        }
    }

    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// A hash of the included tables, with which the reader verifies what it has restored.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Whether the last chunk has been produced.
    pub fn is_finished(&self) -> bool {
        self.is_finished
    }

    /// Encodes the next chunk. Returns `None` after the last one.
    pub fn next_chunk(&mut self) -> Option<Vec<u8>> {
        let (kind, chunk) = self.chunks.0.next()?;
        self.is_finished = kind == ChunkKind::End;
        Some(chunk)
    }
}

/// The order of the tables is part of the format. An empty table yields no chunk.
fn chunks<H>(
    header: H,
    view: &ViewTables,
    core: &CoreRows,
    digest: Digest,
) -> impl Iterator<Item = Chunk<H>> + use<H> {
    let routes = view.routes.clone();
    let routes = paginate(move |last_key| routes.rows_after(last_key, CHUNK_BYTES));
    let draft = view.access.draft.as_ref();
    iter::once(Chunk::Header(header))
        .chain(pages(&view.members).map(Chunk::Members))
        .chain(routes.map(Chunk::Routes))
        .chain(pages(&view.retained).map(Chunk::Retained))
        .chain(pages(&view.replaced).map(Chunk::Replaced))
        .chain(pages(&view.bans).map(Chunk::Bans))
        .chain(view.log_layout.get().cloned().map(Chunk::LogLayout))
        .chain(pages(&view.alarms).map(Chunk::Alarms))
        .chain(view.quotas.get().copied().map(Chunk::Quotas))
        .chain(view.rebalance.get().copied().map(Chunk::Rebalance))
        .chain(view.clock_offset.get().copied().map(Chunk::ClockOffset))
        .chain(pages(&view.settings).map(Chunk::Settings))
        .chain(view.access.header().map(Chunk::Access))
        .chain(policy_chunks(&view.access.policy, false))
        .chain(
            draft
                .map(|(_, draft)| policy_chunks(draft, true))
                .into_iter()
                .flatten(),
        )
        .chain(pages(&view.hints).map(Chunk::Hints))
        .chain(pages(&view.api_keys).map(Chunk::ApiKeys))
        .chain(pages(&core.owners).map(Chunk::Owners))
        .chain(pages(&core.tombstones).map(Chunk::Tombstones))
        .chain(pages(&core.requests).map(Chunk::Requests))
        .chain(pages(&core.tokens).map(Chunk::Tokens))
        .chain(pages(&core.authorities).map(Chunk::Authorities))
        .chain(pages(&core.events).map(Chunk::Events))
        .chain(pages(&core.wills).map(Chunk::Wills))
        .chain(pages(&core.taken_wills).map(Chunk::TakenWills))
        .chain(pages(&core.sessions).map(Chunk::Sessions))
        .chain(pages(&core.subscriptions).map(Chunk::Subscriptions))
        .chain(pages(&core.session_drops).map(Chunk::SessionDrops))
        .chain(pages(&core.removed_users).map(Chunk::RemovedUsers))
        .chain(pages(&core.groups).map(Chunk::Groups))
        .chain(pages(&core.reactor_cursors).map(Chunk::ReactorCursors))
        .chain(pages(&core.operators).map(Chunk::Operators))
        .chain(pages(&core.audit_log).map(Chunk::AuditLog))
        .chain(pages(&core.publish_audit_log).map(Chunk::PublishAuditLog))
        .chain([Chunk::End { digest }])
}

fn policy_chunks<H>(policy: &Policy, is_draft: bool) -> impl Iterator<Item = Chunk<H>> + use<H> {
    let users = pages(&policy.users).map(move |rows| Chunk::Users { is_draft, rows });
    let rules = pages(&policy.rules).map(move |rows| {
        let rows = rows.into_iter().map(|(_, rule)| Arc::unwrap_or_clone(rule));
        let rows = rows.collect();
        Chunk::Rules { is_draft, rows }
    });
    users.chain(rules)
}

/// The rows that `table` holds now, one chunk's worth at a time.
pub(crate) fn pages<S: Schema>(
    table: &Table<S>,
) -> impl Iterator<Item = Vec<(S::Key, S::Value)>> + use<S> {
    let table = table.clone();
    paginate(move |last_key| table.rows_after(last_key, CHUNK_BYTES))
}

/// Calls `rows_after` with the last key of the previous page, until it returns no rows.
fn paginate<K: Clone, V>(
    rows_after: impl Fn(Option<&K>) -> Vec<(K, V)>,
) -> impl Iterator<Item = Vec<(K, V)>> {
    let mut last_key: Option<K> = None;
    iter::from_fn(move || {
        let rows = rows_after(last_key.as_ref());
        last_key = Some(rows.last()?.0.clone());
        Some(rows)
    })
}
