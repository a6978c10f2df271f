//! The periodic work of the object shard's leader. Each step does the following, in this order, so
//! that no acknowledged message counts against a limit:
//!
//! 1. It commits what the consumers have done.
//! 2. It removes the messages that exceed a limit.
//! 3. It commits the statuses that have changed to the metadata group.
//! 4. It removes the rows of deleted objects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::{ObjectId, Timestamp};
use quorate_model::message_log::objects::{ObjectCommand, ObjectTables};
use quorate_model::message_log::{LogAlarm, ShardCommand, Urgency};
use quorate_model::object::{Catalog, CatalogCommand, Fill, Object, ObjectStatus};
use quorate_model::quota::Quotas;
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use tokio::time::Instant;

use super::limits::{self, Removal};
use super::snapshot::ObjectSnapshot;
use crate::message_log::Shard;
use crate::message_log::index::IndexError;
use crate::message_log::retention::error::{FailureStreak, RetentionError};
use crate::message_log::server::LogServer;
use crate::message_log::shared::fetch::{self, CHECKPOINT_INTERVAL};

/// How often the limits are checked while the shard does not change.
const IDLE_REVIEW_INTERVAL: Duration = Duration::from_millis(900);
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the alarm for a drop lasts.
const DROP_ALARM_TIME: Duration = Duration::from_secs(600);
/// A request to the shard takes no more commands once they concern this many rows.
const ROWS_PER_REQUEST: usize = 4_096;
const STATUSES_PER_STEP: usize = 1_024;

/// Does the work while this core leads the shard. Never returns.
pub(crate) async fn run(log: Arc<LogServer>, shard: Shard) {
    loop {
        log.peers.core().sleep_aligned(CHECKPOINT_INTERVAL).await;
        let mut leader = Leader {
            log: &log,
            shard: &shard,
            last_review: None,
            dropped_at: BTreeMap::new(),
        };
        let mut failures = FailureStreak::default();
        while shard.replica.leader_term().is_some() {
            let before_step = shard.objects();
            match leader.step().await {
                Ok(()) => failures.record_success(),
                Err(error) if failures.record_failure(Instant::now()) => {
                    tracing::warn!(%error, "cannot maintain streams and queues");
                }
                Err(error) => tracing::debug!(%error, "failed to maintain objects; will retry"),
            }
            tokio::select! {
                biased;
                () = log.peers.core().sleep_aligned(CHECKPOINT_INTERVAL) => {}
                () = leader.wait_until_one_fills(before_step) => {}
            }
        }
    }
}

struct Leader<'a> {
    log: &'a LogServer,
    shard: &'a Shard,
    /// When the limits were last checked, and the shard's `total_bytes` at that time.
    last_review: Option<(Instant, u64)>,
    /// The objects whose status is `is_dropping`, each with the time of its latest drop.
    dropped_at: BTreeMap<ObjectId, Instant>,
}

/// What the limits need of the cluster state.
struct Settings {
    catalog: Catalog,
    quotas: Quotas,
}

impl Settings {
    fn of(state: &ClusterState) -> Self {
        Self {
            catalog: state.view().catalog().clone(),
            quotas: *state.view().quotas(),
        }
    }

    /// `None` for an unknown object.
    fn status(&self, id: ObjectId, tables: &ObjectTables, now: Timestamp) -> Option<ObjectStatus> {
        let current = self.catalog.status(id);
        if id == ObjectId::DELAYED {
            return Some(limits::delayed_status(tables, &self.quotas, current));
        }
        Some(limits::status(self.catalog.get(id)?, tables, current, now))
    }

    fn removals(&self, tables: &ObjectTables, now: Timestamp) -> Vec<(Object, Removal)> {
        let mut removals = Vec::new();
        for object in self.catalog.iter() {
            if let Some(removal) = limits::removal(object, tables, now) {
                removals.push((object.clone(), removal));
            }
        }
        removals
    }
}

impl Leader<'_> {
    /// Returns once an object that has changed since `seen` must refuse more than it does. Each
    /// moment until the brokers know adds to its excess.
    async fn wait_until_one_fills(&self, mut seen: ObjectTables) {
        let mut applied = self.shard.replica.watch_applied();
        loop {
            applied.borrow_and_update();
            let tables = self.shard.objects();
            let settings = self.log.peers.core().read_local(Settings::of);
            let now = self.shard.replica.entry_time();
            let has_filled = |id| {
                let current = settings.catalog.status(id);
                settings.status(id, &tables, now).is_some_and(|status| {
                    status.fill > current.fill
                        || status.refused_principals.len() > current.refused_principals.len()
                })
            };
            if seen.changed_ids(&tables).any(has_filled) {
                return;
            }
            seen = tables;
            if applied.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    async fn step(&mut self) -> Result<(), RetentionError> {
        // The first step of a term also waits until this replica has all committed entries.
        let Some(term) = fetch::start_term(self.log.peers.core(), self.shard).await else {
            return Err(RetentionError::NotLeader);
        };
        // A part that fails must not keep a full object from refusing messages.
        let checkpointed = self.checkpoint(term).await;
        let total_bytes = self.shard.total_bytes();
        let is_reviewed = self
            .last_review
            .is_some_and(|(at, bytes)| bytes == total_bytes && at.elapsed() < IDLE_REVIEW_INTERVAL);
        if is_reviewed {
            return checkpointed;
        }
        self.last_review = Some((Instant::now(), total_bytes));
        let removed = self.remove_excess().await;
        self.update_statuses().await?;
        self.forget_deleted().await?;
        checkpointed.and(removed)
    }

    async fn checkpoint(&self, term: u64) -> Result<(), RetentionError> {
        let core = self.log.peers.core();
        let outcomes = Arc::new(fetch::collect_outcomes(core, self.shard, term).await);
        if !outcomes.objects.is_empty() {
            let snapshot = ObjectSnapshot::of(self.shard)?;
            let collected = Arc::clone(&outcomes);
            let build = move || snapshot.checkpoints(&collected.objects);
            self.commit(self.shard.offload(build).await?).await?;
        }
        fetch::on_outcomes_committed(core, self.shard, term, &outcomes).await;
        Ok(())
    }

    async fn remove_excess(&mut self) -> Result<(), RetentionError> {
        let core = self.log.peers.core();
        let now = self.shard.replica.entry_time();
        let local = core.read_local(Settings::of);
        if local.removals(&self.shard.objects(), now).is_empty() {
            return Ok(());
        }
        // The local state may have limits that an operator has raised since.
        let current = core.read_with_timeout(METADATA_TIMEOUT, Settings::of);
        let current = current.await?.value;
        let snapshot = ObjectSnapshot::of(self.shard)?;
        let removals = current.removals(&snapshot.tables, now);
        let build = move || {
            let mut commands = Vec::new();
            let mut alarming = Vec::new();
            for (object, removal) in removals {
                let stored = snapshot.progress(object.id).cursor;
                let cursor = match removal.target {
                    Some(target) => snapshot.seek(object.id, target)?,
                    None => stored,
                };
                if removal.pending.is_empty() && cursor.passed == stored.passed {
                    continue;
                }
                if limits::is_alarming(&object, &removal) {
                    alarming.push(object.id);
                }
                let command = ObjectCommand::Remove {
                    pending: removal.pending,
                    cursor,
                    is_expiry: removal.is_expiry,
                };
                commands.push((object.id, command));
            }
            Ok::<_, IndexError>((commands, alarming))
        };
        let (commands, alarming) = self.shard.offload(build).await?;
        for id in alarming {
            self.dropped_at.insert(id, Instant::now());
        }
        self.commit(commands).await
    }

    async fn forget_deleted(&self) -> Result<(), RetentionError> {
        let catalog = self.log.peers.core().read_local(Settings::of).catalog;
        let tables = self.shard.objects();
        let deleted = tables.ids().filter(|id| catalog.is_deleted(*id));
        let commands = deleted.map(|id| (id, ObjectCommand::Forget)).collect();
        self.commit(commands).await
    }

    async fn update_statuses(&mut self) -> Result<(), RetentionError> {
        let core = self.log.peers.core();
        let settings = core.read_local(Settings::of);
        let catalog = &settings.catalog;
        let tables = self.shard.objects();
        let now = self.shard.replica.entry_time();
        let mut commands = Vec::from_iter(self.disk_alarm_change());
        let ids = catalog.iter().map(|object| object.id);
        for id in ids.chain([ObjectId::DELAYED]) {
            let current = catalog.status(id);
            let Some(mut status) = settings.status(id, &tables, now) else {
                continue;
            };
            if current.is_dropping {
                // The previous leader may have raised the alarm.
                self.dropped_at.entry(id).or_insert_with(Instant::now);
            }
            let dropped_at = self.dropped_at.get(&id);
            status.is_dropping = dropped_at.is_some_and(|at| at.elapsed() < DROP_ALARM_TIME);
            if status != *current && commands.len() < STATUSES_PER_STEP {
                if let Some(object) = catalog.get(id) {
                    log_change(object, current, &status);
                }
                let command = CatalogCommand::SetStatus { id, status };
                commands.push(Command::Catalog(Box::new(command)));
            }
        }
        self.dropped_at.retain(|id, _| catalog.contains(*id));
        if !commands.is_empty() {
            tokio::time::timeout(METADATA_TIMEOUT, core.propose_many(commands)).await??;
        }
        Ok(())
    }

    /// The limits of all objects together can exceed the disk. They are then refused while there is
    /// still room for the sessions.
    fn disk_alarm_change(&self) -> Option<Command> {
        let core = self.log.peers.core();
        let alarm = LogAlarm::NoDiskForObjects;
        let is_raised = core.read_local(|state| state.view().has_alarm(&alarm));
        let is_cause =
            || self.shard.retained_bytes() > core.config().sessions().min_free_disk.bytes();
        match (
            is_raised,
            self.log.shards.is_reserved_for_sessions() && is_cause(),
        ) {
            (false, true) => Some(Command::RaiseAlarm(alarm)),
            (true, false) => Some(Command::ClearAlarm(alarm)),
            _ => None,
        }
    }

    /// Has no timeout, so that the next step knows what has been committed.
    async fn commit(&self, commands: Vec<(ObjectId, ObjectCommand)>) -> Result<(), RetentionError> {
        let tables = self.shard.objects();
        let mut commands = commands.into_iter();
        while commands.len() > 0 {
            let mut request = Vec::new();
            let mut rows = 0;
            while rows < ROWS_PER_REQUEST
                && let Some((id, command)) = commands.next()
            {
                rows += 1 + match &command {
                    ObjectCommand::Checkpoint(checkpoint) => {
                        checkpoint.unacked.len() + checkpoint.acked.len()
                    }
                    ObjectCommand::Remove { pending, .. } => pending.len(),
                    ObjectCommand::Resolve(..) | ObjectCommand::Forget => {
                        tables.pending_count(id) as usize
                    }
                };
                request.push(ShardCommand::Object(id, Box::new(command)));
            }
            let write = self
                .log
                .write(self.shard.number, request, Urgency::Immediate);
            write.await?;
        }
        Ok(())
    }
}

fn log_change(object: &Object, old: &ObjectStatus, new: &ObjectStatus) {
    let kind = object.spec.kind();
    let name = &object.name;
    if old.fill == Fill::HasRoom && new.fill != Fill::HasRoom {
        tracing::warn!(%name, "{kind} has reached its size limit; refusing its publishers");
    }
    if !old.is_dropping && new.is_dropping {
        tracing::warn!(%name, "{kind} has reached a limit; dropping its oldest messages");
    }
    if !old.has_dead_letters && new.has_dead_letters {
        tracing::warn!(%name, "{kind} has dead letters");
    }
}
