//! The periodic work of an object shard's leader. Each step does the following, in this order, so
//! that no acknowledged message counts against a limit:
//!
//! 1. It commits what the consumers have done, starts or rewinds the sinks of streams, and takes
//!    closed partitions a step further.
//! 2. It counts who holds the objects that are filling, and removes what exceeds a limit.
//! 3. It commits the statuses and usages that have changed to the metadata group.
//! 4. It removes the rows of deleted objects, and the editions of sinks that no message needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::access::Tenants;
use quorate_model::cluster::log_limits::LogLimitsUpdate;
use quorate_model::ids::{ObjectId, Revision, Timestamp};
use quorate_model::message_log::objects::{ObjectCommand, ObjectTables};
use quorate_model::message_log::{LogAlarm, ShardCommand, Urgency};
use quorate_model::object::{
    Catalog, CatalogCommand, Holding, Object, ObjectKind, ObjectShard, ObjectStatus, ObjectUsage,
    Overflow, Part, Phase, ShardCatalog, fair_limit,
};
use quorate_model::quota::Quotas;
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use tokio::sync::watch;
use tokio::time::Instant;

use super::accounts::{self, Accounts, Evictions, Payment};
use super::disk_share::DiskShares;
use super::editions;
use super::handover::{self, Handover, SealDelays};
use super::holders::Tally;
use super::ledger::Ledger;
use super::limits::{self, Removal};
use super::rewinds;
use super::snapshot::ObjectSnapshot;
use super::usage::{self, Holders, Reporter};
use super::v3;
use crate::message_log::Shard;
use crate::message_log::index::IndexError;
use crate::message_log::resize::{DRAIN_TIME, MAX_SWITCH_TIME};
use crate::message_log::retention::budget::{self, Budget};
use crate::message_log::retention::error::{FailureStreak, RetentionError};
use crate::message_log::retention::liveness;
use crate::message_log::server::LogServer;
use crate::message_log::shards::DiskLevel;
use crate::message_log::shared::fetch::{self, CHECKPOINT_INTERVAL};

/// How often the limits are checked while the shard does not change.
const IDLE_REVIEW_INTERVAL: Duration = Duration::from_millis(900);
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the alarm for a drop lasts.
const DROP_ALARM_TIME: Duration = Duration::from_secs(600);
/// A request to the shard takes no more commands once they concern this many rows.
const ROWS_PER_REQUEST: usize = 4_096;
const STATUSES_PER_STEP: usize = 1_024;
const USAGES_PER_STEP: usize = 32;
/// The pause after dividing the disk budget is this many times as long as that took.
const DIVISION_PAUSE_FACTOR: u32 = 100;

/// Does the work while this core leads the shard. Never returns.
pub(crate) async fn run(log: Arc<LogServer>, shard: Shard, watermark: watch::Receiver<Revision>) {
    loop {
        shard.replica.group().wait_for_leadership().await;
        log.peers.core().sleep_aligned(CHECKPOINT_INTERVAL).await;
        let mut leader = Leader {
            log: &log,
            shard: &shard,
            watermark: &watermark,
            handover: Handover::default(),
            last_review: None,
            dropped_at: BTreeMap::new(),
            accounts: Arc::default(),
            reporter: Reporter::default(),
            edition_review: None,
            shares: DiskShares::default(),
            last_division: None,
        };
        let mut failures = FailureStreak::default();
        while shard.replica.leader_term().is_some() {
            let before_step = shard.objects();
            match leader.step().await {
                Ok(Remaining::Nothing) => failures.record_success(),
                Ok(Remaining::Work) => {
                    failures.record_success();
                    continue;
                }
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
    watermark: &'a watch::Receiver<Revision>,
    handover: Handover,
    /// When the limits were last checked, and the shard's `total_bytes` at that time.
    last_review: Option<(Instant, u64)>,
    /// The objects whose status is `is_dropping`, each with the time of its latest drop.
    dropped_at: BTreeMap<ObjectId, Instant>,
    /// Shared only with the blocking task that the current step awaits.
    accounts: Arc<Mutex<Accounts>>,
    reporter: Reporter,
    edition_review: Option<(Instant, editions::Review)>,
    shares: DiskShares,
    /// Until when `shares` hold, and the shard's `total_bytes` when they were decided.
    last_division: Option<(Instant, u64)>,
}

/// A step's reads are bounded, so that checkpoints do not wait for a large object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Remaining {
    Nothing,
    Work,
}

/// What the limits need of the cluster state.
struct Settings {
    catalog: ShardCatalog,
    quotas: Quotas,
    tenants: Tenants,
    budget: Option<Budget>,
    is_v3: bool,
}

impl Remaining {
    const fn work_if(has_more: bool) -> Self {
        if has_more { Self::Work } else { Self::Nothing }
    }
}

impl Settings {
    /// A shard that is still being prepared has no partitions.
    fn of(state: &ClusterState, shard: u8) -> Self {
        let unused = || ShardCatalog::new(state.view().catalog().clone(), ObjectShard(u8::MAX));
        Self {
            catalog: state.view().catalog_of(shard).unwrap_or_else(unused),
            quotas: *state.view().quotas(),
            tenants: state.view().policy().tenants().clone(),
            budget: Budget::of_objects(state.view()),
            is_v3: state.view().cluster_version() < 4,
        }
    }

    fn capped(mut self, shares: &DiskShares) -> Self {
        self.catalog = self.catalog.with_caps(shares.caps.clone());
        self
    }

    fn delayed_status(&self, tables: &ObjectTables, current: &ObjectStatus) -> ObjectStatus {
        let max_stored_bytes = |tenant| self.tenants.quotas(tenant).max_stored_bytes;
        limits::delayed_status(tables, &self.quotas, max_stored_bytes, current)
    }

    /// `None` for an unknown object.
    fn status(
        &self,
        id: ObjectId,
        tables: &ObjectTables,
        accounts: &Accounts,
        now: Timestamp,
    ) -> Option<ObjectStatus> {
        let current = self.catalog.whole().status(id);
        if id == ObjectId::DELAYED {
            return Some(self.delayed_status(tables, current));
        }
        let object = self.catalog.get(id)?;
        let mut status = limits::status(object, tables, current, now);
        if object.spec.kind() == ObjectKind::Source || self.catalog.is_closed(id) {
            // It has no publishers to refuse.
            return Some(status);
        }
        if self.is_v3 {
            status.fill = v3::fill(object, tables, current.fill);
        } else if object.spec.overflow == Overflow::Refuse {
            let held_bytes = tables.waiting(id).bytes;
            let ledger = accounts.ledger(id, Part::Waiting);
            let counted = || ledger.map(Ledger::counted).unwrap_or_default();
            let newest = |bytes| ledger.map_or_else(Tally::default, |ledger| ledger.newest(bytes));
            let max_bytes = limits::limit(id, Part::Waiting, &self.catalog, tables);
            let refusal = limits::refusal(held_bytes, max_bytes, current, counted, newest);
            status.fill = refusal.fill;
            status.refused_keys = refusal.keys;
        }
        Some(status)
    }

    /// Whether the object must refuse more than it does, as far as its size shows that.
    fn has_filled(&self, id: ObjectId, tables: &ObjectTables) -> bool {
        let current = self.catalog.whole().status(id);
        if id == ObjectId::DELAYED {
            let status = self.delayed_status(tables, current);
            return status.fill > current.fill
                || status.refused_keys.len() > current.refused_keys.len();
        }
        let Some(object) = self.catalog.get(id).filter(|_| !self.catalog.is_closed(id)) else {
            return false;
        };
        if self.is_v3 {
            return v3::fill(object, tables, current.fill) > current.fill;
        }
        let held_bytes = tables.waiting(id).bytes;
        let max_bytes = limits::limit(id, Part::Waiting, &self.catalog, tables);
        let is_newly_full = held_bytes >= max_bytes && !current.is_refusing();
        object.spec.overflow == Overflow::Refuse
            && (is_newly_full || limits::ceiling(held_bytes, max_bytes) > current.fill)
    }

    /// The removals that do not depend on who holds the messages.
    fn removals(&self, tables: &ObjectTables, now: Timestamp) -> Vec<(ObjectId, Removal)> {
        let mut removals = Vec::new();
        for object in self.catalog.iter() {
            let mut removal = None;
            if self.is_v3 {
                removal = v3::removal(object, tables);
            }
            if let Some(removal) = removal.or_else(|| limits::by_age(object, tables, now)) {
                removals.push((object.id, removal));
            }
        }
        removals
    }
}

impl Leader<'_> {
    fn settings(&self) -> Settings {
        self.declared_settings().capped(&self.shares)
    }

    fn declared_settings(&self) -> Settings {
        let core = self.log.peers.core();
        core.read_local(|state| Settings::of(state, self.shard.number))
    }

    /// This shard's part of the budget that it shares with the core's other object shards.
    fn max_live_bytes(&self, budget: Budget) -> u64 {
        let mut others = self.log.shards.of_objects();
        others.retain(|other| other.number != self.shard.number);
        let sizes = others.iter().map(Shard::retained_bytes).collect();
        fair_limit(budget.max_live_bytes(), sizes)
    }

    /// Reviews the objects' shares of the disks.
    async fn divide_budget(&mut self) -> Result<(), RetentionError> {
        let core = self.log.peers.core();
        let declared = self.declared_settings();
        let max_bytes = declared
            .budget
            .map_or(u64::MAX, |budget| self.max_live_bytes(budget));
        let total_bytes = self.shard.total_bytes();
        let started = Instant::now();
        let is_due = self.last_division.is_none_or(|(until, bytes)| {
            started >= until || total_bytes.abs_diff(bytes) > max_bytes / 32
        });
        if self.shard.retained_bytes() <= max_bytes / 4 {
            self.shares = DiskShares::default();
        } else if is_due {
            let (state, index) = self.shard.state_and_index()?;
            let previous = self.shares.clone();
            let divide = move || {
                let tables = state.objects();
                let bytes = liveness::stored_object_bytes(&index, tables)?;
                Ok::<_, IndexError>(previous.next(&declared.catalog, tables, bytes, max_bytes))
            };
            self.shares = self.shard.offload(divide).await?;
            let until = Instant::now() + started.elapsed() * DIVISION_PAUSE_FACTOR;
            self.last_division = Some((until, total_bytes));
        }
        let shard = self.shard.number;
        let is_capping = !self.shares.caps.is_empty();
        let was_capping =
            core.read_local(|state| state.view().log_limits().capping_shards.contains(&shard));
        if is_capping != was_capping {
            budget::commit(core, LogLimitsUpdate::Capping { shard, is_capping }).await?;
        }
        Ok(())
    }

    /// Returns once an object that has changed since `seen` must refuse more than it does. Each
    /// moment until the brokers know adds to its excess.
    async fn wait_until_one_fills(&self, mut seen: ObjectTables) {
        let mut applied = self.shard.replica.watch_applied();
        loop {
            applied.borrow_and_update();
            let tables = self.shard.objects();
            let settings = self.settings();
            let has_filled = |id| settings.has_filled(id, &tables);
            if seen.changed_ids(&tables).any(has_filled) {
                return;
            }
            seen = tables;
            if applied.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    async fn step(&mut self) -> Result<Remaining, RetentionError> {
        // The first step of a term also waits until this replica has all committed entries.
        let Some(term) = fetch::start_term(self.log.peers.core(), self.shard).await else {
            return Err(RetentionError::NotLeader);
        };
        // A part that fails must not keep a full object from refusing messages.
        let checkpointed = self.checkpoint(term).await;
        let checkpointed = checkpointed.and(self.rewind_sinks().await);
        let checkpointed = checkpointed.and(self.hand_over().await);
        let total_bytes = self.shard.total_bytes();
        let is_reviewed = self
            .last_review
            .is_some_and(|(at, bytes)| bytes == total_bytes && at.elapsed() < IDLE_REVIEW_INTERVAL);
        if is_reviewed {
            return checkpointed.map(|()| Remaining::Nothing);
        }
        self.last_review = Some((Instant::now(), total_bytes));
        let divided = self.divide_budget().await;
        let counted = self.count_holders().await;
        // Refusals come first, because each moment adds to an object's excess.
        let mut changed = self.update_statuses().await?;
        let dropping = self.dropped_at.len();
        let removed = self.remove_excess().await;
        if self.dropped_at.len() > dropping {
            changed.extend(self.update_statuses().await?);
        }
        self.report_usages(term, &changed).await?;
        self.forget_deleted().await?;
        self.prune_editions().await?;
        checkpointed?;
        divided?;
        let remaining = counted?.max(removed?);
        if remaining == Remaining::Work {
            self.last_review = None;
        }
        Ok(remaining)
    }

    async fn checkpoint(&self, term: u64) -> Result<(), RetentionError> {
        let core = self.log.peers.core();
        let outcomes = Arc::new(fetch::collect_outcomes(core, self.shard, term).await);
        if !outcomes.objects.is_empty() {
            let snapshot = ObjectSnapshot::of(self.shard)?;
            let collected = Arc::clone(&outcomes);
            let build = move || {
                let mut commands = snapshot.checkpoints(&collected.objects)?;
                for ahead in &collected.ahead {
                    commands.extend(snapshot.settlements(
                        ahead.id,
                        &ahead.settled,
                        &ahead.failed,
                    )?);
                }
                Ok::<_, IndexError>(commands)
            };
            self.commit(self.shard.offload(build).await?).await?;
        }
        fetch::on_outcomes_committed(core, self.shard, term, &outcomes).await;
        Ok(())
    }

    async fn rewind_sinks(&self) -> Result<(), RetentionError> {
        loop {
            let commands = rewinds::commands(self.log.peers.core(), self.shard).await?;
            if commands.is_empty() || self.shard.replica.leader_term().is_none() {
                return Ok(());
            }
            self.commit(commands).await?;
        }
    }

    async fn hand_over(&mut self) -> Result<(), RetentionError> {
        let core = self.log.peers.core();
        let catalog = self.declared_settings().catalog;
        let timing = core.config().timing;
        let delays = SealDelays {
            once_known: timing.with_latency(DRAIN_TIME),
            longest: timing.with_latency(MAX_SWITCH_TIME),
        };
        let watermark = *self.watermark.borrow();
        let due = self
            .handover
            .due_seals(&catalog, &self.shard.objects(), watermark, delays);
        self.commit(
            due.into_iter()
                .map(|id| (id, ObjectCommand::Seal))
                .collect(),
        )
        .await?;
        let mut commands = Vec::new();
        for (id, phase) in handover::reached_phases(&catalog, &self.shard.objects()) {
            commands.push(Command::Catalog(Box::new(CatalogCommand::SetPhase {
                id,
                phase,
            })));
        }
        if !commands.is_empty() {
            tokio::time::timeout(METADATA_TIMEOUT, core.propose_many(commands)).await??;
        }
        Ok(())
    }

    /// Raises the alarm of each sink that has lost messages to its stream's limits since `before`.
    fn note_overtaken_sinks(&mut self, before: &ObjectTables) {
        let after = self.shard.objects();
        for id in before.changed_ids(&after) {
            let [old, new] = [before, &after].map(|tables| {
                let stats = tables.stats(id);
                stats.dropped + stats.expired
            });
            if new > old && after.attachment(id).is_some() {
                self.dropped_at.insert(id, Instant::now());
            }
        }
    }

    async fn count_holders(&self) -> Result<Remaining, RetentionError> {
        let settings = self.settings();
        if settings.is_v3 {
            return Ok(Remaining::Nothing);
        }
        let tables = self.shard.objects();
        if !self.accounts.lock().is_needed(&settings.catalog, &tables) {
            return Ok(Remaining::Nothing);
        }
        let shard = self.shard.clone();
        let accounts = Arc::clone(&self.accounts);
        let count = move || {
            let snapshot = ObjectSnapshot::of(&shard)?;
            let mut accounts = accounts.lock();
            accounts.update(&settings.catalog, &snapshot.tables);
            accounts.count(&shard, &snapshot)
        };
        let has_more = self.shard.offload(count).await?;
        Ok(Remaining::work_if(has_more))
    }

    async fn remove_excess(&mut self) -> Result<Remaining, RetentionError> {
        let core = self.log.peers.core();
        let now = self.shard.replica.entry_time();
        let local = self.settings();
        let tables = self.shard.objects();
        let has_excess = self.accounts.lock().has_excess(&local.catalog, &tables);
        if !has_excess && local.removals(&tables, now).is_empty() {
            return Ok(Remaining::Nothing);
        }
        // The local state may have limits that an operator has raised since.
        let current = core.read_with_timeout(METADATA_TIMEOUT, |state| {
            Settings::of(state, self.shard.number)
        });
        let current = current.await?.value.capped(&self.shares);
        let catalog = current.catalog.clone();
        let shard = self.shard.clone();
        let mut accounts = self.accounts.lock().clone();
        let build = move || {
            let snapshot = ObjectSnapshot::of(&shard)?;
            let mut expiries = Vec::new();
            let mut unexpired = snapshot.tables.clone();
            for (id, removal) in current.removals(&snapshot.tables, now) {
                if let Some(command) = removal.command(id, &snapshot)? {
                    unexpired.execute(id, &command, now);
                    expiries.push((id, command));
                }
            }
            let mut evictions = Evictions::default();
            if has_excess {
                accounts.update(&current.catalog, &snapshot.tables);
                evictions = accounts.evict(&shard, &snapshot, &unexpired, &current.catalog)?;
            }
            evictions.commands.append(&mut expiries);
            Ok::<_, IndexError>((evictions, accounts))
        };
        let (mut evictions, accounts) = self.shard.offload(build).await?;
        let mut dropping = BTreeSet::new();
        for (id, command) in &evictions.commands {
            let object = catalog.get(*id);
            let is_capped = self.shares.caps.contains_key(id) && !limits::is_expiry(command);
            if is_capped || object.is_some_and(|object| limits::is_alarming(object, command)) {
                dropping.insert(*id);
            }
        }
        for id in dropping {
            self.dropped_at.insert(id, Instant::now());
            self.note_payers(id, evictions.payments.remove(&id)).await;
        }
        self.commit(evictions.commands).await?;
        self.note_overtaken_sinks(&tables);
        *self.accounts.lock() = accounts;
        Ok(Remaining::work_if(evictions.has_more))
    }

    /// There is no `payment` if only expired messages or dead letters are removed.
    async fn note_payers(&mut self, id: ObjectId, payment: Option<Payment>) {
        let Some(payment) = payment else {
            if !self.reporter.has_payers_within(id, DROP_ALARM_TIME) {
                self.reporter.set_payers(id, Vec::new());
            }
            return;
        };
        // The page budget bounds the selective payments of a step, but not the others.
        if !payment.is_selective && self.reporter.has_payers_within(id, usage::INTERVAL) {
            return;
        }
        let shard = self.shard.clone();
        let named = self
            .shard
            .offload(move || payment.name_payers(&shard))
            .await;
        // An unreadable message must not prevent the eviction.
        self.reporter.set_payers(id, named.unwrap_or_default());
    }

    /// The objects whose status has `changed` go first.
    async fn report_usages(
        &mut self,
        term: u64,
        changed: &BTreeSet<ObjectId>,
    ) -> Result<(), RetentionError> {
        let core = self.log.peers.core();
        let settings = self.settings();
        if settings.is_v3 {
            return Ok(());
        }
        let catalog = &settings.catalog;
        let whole = catalog.whole();
        let mut commands = Vec::new();
        if catalog.contains(ObjectId::DELAYED) {
            commands.extend(self.delayed_usage_change(whole, changed).await?);
        }
        let tables = self.shard.objects();
        let now = Instant::now();
        let urgent = changed.iter().filter_map(|id| catalog.get(*id));
        let others = catalog
            .iter()
            .filter(|object| !changed.contains(&object.id));
        for object in urgent.chain(others) {
            if commands.len() >= USAGES_PER_STEP {
                break;
            }
            let id = object.id;
            let old = whole.usage(id);
            let cap_bytes = self.shares.caps.get(&id).copied();
            let status = whole.status(id);
            let limit = limits::limit(id, Part::Waiting, catalog, &tables);
            let full_in_secs = self
                .reporter
                .seconds_left(object, limit, status, &tables, now);
            let is_urgent = changed.contains(&id);
            // The alarms of an object that is filling or refuses are about its current holders.
            let names_payers = status.is_dropping
                && object.spec.overflow == Overflow::DropOldest
                && full_in_secs.is_none();
            let [mut waiting, dead_letters] = [Part::Waiting, Part::DeadLetters].map(|part| {
                if part == Part::Waiting && names_payers {
                    return self.reporter.payers(id, old, is_urgent);
                }
                let accounts = self.accounts.lock();
                self.reporter
                    .holders((id, part), &accounts, &tables, is_urgent)
            });
            if object.spec.kind() == ObjectKind::Source {
                // Only the dead letters that an operator retries are waiting.
                waiting = Holders::None;
            }
            let mut waiting_publishers = None;
            let phase = whole.partition(id).map(|partition| partition.phase);
            if phase == Some(Phase::Closing) {
                let known = fetch::waiting_publishers(core, self.shard, term, id).await;
                // A sealed partition gains none, so a previous leader's report stays true.
                waiting_publishers = known.or_else(|| old.waiting_publishers.clone());
            }
            let new = ObjectUsage {
                full_in_secs,
                largest: self.name(waiting, &old.largest).await?,
                largest_in_dead_letters: self
                    .name(dead_letters, &old.largest_in_dead_letters)
                    .await?,
                cap_bytes,
                waiting_bytes: usage::reported_bytes(whole, id, Part::Waiting, &tables),
                dead_letter_bytes: usage::reported_bytes(whole, id, Part::DeadLetters, &tables),
                waiting_publishers,
            };
            commands.extend(usage_change(id, old, new));
        }
        self.reporter.retain(|id| catalog.contains(id));
        self.reporter
            .retain_payers(|id| self.dropped_at.contains_key(&id));
        if !commands.is_empty() {
            tokio::time::timeout(METADATA_TIMEOUT, core.propose_many(commands)).await??;
        }
        Ok(())
    }

    async fn delayed_usage_change(
        &mut self,
        catalog: &Catalog,
        changed: &BTreeSet<ObjectId>,
    ) -> Result<Option<Command>, IndexError> {
        let id = ObjectId::DELAYED;
        let old = catalog.usage(id);
        let is_urgent = changed.contains(&id);
        let holders = self.reporter.delayed_holders(catalog.status(id), is_urgent);
        let new = ObjectUsage {
            largest: self.name(holders, &old.largest).await?,
            ..ObjectUsage::default()
        };
        Ok(usage_change(id, old, new))
    }

    async fn name(&self, holders: Holders, old: &[Holding]) -> Result<Vec<Holding>, IndexError> {
        match holders {
            Holders::Unchanged => Ok(old.to_vec()),
            Holders::None => Ok(Vec::new()),
            Holders::Named(holdings) => Ok(holdings),
            Holders::LargestOf(tally) => {
                let shard = self.shard.clone();
                let name = move || accounts::name_largest(&shard, &tally);
                self.shard.offload(name).await
            }
            Holders::LargestOfDelayed => {
                let shard = self.shard.clone();
                let name = move || accounts::name_largest_delayed(&shard);
                self.shard.offload(name).await
            }
        }
    }

    async fn prune_editions(&mut self) -> Result<(), RetentionError> {
        if let Some((at, _)) = &self.edition_review
            && at.elapsed() < editions::REVIEW_INTERVAL
        {
            return Ok(());
        }
        let (_, previous) = self.edition_review.take().unzip();
        let core = self.log.peers.core();
        let catalog = self.settings().catalog;
        let has_editions = |object: &Object| !object.spec.earlier_editions().is_empty();
        if !catalog.connectors().any(has_editions) {
            return Ok(());
        }
        let snapshot = ObjectSnapshot::of(self.shard)?;
        let review = move || previous.unwrap_or_default().next(&catalog, &snapshot);
        let (review, commands) = self.shard.offload(review).await?;
        self.edition_review = Some((Instant::now(), review));
        if !commands.is_empty() {
            let commands = commands.into_iter().map(Box::new).map(Command::Catalog);
            tokio::time::timeout(METADATA_TIMEOUT, core.propose_many(commands.collect())).await??;
        }
        Ok(())
    }

    async fn forget_deleted(&self) -> Result<(), RetentionError> {
        let catalog = self.settings().catalog;
        let tables = self.shard.objects();
        let deleted = tables.ids().filter(|id| catalog.whole().is_deleted(*id));
        let commands = deleted.map(|id| (id, ObjectCommand::Forget)).collect();
        self.commit(commands).await
    }

    /// Returns the objects whose status has changed.
    async fn update_statuses(&mut self) -> Result<BTreeSet<ObjectId>, RetentionError> {
        let core = self.log.peers.core();
        let settings = self.settings();
        let catalog = &settings.catalog;
        let tables = self.shard.objects();
        let now = self.shard.replica.entry_time();
        let mut commands = Vec::from_iter(self.disk_alarm_change(&settings));
        let mut changed = BTreeSet::new();
        let ids = catalog.iter().map(|object| object.id);
        let delayed = Some(ObjectId::DELAYED).filter(|id| catalog.contains(*id));
        for id in ids.chain(delayed) {
            let current = catalog.whole().status(id);
            let Some(mut status) = settings.status(id, &tables, &self.accounts.lock(), now) else {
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
                changed.insert(id);
                let command = CatalogCommand::SetStatus { id, status };
                commands.push(Command::Catalog(Box::new(command)));
            }
        }
        self.dropped_at.retain(|id, at| {
            let is_raised =
                at.elapsed() < DROP_ALARM_TIME || catalog.whole().status(*id).is_dropping;
            is_raised && catalog.contains(*id)
        });
        if !commands.is_empty() {
            tokio::time::timeout(METADATA_TIMEOUT, core.propose_many(commands)).await??;
        }
        Ok(changed)
    }

    /// Refuses all objects of the shard if nothing else keeps them from taking the space of the sessions.
    fn disk_alarm_change(&self, settings: &Settings) -> Option<Command> {
        let core = self.log.peers.core();
        let alarm = LogAlarm::no_disk_for_objects(settings.catalog.shard().0);
        let is_raised = core.read_local(|state| state.view().has_alarm(&alarm));
        let lacks_disk = if settings.budget.is_some() {
            self.shares.is_exhausted
        } else {
            let min_free_bytes = core.config().sessions().min_free_disk.bytes();
            self.log.shards.disk_level() >= DiskLevel::Short
                && self.shard.retained_bytes() > min_free_bytes
        };
        match (is_raised, lacks_disk) {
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
                    ObjectCommand::Remove { pending, .. } | ObjectCommand::Retry(pending) => {
                        pending.len()
                    }
                    ObjectCommand::Seal => 0,
                    ObjectCommand::MarkAppended(rows) => rows.len(),
                    ObjectCommand::Evict(eviction) => {
                        eviction.pending.len() + eviction.gaps.len() + eviction.dead_letters.len()
                    }
                    ObjectCommand::Rewind(_) | ObjectCommand::RewoundCheckpoint(..) => {
                        ROWS_PER_REQUEST
                    }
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

/// `None` unless the change is material.
fn usage_change(id: ObjectId, old: &ObjectUsage, new: ObjectUsage) -> Option<Command> {
    if !usage::is_material(old, &new) {
        return None;
    }
    let usage = Box::new(new);
    let command = CatalogCommand::SetUsage { id, usage };
    Some(Command::Catalog(Box::new(command)))
}

fn log_change(object: &Object, old: &ObjectStatus, new: &ObjectStatus) {
    let kind = object.spec.kind();
    let name = &object.name;
    if !old.is_refusing() && new.is_refusing() {
        tracing::warn!(%name, "{kind} has reached its size limit; refusing its largest publishers");
    }
    if !old.is_dropping && new.is_dropping {
        tracing::warn!(%name, "{kind} has reached a limit; dropping the oldest messages of its largest publishers");
    }
    if !old.has_dead_letters && new.has_dead_letters {
        tracing::warn!(%name, "{kind} has dead letters");
    }
}
