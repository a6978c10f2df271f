//! Turns the state of a cluster that has failed into the initial state of a cluster with one voter.
//! This happens outside Raft, when a backup is restored or a lost quorum is recovered.
//!
//! The source may lack the latest entries, whose effects other nodes and clients have seen. So no
//! revision, epoch or incarnation that it could have issued is used again. The exception is a
//! restore from before a recovery, unless an object captures client events.

use std::collections::BTreeSet;

use crate::admin::AuditRecord;
use crate::cluster::alarm::LogAlarm;
use crate::cluster::member::Member;
use crate::ids::{Epoch, Incarnation, NodeId, ObjectId, Origin, Revision, Timestamp};
use crate::object::connector::ConnectorStates;
use crate::object::{CatalogChange, Object, ObjectShard};
use crate::state::apply::transaction::Transaction;
use crate::state::apply::{admin, membership};
use crate::state::change::Change;
use crate::state::client_check::check_clients;
use crate::state::core_tables::CoreRows;
use crate::state::{ClusterState, RestoreError, StateSnapshot, consistency};
use crate::table::Table;
use crate::workers::Inline;

/// More than the number of entries, messages or restarts that the source can have missed.
const JUMP: u64 = 1_000_000_000;
/// More than the number of objects whose creation the source can have missed.
const OBJECT_ID_JUMP: u64 = 1_000_000;
/// More than the metadata group commits on average over any long period.
const MAX_ENTRIES_PER_SECOND: u64 = 10_000;
/// Covers rounding, and the entries that follow a backup's last one most closely.
const RESTORE_MARGIN_SECONDS: u64 = 5;

/// What to rebuild a state for.
#[derive(Clone, Debug)]
pub struct Rebuild {
    /// The only voter, which also holds every shard of the message log.
    pub node: NodeId,
    pub kind: RebuildKind,
    /// The wall clock of the node.
    pub time: Timestamp,
    /// How far `time` is known to be ahead of the wall clocks of most cores.
    pub skew_ms: u64,
    /// `None` if the node has not kept the cluster time, which is then derived from `time`.
    pub cluster_time: Option<Timestamp>,
    pub audit: AuditRecord,
}

impl Rebuild {
    /// Returns a revision or offset that the failed cluster cannot have reached from `last_known`.
    /// It is at least the time in microseconds, which also exceeds all numbers that an earlier
    /// rebuild from another copy has issued.
    pub fn beyond(&self, last_known: u64) -> u64 {
        last_known
            .saturating_add(JUMP)
            .max(self.time.get().saturating_mul(1_000))
    }

    /// Whether two revisions, offsets or incarnations are separated by the jump of a recovery.
    pub const fn lies_between(earlier: u64, later: u64) -> bool {
        later.saturating_sub(earlier) > JUMP / 2
    }

    /// The revision that follows `last_known`, which was committed `age_ms` ago.
    ///
    /// No node survives a restore, so only the epochs in client events remain from the lost
    /// revisions. It suffices to skip as many as there was time for, which keeps the number short.
    /// An age of 0 means that a clock is wrong. A cluster that `tracks_presence` must also pass the
    /// jump of any rebuild since the backup, or other systems would ignore its events.
    fn first_revision(&self, last_known: Revision, age_ms: u64, tracks_presence: bool) -> Revision {
        if matches!(self.kind, RebuildKind::Recover { .. }) || age_ms == 0 || tracks_presence {
            return Revision::new(self.beyond(last_known.get()));
        }
        let seconds = age_ms / 1_000 + RESTORE_MARGIN_SECONDS;
        let skipped = seconds.saturating_mul(MAX_ENTRIES_PER_SECOND);
        Revision::new(last_known.get().saturating_add(skipped))
    }
}

#[derive(Clone, Debug)]
pub enum RebuildKind {
    /// Keeps only the data. The node then forms a new cluster, with a new ID and CA.
    Restore { connectors: RestoredConnectors },
    /// Keeps the cluster's identity and its replicants, and removes all cores but `survivors`.
    Recover { survivors: BTreeSet<NodeId> },
}

/// What becomes of the sinks and sources, which have the servers and secrets of the original.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoredConnectors {
    Unchanged,
    /// For a cluster that runs beside the original.
    Paused,
}

/// How far each source had read at one revision.
#[derive(Clone)]
pub struct SourcePositions(Table<ConnectorStates>);

impl ClusterState {
    pub fn source_positions(&self) -> SourcePositions {
        SourcePositions(self.core.rows.connectors.clone())
    }

    /// Like [`Self::snapshot`], but without the CA keys and join tokens, which a restore replaces.
    ///
    /// `sources` must be older than the backup's copies of the shards. A later position could be
    /// past records that those copies lack.
    pub fn backup_snapshot(&self, sources: &SourcePositions) -> StateSnapshot {
        self.assert_complete();
        let clients = &self.core.clients.stored;
        let mut connectors = Table::<ConnectorStates>::default();
        for (id, state) in self.core.rows.connectors.iter() {
            let earlier = sources.0.get(id).map(|state| state.position.clone());
            let mut state = state.clone();
            state.position = earlier.unwrap_or_default();
            connectors.insert(*id, state);
        }
        let core = CoreRows {
            connectors,
            authorities: Table::default(),
            tokens: Table::default(),
            ..self.core.rows.clone()
        };
        let digest = self
            .view
            .digest()
            .with(core.digest())
            .with(clients.digest());
        StateSnapshot::new(self.progress, &self.view.tables, &core, clients, digest)
    }

    /// For a copy that may be older than the object shard: ensures that no new object gets the ID,
    /// and with it the messages, of one that the copy has missed.
    pub fn skip_object_ids(&mut self) {
        let last_id = &mut self.view.tables.catalog.last_id;
        let last = last_id.get().map_or(0, |id| id.get());
        last_id.set(Some(ObjectId::new(last.saturating_add(OBJECT_ID_JUMP))));
    }

    /// For a copy that may have missed the switch of a resize, after which the new object shards
    /// can have got partitions.
    pub fn use_prepared_object_shards(&mut self) {
        let row = &mut self.view.tables.shard_map;
        if let Some(mut map) = row.get().cloned() {
            map.use_prepared_object_shards();
            row.set(Some(map));
        }
    }

    /// Adds the partitions that the object shards have, and this copy of the catalog lacks. They are
    /// closed, and are drained like those of any earlier generation.
    pub fn adopt_partitions(&mut self, missed: &[(ObjectId, ObjectShard)]) {
        let since = self.progress.revision;
        self.view.tables.catalog.adopt(missed, since);
    }

    pub fn rebuild(mut self, plan: &Rebuild) -> Result<StateSnapshot, RestoreError> {
        let inconsistent = |detail: &str| RestoreError::Inconsistent {
            detail: detail.to_owned(),
        };
        let layout = self.view.log_layout();
        let layout = layout.ok_or_else(|| inconsistent("it has no message log"))?;
        let layout = layout.moved_to(plan.node);
        let wall_time = plan.time.minus_millis(plan.skew_ms);
        let resumed_at = self.view.clock_offset().resume_at(wall_time);
        let now = plan.cluster_time.unwrap_or(resumed_at);
        let age_ms = now.millis_since(self.progress.time);
        let tracks_presence = self.view.catalog().captures_disconnects();
        let revision = plan.first_revision(self.progress.revision, age_ms, tracks_presence);
        self.skip(revision);
        self.progress.time = self.progress.time.max(now);
        self.core.rows.voters = BTreeSet::from([plan.node]);

        let mut tx = Transaction {
            view: &mut self.view,
            core: &mut self.core,
            changes: &mut Vec::new(),
            notices: &mut Vec::new(),
            origin: Origin {
                node: plan.node,
                incarnation: Incarnation::default(),
            },
            revision,
            time: self.progress.time,
            claimed_bytes: 0,
            sessions_created: &mut 0,
            was_previous_accepted: false,
        };
        end_members(&mut tx, plan);
        reset_sessions(&mut tx);
        clear_alarms_and_rebalance(&mut tx);
        tx.emit(Change::LogLayoutSet(layout));
        for change in tx.view.catalog().close_again() {
            tx.emit(Change::Catalog(Box::new(change)));
        }
        if let RebuildKind::Restore { connectors } = plan.kind
            && connectors == RestoredConnectors::Paused
        {
            pause_connectors(&mut tx);
        }
        admin::audit(&mut tx, &plan.audit);

        let view = &mut self.view.tables;
        let core = &mut self.core.rows;
        match plan.kind {
            RebuildKind::Restore { .. } => {
                view.cluster = None;
                (core.authorities, core.tokens, core.events) = Default::default();
                core.last_backup = Table::default();
            }
            RebuildKind::Recover { .. } if !view.members.contains(&plan.node) => {
                return Err(inconsistent("this core is no longer a member"));
            }
            RebuildKind::Recover { .. } => {}
        }
        check_clients(view, core, &self.core.clients.stored, &Inline)
            .map_err(|detail| inconsistent(&detail))?;
        match consistency::find_violation(&self.progress, view, core) {
            Some(detail) => Err(inconsistent(&detail)),
            None => Ok(self.snapshot()),
        }
    }
}

/// Marks all members down. A restore then removes every member, and a recovery the lost cores.
fn end_members(tx: &mut Transaction<'_>, plan: &Rebuild) {
    let members: Vec<Member> = tx.view.members().cloned().collect();
    for member in members {
        let node = member.id;
        let is_core = member.roles.is_core();
        // This cannot fail: the node is a member, in this incarnation.
        let _ = membership::member_down(tx, node, member.incarnation);
        match &plan.kind {
            RebuildKind::Recover { .. } if !is_core => {}
            RebuildKind::Recover { survivors } if survivors.contains(&node) => {
                let Some(mut member) = tx.view.member(node).cloned() else {
                    continue;
                };
                member.retiring = false;
                // The other survivors still have the old log. Finding themselves superseded makes
                // them discard it and join again.
                if node != plan.node {
                    let incarnation = member.incarnation.get().saturating_add(JUMP);
                    member.incarnation = Incarnation::new(incarnation);
                }
                tx.emit(Change::MemberSet(member));
            }
            RebuildKind::Recover { .. } | RebuildKind::Restore { .. } => {
                membership::forget(tx, &member);
            }
        }
    }
}

/// Marks every session as rolled back. A new epoch invalidates the copies that nodes hold in memory.
fn reset_sessions(tx: &mut Transaction<'_>) {
    let epoch = Epoch::new(tx.revision);
    let mut from = String::new();
    loop {
        // Reading from a copy of the table instead would end with every page in memory twice.
        let batch: Vec<_> = tx
            .core
            .client_table()
            .starting_at(&from)
            .take(1_000)
            .collect();
        let Some(last) = batch.last() else {
            return;
        };
        // The lowest ID after the last.
        from = format!("{}\u{1}", last.id);
        for stored in batch {
            let mut client = stored.clone();
            if let Some(session) = &mut client.session {
                session.epoch = epoch;
                session.is_rolled_back = true;
                // The client may have released them since, and would lose its next messages.
                session.retained_ids.clear();
            }
            tx.core.clients.store(&stored, &client);
        }
    }
}

fn pause_connectors(tx: &mut Transaction<'_>) {
    let running: Vec<Object> = tx.view.catalog().running_connectors().cloned().collect();
    for mut object in running {
        if let Some(connector) = object.spec.connector_mut() {
            connector.is_paused = true;
        }
        tx.emit(Change::Catalog(Box::new(CatalogChange::ObjectSet(object))));
    }
}

/// The alarms and the rebalance describe the former nodes.
fn clear_alarms_and_rebalance(tx: &mut Transaction<'_>) {
    let alarms = tx.view.tables.alarms.iter();
    let alarms: Vec<LogAlarm> = alarms.map(|(alarm, ())| alarm.clone()).collect();
    for alarm in alarms {
        tx.emit(Change::AlarmCleared(alarm));
    }
    tx.emit(Change::RebalanceSet(None));
}
