//! Rebuilds the cluster state, or only its view, from the chunks of a snapshot, and verifies the
//! result against the snapshot's digest.

use crate::access::tables::AccessTables;
use crate::frame::{self, FrameError};
use crate::ids::{Digest, NodeId, Revision};
use crate::routing::route_table::RouteTable;
use crate::state::Progress;
use crate::state::client_check::check_clients;
use crate::state::clients::{ClientPages, Clients, StoredClients};
use crate::state::consistency::find_violation;
use crate::state::core_tables::{CoreRows, CoreTables};
use crate::state::snapshot::chunk::{CHUNK_FORMAT, Chunk, ChunkKind, ChunkOrder, Header};
use crate::state::view::{ClusterView, ViewTables};
use crate::workers::{self, Workers};

/// The chunks that are decoded together, for each thread.
const CHUNKS_PER_WORKER: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error("cannot decode snapshot chunk {index}: {source}")]
    Chunk { index: usize, source: FrameError },
    #[error("snapshot chunk {index} is out of order: expected {expected}")]
    OutOfOrder {
        index: usize,
        expected: &'static str,
    },
    #[error("the snapshot ends before its last chunk")]
    Incomplete,
    #[error("the snapshot is corrupt: {found} chunks precede its end, instead of {recorded}")]
    ChunkCountMismatch { recorded: u64, found: u64 },
    #[error("the snapshot is corrupt: its digest is {recorded}, but its rows hash to {computed}")]
    DigestMismatch { recorded: Digest, computed: Digest },
    #[error("the snapshot is inconsistent: {detail}")]
    Inconsistent { detail: String },
}

/// Rebuilds a view from the chunks of `ClusterState::view_snapshot` as they arrive. No step
/// takes time in proportion to the number of routes.
pub struct RestoringView {
    restorer: Restorer,
    hash_seed: u64,
    local_node: NodeId,
}

/// A restored view with its position in the Raft log.
#[derive(Debug)]
pub struct RestoredView {
    pub view: ClusterView,
    /// The index of the last Raft entry that the view includes.
    pub revision: Revision,
    /// A hash chained over all entries up to `revision`.
    pub chain_hash: Digest,
    pub digest: Digest,
}

impl RestoringView {
    /// Lookups in the view will omit the routes of `local_node`.
    pub fn new(hash_seed: u64, local_node: NodeId) -> Self {
        Self {
            restorer: Restorer::default(),
            hash_seed,
            local_node,
        }
    }

    pub fn push(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        let chunk = decode(bytes, &self.restorer.clients);
        self.restorer.push(chunk)
    }

    /// Checks that the snapshot is complete and matches its digest.
    pub fn finish(self) -> Result<RestoredView, RestoreError> {
        let restorer = self.restorer;
        restorer.order.finish()?;
        let recorded = restorer.digest;
        let computed = restorer.view.digest();
        if recorded != computed {
            return Err(RestoreError::DigestMismatch { recorded, computed });
        }
        let mut view =
            ClusterView::from_tables(restorer.view, restorer.progress.revision, self.hash_seed);
        view.set_local_node(self.local_node);

        Ok(RestoredView {
            view,
            revision: restorer.progress.revision,
            chain_hash: restorer.progress.chain_hash,
            digest: computed,
        })
    }
}

/// A chunk that has been prepared as far as is possible without the preceding ones.
enum Decoded {
    /// `None` if a page is malformed.
    Clients(ChunkKind, Option<ClientPages>),
    Other(Box<Chunk>),
}

fn decode(bytes: &[u8], clients: &StoredClients) -> Result<Decoded, FrameError> {
    let chunk = frame::decode::<Chunk>(CHUNK_FORMAT, bytes)?;
    let kind = chunk.kind();
    Ok(match chunk {
        Chunk::Clients(map, pages) => Decoded::Clients(kind, clients.parse_pages(map, pages)),
        other => Decoded::Other(Box::new(other)),
    })
}

/// Accumulates the rows of a snapshot.
#[derive(Default)]
struct Restorer {
    order: ChunkOrder,
    progress: Progress,
    view: ViewTables,
    core: CoreRows,
    clients: StoredClients,
    /// The digest recorded in the end chunk.
    digest: Digest,
}

impl Restorer {
    fn set_header(&mut self, header: Header) {
        self.view.cluster = header.cluster;
        self.view.config = header.config;
        self.core.voters = header.voters.into_iter().collect();
        self.core.voters_changed_at = header.voters_changed_at;
        self.progress = Progress {
            revision: header.revision,
            chain_hash: header.chain_hash,
            time: header.time,
        };
    }

    fn push(&mut self, chunk: Result<Decoded, FrameError>) -> Result<(), RestoreError> {
        match chunk.map_err(|source| self.order.decode_error(source))? {
            Decoded::Clients(kind, pages) => {
                self.order.push(kind)?;
                let appended = pages.and_then(|pages| self.clients.append_pages(pages));
                appended.ok_or_else(malformed_page)
            }
            Decoded::Other(chunk) => self.push_other(*chunk),
        }
    }

    fn push_other(&mut self, chunk: Chunk) -> Result<(), RestoreError> {
        let earlier_chunks = self.order.chunks_seen() as u64;
        self.order.push(chunk.kind())?;
        match chunk {
            Chunk::Header(header) => self.set_header(header),
            Chunk::Members(rows) => self.view.members.extend(rows),
            Chunk::RouteSlots(slots) => {
                self.view.routes = RouteTable::with_slots(slots).ok_or_else(malformed_page)?;
            }
            Chunk::Routes(section, pages) => {
                for page in pages {
                    self.view
                        .routes
                        .append_page(section, &page)
                        .ok_or_else(malformed_page)?;
                }
            }
            Chunk::Clients(..) => unreachable!("`decode` has parsed the pages"),
            Chunk::Retained(rows) => self.view.retained.extend(rows),
            Chunk::Replaced(rows) => self.view.replaced.extend(rows),
            Chunk::Bans(rows) => self.view.bans.extend(rows),
            Chunk::LogLayout(layout) => self.view.log_layout.set(Some(layout)),
            Chunk::Alarms(rows) => self.view.alarms.extend(rows),
            Chunk::Quotas(quotas) => self.view.quotas.set(Some(quotas)),
            Chunk::ClockOffset(offset) => self.view.clock_offset.set(Some(offset)),
            Chunk::ShardMap(map) => self.view.shard_map.set(Some(*map)),
            Chunk::LogLimits(limits) => self.view.log_limits.set(Some(*limits)),
            Chunk::Rebalance(rebalance) => self.view.rebalance.set(Some(rebalance)),
            Chunk::Settings(rows) => self.view.settings.extend(rows),
            Chunk::Tombstones(rows) => self.core.tombstones.extend(rows),
            Chunk::Requests(rows) => self.core.requests.extend(rows),
            Chunk::Tokens(rows) => self.core.tokens.extend(rows),
            Chunk::Authorities(rows) => self.core.authorities.extend(rows),
            Chunk::Events(rows) => self.core.events.extend(rows),
            Chunk::TakenWills(rows) => self.core.taken_wills.extend(rows),
            Chunk::SessionDrops(rows) => self.core.session_drops.extend(rows),
            Chunk::RemovedUsers(rows) => self.core.removed_users.extend(rows),
            Chunk::Groups(rows) => self.core.groups.extend(rows),
            Chunk::Access(header) => self.view.access = AccessTables::from_header(&header),
            Chunk::Users { is_draft, rows } => {
                let policy = self.view.access.policy_mut(is_draft);
                for (name, user) in rows {
                    policy.set_user(name, Some(user));
                }
            }
            Chunk::Tenants { is_draft, rows } => {
                let policy = self.view.access.policy_mut(is_draft);
                rows.into_iter().for_each(|row| policy.tenants.insert(row));
            }
            Chunk::FormerAuthorities { is_draft, rows } => {
                let policy = self.view.access.policy_mut(is_draft);
                policy.tenants.former_authorities.extend(rows);
            }
            Chunk::LastTenantId { is_draft, id } => {
                self.view.access.policy_mut(is_draft).tenants.last_id = id;
            }
            Chunk::Rules { is_draft, rows } => {
                let policy = self.view.access.policy_mut(is_draft);
                rows.into_iter()
                    .for_each(|rule| policy.insert_rule(rule.into()));
            }
            Chunk::Revocations { is_draft, rows } => {
                let policy = self.view.access.policy_mut(is_draft);
                policy.revocations.extend(rows);
            }
            Chunk::OldPasswords { is_draft, rows } => {
                let policy = self.view.access.policy_mut(is_draft);
                for (name, old) in rows {
                    policy.set_old_password(name, Some(old));
                }
            }
            Chunk::RevokedUsers { is_draft, rows } => {
                let policy = self.view.access.policy_mut(is_draft);
                for (name, revoked) in rows {
                    policy.set_revoked_user(name, Some(revoked));
                }
            }
            Chunk::PasswordResets { is_draft, rows } => {
                let policy = self.view.access.policy_mut(is_draft);
                policy.password_resets.extend(rows);
            }
            Chunk::Profiles(rows) => self.view.profiles.extend(rows),
            Chunk::Hints(rows) => self.view.hints.extend(rows),
            Chunk::Objects(rows) => self.view.catalog.restore(rows),
            Chunk::ObjectStatuses(rows) => self.view.catalog.statuses.extend(rows),
            Chunk::ObjectUsages(rows) => self.view.catalog.usages.extend(rows),
            Chunk::Partitionings(rows) => self.view.catalog.restore_partitionings(rows),
            Chunk::Schemas(schemas) => {
                for schema in schemas {
                    self.view.catalog.schemas.insert(schema);
                }
            }
            Chunk::BirthHistories(rows) => self.core.births.restore_histories(rows),
            Chunk::EdgeNodes(rows) => self.core.births.restore_nodes(rows),
            Chunk::BirthTotals(rows) => self.core.births.totals.extend(rows),
            Chunk::Relocations(rows) => self.view.catalog.relocations.extend(rows),
            Chunk::LastObjectId(id) => self.view.catalog.last_id.set(Some(id)),
            Chunk::ApiKeys(rows) => self.view.api_keys.extend(rows),
            Chunk::ReactorCursors(rows) => self.core.reactor_cursors.extend(rows),
            Chunk::Operators(rows) => self.core.operators.extend(rows),
            Chunk::AuditLog(rows) => self.core.audit_log.extend(rows),
            Chunk::LastBackup(rows) => self.core.last_backup.extend(rows),
            Chunk::RetainedWrites(rows) => self.core.retained_writes.extend(rows),
            Chunk::ConfigSecrets(rows) => self.core.config_secrets.extend(rows),
            Chunk::Connectors(rows) => self.core.connectors.extend(rows),
            Chunk::TenantAuditLog(rows) => self.core.tenant_audit_log.extend(rows),
            Chunk::PublishAuditLog(rows) => self.core.publish_audit_log.extend(rows),
            Chunk::AlarmHistory(periods) => {
                let rows = periods.into_iter().map(|period| (period.key(), period));
                self.core.alarm_history.extend(rows);
            }
            Chunk::End { digest, index } => {
                if index != earlier_chunks {
                    return Err(RestoreError::ChunkCountMismatch {
                        recorded: index,
                        found: earlier_chunks,
                    });
                }
                self.digest = digest;
            }
        }
        Ok(())
    }

    fn finish(
        self,
        hash_seed: u64,
        workers: &dyn Workers,
    ) -> Result<(Progress, ClusterView, CoreTables), RestoreError> {
        self.order.finish()?;
        let recorded = self.digest;
        let computed = self
            .view
            .digest()
            .with(self.core.digest())
            .with(self.clients.digest());
        if recorded != computed {
            return Err(RestoreError::DigestMismatch { recorded, computed });
        }
        if let Some(detail) = find_violation(&self.progress, &self.view, &self.core) {
            return Err(RestoreError::Inconsistent { detail });
        }
        let stored = self.clients;
        let totals = check_clients(&self.view, &self.core, &stored, workers)
            .map_err(|detail| RestoreError::Inconsistent { detail })?;
        let view = ClusterView::from_tables(self.view, self.progress.revision, hash_seed);
        let core = CoreTables::from_rows(self.core, Clients { stored, totals }, &view.tables);
        Ok((self.progress, view, core))
    }
}

fn malformed_page() -> RestoreError {
    let detail = String::from("a page of rows is malformed or out of order");
    RestoreError::Inconsistent { detail }
}

pub(in crate::state) fn restore(
    hash_seed: u64,
    chunks: impl IntoIterator<Item = impl AsRef<[u8]>>,
    workers: &dyn Workers,
) -> Result<(Progress, ClusterView, CoreTables), RestoreError> {
    let mut restorer = Restorer::default();
    // In a backup, other records follow the last chunk.
    let mut chunks = chunks.into_iter().fuse().peekable();
    while chunks.peek().is_some() {
        let group = chunks.by_ref().take(workers.count() * CHUNKS_PER_WORKER);
        let group: Vec<_> = group.collect();
        let clients = &restorer.clients;
        let bytes = group.iter().map(AsRef::as_ref);
        for chunk in workers::map(workers, bytes, |bytes| decode(bytes, clients)) {
            restorer.push(chunk)?;
        }
    }
    restorer.finish(hash_seed, workers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::alarm::LogAlarm;
    use crate::cluster::authority::{CertificateAuthority, SecretKey};
    use crate::cluster::event::{Event, EventKind};
    use crate::cluster::member::Roles;
    use crate::cluster::token::{Token, TokenRole};
    use crate::ids::{Incarnation, Timestamp, TokenId};
    use crate::limits::{MAX_CORES, MAX_EVENTS, MAX_TOKENS};
    use crate::routing::route_table::Target;
    use crate::samples::{candidate, client, epoch, filter, member, origin, token};
    use crate::session::cursors::CompactCursors;
    use crate::session::group::LoggedGroup;
    use crate::session::owner::Owner;
    use crate::state::ClusterState;
    use crate::state::change::Change;
    use crate::state::clients::table::Index;
    use crate::state::clients::{Client, ClientMap};
    use crate::topic::name::TopicName;

    fn append_row(state: &mut ClusterState, map: ClientMap) {
        let page = [0, 1, 1, b'c', 1];
        let clients = &mut state.core.clients.stored;
        let pages = clients.parse_pages(map, vec![page.to_vec()]).unwrap();
        clients.append_pages(pages).unwrap();
    }

    fn set_token(state: &mut ClusterState, id: u64, token: Token) {
        state.core.rows.tokens.insert(TokenId::new(id), token);
    }

    fn set_authorities(state: &mut ClusterState, serials: &[u32]) {
        for serial in serials {
            let authority = CertificateAuthority {
                certificate: Vec::new(),
                key: SecretKey::new(Vec::new()),
            };
            state.core.rows.authorities.insert(*serial, authority);
        }
    }

    fn set_event(state: &mut ClusterState, index: u32, revision: u64) {
        let event = Event {
            time: Timestamp::new(1),
            requested_by: None,
            kind: EventKind::AuthorityAdded { serial: 1 },
        };
        let key = (Revision::new(revision), index);
        state.core.rows.events.insert(key, event);
    }

    fn set_member(state: &mut ClusterState, id: u64, roles: Roles) {
        let member = member(candidate(id, roles));
        state.view.apply_change(&Change::MemberSet(member));
    }

    /// Stands for this many threads, which finish their tasks in the least natural order.
    struct Reversed(usize);

    impl Workers for Reversed {
        fn count(&self) -> usize {
            self.0
        }

        fn run(&self, tasks: Vec<workers::Task<'_>>) {
            tasks.into_iter().rev().for_each(|task| task());
        }
    }

    #[test]
    fn state_is_restored_alike_on_any_number_of_threads() {
        let state = crate::state::tests::fleet();
        let mut snapshot = state.snapshot();
        let chunks: Vec<_> = std::iter::from_fn(|| snapshot.next_chunk()).collect();
        for threads in [1, 2, 64] {
            let restored = ClusterState::restore_on(&Reversed(threads), 1, &chunks).unwrap();
            assert_eq!(restored.digest(), state.digest());
            assert_eq!(restored.core.clients.totals, state.core.clients.totals);
        }
    }

    #[test]
    fn restored_view_indexes_the_routes_of_other_nodes() {
        let mut state = ClusterState::new(7);
        for node in [1, 2] {
            let origin = origin(node, 1);
            let filter = filter("a/+");
            state
                .view
                .apply_change(&Change::RouteAdded { origin, filter });
        }
        let mut snapshot = state.view_snapshot();
        let mut restoring = RestoringView::new(3, NodeId::new(1));
        while let Some(chunk) = snapshot.next_chunk() {
            restoring.push(&chunk).unwrap();
        }
        let view = restoring.finish().unwrap().view;
        let mut targets = 0;
        view.for_each_target(&TopicName::new("a/b").unwrap(), |target| {
            assert_eq!(target, Target::Node(NodeId::new(2)));
            targets += 1;
        });
        assert_eq!(targets, 1);
    }

    #[test]
    fn missing_chunk_is_detected_although_the_digest_does_not_cover_it() {
        let mut state = ClusterState::new(7);
        // One free slot, as is left when the last route has been removed.
        state.view.tables.routes = RouteTable::with_slots(vec![None]).unwrap();
        let mut snapshot = state.snapshot();
        let mut chunks: Vec<_> = std::iter::from_fn(|| snapshot.next_chunk()).collect();
        assert!(ClusterState::restore(1, &chunks).is_ok());

        chunks.remove(1);
        let expected = RestoreError::ChunkCountMismatch {
            recorded: 2,
            found: 1,
        };
        assert_eq!(ClusterState::restore(1, &chunks).unwrap_err(), expected);
    }

    /// Each corruption bypasses `apply`, so the digest is valid and only the invariant check can
    /// detect it.
    #[test]
    fn inconsistent_snapshot_is_rejected() {
        let corruptions: [fn(&mut ClusterState); 18] = [
            // A member that is also recorded as removed.
            |state| {
                let tombstones = &mut state.core.rows.tombstones;
                tombstones.insert(NodeId::new(1), Revision::new(1));
            },
            // A client owned by an unknown node.
            |state| {
                let owner = Owner {
                    user: None,
                    node: NodeId::new(9),
                    incarnation: Incarnation::new(1),
                    epoch: epoch(1),
                    is_connected: true,
                    waiters: Box::default(),
                };
                let old = Client::without_row(client("c"));
                let new = Client {
                    owner: Some(owner),
                    ..old.clone()
                };
                state.core.store_client(&old, &new);
            },
            // A row that cannot be decoded, and an index entry, a counter and a reference without a client.
            |state| append_row(state, ClientMap::Rows),
            |state| append_row(state, ClientMap::Index(Index::Owner)),
            |state| append_row(state, ClientMap::WillBytes),
            |state| append_row(state, ClientMap::RouteRefs(NodeId::LOG)),
            // A route added by an incarnation (run) of the node other than its current one.
            |state| {
                let origin = origin(1, 7);
                let filter = filter("a");
                let change = Change::RouteAdded { origin, filter };
                state.view.apply_change(&change);
            },
            // A logged group without its routes.
            |state| {
                let group = LoggedGroup {
                    since: Revision::default(),
                    cursors: CompactCursors::default(),
                    expires: Timestamp::NEVER,
                    user: None,
                };
                state.core.add_group(&filter("$share/g/t"), group);
            },
            // An alarm for a member that does not exist.
            |state| {
                let change = Change::AlarmRaised(LogAlarm::FullDisk(NodeId::new(9)));
                state.view.apply_change(&change);
            },
            // Too many cores.
            |state| (1..=MAX_CORES as u64 + 1).for_each(|id| set_member(state, id, Roles::Core)),
            // Join tokens: one used by an unknown node, a reusable one (for non-cores) that is
            // marked as used, and too many.
            |state| set_token(state, 1, token(TokenRole::Core, Some(9))),
            |state| set_token(state, 1, token(TokenRole::Replicant, Some(1))),
            |state| {
                let tokens = 0..=MAX_TOKENS as u64;
                tokens.for_each(|id| set_token(state, id, token(TokenRole::Core, None)));
            },
            // CA serials: zero, not consecutive, and too many.
            |state| set_authorities(state, &[0]),
            |state| set_authorities(state, &[1, 3]),
            |state| set_authorities(state, &[1, 2, 3]),
            // Membership history events: one from a future revision, and too many.
            |state| set_event(state, 0, 1),
            |state| (0..=MAX_EVENTS as u32).for_each(|index| set_event(state, index, 0)),
        ];
        let round_trip = |state: &ClusterState| {
            let mut snapshot = state.snapshot();
            let chunks: Vec<_> = std::iter::from_fn(|| snapshot.next_chunk()).collect();
            ClusterState::restore(1, &chunks)
        };
        for corrupt in corruptions {
            let mut state = ClusterState::new(7);
            set_member(&mut state, 1, Roles::Core);
            set_member(&mut state, 3, Roles::Replicant);
            set_token(&mut state, 3, token(TokenRole::Core, Some(1)));
            assert!(round_trip(&state).is_ok());
            corrupt(&mut state);
            let error = round_trip(&state).unwrap_err();
            assert!(
                matches!(error, RestoreError::Inconsistent { .. }),
                "{error}"
            );
        }
    }
}
