//! Enforces the limits on backlogs. It runs on the leader of the metadata group, and sees all
//! shards together.
//!
//! Every second it asks each shard for its size. Only if the log is large, or offline sessions or a
//! tenant may exceed a quota, and something has changed, does it survey the shards. It then raises
//! the alarms, and drops messages by advancing their consumers' cursors. The shards' collectors
//! free the space.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use quorate_conf::{ConsumerPattern, SessionsConfig};
use quorate_model::access::{Tenants, UserName};
use quorate_model::cluster::log_limits::SessionLimits;
use quorate_model::ids::{Digest, NodeId, Offset, Revision, TenantId, Timestamp};
use quorate_model::message_log::{
    BacklogQuery, BacklogSize, BacklogSpan, Holder, HolderUsage, LargeBacklog, LogAlarm,
    ReplicaState, ShardSize, ShardSurvey, SurveyQuery,
};
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use quorate_model::state::{ClusterState, SessionsSnapshot};
use quorate_model::topic::filter::TopicFilter;
use quorate_transport::LogError;
use tokio::time::Instant;

use crate::leader_task::leader_task;
use crate::message_log::retention::budget::{self, Budget, SETTLING_MS};
use crate::message_log::retention::drops::{DropCause, Dropped};
use crate::message_log::retention::error::{FailureStreak, RetentionError};
use crate::message_log::retention::fair_share::{self, Cut};
use crate::message_log::server::LogServer;

const INTERVAL: Duration = Duration::from_secs(1);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Unless messages may have to be refused or dropped, the pause after a round is this many times
/// its duration.
const PAUSE_FACTOR: u32 = 20;
/// There is no pause for this long after fast growth or a drop, until the newest messages count.
const URGENT_TIME: Duration = Duration::from_millis(2 * SETTLING_MS);
/// How many holders are named for each reason: that they are large, are refused, or pay.
const MAX_NAMED_HOLDERS: usize = 10;
/// How many sessions of a `user:` pattern a round searches for the groups that they are in.
const MAX_SEARCHED_SESSIONS: usize = 10_000;
/// These limit the size of a query, of its response and of a command.
const READERS_PER_QUERY: usize = 1_024;
const NAME_BYTES_PER_QUERY: usize = 256 * 1024;
const SPANS_PER_QUERY: usize = 1 << 16;

/// Enforces the limits while this core leads the metadata group.
pub(crate) async fn run(log: Arc<LogServer>) {
    let core = log.peers.core();
    if core.config().trims_message_log {
        let step = |mut accountant: Accountant| async {
            let Err(error) = accountant.step(&log).await else {
                accountant.failures.record_success();
                return accountant;
            };
            if accountant.failures.record_failure(Instant::now()) {
                tracing::warn!(%error, "cannot enforce the limits on backlogs");
            } else {
                tracing::debug!(%error, "failed to enforce the backlog limits; will retry");
            }
            accountant
        };
        leader_task(core.replica(), INTERVAL, step).await;
    }
}

/// Estimates how many messages would be dropped at once if `new` replaced this core's limits.
/// `None` if the cluster state or a shard is unavailable.
pub(crate) async fn preview(log: &LogServer, new: &SessionsConfig) -> Option<u64> {
    let core = log.peers.core();
    let new = budget::configured_limits(new);
    let old = core.read_local(|state| budget::limits(core.config(), state.view()));
    let [before, after] =
        core.read_local(|state| [&old, &new].map(|limits| Limits::of(limits, state.view())));
    let ends_protection = before
        .protected
        .iter()
        .any(|pattern| !after.protected.contains(pattern));
    let lowers_budget = ends_protection || after.budget.bytes < before.budget.bytes;
    let lowers_quota = ends_protection || before.quota.exceeds(after.quota);
    let lowers_age = new.message_age_ms < old.message_age_ms;
    let is_stricter = lowers_budget || lowers_quota || lowers_age;
    if !is_stricter || !has_shards(log) {
        return Some(0);
    }

    let mut round = Round::preview(log)?;
    round.limits = after;
    let sizes = try_join_all(round.sizes());
    let sizes = sizes.await.ok()?;
    // Each limit drops the oldest messages, so their counts overlap.
    let mut messages = 0;
    if lowers_budget {
        messages = round.enforce_budget(&sizes, false).await.ok()?.dropped;
    }
    if lowers_quota {
        messages = round.enforce_quota(&sizes).await.ok()?.max(messages);
    }
    if ends_protection {
        messages = round
            .count_beyond_tenant_limits(&sizes)
            .await?
            .max(messages);
    }
    if lowers_age {
        let cutoff = round.now.minus_millis(new.message_age_ms);
        messages = round.count_until(&sizes, cutoff).await.ok()?.max(messages);
    }
    Some(messages)
}

/// Like [`preview`], if the backlogs of `tenant` were limited to `max_bytes`.
pub(crate) async fn preview_tenant_limit(
    log: &LogServer,
    tenant: TenantId,
    max_bytes: u64,
) -> Option<u64> {
    if !has_shards(log) {
        return Some(0);
    }
    let mut round = Round::preview(log)?;
    round.tenant_limits = BTreeMap::from([(tenant, max_bytes)]);
    let sizes = try_join_all(round.sizes());
    let sizes = sizes.await.ok()?;
    round.count_beyond_tenant_limits(&sizes).await
}

/// Like [`preview`], if `session` were disconnected and given to `user`.
pub(crate) async fn preview_transfer(
    log: &LogServer,
    session: &ReaderId,
    user: &UserName,
) -> Option<u64> {
    if !has_shards(log) {
        return Some(0);
    }
    let mut round = Round::preview(log)?;
    let previous = round.sessions.user_of(session);
    let was_protected = round.matches_a_pattern(session, previous.as_ref());
    let is_protected = round.matches_a_pattern(session, Some(user));
    let quota = round.limits.quota;
    let may_drop = was_protected || quota != BacklogSize::UNLIMITED;
    if previous.as_ref() == Some(user) || is_protected || !may_drop {
        return Some(0);
    }

    let sizes = try_join_all(round.sizes());
    let sizes = sizes.await.ok()?;
    let shards: Vec<u8> = stored_shards(&sizes).collect();
    let payers = [(session, Allowance::Quota(quota))];
    let dropped = round.drop_oldest(&payers, &shards, Timestamp::NEVER, DropCause::BacklogQuota);
    let mut messages = dropped.await.ok()?;
    if was_protected {
        round.limits.unprotected = Some(session.clone());
        round.tenant_limits.retain(|id, _| *id == session.tenant());
        let beyond_budget = round.enforce_budget(&sizes, false).await.ok()?.dropped;
        let beyond_tenant_limit = round.count_beyond_tenant_limits(&sizes).await?;
        messages = messages.max(beyond_budget).max(beyond_tenant_limit);
    }
    Some(messages)
}

fn has_shards(log: &LogServer) -> bool {
    let core = log.peers.core();
    core.read_local(|state| state.view().log_layout().is_some())
}

#[derive(Default)]
struct Accountant {
    last_round: Option<LastRound>,
    urgent_until: Option<Instant>,
    /// The tenants in which the last round refused publishes because the log was full. The alarms
    /// do not tell that from a tenant's own limit.
    refused_for_log: BTreeSet<TenantId>,
    failures: FailureStreak,
}

struct LastRound {
    /// `None` if the round has left work for the next.
    inputs: Option<Inputs>,
    /// The needed and the total size of the fullest core's shards.
    live_bytes: u64,
    stored_bytes: u64,
    pause_until: Instant,
}

/// Everything that the result of a round depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Inputs {
    sizes: Vec<ShardSize>,
    sessions: Digest,
    limits: Limits,
    tenant_limits: BTreeMap<TenantId, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Limits {
    budget: Budget,
    /// The consumers whose publishers are refused in place of a drop.
    protected: Vec<ConsumerPattern>,
    /// For each offline session, in all shards together.
    quota: BacklogSize,
    /// In a preview, the session that is about to lose its protection.
    unprotected: Option<ReaderId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Enforce,
    /// Only counts what would be dropped.
    Preview,
}

/// What one round knows about the cluster.
struct Round<'a> {
    log: &'a LogServer,
    mode: Mode,
    limits: Limits,
    /// The stored size that each tenant's backlog may have, in all shards together.
    tenant_limits: BTreeMap<TenantId, u64>,
    tenants: Tenants,
    sessions: SessionsSnapshot,
    /// The groups in which a protected user has a persistent member. Filled on first use.
    joined_groups: OnceLock<BTreeSet<TopicFilter>>,
    revision: Revision,
    /// The numbers of the current and the closed session shards, in ascending order.
    session_shards: Vec<u8>,
    /// The shards that one core stores, for each core that differs from the others.
    shard_sets: BTreeSet<Vec<u8>>,
    /// The raised alarms that concern backlogs.
    alarms: BTreeSet<LogAlarm>,
    now: Timestamp,
}

/// What a round has found and done.
#[derive(Default)]
struct Outcome {
    live_bytes: u64,
    /// The number of messages.
    dropped: u64,
    /// The tenants in which publishes are refused because the log is full.
    refused_for_log: BTreeSet<TenantId>,
    /// Whether another round would do nothing, unless its inputs change.
    is_final: bool,
}

/// How much of a backlog may stay.
#[derive(Clone, Copy, Debug)]
enum Allowance {
    Quota(BacklogSize),
    /// Drop this fraction of its stored size, but at most `max_bytes`.
    Cut {
        fraction: f64,
        max_bytes: u64,
    },
}

impl Accountant {
    async fn step(&mut self, log: &LogServer) -> Result<(), RetentionError> {
        let core = log.peers.core();
        let Some(round) = core.read_local(|state| Round::new(log, state)) else {
            return Ok(());
        };
        // A shard that cannot be reached counts as empty, so that the others stay bounded.
        let sizes = join_all(round.sizes()).await;
        let inputs = Inputs {
            sizes: sizes.into_iter().map(Result::unwrap_or_default).collect(),
            sessions: round.sessions.digest(),
            limits: round.limits.clone(),
            tenant_limits: round.tenant_limits.clone(),
        };
        let (_, stored_bytes) = round.fullest(|shard| inputs.sizes[shard].stored_bytes);
        let is_large = stored_bytes > round.limits.budget.alarm().start;
        let has_quota = round.limits.quota != BacklogSize::UNLIMITED;
        let total_bytes: u64 = inputs.sizes.iter().map(|size| size.stored_bytes).sum();
        let mut tenant_limits = round.tenant_limits.values();
        let may_exceed_tenant = tenant_limits.any(|limit| total_bytes > *limit);
        let mut tenant_budgets = round.tenant_budgets().into_values();
        let may_refuse_tenant = tenant_budgets.any(|budget| total_bytes > budget.refusal().start);
        let may_change_alarms = is_large || may_refuse_tenant || !round.alarms.is_empty();
        let has_work = may_change_alarms || has_quota || may_exceed_tenant;
        if !has_work || !self.is_round_due(&inputs, stored_bytes) {
            return Ok(());
        }
        let started = Instant::now();
        let mut outcome = Outcome {
            live_bytes: stored_bytes,
            dropped: 0,
            refused_for_log: BTreeSet::new(),
            is_final: true,
        };
        if may_change_alarms {
            let was_refusing = is_refusing_for_log(&round.alarms, &self.refused_for_log);
            outcome = round.enforce_budget(&inputs.sizes, was_refusing).await?;
        }
        self.refused_for_log = outcome.refused_for_log;
        if has_quota {
            outcome.is_final &= round.enforce_quota(&inputs.sizes).await? == 0;
        }
        if may_exceed_tenant {
            outcome.is_final &= round.enforce_tenant_limits(&inputs.sizes).await?.is_final;
        }
        if outcome.dropped > 0 {
            self.urgent_until = Some(Instant::now() + URGENT_TIME);
        }
        self.last_round = Some(LastRound {
            inputs: outcome.is_final.then_some(inputs),
            live_bytes: outcome.live_bytes,
            stored_bytes,
            pause_until: Instant::now() + started.elapsed() * PAUSE_FACTOR,
        });
        Ok(())
    }

    fn is_round_due(&mut self, inputs: &Inputs, stored_bytes: u64) -> bool {
        let Some(last) = &self.last_round else {
            return true;
        };
        if last.inputs.as_ref() == Some(inputs) {
            return false;
        }
        let budget = inputs.limits.budget;
        let now = Instant::now();
        let growth = stored_bytes.saturating_sub(last.stored_bytes);
        if growth > budget.bytes / 64 {
            self.urgent_until = Some(now + URGENT_TIME);
        }
        let thresholds = [budget.refusal(), budget.eviction(), budget.reserve()];
        let possible_live_bytes = last.live_bytes..last.live_bytes + growth;
        let mut starts = thresholds.iter().map(|threshold| threshold.start);
        let may_have_crossed = starts.any(|start| possible_live_bytes.contains(&start));
        let is_urgent = may_have_crossed || self.urgent_until.is_some_and(|until| now < until);
        is_urgent || now >= last.pause_until
    }
}

impl Limits {
    fn of(limits: &SessionLimits, view: &ClusterView) -> Self {
        let patterns = limits.protected.iter();
        Self {
            budget: Budget::within_disks(limits.log_bytes, view),
            protected: patterns.filter_map(|text| text.parse().ok()).collect(),
            quota: BacklogSize {
                messages: limits.backlog_messages,
                bytes: limits.backlog_bytes,
                ..BacklogSize::UNLIMITED
            },
            unprotected: None,
        }
    }
}

impl<'a> Round<'a> {
    /// `None` while there is no log, or this core's state or limits are outdated.
    fn new(log: &'a LogServer, state: &ClusterState) -> Option<Self> {
        let core = log.peers.core();
        let view = state.view();
        let layout = view.log_layout()?;
        if !state.is_complete() || !core.config().has_current_limits(view) {
            return None;
        }
        let mut by_core = BTreeMap::<NodeId, Vec<u8>>::new();
        let session_shards: Vec<u8> = view.shard_map()?.session_shards().collect();
        let shards = layout.shards();
        for (number, shard) in shards.filter(|(number, _)| session_shards.contains(number)) {
            for node in shard.nodes(ReplicaState::has_data) {
                by_core.entry(node).or_default().push(number);
            }
        }
        let alarms = view.alarms();
        let alarms = alarms
            .filter(|alarm| !matches!(alarm, LogAlarm::FullDisk(_)) && !alarm.is_about_objects());
        Some(Self {
            log,
            mode: Mode::Enforce,
            limits: Limits::of(&budget::limits(core.config(), view), view),
            tenant_limits: state.tenant_backlog_limits().collect(),
            tenants: view.policy().tenants().clone(),
            sessions: state.sessions_snapshot(),
            joined_groups: OnceLock::new(),
            revision: state.revision(),
            session_shards,
            shard_sets: by_core.into_values().collect(),
            alarms: alarms.cloned().collect(),
            now: core.replica().entry_time().max(state.time()),
        })
    }

    /// Like [`Self::new`], for a round that drops nothing.
    fn preview(log: &'a LogServer) -> Option<Self> {
        let core = log.peers.core();
        let mut round = core.read_local(|state| Self::new(log, state))?;
        round.mode = Mode::Preview;
        Some(round)
    }

    fn is_protected(&self, holder: &Holder, consumer: &ReaderId) -> bool {
        let is_losing_protection = self.limits.unprotected.as_ref() == Some(consumer);
        if self.limits.protected.is_empty() || is_losing_protection {
            return false;
        }
        let user = match holder {
            Holder::Tenant(_) => self.sessions.user_of(consumer),
            Holder::Principal(_) | Holder::Anonymous(_) => holder.user().cloned(),
        };
        if self.matches_a_pattern(consumer, user.as_ref()) {
            return true;
        }
        // A group stays charged to the user that created it, which may have left long ago.
        matches!(consumer, ReaderId::Group(filter) if self.joined_groups().contains(filter))
    }

    fn matches_a_pattern(&self, consumer: &ReaderId, user: Option<&UserName>) -> bool {
        let mut patterns = self.limits.protected.iter();
        patterns.any(|pattern| pattern.matches(consumer, user, &self.tenants))
    }

    fn joined_groups(&self) -> &BTreeSet<TopicFilter> {
        self.joined_groups.get_or_init(|| {
            let mut groups = BTreeSet::new();
            for pattern in &self.limits.protected {
                if let Some(user) = pattern.exact_user(&self.tenants) {
                    for client in self.sessions.clients_of(&user).take(MAX_SEARCHED_SESSIONS) {
                        groups.extend(self.sessions.groups_of(&client));
                    }
                } else if let Some((tenant, prefix)) = pattern.user_prefix(&self.tenants) {
                    let clients = self.sessions.clients_by_user_prefix(tenant, prefix);
                    for client in clients.take(MAX_SEARCHED_SESSIONS) {
                        groups.extend(self.sessions.groups_of(&client));
                    }
                }
            }
            groups
        })
    }

    /// The limit of each tenant that has one, and may have protected consumers.
    fn tenant_budgets(&self) -> BTreeMap<TenantId, Budget> {
        let mut budgets = BTreeMap::new();
        for pattern in &self.limits.protected {
            let tenant = pattern.tenant(&self.tenants);
            if let Some(&bytes) = self.tenant_limits.get(&tenant) {
                budgets.insert(tenant, Budget { bytes });
            }
        }
        budgets
    }

    /// Returns `holders` without their protected consumers, and how much of `live_bytes` those hold.
    fn split(&self, mut holders: Vec<HolderUsage>, live_bytes: u64) -> (Vec<HolderUsage>, u64) {
        // The holders that are not listed are taken to be like the smallest that is.
        let unlisted_bytes = live_bytes.saturating_sub(fair_share::holders_share(&holders));
        let are_unlisted_protected = holders.last().is_some_and(|smallest| {
            let mut consumers = smallest.consumers.iter();
            consumers.all(|(consumer, _)| self.is_protected(&smallest.holder, consumer))
        });
        let is_protected = |holder: &_, consumer: &_| self.is_protected(holder, consumer);
        let mut protected_bytes = fair_share::remove_consumers(&mut holders, is_protected);
        if are_unlisted_protected {
            protected_bytes += unlisted_bytes;
        }
        (holders, protected_bytes)
    }

    /// Indexed by shard. The object shard counts as empty.
    fn sizes(&self) -> impl Iterator<Item = impl Future<Output = Result<ShardSize, LogError>>> {
        let end = self.session_shards.last().map_or(0, |last| last + 1);
        (0..end).map(move |shard| async move {
            if self.session_shards.contains(&shard) {
                self.log.size(shard).await
            } else {
                Ok(ShardSize::default())
            }
        })
    }

    /// The shards of the core on which they take the most by `bytes`, and that total.
    fn fullest(&self, bytes: impl Fn(usize) -> u64) -> (&[u8], u64) {
        let totals = self.shard_sets.iter().map(|shards| {
            let total = shards.iter().map(|shard| bytes(usize::from(*shard))).sum();
            (shards.as_slice(), total)
        });
        totals.max_by_key(|(_, total)| *total).unwrap_or_default()
    }

    /// The result is indexed by shard, like `sizes`.
    async fn survey(
        &self,
        sizes: &[ShardSize],
        until: Timestamp,
        offline_above: Option<BacklogSize>,
    ) -> Result<Vec<ShardSurvey>, RetentionError> {
        let surveys = (0..).zip(sizes).map(|(shard, size)| async move {
            if size.start == size.end {
                return Ok(ShardSurvey::default());
            }
            let query = SurveyQuery {
                shard,
                min_revision: self.revision,
                until,
                offline_above,
            };
            self.log.survey(query).await
        });
        Ok(try_join_all(surveys).await?)
    }

    /// The time of the newest messages that count towards the budget and the tenants' limits.
    fn counted_until(&self) -> Timestamp {
        match self.mode {
            Mode::Enforce => self.now.minus_millis(SETTLING_MS),
            Mode::Preview => Timestamp::NEVER,
        }
    }

    /// Keeps the needed messages of the fullest core within the budget. Sets all alarms, including
    /// those of the tenants' limits. `was_refusing` affects only the alarms.
    async fn enforce_budget(
        &self,
        sizes: &[ShardSize],
        was_refusing: bool,
    ) -> Result<Outcome, RetentionError> {
        let budget = self.limits.budget;
        let until = self.counted_until();
        let surveys = self.survey(sizes, until, None).await?;
        let (shards, live_bytes) = self.fullest(|shard| surveys[shard].live_bytes);
        let holders = fair_share::merge(shards.iter().map(|shard| &surveys[usize::from(*shard)]));
        let mut alarms = self.alarms_for(&holders, live_bytes, was_refusing);
        let refused_for_log = refused_tenants(&alarms);
        alarms.extend(self.tenant_refusals(&surveys));

        let (unprotected, protected_bytes) = self.split(holders, live_bytes);
        let had_no_reserve = self.alarms.contains(&LogAlarm::NoReserve);
        if budget.reserve().excess(protected_bytes, had_no_reserve) > 0 {
            alarms.insert(LogAlarm::NoReserve);
        }
        let uncounted = protected_bytes.saturating_sub(budget.max_protected_bytes());
        let counted = live_bytes.saturating_sub(uncounted);
        let excess = budget.eviction().excess(counted, false);
        let unprotected_bytes = live_bytes.saturating_sub(protected_bytes);
        let cuts = fair_share::cuts(&unprotected, unprotected_bytes, excess);
        let by_holder = cuts.chunk_by(|a, b| a.holder == b.holder);
        for holder_cuts in by_holder.take(MAX_NAMED_HOLDERS) {
            alarms.extend(self.name_holder(&unprotected, holder_cuts[0].holder));
        }

        if self.mode == Mode::Enforce {
            self.set_alarms(&alarms).await?;
        }
        let allowance = |cut: &Cut<'_>| Allowance::Cut {
            fraction: cut.fraction,
            max_bytes: excess,
        };
        let payers: Vec<_> = cuts
            .iter()
            .map(|cut| (cut.consumer, allowance(cut)))
            .collect();
        let shards = stored_shards(sizes).filter(|shard| shards.contains(shard));
        let shards: Vec<u8> = shards.collect();
        let dropped = self
            .drop_oldest(&payers, &shards, until, DropCause::LogFull)
            .await?;
        let is_settled = surveys.iter().all(|survey| !survey.has_newer_messages);
        // A refusal must also end when the messages expire.
        let is_refusing = alarms.iter().any(is_refusal);
        Ok(Outcome {
            live_bytes,
            dropped,
            refused_for_log,
            is_final: is_settled && cuts.is_empty() && !is_refusing,
        })
    }

    /// The alarms that name the largest of `holders`, and that refuse the messages of the protected
    /// consumers among them.
    fn alarms_for(
        &self,
        holders: &[HolderUsage],
        live_bytes: u64,
        was_refusing: bool,
    ) -> BTreeSet<LogAlarm> {
        let budget = self.limits.budget;
        let excess = budget.refusal().excess(live_bytes, was_refusing);
        let refused = self.protected_cuts(holders, live_bytes, excess);
        let mut alarms = self.refusals(&refused);
        if budget.alarm().excess(live_bytes, !self.alarms.is_empty()) == 0 {
            return alarms;
        }
        let size = |holder: &HolderUsage| holder.usage.size.stored_bytes;
        let largest = holders.first().map_or(0, size);
        for holder in holders.iter().take(MAX_NAMED_HOLDERS) {
            let is_refused = refused.iter().any(|cut| *cut.holder == holder.holder);
            if size(holder) >= largest / 2 && !is_refused {
                alarms.extend(self.name_holder(holders, &holder.holder));
            }
        }
        alarms
    }

    /// The alarms that refuse the messages of protected consumers because their tenant is near its
    /// limit. The thresholds are those of the whole log.
    fn tenant_refusals(&self, surveys: &[ShardSurvey]) -> BTreeSet<LogAlarm> {
        let budgets = self.tenant_budgets();
        if budgets.is_empty() {
            return BTreeSet::new();
        }
        let refusing = refused_tenants(&self.alarms);
        let holders = fair_share::merge(surveys.iter());
        let mut refused = Vec::new();
        for holder in &holders {
            if let Holder::Tenant(tenant) = &holder.holder
                && let Some(budget) = budgets.get(tenant)
            {
                let bytes = holder.usage.share;
                let excess = budget.refusal().excess(bytes, refusing.contains(tenant));
                refused.extend(self.protected_cuts(slice::from_ref(holder), bytes, excess));
            }
        }
        self.refusals(&refused)
    }

    /// The protected consumers among those that would pay for `excess`.
    fn protected_cuts<'h>(
        &self,
        holders: &'h [HolderUsage],
        total_bytes: u64,
        excess: u64,
    ) -> Vec<Cut<'h>> {
        let mut cuts = fair_share::cuts(holders, total_bytes, excess);
        cuts.retain(|cut| self.is_protected(cut.holder, cut.consumer));
        cuts
    }

    /// The alarms that refuse the messages of these consumers, and name the first.
    fn refusals(&self, refused: &[Cut<'_>]) -> BTreeSet<LogAlarm> {
        let mut alarms = BTreeSet::new();
        for cut in refused {
            let positions = self.sessions.positions(cut.consumer, 0);
            alarms.extend(positions.map(|(filter, _)| LogAlarm::RefusedFilter(filter)));
        }
        for cut in refused.iter().take(MAX_NAMED_HOLDERS) {
            alarms.insert(large_backlog(cut.consumer, cut.holder.user(), true));
        }
        alarms
    }

    /// What the protected consumers among `holders` leave of each tenant's limit.
    fn unprotected_tenant_limits(&self, holders: &[HolderUsage]) -> BTreeMap<TenantId, u64> {
        let budgets = self.tenant_budgets();
        let mut limits = self.tenant_limits.clone();
        for holder in holders {
            if let Holder::Tenant(tenant) = &holder.holder
                && let Some(budget) = budgets.get(tenant)
            {
                let (_, protected_bytes) = self.split(vec![holder.clone()], holder.usage.share);
                let counted = protected_bytes.min(budget.max_protected_bytes());
                limits.insert(*tenant, budget.bytes - counted);
            }
        }
        limits
    }

    /// An alarm that names a holder and its largest consumer. A consumer that is named already and
    /// is nearly as large stays named, so that equal ones do not take turns.
    fn name_holder(&self, holders: &[HolderUsage], holder: &Holder) -> Option<LogAlarm> {
        let usage = holders.iter().find(|usage| usage.holder == *holder)?;
        let (_, largest) = usage.consumers.first()?;
        let consumers = usage.consumers.iter();
        let large = consumers
            .take_while(|(_, usage)| usage.size.stored_bytes >= largest.size.stored_bytes / 2);
        let mut candidates =
            large.map(|(consumer, _)| large_backlog(consumer, holder.user(), false));
        let raised = candidates.clone().find(|alarm| self.alarms.contains(alarm));
        raised.or_else(|| candidates.next())
    }

    async fn set_alarms(&self, alarms: &BTreeSet<LogAlarm>) -> Result<(), RetentionError> {
        let raised: Vec<&LogAlarm> = alarms.difference(&self.alarms).collect();
        for batch in batches(&raised, |alarm| alarm.text_bytes()) {
            let commands = batch
                .iter()
                .map(|&alarm| Command::RaiseAlarm(alarm.clone()));
            self.commit(commands.collect()).await?;
            batch.iter().copied().for_each(log_alarm);
        }
        let cleared: Vec<&LogAlarm> = self.alarms.difference(alarms).collect();
        for batch in batches(&cleared, |alarm| alarm.text_bytes()) {
            let commands = batch
                .iter()
                .map(|&alarm| Command::ClearAlarm(alarm.clone()));
            self.commit(commands.collect()).await?;
        }
        if alarms.is_empty() && !cleared.is_empty() {
            tracing::info!("message log has room again");
        }
        Ok(())
    }

    /// Keeps each unprotected offline session within its quota. Returns how many it dropped.
    async fn enforce_quota(&self, sizes: &[ShardSize]) -> Result<u64, RetentionError> {
        let quota = self.limits.quota;
        // A backlog that exceeds the quota exceeds an equal part of it in some shard.
        let part = BacklogSize {
            messages: quota.messages / self.session_shards.len().max(1) as u64,
            bytes: quota.bytes / self.session_shards.len().max(1) as u64,
            ..quota
        };
        let surveys = self.survey(sizes, Timestamp::NEVER, Some(part)).await?;
        let holders = surveys.iter().flat_map(|survey| &survey.holders);
        let mut candidates = BTreeSet::new();
        for usage in holders {
            let consumers = usage.consumers.iter().map(|(consumer, _)| consumer);
            candidates.extend(consumers.filter(|id| !self.is_protected(&usage.holder, id)));
        }
        let candidates = candidates.into_iter();
        let payers: Vec<_> = candidates.map(|id| (id, Allowance::Quota(quota))).collect();
        let shards: Vec<u8> = stored_shards(sizes).collect();
        let dropped = self.drop_oldest(&payers, &shards, Timestamp::NEVER, DropCause::BacklogQuota);
        dropped.await
    }

    /// Cuts the largest unprotected backlogs of each tenant that exceeds its limit.
    async fn enforce_tenant_limits(&self, sizes: &[ShardSize]) -> Result<Outcome, RetentionError> {
        let until = self.counted_until();
        let surveys = self.survey(sizes, until, None).await?;
        let mut holders = fair_share::merge(surveys.iter());
        let limits = self.unprotected_tenant_limits(&holders);
        let is_protected = |holder: &_, consumer: &_| self.is_protected(holder, consumer);
        fair_share::remove_consumers(&mut holders, is_protected);
        let cuts = fair_share::tenant_cuts(&holders, &limits);
        let mut payers = Vec::new();
        for (cut, max_bytes) in cuts {
            let allowance = Allowance::Cut {
                fraction: cut.fraction,
                max_bytes,
            };
            payers.push((cut.consumer, allowance));
        }
        let shards: Vec<u8> = stored_shards(sizes).collect();
        let dropped = self
            .drop_oldest(&payers, &shards, until, DropCause::BacklogQuota)
            .await?;
        let is_settled = surveys.iter().all(|survey| !survey.has_newer_messages);
        Ok(Outcome {
            live_bytes: surveys.iter().map(|survey| survey.live_bytes).sum(),
            dropped,
            refused_for_log: BTreeSet::new(),
            is_final: is_settled && payers.is_empty(),
        })
    }

    /// For a preview. Surveys the shards only if a tenant can exceed its limit.
    async fn count_beyond_tenant_limits(&self, sizes: &[ShardSize]) -> Option<u64> {
        let total_bytes: u64 = sizes.iter().map(|size| size.stored_bytes).sum();
        if self
            .tenant_limits
            .values()
            .all(|limit| total_bytes <= *limit)
        {
            return Some(0);
        }
        let outcome = self.enforce_tenant_limits(sizes).await.ok()?;
        Some(outcome.dropped)
    }

    /// Counts the waiting messages up to the time `until`.
    async fn count_until(
        &self,
        sizes: &[ShardSize],
        until: Timestamp,
    ) -> Result<u64, RetentionError> {
        // A survey only finds the consumers, because it cannot stop at an exact time.
        let surveys = self.survey(sizes, Timestamp::NEVER, None).await?;
        let mut messages = 0;
        for (shard, survey) in (0..).zip(surveys) {
            let mut readers = Vec::new();
            for holder in survey.holders {
                readers.extend(holder.consumers.into_iter().map(|(reader, _)| reader));
            }
            let batches = batches(&readers, |reader: &ReaderId| reader.name().len());
            for batch in batches {
                let query = BacklogQuery {
                    shard,
                    min_revision: self.revision,
                    until,
                    readers: batch.to_vec(),
                    max_spans: 1,
                };
                let backlogs = self.log.backlogs(query).await?;
                let spans = backlogs.readers.iter().flatten();
                messages += spans.map(|span| span.size.messages).sum::<u64>();
            }
        }
        Ok(messages)
    }

    /// Drops what exceeds the allowance of each consumer, of its messages in `shards` up to the
    /// time `until`. Returns the number of messages.
    async fn drop_oldest(
        &self,
        payers: &[(&ReaderId, Allowance)],
        shards: &[u8],
        until: Timestamp,
        cause: DropCause,
    ) -> Result<u64, RetentionError> {
        let mut total = 0;
        for batch in batches(payers, |(consumer, _)| consumer.name().len()) {
            let queries = shards.iter().map(|&shard| {
                self.log.backlogs(BacklogQuery {
                    shard,
                    min_revision: self.revision,
                    until,
                    readers: batch
                        .iter()
                        .map(|&(consumer, _)| consumer.clone())
                        .collect(),
                    max_spans: (SPANS_PER_QUERY / batch.len()) as u32,
                })
            });
            let measured = try_join_all(queries).await?;
            let mut cursors = vec![Vec::new(); shards.len()];
            let mut dropped = Dropped::default();
            for (index, &(consumer, allowance)) in batch.iter().enumerate() {
                let backlog = measured.iter().map(|shard| shard.readers.get(index));
                let backlog: Vec<&[BacklogSpan]> = backlog
                    .map(|spans| spans.map_or(&[][..], Vec::as_slice))
                    .collect();
                let limit = allowance.limit(fair_share::total_size(&backlog));
                let mut messages = 0;
                for (span, cursors) in fair_share::oldest_spans(&backlog, limit)
                    .iter()
                    .zip(&mut cursors)
                {
                    if span.size.messages > 0 {
                        cursors.push((consumer.clone(), span.end));
                        messages += span.size.messages;
                    }
                }
                dropped.add(consumer, self.sessions.user_of(consumer).as_ref(), messages);
            }
            if self.mode == Mode::Enforce {
                self.advance_cursors(shards, cursors).await?;
                self.log.shards.drops.record(cause, &dropped);
            }
            total += dropped.messages;
        }
        Ok(total)
    }

    /// `cursors` has the new cursors for each of `shards`.
    async fn advance_cursors(
        &self,
        shards: &[u8],
        cursors: Vec<Vec<(ReaderId, Offset)>>,
    ) -> Result<(), RetentionError> {
        let moved = shards.iter().zip(cursors);
        for (&shard, readers) in moved.filter(|(_, readers)| !readers.is_empty()) {
            let command = Command::AdvanceCursors {
                shard,
                readers,
                drops_messages: true,
            };
            self.commit(vec![command]).await?;
        }
        Ok(())
    }

    async fn commit(&self, commands: Vec<Command>) -> Result<(), RetentionError> {
        assert_eq!(self.mode, Mode::Enforce, "a preview changes nothing");
        let core = self.log.peers.core();
        // A new leader drops the same messages, so continuing here would count them twice.
        if core.replica().leader_term().is_none() {
            return Err(RetentionError::NotLeader);
        }
        tokio::time::timeout(COMMIT_TIMEOUT, core.propose_many(commands)).await??;
        Ok(())
    }
}

impl Allowance {
    /// The limit for a backlog of the given size.
    fn limit(self, size: BacklogSize) -> BacklogSize {
        match self {
            Self::Quota(quota) => quota,
            Self::Cut {
                fraction,
                max_bytes,
            } => {
                let cut = (size.stored_bytes as f64 * fraction).ceil() as u64;
                BacklogSize {
                    stored_bytes: size.stored_bytes.saturating_sub(cut.min(max_bytes)),
                    ..BacklogSize::UNLIMITED
                }
            }
        }
    }
}

/// The numbers of the shards that have messages.
fn stored_shards(sizes: &[ShardSize]) -> impl Iterator<Item = u8> {
    let stored = (0..).zip(sizes).filter(|(_, size)| size.start < size.end);
    stored.map(|(shard, _)| shard)
}

/// Splits `items` so that each batch fits into a query or command.
fn batches<T>(items: &[T], name_bytes: impl Fn(&T) -> usize) -> Vec<&[T]> {
    let mut batches = Vec::new();
    let mut start = 0;
    let mut bytes = 0;
    for (index, item) in items.iter().enumerate() {
        bytes += name_bytes(item);
        let end = index + 1;
        let is_full = end - start >= READERS_PER_QUERY || bytes >= NAME_BYTES_PER_QUERY;
        if is_full || end == items.len() {
            batches.push(&items[start..end]);
            start = end;
            bytes = 0;
        }
    }
    batches
}

fn large_backlog(consumer: &ReaderId, user: Option<&UserName>, is_refusing: bool) -> LogAlarm {
    LogAlarm::LargeBacklog(Box::new(LargeBacklog {
        consumer: consumer.clone(),
        user: user.cloned(),
        is_refusing,
    }))
}

const fn is_refusal(alarm: &LogAlarm) -> bool {
    matches!(alarm, LogAlarm::RefusedFilter(_))
}

fn refused_tenants(alarms: &BTreeSet<LogAlarm>) -> BTreeSet<TenantId> {
    let mut tenants = BTreeSet::new();
    for alarm in alarms {
        if let LogAlarm::RefusedFilter(filter) = alarm {
            tenants.insert(filter.tenant());
        }
    }
    tenants
}

/// Whether one of `alarms` is known to refuse publishes because the log is full. A refusal at a
/// tenant's own limit must not lower the threshold for everyone else. A new leader knows the cause
/// only in the default tenant, which has no such limit.
fn is_refusing_for_log(alarms: &BTreeSet<LogAlarm>, refused_for_log: &BTreeSet<TenantId>) -> bool {
    let mut tenants = refused_tenants(alarms).into_iter();
    tenants.any(|tenant| tenant.is_default() || refused_for_log.contains(&tenant))
}

fn log_alarm(alarm: &LogAlarm) {
    let LogAlarm::LargeBacklog(backlog) = alarm else {
        return;
    };
    let text = if backlog.is_refusing && !backlog.consumer.tenant().is_default() {
        "tenant's storage quota or message log is nearly full; refusing the messages for this \
         consumer until it has consumed some"
    } else if backlog.is_refusing {
        "message log is nearly full (sessions.max_log_bytes); refusing the messages for this \
         consumer until it has consumed some"
    } else {
        "message log is filling up (sessions.max_log_bytes); this consumer has one of the largest \
         backlogs"
    };
    tracing::warn!(
        client = backlog.consumer.name(),
        user = backlog.user.as_ref().map(UserName::as_str),
        "{text}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_for_the_log_lowers_its_threshold() {
        let refusal_in = |tenant: TenantId| {
            let filter = TopicFilter::in_tenant(tenant, "orders").unwrap();
            BTreeSet::from([LogAlarm::RefusedFilter(filter)])
        };
        let [acme, globex] = [1, 2].map(TenantId::new);
        let for_log = BTreeSet::from([acme]);
        assert!(is_refusing_for_log(&refusal_in(acme), &for_log));
        assert!(!is_refusing_for_log(&refusal_in(globex), &for_log));
        assert!(!is_refusing_for_log(&BTreeSet::new(), &for_log));

        let after_election = BTreeSet::new();
        let default_refusal = refusal_in(TenantId::DEFAULT);
        assert!(is_refusing_for_log(&default_refusal, &after_election));
        assert!(!is_refusing_for_log(&refusal_in(acme), &after_election));
    }
}
