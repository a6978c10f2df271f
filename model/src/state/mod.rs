//! The replicated state machine of the cluster: members, routes, client owners, sessions, retained
//! messages and credentials. Every core applies the same entries and reaches the same state. The
//! `view` is the subset that is streamed to replicants, the nodes outside Raft.
//!
//! ```text
//! Batch -> apply: admit the request -> execute each command -> Change -> view
//!                  |                     |
//!                  v                     v
//!               rejection             reply, and rows of the core-only tables
//! ```
//!
//! `apply` handles every batch without failing, and is synchronous and deterministic. It reads no
//! clock: the leader writes the time into each batch.
//!
//! - Input: `command`, `command_size`, `permissions`.
//! - Output: `reply` (to the sender), `change` (to all nodes), `notice` (to a single node).
//! - `apply`: the command handlers.
//! - `view`, `core_tables`: the data, in tables that `schema` defines.
//! - `clients`: the packed rows of owners, sessions, wills and subscriptions.
//! - `ended_readers`, `session_scan`: derived data and queries for sessions and groups.
//! - `retained_writes`: orders the QoS 0 updates of retained messages that have lingered.
//! - `client_scan`: searches the owners of clients.
//! - `snapshot`, `consistency`, `client_check`: snapshots, and the invariants checked on restore.
//! - `rebuild`: starting over from a backup or from surviving cores.

pub(crate) mod apply;
pub mod change;
mod client_check;
mod client_scan;
mod clients;
pub mod command;
pub mod command_size;
mod consistency;
mod core_tables;
mod ended_readers;
pub mod notice;
pub mod permissions;
mod rebuild;
pub mod reply;
mod retained_writes;
pub(crate) mod schema;
mod session_scan;
pub(crate) mod snapshot;
mod tenant_usage;
#[cfg(test)]
mod tests;
pub mod view;

use std::collections::BTreeSet;

use crate::access::UserName;
use crate::access::command::{AccessChange, PolicyChange};
use crate::admin::{AuditEntry, Operator};
use crate::cluster::alarm_history::AlarmPeriod;
use crate::cluster::authority::CertificateAuthority;
use crate::cluster::config::ConfigOverrides;
use crate::cluster::event::{Event, EventKind};
use crate::cluster::member::Member;
use crate::cluster::token::Token;
use crate::ids::{Digest, NodeId, ObjectId, Origin, Revision, Timestamp, TokenId};
use crate::object::{BirthTables, ConnectorState};
use crate::session::ReactorCursor;
use crate::session::client_id::ClientId;
use crate::session::owner::Owner;
use crate::session::will::{WillId, WillKind};
use crate::state::apply::admission::{admit, check_command_count};
use crate::state::apply::execute::execute;
use crate::state::apply::session_drops;
use crate::state::apply::sessions::EXPIRY_GRACE_MS;
use crate::state::apply::transaction::Transaction;
use crate::state::change::Change;
use crate::state::clients::StoredClients;
use crate::state::clients::table::IndexWrites;
use crate::state::command::{Batch, Request};
use crate::state::core_tables::{CoreRows, CoreTables};
use crate::state::reply::{Applied, Reach, Replies, RequestOutcome, RequestRejection};
use crate::state::schema::AppliedRequest;
use crate::state::view::ClusterView;
use crate::topic::filter::TopicFilter;
use crate::workers::{Inline, Pipeline, Workers};

pub use client_scan::OwnersSnapshot;
pub use core_tables::GroupCursor;
pub use ended_readers::EndedReader;
pub use rebuild::{Rebuild, RebuildKind, RestoredConnectors, SourcePositions};
pub use session_scan::{ReadPosition, SessionsSnapshot};
pub use snapshot::chunk::ChunkValidator;
pub(crate) use snapshot::chunk::{ChunkKind, ChunkOrder};
pub use snapshot::restore::{RestoreError, RestoredView, RestoringView};
pub use snapshot::writer::StateSnapshot;
pub(crate) use snapshot::writer::{PendingChunks, row_batches};

/// How long an expired retained message stays in the state before it is removed.
pub const RETAINED_EXPIRY_GRACE_MS: u64 = 60_000;
/// The maximum number of expired retained messages, or of old passwords, that one entry removes.
const MAX_EXPIRED_PER_ENTRY: usize = 1_000;
/// The same limit in topic bytes, since each removal is streamed to the replicants.
const MAX_EXPIRED_BYTES_PER_ENTRY: usize = 1024 * 1024;

/// The complete cluster state, as held by a core.
#[derive(Debug)]
pub struct ClusterState {
    progress: Progress,
    view: ClusterView,
    core: CoreTables,
    /// Persistent sessions created by the current entry so far; used to derive unique session IDs.
    sessions_created: u64,
    /// See [`Self::work`].
    work: u64,
    /// See [`Self::discard_clients`].
    is_complete: bool,
    hash_seed: u64,
}

/// How far the Raft log has been applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) revision: Revision,
    /// Hash chained over all entries up to `revision`.
    pub(crate) chain_hash: Digest,
    /// The latest time carried by any entry. It never goes back, even though leaders' clocks
    /// differ.
    pub(crate) time: Timestamp,
}

impl Progress {
    pub(crate) fn advance(&mut self, revision: Revision, entry: &[u8]) {
        let previous = self.revision;
        assert!(
            revision > previous,
            "entry {revision} cannot follow entry {previous}"
        );
        self.revision = revision;
        self.chain_hash = self.chain_hash.chained(revision.get(), entry);
    }
}

impl ClusterState {
    /// Creates an empty state. `hash_seed` seeds the caches of topics and does not affect results.
    pub fn new(hash_seed: u64) -> Self {
        let view = ClusterView::new(hash_seed);
        let core = CoreTables::default();
        Self::from_parts(Progress::default(), view, core, hash_seed)
    }

    /// Rebuilds a state from a snapshot. Fails unless all chunks are present and in order, the rows
    /// match the snapshot's digest, and the invariants between tables hold.
    pub fn restore(
        hash_seed: u64,
        chunks: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Self, RestoreError> {
        Self::restore_on(&Inline, hash_seed, chunks)
    }

    /// Like [`Self::restore`], with the same result for any `workers`.
    pub fn restore_on(
        workers: &dyn Workers,
        hash_seed: u64,
        chunks: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Self, RestoreError> {
        let (progress, view, core) = snapshot::restore::restore(hash_seed, chunks, workers)?;
        Ok(Self::from_parts(progress, view, core, hash_seed))
    }

    fn from_parts(progress: Progress, view: ClusterView, core: CoreTables, hash_seed: u64) -> Self {
        Self {
            progress,
            view,
            core,
            sessions_created: 0,
            work: 0,
            is_complete: true,
            hash_seed,
        }
    }

    /// Excludes the routes of `node`, the local node, from topic lookups.
    pub fn set_local_node(&mut self, node: NodeId) {
        self.view.set_local_node(node);
    }

    /// Gives up the rows of clients to make room for a snapshot that will replace this state. From
    /// now on, the state must not be applied to or copied, nor asked about a client. The result may
    /// take long to drop.
    #[must_use]
    pub fn discard_clients(&mut self) -> Box<dyn Send> {
        self.is_complete = false;
        Box::new(std::mem::take(&mut self.core.clients.stored))
    }

    /// False after [`Self::discard_clients`].
    pub const fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// A reader that took discarded clients for deleted ones would delete their messages.
    #[track_caller]
    fn assert_complete(&self) {
        assert!(self.is_complete, "the clients have been discarded");
    }

    /// Counts the commands that were applied since the state was created or restored, and the rows
    /// that were processed in bulk. A restart takes a few microseconds to replay each.
    pub const fn work(&self) -> u64 {
        self.work
    }

    /// Whether a `CommitReportedCursors` with `cursor` would change the state.
    pub fn needs_reactor_cursor(&self, cursor: &ReactorCursor) -> bool {
        self.view.is_live(cursor.origin) && self.core.needs_reactor_cursor(cursor)
    }

    /// The seed that this state was created with, for reuse when restoring a snapshot.
    pub fn hash_seed(&self) -> u64 {
        self.hash_seed
    }

    /// Applies the entry at `revision`. `entry` is its encoded form, which feeds the chain hash.
    pub fn apply(&mut self, revision: Revision, batch: &Batch, entry: &[u8]) -> Applied {
        let mut applied = self.start_entry(revision, batch, entry);
        self.apply_requests(batch, &mut applied, &mut |_| {});
        self.finish_entry(batch, applied)
    }

    /// Has the same result as [`Self::apply`]. The second stage of `pipeline` updates the indexes of
    /// the clients, unless a command might read them.
    pub fn apply_on(
        &mut self,
        pipeline: &impl Pipeline,
        revision: Revision,
        batch: &Batch,
        entry: &[u8],
    ) -> Applied {
        let mut commands = batch.requests.iter().flat_map(|request| &request.commands);
        let has_removed_users = session_drops::has_removed_users(&self.view, &self.core);
        if has_removed_users || !commands.all(command::Command::ignores_indexes) {
            return self.apply(revision, batch, entry);
        }
        let mut applied = self.start_entry(revision, batch, entry);
        let mut indexes = self.core.clients.stored.table.lend_indexes();
        pipeline.overlap(
            |send| self.apply_requests(batch, &mut applied, send),
            |writes| indexes.apply(&writes),
        );
        self.core.clients.stored.table.return_indexes(indexes);
        self.finish_entry(batch, applied)
    }

    fn start_entry(&mut self, revision: Revision, batch: &Batch, entry: &[u8]) -> Applied {
        self.advance(revision, entry);
        self.progress.time = self.progress.time.max(batch.time);
        self.sessions_created = 0;
        let mut applied = Applied {
            revision,
            outcomes: Vec::with_capacity(batch.requests.len()),
            changes: Vec::new(),
            notices: Vec::new(),
            reach: Reach::Proposers,
            waiting_nodes: Vec::new(),
        };
        self.remove_expired_retained(&mut applied.changes);
        self.remove_expired_passwords(&mut applied.changes);
        applied
    }

    /// `send` gets the writes to the indexes, if those are lent.
    fn apply_requests(
        &mut self,
        batch: &Batch,
        applied: &mut Applied,
        send: &mut dyn FnMut(IndexWrites),
    ) {
        for request in &batch.requests {
            let outcome = self.apply_request(request, applied, send);
            applied.outcomes.push(outcome);
            if !request
                .commands
                .iter()
                .all(command::Command::is_cursor_commit)
            {
                applied.waiting_nodes.push(request.origin.node);
            }
        }
    }

    fn finish_entry(&mut self, batch: &Batch, mut applied: Applied) -> Applied {
        let released = self.release_orphans(batch);
        self.delete_dropped_sessions(&mut applied);
        let commands: usize = batch
            .requests
            .iter()
            .map(|request| request.commands.len())
            .sum();
        // One command can expire thousands of sessions or offer as many wills.
        let effects = applied.changes.len().max(applied.notices.len());
        self.work += (released + commands.max(effects)) as u64;
        applied.reach = reach_of(batch, &applied);
        applied
    }

    /// While wills wait to be offered, only the offers release further orphans. The release thus
    /// keeps pace with the wills, instead of slowing down the entries of all other clients.
    fn release_orphans(&mut self, batch: &Batch) -> usize {
        if !self.core.has_orphans() {
            return 0;
        }
        let time = self.progress.time;
        let mut commands = batch.requests.iter().flat_map(|request| &request.commands);
        let is_offer =
            commands.any(|command| matches!(command, command::Command::OfferWills { .. }));
        let expects_offer = self.core.client_table().oldest_due_will(time).is_some()
            && self.view.members().any(Member::is_serving);
        if expects_offer && !is_offer {
            return 0;
        }
        self.core.release_orphans(&self.view.tables, time)
    }

    fn delete_dropped_sessions(&mut self, applied: &mut Applied) {
        session_drops::sweep(&mut Transaction {
            view: &mut self.view,
            core: &mut self.core,
            changes: &mut applied.changes,
            notices: &mut applied.notices,
            // No node has requested this, and deleting a session does not depend on the sender.
            origin: Origin::of_pseudo_node(NodeId::LOG),
            revision: applied.revision,
            time: self.progress.time,
            claimed_bytes: 0,
            sessions_created: &mut self.sessions_created,
            was_previous_accepted: false,
        });
    }

    /// Removes a bounded number of expired retained messages to free their quota. Removal waits for
    /// a grace period, because a node whose estimate of cluster time is behind still considers
    /// them valid.
    fn remove_expired_retained(&mut self, changes: &mut Vec<Change>) {
        let cutoff = self.progress.time.minus_millis(RETAINED_EXPIRY_GRACE_MS);
        let expired = self.view.retained_expired_before(cutoff);
        let mut bytes = 0;
        let expired = expired.take(MAX_EXPIRED_PER_ENTRY).take_while(|topic| {
            let limit_reached = bytes >= MAX_EXPIRED_BYTES_PER_ENTRY;
            bytes += topic.as_str().len();
            !limit_reached
        });
        let expired: Vec<_> = expired.cloned().collect();
        for topic in expired {
            let change = Change::RetainedCleared { topic };
            self.view.apply_change(&change);
            changes.push(change);
        }
    }

    fn remove_expired_passwords(&mut self, changes: &mut Vec<Change>) {
        let expired = self.view.policy().expired_passwords(self.progress.time);
        let expired: Vec<_> = expired.take(MAX_EXPIRED_PER_ENTRY).cloned().collect();
        for name in expired {
            let removal = PolicyChange::OldPasswordSet(name, None);
            let change = Change::Access(Box::new(AccessChange::Live(removal)));
            self.view.apply_change(&change);
            changes.push(change);
        }
    }

    /// Advances past an entry that contains no batch.
    pub fn skip(&mut self, revision: Revision) {
        self.advance(revision, &[]);
    }

    /// Advances past a Raft membership entry and records an event if the voters changed. The
    /// initial membership is entry 0, the revision at which every state starts.
    pub fn apply_voters(&mut self, revision: Revision, voters: BTreeSet<NodeId>) {
        if revision > Revision::default() {
            self.advance(revision, &[]);
        }
        assert_eq!(
            self.progress.revision, revision,
            "entry 0 must be applied first"
        );
        if self.core.rows.voters != voters && self.view.cluster().is_some() {
            let voters = voters.iter().copied().collect();
            let event = Event {
                time: self.progress.time,
                requested_by: None,
                kind: EventKind::VotersChanged { voters },
            };
            self.core.record_event(revision, event);
        }
        if self.core.rows.voters != voters {
            self.core.rows.voters_changed_at = revision;
        }
        self.core.rows.voters = voters;
    }

    pub const fn voters(&self) -> &BTreeSet<NodeId> {
        &self.core.rows.voters
    }

    pub const fn voters_changed_at(&self) -> Revision {
        self.core.rows.voters_changed_at
    }

    fn advance(&mut self, revision: Revision, entry: &[u8]) {
        self.assert_complete();
        self.progress.advance(revision, entry);
        self.view.advance(revision);
    }

    fn apply_request(
        &mut self,
        request: &Request,
        applied: &mut Applied,
        send: &mut dyn FnMut(IndexWrites),
    ) -> RequestOutcome {
        let revision = applied.revision;
        let origin = request.origin;
        check_command_count(request)?;
        // A retry gets its original replies, even if the sender has since restarted or been marked
        // down.
        let last = self.core.rows.requests.get(&origin.node);
        let last = last.filter(|last| last.incarnation == origin.incarnation);
        if let Some(last) = last
            && last.sequence == request.sequence
        {
            return Ok(last.replies.clone());
        }
        admit(&self.view, &self.core, request)?;
        if let Some(last) = last
            && last.sequence > request.sequence
        {
            let found = request.sequence;
            let last = last.sequence;
            return Err(RequestRejection::StaleSequence { found, last });
        }
        let mut tx = Transaction {
            view: &mut self.view,
            core: &mut self.core,
            changes: &mut applied.changes,
            notices: &mut applied.notices,
            origin,
            revision,
            time: self.progress.time,
            claimed_bytes: 0,
            sessions_created: &mut self.sessions_created,
            was_previous_accepted: false,
        };
        let mut replies = Vec::with_capacity(request.commands.len());
        for command in &request.commands {
            replies.push(execute(&mut tx, command));
            if let Some(writes) = tx.core.clients.stored.table.take_index_writes() {
                send(writes);
            }
        }
        let replies = Replies { revision, replies };
        self.cache_replies(request, &replies);
        Ok(replies)
    }

    /// Caches the replies for a retry, with two exceptions. A node that was just removed needs
    /// none, because its tombstone (record of removal) rejects retries. A new incarnation whose
    /// `MemberUp` command failed to register it must not overwrite the replies of the current
    /// incarnation.
    fn cache_replies(&mut self, request: &Request, replies: &Replies) {
        let Origin { node, incarnation } = request.origin;
        let member = self.view.member(node);
        if member.is_some_and(|member| member.incarnation == incarnation) {
            let applied = AppliedRequest {
                incarnation,
                sequence: request.sequence,
                replies: replies.clone(),
            };
            self.core.rows.requests.insert(node, applied);
        }
    }

    pub fn revision(&self) -> Revision {
        self.progress.revision
    }

    pub fn chain_hash(&self) -> Digest {
        self.progress.chain_hash
    }

    pub fn time(&self) -> Timestamp {
        self.progress.time
    }

    /// A hash of all tables, equal on all cores at the same revision.
    pub fn digest(&self) -> Digest {
        self.view.digest().with(self.core.digest())
    }

    pub fn view(&self) -> &ClusterView {
        &self.view
    }

    /// The node that currently serves the client ID, and the details of its ownership.
    pub fn owner(&self, client: &ClientId) -> Option<Owner> {
        self.assert_complete();
        self.core.owner(client)
    }

    /// Takes a point-in-time copy of the owners, which can be scanned without blocking the state
    /// machine.
    pub fn owners_snapshot(&self) -> OwnersSnapshot {
        self.assert_complete();
        OwnersSnapshot {
            clients: self.core.client_table().clone(),
            live: self.core.live_owners(),
        }
    }

    /// Whether any will is due at `now` and must be offered to a node for publishing.
    pub fn has_due_wills(&self, now: Timestamp) -> bool {
        self.core.has_due_wills(now)
    }

    /// The first will of the next `OfferWills`, unless that only reminds its publisher.
    pub fn next_due_will(&self, now: Timestamp) -> Option<WillId> {
        let table = self.core.client_table();
        let Some(client) = table.oldest_due_will(now) else {
            let (id, taken) = self.core.oldest_overdue_will(now)?;
            return (!self.view.is_active(taken.publisher)).then_some(id);
        };
        let epoch = table.will(&client)?.epoch;
        Some(WillId::of_client(client, epoch))
    }

    /// Whether the will is stored or taken, and so has been neither published nor cancelled.
    pub fn has_will(&self, id: &WillId) -> bool {
        let stored = self.core.client_table().will(&id.client);
        let is_stored =
            id.kind == WillKind::Client && stored.is_some_and(|stored| stored.epoch == id.epoch);
        is_stored || self.core.rows.taken_wills.contains(id)
    }

    /// Whether clients of a node that has gone down or restarted remain to be released. Their will
    /// delays and session expiry start only then, and entries release some at a time.
    pub fn has_orphans(&self) -> bool {
        self.core.has_orphans()
    }

    /// Whether old passwords are past their grace period. Every entry removes some.
    pub fn has_expired_passwords(&self, now: Timestamp) -> bool {
        self.view.policy().expired_passwords(now).next().is_some()
    }

    /// Whether dropped sessions remain to be deleted. Every entry deletes some.
    pub fn has_dropped_sessions(&self) -> bool {
        self.core.rows.session_drops.len() > 0
            || session_drops::has_removed_users(&self.view, &self.core)
    }

    /// Whether a `DropSessions` command for `user` is still being carried out.
    pub fn is_dropping_sessions_of(&self, user: &UserName) -> bool {
        self.core.rows.session_drops.contains(user)
    }

    pub fn owner_count(&self) -> usize {
        self.core
            .live_owners()
            .values()
            .map(|count| count.clients)
            .sum()
    }

    /// The estimated memory of all persistent sessions, their subscriptions and the logged groups.
    pub const fn session_bytes(&self) -> u64 {
        self.core.clients.stored.session_bytes.total()
    }

    /// The estimated memory of all wills.
    pub const fn will_bytes(&self) -> u64 {
        self.core.clients.stored.will_bytes.total()
    }

    /// The number of complex filter shapes that persistent sessions and logged groups use.
    pub const fn complex_shape_count(&self) -> usize {
        self.core.clients.totals.complex_shapes.complex_count()
    }

    /// The number of persistent sessions and logged groups, which the admin API lists together.
    pub fn session_count(&self) -> usize {
        self.core.clients.totals.sessions + self.core.rows.groups.len()
    }

    /// Whether any session or group is past its expiry and grace period, so that `ExpireSessions`
    /// should be proposed.
    pub fn has_expired_sessions(&self, now: Timestamp) -> bool {
        let cutoff = now.minus_millis(EXPIRY_GRACE_MS);
        self.core.client_table().oldest_expired(cutoff).is_some()
            || self.core.oldest_expired_group(cutoff).is_some()
    }

    /// Takes a point-in-time copy of all sessions and logged groups, which can be scanned without
    /// blocking the state machine.
    pub fn sessions_snapshot(&self) -> SessionsSnapshot {
        self.assert_complete();
        SessionsSnapshot {
            clients: self.core.client_table().clone(),
            session_count: self.core.clients.totals.sessions,
            reactor_cursors: self.core.rows.reactor_cursors.clone(),
            groups: self.core.rows.groups.clone(),
            group_readers: self.core.group_readers.clone(),
            digest: self.sessions_digest(),
            ended_readers: self.core.ended_readers.clone(),
            last_tenant: self.view.policy().tenants().last_id,
        }
    }

    /// The number of persistent sessions that keep a logged group and its backlog in existence.
    pub fn persistent_members(&self, group: &TopicFilter) -> u64 {
        self.assert_complete();
        self.core
            .clients
            .stored
            .route_refs
            .extra(NodeId::LOG, group)
    }

    /// Changes whenever a subscription or a position in the message log does.
    pub fn sessions_digest(&self) -> Digest {
        let rows = &self.core.rows;
        let clients = self.core.client_table().rows().digest();
        clients
            .with(rows.reactor_cursors.digest())
            .with(rows.groups.digest())
    }

    /// The group's position in `shard`, or `None` if the group is not served from the log.
    pub fn group_cursor(&self, filter: &TopicFilter, shard: u8) -> Option<GroupCursor> {
        self.core.group_cursor(filter, shard)
    }

    /// How many offsets the group has yet to pass in the shards that a resize has replaced with
    /// `shard`. `u64::MAX` while their ends are unknown.
    pub fn group_backlog_before(&self, filter: &TopicFilter, shard: u8) -> u64 {
        let map = self.view.shard_map();
        map.map_or(0, |map| self.core.group_backlog_before(filter, shard, &map))
    }

    /// The nodes that were removed and cannot rejoin under the same ID.
    pub fn tombstones(&self) -> impl Iterator<Item = NodeId> {
        self.core.rows.tombstones.iter().map(|(node, _)| *node)
    }

    pub fn has_tombstone(&self, node: NodeId) -> bool {
        self.core.rows.tombstones.contains(&node)
    }

    pub fn token(&self, id: TokenId) -> Option<&Token> {
        self.core.rows.tokens.get(&id)
    }

    /// The join tokens in ID order. Expired ones remain until the next token is created.
    pub fn tokens(&self) -> impl Iterator<Item = (TokenId, &Token)> {
        self.core.rows.tokens.iter().map(|(id, token)| (*id, token))
    }

    /// The certificate authorities by ascending serial. All are trusted; the last one signs.
    pub fn authorities(&self) -> impl Iterator<Item = (u32, &CertificateAuthority)> {
        let rows = self.core.rows.authorities.iter();
        rows.map(|(serial, authority)| (*serial, authority))
    }

    /// The cluster event history, oldest first.
    pub fn events(&self) -> impl Iterator<Item = (Revision, &Event)> {
        let rows = self.core.rows.events.iter();
        rows.map(|((revision, _), event)| (*revision, event))
    }

    pub fn operator(&self, name: &UserName) -> Option<&Operator> {
        self.core.rows.operators.get(name)
    }

    /// When a backup was last recorded as successful.
    pub fn last_backup(&self) -> Option<Timestamp> {
        self.core.rows.last_backup.get(&()).copied()
    }

    /// The operator accounts in name order.
    pub fn operators(&self) -> impl Iterator<Item = (&UserName, &Operator)> {
        self.core.rows.operators.iter()
    }

    /// The cluster-wide values, with the secrets that the view has only masks for.
    pub fn unsealed_config(&self) -> ConfigOverrides {
        let mut config = self.view.config().clone();
        let secrets = self.core.rows.config_secrets.get(&());
        for (key, value) in &mut config.values {
            if let Some(secret) = secrets.and_then(|secrets| secrets.get(key)) {
                secret.clone_into(value);
            }
        }
        config
    }

    pub fn connector_state(&self, id: ObjectId) -> Option<&ConnectorState> {
        self.core.rows.connectors.get(&id)
    }

    pub const fn births(&self) -> &BirthTables {
        &self.core.rows.births
    }

    /// The audit entries with IDs up to `newest`, newest first.
    pub fn audit_log(&self, newest: u64) -> impl Iterator<Item = (u64, &AuditEntry)> {
        let rows = &self.core.rows;
        let first = rows.audit_entry_up_to(newest);
        std::iter::successors(first, move |(id, _)| {
            rows.audit_entry_up_to(id.checked_sub(1)?)
        })
    }

    /// Whether the audit log still has such a change by a caller that is not confined to a tenant.
    pub fn has_audited(&self, action: &str, target: &str) -> bool {
        let mut entries = self.core.rows.audit_log.iter();
        entries.any(|(_, entry)| entry.record.action == action && entry.record.target == target)
    }

    pub fn audit_entry_count(&self) -> usize {
        let rows = &self.core.rows;
        rows.audit_log.len() + rows.publish_audit_log.len() + rows.tenant_audit_log.len()
    }

    /// Oldest first.
    pub fn alarm_history(&self) -> impl Iterator<Item = &AlarmPeriod> {
        self.core
            .rows
            .alarm_history
            .iter()
            .map(|(_, period)| period)
    }

    /// Takes a point-in-time copy of the state in constant time.
    pub fn snapshot(&self) -> StateSnapshot {
        self.assert_complete();
        let view = &self.view.tables;
        let core = &self.core.rows;
        StateSnapshot::new(
            self.progress,
            view,
            core,
            &self.core.clients.stored,
            self.digest(),
        )
    }

    /// Takes a point-in-time copy of the view alone, to initialise a replicant. It omits the
    /// core-only tables, which include the CA key.
    pub fn view_snapshot(&self) -> StateSnapshot {
        let view = &self.view.tables;
        let core = &CoreRows::default();
        StateSnapshot::new(
            self.progress,
            view,
            core,
            &StoredClients::default(),
            view.digest(),
        )
    }

    /// Asserts all invariants of the state. Visits every row.
    pub fn validate(&self) {
        self.view.validate();
        self.core.validate(&self.view.tables);
        let violation =
            consistency::find_violation(&self.progress, &self.view.tables, &self.core.rows);
        assert_eq!(violation, None);
    }
}

fn reach_of(batch: &Batch, applied: &Applied) -> Reach {
    if !applied.notices.is_empty() {
        return Reach::Watermark;
    }
    let commands = batch.requests.iter().flat_map(|request| &request.commands);
    let changes = applied.changes.iter().map(|change| match change {
        Change::RetainedSet { .. }
        | Change::RetainedCleared { .. }
        | Change::RetainedKept { .. }
        | Change::RetainedReleased { .. } => Reach::Views,
        _ => Reach::Watermark,
    });
    let widest = commands.map(command::Command::reach).chain(changes).max();
    widest.unwrap_or(Reach::Proposers)
}
