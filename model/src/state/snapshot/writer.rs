//! Encodes the cluster state at one revision as a snapshot, table by table, in chunks of bounded
//! size.

use std::sync::Arc;
use std::{fmt, iter};

use crate::access::{Policy, Tenants};
use crate::frame;
use crate::ids::{Digest, Revision};
use crate::packed::Pages;
use crate::routing::route_table::Section;
use crate::state::Progress;
use crate::state::clients::StoredClients;
use crate::state::core_tables::CoreRows;
use crate::state::snapshot::chunk::{CHUNK_FORMAT, Chunk, ChunkKind, Header};
use crate::state::view::ViewTables;
use crate::table::{Schema, Table};

/// A chunk is closed once its rows reach this size, so it may exceed it by one row.
const CHUNK_BYTES: usize = 96 * 1024;

/// A point-in-time copy of the state that is encoded one chunk at a time.
#[derive(Debug)]
pub struct StateSnapshot {
    revision: Revision,
    digest: Digest,
    chunks: PendingChunks<Chunk>,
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
        clients: &StoredClients,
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
        let chunks = chunks(header, view, core, clients, digest);
        Self {
            revision: progress.revision,
            digest,
            chunks: PendingChunks(Box::new(chunks)),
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
        let chunk = self.chunks.0.next()?;
        self.is_finished = chunk.kind() == ChunkKind::End;
        Some(frame::encode(CHUNK_FORMAT, &chunk))
    }
}

/// The order of the tables is part of the format. An empty table yields no chunk.
fn chunks(
    header: Header,
    view: &ViewTables,
    core: &CoreRows,
    clients: &StoredClients,
    digest: Digest,
) -> impl Iterator<Item = Chunk> + use<> {
    let slots = Some(view.routes.slots()).filter(|slots| !slots.is_empty());
    let routes = Section::ALL.map(|section| {
        page_batches(view.routes.pages(section)).map(move |pages| Chunk::Routes(section, pages))
    });
    let clients = clients
        .maps()
        .into_iter()
        .map(|(name, map)| page_batches(map.pages()).map(move |pages| Chunk::Clients(name, pages)));
    let clients: Vec<_> = clients.collect();
    let draft = view.access.draft.as_ref();
    let draft = draft.map(|(_, draft)| policy_chunks(draft, true));
    let alarm_history = row_batches(&core.alarm_history)
        .map(|rows| Chunk::AlarmHistory(rows.into_iter().map(|(_, period)| period).collect()));
    let schemas = row_batches(&view.catalog.schemas.rows).map(|rows| {
        let schemas = rows
            .into_iter()
            .map(|(_, schema)| Arc::unwrap_or_clone(schema));
        Chunk::Schemas(schemas.collect())
    });
    let contents = vec![
        boxed([Chunk::Header(header)]),
        boxed(row_batches(&view.members).map(Chunk::Members)),
        boxed(slots.map(Chunk::RouteSlots)),
        boxed(routes.into_iter().flatten()),
        boxed(row_batches(&view.retained).map(Chunk::Retained)),
        boxed(row_batches(&view.replaced).map(Chunk::Replaced)),
        boxed(row_batches(&view.bans).map(Chunk::Bans)),
        boxed(view.log_layout.get().cloned().map(Chunk::LogLayout)),
        boxed(
            view.shard_map
                .get()
                .cloned()
                .map(Box::new)
                .map(Chunk::ShardMap),
        ),
        boxed(row_batches(&view.alarms).map(Chunk::Alarms)),
        boxed(view.quotas.get().copied().map(Chunk::Quotas)),
        boxed(
            view.log_limits
                .get()
                .cloned()
                .map(Box::new)
                .map(Chunk::LogLimits),
        ),
        boxed(view.rebalance.get().copied().map(Chunk::Rebalance)),
        boxed(view.clock_offset.get().copied().map(Chunk::ClockOffset)),
        boxed(row_batches(&view.settings).map(Chunk::Settings)),
        boxed(view.access.header().map(Chunk::Access)),
        boxed(policy_chunks(&view.access.policy, false)),
        boxed(draft.into_iter().flatten()),
        boxed(row_batches(&view.profiles).map(Chunk::Profiles)),
        boxed(row_batches(&view.hints).map(Chunk::Hints)),
        boxed(row_batches(&view.api_keys).map(Chunk::ApiKeys)),
        boxed(row_batches(&view.catalog.objects).map(Chunk::Objects)),
        boxed(row_batches(&view.catalog.statuses).map(Chunk::ObjectStatuses)),
        boxed(row_batches(&view.catalog.usages).map(Chunk::ObjectUsages)),
        boxed(row_batches(&view.catalog.partitionings).map(Chunk::Partitionings)),
        boxed(row_batches(&view.catalog.relocations).map(Chunk::Relocations)),
        boxed(schemas),
        boxed(view.catalog.last_id.get().copied().map(Chunk::LastObjectId)),
        boxed(clients.into_iter().flatten()),
        boxed(row_batches(&core.tombstones).map(Chunk::Tombstones)),
        boxed(row_batches(&core.requests).map(Chunk::Requests)),
        boxed(row_batches(&core.tokens).map(Chunk::Tokens)),
        boxed(row_batches(&core.authorities).map(Chunk::Authorities)),
        boxed(row_batches(&core.events).map(Chunk::Events)),
        boxed(row_batches(&core.taken_wills).map(Chunk::TakenWills)),
        boxed(row_batches(&core.session_drops).map(Chunk::SessionDrops)),
        boxed(row_batches(&core.removed_users).map(Chunk::RemovedUsers)),
        boxed(row_batches(&core.groups).map(Chunk::Groups)),
        boxed(row_batches(&core.reactor_cursors).map(Chunk::ReactorCursors)),
        boxed(row_batches(&core.operators).map(Chunk::Operators)),
        boxed(row_batches(&core.audit_log).map(Chunk::AuditLog)),
        boxed(row_batches(&core.publish_audit_log).map(Chunk::PublishAuditLog)),
        boxed(row_batches(&core.tenant_audit_log).map(Chunk::TenantAuditLog)),
        boxed(row_batches(&core.config_secrets).map(Chunk::ConfigSecrets)),
        boxed(row_batches(&core.connectors).map(Chunk::Connectors)),
        boxed(row_batches(&core.births.histories).map(Chunk::BirthHistories)),
        boxed(row_batches(&core.births.nodes).map(Chunk::EdgeNodes)),
        boxed(row_batches(&core.births.totals).map(Chunk::BirthTotals)),
        boxed(row_batches(&core.last_backup).map(Chunk::LastBackup)),
        boxed(row_batches(&core.retained_writes).map(Chunk::RetainedWrites)),
        boxed(alarm_history),
    ];
    append_end(contents.into_iter().flatten(), digest)
}

/// Chaining dozens of iterator types instead takes the compiler a long time to optimize.
fn boxed(
    chunks: impl IntoIterator<Item = Chunk, IntoIter: Send + Sync + 'static>,
) -> Box<dyn Iterator<Item = Chunk> + Send + Sync> {
    Box::new(chunks.into_iter())
}

fn append_end(
    contents: impl Iterator<Item = Chunk>,
    digest: Digest,
) -> impl Iterator<Item = Chunk> {
    let with_place_for_end = contents.map(Some).chain([None]);
    let numbered = (0..).zip(with_place_for_end);
    numbered.map(move |(index, chunk)| chunk.unwrap_or(Chunk::End { digest, index }))
}

fn policy_chunks(policy: &Policy, is_draft: bool) -> impl Iterator<Item = Chunk> + use<> {
    let users = row_batches(&policy.users).map(move |rows| Chunk::Users { is_draft, rows });
    let rules = row_batches(&policy.rules).map(move |rows| {
        let rows = rows.into_iter().map(|(_, rule)| Arc::unwrap_or_clone(rule));
        let rows = rows.collect();
        Chunk::Rules { is_draft, rows }
    });
    let revocations =
        row_batches(&policy.revocations).map(move |rows| Chunk::Revocations { is_draft, rows });
    let old_passwords =
        row_batches(&policy.old_passwords).map(move |rows| Chunk::OldPasswords { is_draft, rows });
    let revoked_users =
        row_batches(&policy.revoked_users).map(move |rows| Chunk::RevokedUsers { is_draft, rows });
    let password_resets = row_batches(&policy.password_resets)
        .map(move |rows| Chunk::PasswordResets { is_draft, rows });
    let credentials = old_passwords.chain(revoked_users).chain(password_resets);
    let access = users.chain(rules).chain(revocations).chain(credentials);
    tenant_chunks(policy.tenants(), is_draft).chain(access)
}

fn tenant_chunks(tenants: &Tenants, is_draft: bool) -> impl Iterator<Item = Chunk> + use<> {
    let rows = row_batches(&tenants.rows).map(move |rows| {
        let rows = rows.into_iter().map(|(_, row)| Arc::unwrap_or_clone(row));
        let rows = rows.collect();
        Chunk::Tenants { is_draft, rows }
    });
    let former = row_batches(&tenants.former_authorities)
        .map(move |rows| Chunk::FormerAuthorities { is_draft, rows });
    let id = tenants.last_id;
    rows.chain(former)
        .chain((tenants.are_in_use()).then_some(Chunk::LastTenantId { is_draft, id }))
}

/// The rows that `table` holds now, one chunk's worth at a time.
pub(crate) fn row_batches<S: Schema>(
    table: &Table<S>,
) -> impl Iterator<Item = Vec<(S::Key, S::Value)>> + use<S> {
    let table = table.clone();
    let mut last_key: Option<S::Key> = None;
    iter::from_fn(move || {
        let rows = table.rows_after(last_key.as_ref(), CHUNK_BYTES);
        last_key = Some(rows.last()?.0.clone());
        Some(rows)
    })
}

/// The pages of a packed map, one chunk's worth at a time.
fn page_batches(mut pages: Pages) -> impl Iterator<Item = Vec<Vec<u8>>> {
    iter::from_fn(move || {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < CHUNK_BYTES
            && let Some(page) = pages.next()
        {
            bytes += page.len();
            batch.push(page);
        }
        (!batch.is_empty()).then_some(batch)
    })
}
