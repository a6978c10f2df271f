//! The cluster view: members, routes, retained messages, users, rules, API keys, bans, quotas, and
//! the message log's layout and alarms. It is the part of the cluster state that cores stream to
//! replicants.
//!
//! On cores and replicants alike, only [`ClusterView::apply_change`] modifies the tables, so a
//! replicant that has applied every change has the same view as its core.

use std::borrow::Cow;
use std::net::IpAddr;
use std::ops;

use smallvec::SmallVec;

use crate::access::tables::AccessTables;
use crate::access::{Cidr, Policy, UserName};
use crate::admin::{ApiKey, ApiKeys};
use crate::cluster::Cluster;
use crate::cluster::alarm::{LogAlarm, LogAlarms};
use crate::cluster::ban::{Ban, BanSubject};
use crate::cluster::clock::ClockOffset;
use crate::cluster::config::ConfigOverrides;
use crate::cluster::hints::{Hints, HintsByNode};
use crate::cluster::log_layout::{Cores, LogLayout, ReplicaState, ShardSets};
use crate::cluster::log_limits::{LogLimits, NO_LOG_LIMITS};
use crate::cluster::member::Member;
use crate::cluster::profile::{Profile, Profiles};
use crate::cluster::rebalance::Rebalance;
use crate::cluster::shard_map::ShardMap;
use crate::cluster::zone::Zone;
use crate::digest::RowHasher;
use crate::ids::{
    ApiKeyId, Digest, Incarnation, NodeId, ObjectId, Origin, Revision, TenantId, Timestamp,
};
use crate::limits::MAX_RETAINED_PAYLOAD_BYTES;
use crate::object::{Catalog, ConnectorPlacement, ObjectShard, ShardCatalog};
use crate::quota::{Exceeded, Quotas, TenantRetained};
use crate::retained::list::RetainedList;
use crate::retained::replaced::ReplacedMessages;
use crate::retained::scan::{self, ScanResult};
use crate::retained::totals::{RetainedTotals, RetainedUsage};
use crate::retained::{self, Retained, RetainedMessages, RetainedOwner};
use crate::routing::route_list::RouteList;
use crate::routing::route_table::{RouteTable, Rows, Section, Target};
use crate::session::client_id::ClientId;
use crate::state::change::Change;
use crate::state::reply::CommandLimit;
use crate::state::schema::{Bans, Members, Settings};
use crate::table::{SingleRow, Table};
use crate::topic::filter::TopicFilter;
use crate::topic::index::{CacheVersions, MatchCache};
use crate::topic::name::TopicName;

/// Hashed together with the cluster's identity, so that the digest cannot confuse that identity
/// with a table row.
const CLUSTER_TAG: u8 = 0;

#[derive(Debug)]
pub struct ClusterView {
    pub(crate) tables: ViewTables,
    route_versions: CacheVersions,
    /// The last Raft entry whose changes have all been applied.
    revision: Revision,
    /// The node on which this copy of the view lives. Lookups omit that node's routes, since its
    /// broker matches topics against the local subscriptions itself.
    local_node: Option<NodeId>,
    retained_totals: RetainedTotals,
    replaced_usage: RetainedUsage,
    /// The number of members that are not cores.
    replicant_count: usize,
    /// Incremented on every change to the members table.
    members_version: u64,
}

/// The replicated rows of a view. Everything else is derived from them.
#[derive(Clone, Debug, Default)]
pub(crate) struct ViewTables {
    /// The cluster's ID and name. `None` until the cluster has been formed.
    pub(crate) cluster: Option<Cluster>,
    pub(crate) config: ConfigOverrides,
    pub(crate) members: Table<Members>,
    pub(crate) profiles: Table<Profiles>,
    pub(crate) hints: Table<HintsByNode>,
    pub(crate) routes: RouteTable,
    pub(crate) retained: Table<RetainedMessages>,
    pub(crate) replaced: Table<ReplacedMessages>,
    pub(crate) bans: Table<Bans>,
    pub(crate) log_layout: SingleRow<LogLayout>,
    /// Absent until the first resize.
    pub(crate) shard_map: SingleRow<ShardMap>,
    pub(crate) alarms: Table<LogAlarms>,
    pub(crate) log_limits: SingleRow<LogLimits>,
    pub(crate) quotas: SingleRow<Quotas>,
    pub(crate) rebalance: SingleRow<Rebalance>,
    pub(crate) clock_offset: SingleRow<ClockOffset>,
    pub(crate) settings: Table<Settings>,
    pub(crate) access: AccessTables,
    pub(crate) api_keys: Table<ApiKeys>,
    pub(crate) catalog: Catalog,
}

impl ClusterView {
    /// Creates an empty view. `hash_seed` prevents clients from choosing topics that collide in the
    /// caches; it does not affect results.
    pub fn new(hash_seed: u64) -> Self {
        Self::from_tables(ViewTables::default(), Revision::default(), hash_seed)
    }

    pub(crate) fn from_tables(tables: ViewTables, revision: Revision, hash_seed: u64) -> Self {
        let retained_totals = RetainedTotals::from_rows(tables.retained.iter());
        let replaced_usage = tables.replaced_usage();
        let replicant_count = tables.count_replicants();
        Self {
            tables,
            route_versions: CacheVersions::new(hash_seed),
            revision,
            local_node: None,
            retained_totals,
            replaced_usage,
            replicant_count,
            members_version: 0,
        }
    }

    pub const fn local_node(&self) -> Option<NodeId> {
        self.local_node
    }

    /// Sets the node on which this view lives, and excludes that node's routes from topic lookups.
    pub fn set_local_node(&mut self, node: NodeId) {
        self.local_node = Some(node);
        self.route_versions.invalidate_all();
    }

    /// The last Raft entry whose changes have all been applied.
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Records that all changes up to `revision` have been applied.
    pub fn advance(&mut self, revision: Revision) {
        self.revision = revision;
        self.tables.routes.sweep();
    }

    /// The hints that other nodes hold for `node`, or have lost.
    pub fn hints(&self, node: NodeId) -> Option<&Hints> {
        self.tables.hints.get(&node)
    }

    /// Whether any route, stream or queue directs messages to the message log.
    pub fn is_log_used(&self) -> bool {
        self.tables.routes.has_holder(NodeId::LOG) || !self.tables.catalog.is_empty()
    }

    /// Whether `holder` is the local node or its reader of the message log.
    fn is_local(&self, holder: NodeId) -> bool {
        self.local_node == Some(holder.reader_owner())
    }

    fn invalidate_matches(&mut self, holder: NodeId, filter: &TopicFilter) {
        if !self.is_local(holder) {
            self.route_versions.invalidate(filter.pattern());
        }
    }

    pub fn apply_change(&mut self, change: &Change) {
        let tables = &mut self.tables;
        match change.clone() {
            Change::ClusterSet(cluster) => tables.cluster = Some(cluster),
            Change::ConfigSet(config) => tables.config = config,
            Change::MemberSet(member) => {
                self.members_version += 1;
                self.replicant_count += usize::from(!member.roles.is_core());
                let previous = tables.members.insert(member.id, member);
                self.replicant_count -=
                    previous.map_or(0, |member| usize::from(!member.roles.is_core()));
            }
            Change::MemberRemoved { node } => {
                self.members_version += 1;
                tables.profiles.remove(&node);
                let previous = tables.members.remove(&node);
                self.replicant_count -=
                    previous.map_or(0, |member| usize::from(!member.roles.is_core()));
            }
            Change::ProfileSet { node, profile } => {
                tables.profiles.insert(node, *profile);
            }
            Change::HintsSet { node, hints } => {
                match hints {
                    Some(hints) => tables.hints.insert(node, hints),
                    None => tables.hints.remove(&node),
                };
            }
            Change::RouteAdded { origin, filter } => {
                tables.routes.insert(origin, &filter);
                self.invalidate_matches(origin.node, &filter);
            }
            Change::RouteRemoved { node, filter } => {
                tables.routes.remove(node, &filter);
                self.invalidate_matches(node, &filter);
            }
            Change::RouteMoved { from, to, filter } => {
                tables
                    .routes
                    .transfer(from, Origin::of_pseudo_node(to), &filter);
                self.route_versions.invalidate(filter.pattern());
            }
            Change::RoutesDropped { node } => {
                tables.routes.drop_routes(node);
                self.route_versions.invalidate_all();
            }
            Change::RetainedSet { topic, retained } => {
                // Remove the old message first: both may have the same expiry time, and thus the
                // same key in the expiry index.
                if let Some(previous) = tables.retained.get(&topic) {
                    self.retained_totals.remove(&topic, previous);
                }
                self.retained_totals.add(&topic, &retained);
                tables.retained.insert(topic, retained);
            }
            Change::RetainedCleared { topic } => {
                if let Some(removed) = tables.retained.remove(&topic) {
                    self.retained_totals.remove(&topic, &removed);
                }
            }
            Change::RetainedKept { topic } => self.keep_retained(topic),
            Change::RetainedReleased { topic, revision } => {
                if let Some(removed) = tables.replaced.remove(&(topic.clone(), revision)) {
                    self.replaced_usage.remove(&topic, &removed);
                }
            }
            Change::BanSet { subject, ban } => {
                tables.bans.insert(subject, ban);
            }
            Change::BanRemoved { subject } => {
                tables.bans.remove(&subject);
            }
            Change::LogLayoutSet(layout) => tables.log_layout.set(Some(layout)),
            Change::AlarmRaised(alarm) => {
                tables.alarms.insert(alarm, ());
            }
            Change::AlarmCleared(alarm) => {
                tables.alarms.remove(&alarm);
            }
            Change::ShardMapSet(map) => tables.shard_map.set(Some(*map)),
            Change::LogLimitsSet(limits) => tables.log_limits.set(Some(*limits)),
            Change::QuotasSet(quotas) => tables.quotas.set(Some(quotas)),
            Change::ClockOffsetSet(offset) => tables.clock_offset.set(Some(offset)),
            Change::RebalanceSet(rebalance) => tables.rebalance.set(rebalance),
            Change::SettingSet { key, value } => {
                tables.settings.insert(key, value);
            }
            Change::SettingRemoved { key } => {
                tables.settings.remove(&key);
            }
            Change::Catalog(change) => tables.catalog.apply(*change),
            Change::Access(change) => tables.access.apply(*change),
            Change::ApiKeySet { id, key } => {
                tables.api_keys.insert(id, *key);
            }
            Change::ApiKeyRemoved { id } => {
                tables.api_keys.remove(&id);
            }
        }
    }

    fn keep_retained(&mut self, topic: TopicName) {
        let Some(retained) = self.tables.retained.get(&topic) else {
            return;
        };
        let id = (topic.clone(), retained.revision);
        if !self.tables.replaced.contains(&id) {
            self.replaced_usage.add(&topic, retained);
            self.tables.replaced.insert(id, retained.clone());
        }
    }

    pub fn cluster(&self) -> Option<&Cluster> {
        self.tables.cluster.as_ref()
    }

    /// See [`crate::version`]. 0 until the cluster has been formed.
    pub fn cluster_version(&self) -> u16 {
        self.cluster().map_or(0, |cluster| cluster.version)
    }

    pub const fn config(&self) -> &ConfigOverrides {
        &self.tables.config
    }

    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.tables.members.get(&node)
    }

    /// `None` until the node has reported one.
    pub fn profile(&self, node: NodeId) -> Option<&Profile> {
        self.tables.profiles.get(&node)
    }

    /// The tenant whose limits apply to a name with the prefix of `named`. Version 3 has no tenants,
    /// and release 0.3 accepts any client ID, so there such a name must be applied like any other.
    pub(crate) fn charged_tenant(&self, named: TenantId) -> TenantId {
        if named.is_default() || self.cluster_version() < 4 {
            TenantId::DEFAULT
        } else {
            named
        }
    }

    /// Whether the cluster version has profiles.
    pub fn accepts_profiles(&self) -> bool {
        self.cluster_version() >= 4
    }

    pub fn zone(&self, node: NodeId) -> Option<&Zone> {
        self.profile(node)?.zone.as_ref()
    }

    /// False if either node has no zone.
    pub fn share_zone(&self, node: NodeId, other: NodeId) -> bool {
        let zone = self.zone(node);
        zone.is_some() && zone == self.zone(other)
    }

    /// The cores on which shards can be placed.
    pub fn cores(&self) -> Cores<'_> {
        let cores = self.members().filter(|member| member.roles.is_core());
        Cores::new(cores.map(|core| (core, self.profile(core.id))).collect())
    }

    /// Whether `origin` is the current incarnation of a member, and is up.
    pub fn is_live(&self, origin: Origin) -> bool {
        let member = self.member(origin.node);
        member.is_some_and(|member| member.is_up() && member.incarnation == origin.incarnation)
    }

    /// Whether `origin` is live and not suspended, so that other nodes must wait for it.
    pub fn is_active(&self, origin: Origin) -> bool {
        self.is_live(origin) && !self.is_suspended(origin.node)
    }

    pub fn is_suspended(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(Member::is_suspended)
    }

    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.tables.members.iter().map(|(_, member)| member)
    }

    /// A counter that changes whenever the members do. Only comparable within one view instance.
    pub const fn members_version(&self) -> u64 {
        self.members_version
    }

    /// Whether any member is a replicant, and therefore needs the stream of changes.
    pub const fn has_replicants(&self) -> bool {
        self.replicant_count > 0
    }

    /// All routes, in an order that is the same on every node. A pseudo node's incarnation is 0.
    pub fn routes(&self) -> impl Iterator<Item = (NodeId, TopicFilter, Incarnation)> {
        let rows = Section::ALL.into_iter().flat_map(|section| {
            self.tables.routes.scan(section, "", |row| {
                let holders = row.holders();
                Vec::from_iter(
                    holders.map(|holder| (holder.node, row.filter(), holder.incarnation)),
                )
            })
        });
        rows.flatten()
    }

    pub fn route_count(&self) -> usize {
        self.tables.routes.len()
    }

    /// The estimated memory of all routes.
    pub const fn route_bytes(&self) -> u64 {
        self.tables.routes.bytes() as u64
    }

    /// The shards of the message log and their replicas. `None` before the cluster is formed.
    pub const fn log_layout(&self) -> Option<&LogLayout> {
        self.tables.log_layout.get()
    }

    /// `None` if there is no message log.
    pub fn shard_map(&self) -> Option<Cow<'_, ShardMap>> {
        if let Some(map) = self.tables.shard_map.get() {
            return Some(Cow::Borrowed(map));
        }
        let session_shards = self.log_layout()?.shard_count().saturating_sub(1);
        Some(Cow::Owned(ShardMap::initial(session_shards)))
    }

    pub fn shard_sets(&self) -> ShardSets<'_> {
        ShardSets::new(self.tables.shard_map.get())
    }

    /// Includes those that a resize is preparing.
    pub fn is_object_shard(&self, shard: u8) -> bool {
        self.shard_map()
            .is_some_and(|map| map.is_object_shard(shard))
    }

    /// The shard to ask about an object or partition. `None` if that is too new for this view.
    pub fn shard_of_object(&self, id: ObjectId) -> Option<u8> {
        let map = self.shard_map()?;
        let catalog = self.catalog();
        let is_anywhere = || catalog.is_deleted(id) || map.object_shards().count() == 1;
        let shard = catalog.shard_of(id);
        map.number_of(shard.or_else(|| is_anywhere().then_some(ObjectShard::FIRST))?)
    }

    /// `None` unless `shard` is an object shard that is in use.
    pub fn catalog_of(&self, shard: u8) -> Option<ShardCatalog> {
        let shard = self.shard_map()?.object_shard(shard)?;
        Some(ShardCatalog::new(self.catalog().clone(), shard))
    }

    pub fn log_limits(&self) -> &LogLimits {
        self.tables.log_limits.get().unwrap_or(&NO_LOG_LIMITS)
    }

    pub fn has_alarm(&self, alarm: &LogAlarm) -> bool {
        self.tables.alarms.contains(alarm)
    }

    pub fn alarms(&self) -> impl Iterator<Item = &LogAlarm> {
        self.tables.alarms.iter().map(|(alarm, ())| alarm)
    }

    /// Whether the messages for the log's route with this filter are refused.
    pub fn refuses_filter(&self, filter: &TopicFilter) -> bool {
        self.refuses_any_filter() && self.has_alarm(&LogAlarm::RefusedFilter(filter.clone()))
    }

    pub fn refuses_any_filter(&self) -> bool {
        // Only `NoDiskForObjectsIn` sorts after these alarms, and its positions start at 1.
        let alarms = &self.tables.alarms;
        let mut last = alarms.last();
        if matches!(last, Some((LogAlarm::NoDiskForObjectsIn(_), ()))) {
            last = alarms.last_up_to(&LogAlarm::NoDiskForObjectsIn(0));
        }
        matches!(last, Some((LogAlarm::RefusedFilter(_), ())))
    }

    /// Whether appends to the message log are suspended, because a shard has no majority of
    /// replicas with room on their disks.
    pub fn is_log_full(&self) -> bool {
        // This runs for each publish, so the shards are examined only while a disk is full. These
        // alarms sort before all others.
        if !matches!(
            self.tables.alarms.first(),
            Some((LogAlarm::FullDisk(_), ()))
        ) {
            return false;
        }
        let mut shards = self.log_layout().into_iter().flat_map(LogLayout::shards);
        shards.any(|(_, shard)| {
            let replicas = || shard.nodes(ReplicaState::is_assigned);
            let has_full_disk = |node: &NodeId| self.has_alarm(&LogAlarm::FullDisk(*node));
            let full_disks = replicas().filter(has_full_disk).count();
            full_disks > 0 && 2 * full_disks >= replicas().count()
        })
    }

    pub fn clock_offset(&self) -> ClockOffset {
        self.tables.clock_offset.get().copied().unwrap_or_default()
    }

    /// The running or most recent rebalance, unless it was cancelled.
    pub const fn rebalance(&self) -> Option<&Rebalance> {
        self.tables.rebalance.get()
    }

    /// The quotas in force.
    pub fn quotas(&self) -> &Quotas {
        self.tables.quotas.get().unwrap_or(&Quotas::DEFAULT)
    }

    pub fn has_route(&self, node: NodeId, filter: &TopicFilter) -> bool {
        self.tables.routes.contains(node, filter)
    }

    /// Calls `visit` with the targets of every filter that matches `topic`. A target is a route's
    /// holder or a shared subscription group. A node is visited once per matching filter.
    pub fn for_each_target(&self, topic: &TopicName, visit: impl FnMut(Target<'_>)) {
        self.visit_targets(topic.as_str(), visit);
    }

    fn visit_targets(&self, topic: &str, mut visit: impl FnMut(Target<'_>)) {
        self.tables
            .routes
            .for_each_match(topic, Rows::All, &mut |row| {
                row.for_each_target(|holder| !self.is_local(*holder), &mut visit);
            });
    }

    /// Like `for_each_target`, but caches the results of `map_target` until a matching route
    /// changes. Each holder of plain filters is mapped once, however many of them match.
    pub fn cached_targets<'cache, R>(
        &self,
        topic: &str,
        cache: &'cache mut MatchCache<R>,
        mut map_target: impl FnMut(Target<'_>) -> R,
    ) -> &'cache [R] {
        self.route_versions.get_or_compute(cache, topic, |results| {
            let mut mapped = SmallVec::<NodeId, 16>::new();
            let mut text_bytes = 0;
            self.visit_targets(topic, |target| {
                let holder = match target {
                    Target::Node(node) => node,
                    Target::LogReader(node) => node.reader(),
                    Target::Log(filter) | Target::Group { filter, .. } => {
                        // Each filter is decoded anew, so no two topics share it.
                        text_bytes += filter.as_str().len();
                        return results.push(map_target(target));
                    }
                };
                if let Err(index) = mapped.binary_search(&holder) {
                    mapped.insert(index, holder);
                    results.push(map_target(target));
                }
            });
            text_bytes
        })
    }

    /// The nodes among the targets whose persistent sessions read `topic` from the log. This does
    /// not decode the routes of groups, of which one client can have thousands.
    pub fn cached_log_readers<'cache>(
        &self,
        topic: &str,
        cache: &'cache mut MatchCache<NodeId>,
    ) -> &'cache [NodeId] {
        self.route_versions.get_or_compute(cache, topic, |readers| {
            let mut add_reader = |target: Target<'_>| {
                if let Target::LogReader(node) = target
                    && let Err(index) = readers.binary_search(&node)
                {
                    readers.insert(index, node);
                }
            };
            self.tables
                .routes
                .for_each_match(topic, Rows::Plain, &mut |row| {
                    row.for_each_target(|holder| !self.is_local(*holder), &mut add_reader);
                });
            0
        })
    }

    pub fn retained(&self, topic: &TopicName) -> Option<&Retained> {
        self.tables.retained.get(topic)
    }

    /// The message that `revision` has stored, if it has been replaced or cleared since, and is kept
    /// for a session that has not acknowledged it.
    pub fn replaced_retained(&self, topic: &TopicName, revision: Revision) -> Option<&Retained> {
        self.tables.replaced.get(&(topic.clone(), revision))
    }

    /// The quotas on bytes apply to the kept messages separately, so that a subscriber cannot use
    /// up a publisher's.
    pub(crate) fn has_room_to_keep(&self, topic: &TopicName, retained: &Retained) -> bool {
        let charge = (&retained.owner, retained.size(topic));
        let tenant = self.charged_tenant(topic.tenant());
        self.replaced_usage
            .check(self.quotas(), tenant, charge, None)
            .is_ok()
    }

    /// Calls `visit` for each retained message after `after` that matches `filter`, in topic order.
    /// Stops when `visit` returns `false` or `limit` topics have been examined, matching or not.
    pub fn for_each_retained(
        &self,
        filter: &TopicFilter,
        after: Option<&TopicName>,
        limit: usize,
        visit: impl FnMut(&TopicName, &Retained) -> bool,
    ) -> ScanResult {
        scan::scan(&self.tables.retained, filter, after, limit, visit)
    }

    pub fn retained_list(&self) -> RetainedList {
        RetainedList(self.tables.retained.clone())
    }

    pub fn retained_count(&self) -> usize {
        self.tables.retained.len()
    }

    /// Checks whether `owner` can retain `message` within the quotas.
    pub fn check_retained(
        &self,
        topic: &TopicName,
        message: &retained::Message,
        owner: &RetainedOwner,
    ) -> Result<(), Exceeded> {
        if message.bytes() > MAX_RETAINED_PAYLOAD_BYTES {
            return Err(Exceeded {
                kind: CommandLimit::RetainedMessage,
                limit: MAX_RETAINED_PAYLOAD_BYTES as u64,
            });
        }
        let quotas = self.quotas();
        let tenant = self.charged_tenant(topic.tenant());
        let replaced = self
            .retained(topic)
            .map(|old| (&old.owner, old.size(topic)));
        if replaced.is_none() {
            let count = self.retained_count() as u64 + 1;
            let own = self.retained_totals.usage().of_tenant(tenant);
            quotas.check_retained_count(count, own.messages + 1)?;
        }
        let size = retained::row_size(topic, message, owner);
        let growth = size.saturating_sub(replaced.map_or(0, |(_, freed)| freed));
        self.check_stored(CommandLimit::TenantStoredBytes, tenant, 0, growth)?;
        self.retained_totals
            .usage()
            .check(quotas, tenant, (owner, size), replaced)
    }

    /// Checks whether `max_stored_bytes` lets a tenant store a further `growth` bytes. A view does
    /// not know its `client_bytes`, so only a core's check is final.
    pub(crate) fn check_stored(
        &self,
        kind: CommandLimit,
        tenant: TenantId,
        client_bytes: u64,
        growth: u64,
    ) -> Result<(), Exceeded> {
        if tenant.is_default() || growth == 0 {
            return Ok(());
        }
        let quota = self.policy().tenants().quotas(tenant).max_stored_bytes;
        Exceeded::check(kind, quota, || {
            let stored = self.stored_bytes_of(tenant, client_bytes);
            stored.saturating_add(growth)
        })
    }

    /// What a tenant has stored or reserved in the cluster state.
    pub(crate) fn stored_bytes_of(&self, tenant: TenantId, client_bytes: u64) -> u64 {
        let reserved = self.catalog().usage_of(tenant).reserved_bytes();
        reserved.saturating_add(self.retained_of(tenant).bytes + client_bytes)
    }

    /// For the default tenant, this visits the others that have any.
    pub fn retained_of(&self, tenant: TenantId) -> TenantRetained {
        let usage = self.retained_totals.usage();
        if !tenant.is_default() {
            return usage.of_tenant(tenant);
        }
        let mut rest = TenantRetained {
            messages: self.retained_count() as u64,
            bytes: usage.bytes(),
        };
        for other in usage.by_tenant.values() {
            rest.messages -= other.messages;
            rest.bytes -= other.bytes;
        }
        rest
    }

    /// The tenants that have a retained message or an object. One may be listed twice.
    pub fn storing_tenants(&self) -> impl Iterator<Item = TenantId> {
        let retaining = self.retained_totals.usage().by_tenant.keys().copied();
        retaining.chain(self.catalog().owners())
    }

    pub fn retained_bytes(&self) -> u64 {
        self.retained_totals.usage().bytes()
    }

    /// The topics of retained messages that expired before `cutoff`, oldest first. They stay in the
    /// view until a Raft entry removes them.
    pub fn retained_expired_before(&self, cutoff: Timestamp) -> impl Iterator<Item = &TopicName> {
        self.retained_totals.expired_before(cutoff)
    }

    /// The streams and queues.
    pub const fn catalog(&self) -> &Catalog {
        &self.tables.catalog
    }

    pub fn connector_placement(&self) -> ConnectorPlacement {
        let serving = self.members().filter(|member| member.is_serving());
        let nodes = serving.map(|member| (member.id, member.version.as_str()));
        ConnectorPlacement::new(self.catalog().clone(), nodes, self.cluster_version())
    }

    /// The users and ACL rules in force.
    pub const fn policy(&self) -> &Policy {
        &self.tables.access.policy
    }

    pub fn api_key(&self, id: ApiKeyId) -> Option<&ApiKey> {
        self.tables.api_keys.get(&id)
    }

    /// The API keys and login keys in ID order. Expired ones remain until further keys are created.
    pub fn api_keys(&self) -> impl Iterator<Item = (ApiKeyId, &ApiKey)> {
        self.tables.api_keys.iter().map(|(id, key)| (*id, key))
    }

    pub fn ban(&self, subject: &BanSubject) -> Option<&Ban> {
        self.tables.bans.get(subject)
    }

    /// The bans on the ranges that contain `address` for a client of `tenant`, expired or not.
    /// Those of the default tenant apply to all.
    pub fn bans_on_address(&self, tenant: TenantId, address: IpAddr) -> impl Iterator<Item = &Ban> {
        let own = (!tenant.is_default()).then_some(tenant);
        let tenants = own.into_iter().chain([TenantId::DEFAULT]);
        tenants.flat_map(move |tenant| self.own_bans_on_address(tenant, address))
    }

    /// Only the tenant's own. Takes two lookups for each prefix length that some ban of it has.
    pub fn own_bans_on_address(
        &self,
        tenant: TenantId,
        address: IpAddr,
    ) -> impl Iterator<Item = &Ban> {
        let mut min_prefix_len = 0;
        let candidates = std::iter::from_fn(move || {
            let from = BanSubject::address(tenant, Cidr::lower_bound(min_prefix_len));
            let (next, _) = self.tables.bans.range(from..).next()?;
            let next = next.range().filter(|_| next.tenant() == tenant)?;
            min_prefix_len = next.prefix_len().checked_add(1)?;
            Cidr::containing(address, next.prefix_len())
        });
        candidates.filter_map(move |range| self.ban(&BanSubject::address(tenant, range)))
    }

    /// Whether a ban that is active at `now` matches the client ID, the user or the address.
    pub fn is_banned(
        &self,
        client: &ClientId,
        user: Option<&UserName>,
        address: IpAddr,
        now: Timestamp,
    ) -> bool {
        let subjects = [
            Some(BanSubject::Client(client.clone())),
            user.map(|user| BanSubject::User(user.to_string())),
        ];
        let mut bans = subjects
            .iter()
            .flatten()
            .filter_map(|subject| self.ban(subject))
            .chain(self.bans_on_address(client.tenant(), address));
        bans.any(|ban| !ban.has_expired(now))
    }

    /// Iterates over a tenant's bans in order, starting at `subject`. Visits those of all tenants.
    pub fn bans_of(
        &self,
        tenant: TenantId,
        subject: Option<&BanSubject>,
    ) -> impl Iterator<Item = (&BanSubject, &Ban)> {
        let bans = self.bans_from(subject);
        bans.filter(move |(subject, _)| subject.tenant() == tenant)
    }

    /// Iterates over the bans of all tenants in order, starting at `subject`.
    pub fn bans_from(
        &self,
        subject: Option<&BanSubject>,
    ) -> impl Iterator<Item = (&BanSubject, &Ban)> {
        let from = subject.cloned();
        let from = from.map_or(ops::Bound::Unbounded, ops::Bound::Included);
        self.tables.bans.range((from, ops::Bound::Unbounded))
    }

    /// A point-in-time copy of the routes that can be scanned without locking the view.
    pub fn route_list(&self) -> RouteList {
        RouteList::new(self.tables.routes.clone())
    }

    pub fn ban_count(&self) -> usize {
        self.tables.bans.len()
    }

    pub fn setting(&self, key: &str) -> Option<&str> {
        self.tables
            .settings
            .get(&key.to_owned())
            .map(String::as_str)
    }

    pub fn setting_count(&self) -> usize {
        self.tables.settings.len()
    }

    /// A hash of the tables, equal on all nodes with the same view, whether it was built from
    /// changes or from a snapshot.
    pub fn digest(&self) -> Digest {
        self.tables.digest()
    }

    /// Asserts that the derived data matches the tables.
    pub fn validate(&self) {
        let tables = &self.tables;
        tables.validate();
        assert_eq!(self.replicant_count, tables.count_replicants());
        let totals = RetainedTotals::from_rows(tables.retained.iter());
        assert_eq!(self.retained_totals, totals);
        assert_eq!(self.replaced_usage, tables.replaced_usage());
    }
}

impl ViewTables {
    /// Whether `origin` is the current incarnation of a member that is up.
    pub(crate) fn is_up(&self, origin: Origin) -> bool {
        let member = self.members.get(&origin.node);
        member.is_some_and(|member| member.is_up() && member.incarnation == origin.incarnation)
    }

    /// Whether the member or route that `alarm` concerns exists.
    pub(crate) fn has_subject_of(&self, alarm: &LogAlarm) -> bool {
        match alarm {
            LogAlarm::FullDisk(node) => self.members.contains(node),
            LogAlarm::LargeBacklog(_)
            | LogAlarm::NoReserve
            | LogAlarm::NoDiskForObjects
            | LogAlarm::NoDiskForObjectsIn(_) => true,
            LogAlarm::RefusedFilter(filter) => self.routes.contains(NodeId::LOG, filter),
        }
    }

    fn replaced_usage(&self) -> RetainedUsage {
        let mut usage = RetainedUsage::default();
        for ((topic, _), retained) in self.replaced.iter() {
            usage.add(topic, retained);
        }
        usage
    }

    fn count_replicants(&self) -> usize {
        let members = self.members.iter();
        members
            .filter(|(_, member)| !member.roles.is_core())
            .count()
    }

    pub(crate) fn digest(&self) -> Digest {
        [
            self.config.digest(),
            self.members.digest(),
            self.profiles.digest(),
            self.hints.digest(),
            self.routes.digest(),
            self.retained.digest(),
            self.replaced.digest(),
            self.bans.digest(),
            self.log_layout.digest(),
            self.alarms.digest(),
            self.log_limits.digest(),
            self.shard_map.digest(),
            self.quotas.digest(),
            self.rebalance.digest(),
            self.clock_offset.digest(),
            self.settings.digest(),
            self.access.digest(),
            self.api_keys.digest(),
            self.catalog.digest(),
        ]
        .into_iter()
        .fold(cluster_digest(self.cluster.as_ref()), Digest::with)
    }

    fn validate(&self) {
        self.members.validate();
        self.profiles.validate();
        self.hints.validate();
        self.routes.validate();
        self.retained.validate();
        self.replaced.validate();
        self.bans.validate();
        self.alarms.validate();
        self.settings.validate();
        self.access.validate();
        self.api_keys.validate();
        self.catalog.validate();
    }
}

fn cluster_digest(cluster: Option<&Cluster>) -> Digest {
    let mut hasher = RowHasher::new(CLUSTER_TAG);
    if let Some(cluster) = cluster {
        hasher.write_u64(cluster.id.get() as u64);
        hasher.write_u64((cluster.id.get() >> 64) as u64);
        hasher.write_str(cluster.name.as_str());
        hasher.write_u64(cluster.formed_at.get());
        hasher.write_u64(u64::from(cluster.version));
        hasher.write_u64(u64::from(cluster.awaited_cores));
    }
    hasher.finish()
}
