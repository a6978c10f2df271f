//! The streamed part of the cluster state: all that a replicant knows.
//!
//! A view is changed by [`ClusterView::fold`] alone, on cores and replicants
//! alike. So a replicant that folded every change has what the core has.

use std::ops;
use std::sync::OnceLock;

use crate::cluster::Cluster;
use crate::cluster::ban::{Ban, BanSubject};
use crate::cluster::member::Member;
use crate::ids::{Digest, Incarnation, NodeId, Revision, Timestamp};
use crate::limits::{MAX_RETAINED_BYTES, MAX_RETAINED_PAYLOAD_BYTES, MAX_ROUTE_BYTES};
use crate::retained::scan::{self, ScanResult};
use crate::retained::totals::RetainedTotals;
use crate::retained::{self, Retained, RetainedQuota};
use crate::routing::route_index::{RouteIndex, Target};
use crate::routing::route_list::RouteList;
use crate::routing::route_table::{RouteTable, route_weight};
use crate::state::change::Change;
use crate::state::digest::RowHasher;
use crate::state::reply::CommandLimit;
use crate::state::schema::{Bans, Members, RetainedMessages, RouteKey, Settings};
use crate::state::table::Table;
use crate::topic::filter::TopicFilter;
use crate::topic::index::MatchCache;
use crate::topic::name::TopicName;

const CLUSTER_TAG: u8 = 0;
/// Dropped routes that are removed from the index each time the view advances.
const SWEPT_ROUTES: usize = 512;

#[derive(Debug)]
pub struct ClusterView {
    pub(crate) tables: ViewTables,
    /// Built on the first lookup or persistent subscription. It takes more memory than the
    /// routes themselves, and a node without clients may never need it.
    route_index: OnceLock<RouteIndex>,
    /// Of the last entry that is in it.
    revision: Revision,
    /// Whose routes are not in it: that node knows its own subscribers.
    own: Option<NodeId>,
    /// Nobody publishes here, so it is of no interest what the log has to keep.
    is_without_log: bool,
    hash_seed: u64,
    retained_totals: RetainedTotals,
    /// Members that are no cores.
    replicants: usize,
    /// Counts the changes of members.
    member_changes: u64,
}

/// The part of a view that is data; the rest is derived from it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ViewTables {
    pub(crate) cluster: Option<Cluster>,
    pub(crate) members: Table<Members>,
    pub(crate) routes: RouteTable,
    pub(crate) retained: Table<RetainedMessages>,
    pub(crate) bans: Table<Bans>,
    pub(crate) settings: Table<Settings>,
}

impl ClusterView {
    /// An empty view. The seed keeps clients from choosing topics that collide
    /// in the index; it never shows in what the view answers.
    pub fn new(hash_seed: u64) -> Self {
        Self::from_tables(ViewTables::default(), hash_seed)
    }

    pub(crate) fn from_tables(tables: ViewTables, hash_seed: u64) -> Self {
        let retained_totals = RetainedTotals::of(tables.retained.iter());
        let replicants = tables.replicants();
        Self {
            tables,
            route_index: OnceLock::new(),
            revision: Revision::default(),
            own: None,
            is_without_log: false,
            hash_seed,
            retained_totals,
            replicants,
            member_changes: 0,
        }
    }

    pub const fn own(&self) -> Option<NodeId> {
        self.own
    }

    /// From now on the view is asked for messages of this node: its own routes are no
    /// targets of them.
    pub fn set_own(&mut self, node: NodeId) {
        self.own = Some(node);
        self.route_index = OnceLock::new();
    }

    pub const fn is_without_log(&self) -> bool {
        self.is_without_log
    }

    /// From now on the log is no target, which takes less memory.
    pub fn leave_out_log(&mut self) {
        self.is_without_log = true;
        self.route_index = OnceLock::new();
    }

    /// Up to which entry all changes are in it.
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// They are in it up to there.
    pub fn advance(&mut self, revision: Revision) {
        self.revision = revision;
        if let Some(index) = self.route_index.get_mut() {
            index.sweep(SWEPT_ROUTES);
        }
    }

    /// Whether there is anything that the message log is to keep.
    pub fn is_log_used(&self) -> bool {
        self.tables.routes_of(NodeId::LOG).next().is_some()
    }

    /// Whether the index has routes of that holder.
    fn is_target(&self, holder: NodeId) -> bool {
        let own = self.own;
        let is_own = own.is_some_and(|own| holder == own || holder == own.reader());
        let is_left_out = self.is_without_log && holder == NodeId::LOG;
        !is_own && !is_left_out
    }

    pub fn fold(&mut self, change: &Change) {
        let is_target = match change {
            Change::RouteAdded { origin, .. } => self.is_target(origin.node),
            _ => false,
        };
        let tables = &mut self.tables;
        match change.clone() {
            Change::Formed(cluster) => tables.cluster = Some(cluster),
            Change::MemberSet(member) => {
                self.member_changes += 1;
                self.replicants += usize::from(!member.roles.is_core());
                let before = tables.members.insert(member.id, member);
                self.replicants -= before.map_or(0, |it| usize::from(!it.roles.is_core()));
            }
            Change::MemberRemoved { node } => {
                self.member_changes += 1;
                let before = tables.members.remove(&node);
                self.replicants -= before.map_or(0, |it| usize::from(!it.roles.is_core()));
            }
            Change::RouteAdded { origin, filter } => {
                let node = origin.node;
                if let Some(index) = self.route_index.get_mut()
                    && is_target
                {
                    index.insert(&filter, node);
                }
                tables
                    .routes
                    .insert(RouteKey { node, filter }, origin.incarnation);
                if is_target && !node.is_member() {
                    // Message log traffic will need the index. Building it later in one go
                    // would hold the lock for as long as there are routes to insert.
                    self.route_index();
                }
            }
            Change::RouteRemoved { node, filter } => {
                if let Some(index) = self.route_index.get_mut() {
                    index.remove(&filter, node);
                }
                tables.routes.remove(&RouteKey { node, filter });
            }
            Change::RoutesDropped { node } => self.drop_routes(node),
            Change::RetainedSet { topic, retained } => {
                // The old one first: both may expire at the same moment.
                if let Some(before) = tables.retained.get(&topic) {
                    self.retained_totals.remove(&topic, before);
                }
                self.retained_totals.add(&topic, &retained);
                tables.retained.insert(topic, retained);
            }
            Change::RetainedCleared { topic } => {
                if let Some(removed) = tables.retained.remove(&topic) {
                    self.retained_totals.remove(&topic, &removed);
                }
            }
            Change::BanSet { subject, ban } => {
                tables.bans.insert(subject, ban);
            }
            Change::BanRemoved { subject } => {
                tables.bans.remove(&subject);
            }
            Change::SettingSet { key, value } => {
                tables.settings.insert(key, value);
            }
            Change::SettingRemoved { key } => {
                tables.settings.remove(&key);
            }
        }
    }

    fn drop_routes(&mut self, node: NodeId) {
        if let Some(routes) = self.tables.routes.remove_holder(node)
            && let Some(index) = self.route_index.get_mut()
        {
            index.drop_holder(node, routes);
        }
    }

    pub fn cluster(&self) -> Option<&Cluster> {
        self.tables.cluster.as_ref()
    }

    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.tables.members.get(&node)
    }

    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.tables.members.iter().map(|(_, member)| member)
    }

    /// Another number for other members, as long as it is one view.
    pub const fn member_changes(&self) -> u64 {
        self.member_changes
    }

    /// Whether anybody has to be told of changes.
    pub const fn has_replicants(&self) -> bool {
        self.replicants > 0
    }

    /// In order of node, then filter.
    pub fn routes(&self) -> impl Iterator<Item = (NodeId, &TopicFilter, Incarnation)> {
        self.tables
            .routes
            .iter()
            .map(|(key, incarnation)| (key.node, &key.filter, *incarnation))
    }

    pub fn route_count(&self) -> usize {
        self.tables.routes.len()
    }

    /// Whether one more route keeps to the cluster's bound.
    pub(crate) fn has_room_for(&self, filter: &TopicFilter) -> bool {
        self.tables.routes.bytes() + route_weight(filter) <= MAX_ROUTE_BYTES
    }

    pub fn has_route(&self, node: NodeId, filter: &TopicFilter) -> bool {
        let filter = filter.clone();
        self.tables.routes.contains(&RouteKey { node, filter })
    }

    /// Says for every filter that matches who gets the message. A node may be
    /// named more than once, when several of its filters match.
    pub fn for_each_target(&self, topic: &TopicName, found: impl FnMut(Target<'_>)) {
        self.route_index().for_each_target(topic.as_str(), found);
    }

    /// The same from memory, as long as no filter that matches came or went:
    /// what `make` made of each target the first time.
    pub fn cached_targets<'cache, R>(
        &self,
        topic: &str,
        cache: &'cache mut MatchCache<R>,
        make: impl FnMut(Target<'_>) -> R,
    ) -> &'cache [R] {
        self.route_index().cached_targets(topic, cache, make)
    }

    pub fn retained(&self, topic: &TopicName) -> Option<&Retained> {
        self.tables.retained.get(topic)
    }

    /// Calls `found` for each retained message whose topic matches and lies after
    /// `after`, in the order of topics, for as long as it says true and no more than
    /// `limit` topics have been looked at, those that do not match too.
    pub fn for_each_retained(
        &self,
        filter: &TopicFilter,
        after: Option<&TopicName>,
        limit: usize,
        found: impl FnMut(&TopicName, &Retained) -> bool,
    ) -> ScanResult {
        scan::scan(&self.tables.retained, filter, after, limit, found)
    }

    pub fn retained_count(&self) -> usize {
        self.tables.retained.len()
    }

    /// Whether one more retained message keeps to the bound, or which part of it it does
    /// not keep to.
    pub fn check_retained(
        &self,
        topic: &TopicName,
        message: &retained::Message,
        within: RetainedQuota,
    ) -> Result<(), (CommandLimit, u64)> {
        if message.bytes() > MAX_RETAINED_PAYLOAD_BYTES {
            let limit = MAX_RETAINED_PAYLOAD_BYTES as u64;
            return Err((CommandLimit::RetainedMessage, limit));
        }
        let replaced = self.retained(topic).map(|old| old.weight(topic));
        let messages = u64::from(within.messages);
        if replaced.is_none() && self.retained_count() as u64 >= messages {
            return Err((CommandLimit::RetainedMessages, messages));
        }
        let bytes = within.bytes.min(MAX_RETAINED_BYTES);
        let rest = self.retained_bytes() - replaced.unwrap_or(0);
        if rest + retained::row_weight(topic, message) > bytes {
            return Err((CommandLimit::RetainedTotal, bytes));
        }
        Ok(())
    }

    pub fn retained_bytes(&self) -> u64 {
        self.retained_totals.bytes()
    }

    /// Those that expired before that, the oldest first. They are there until an entry of
    /// the log has them removed.
    pub fn retained_expired_before(&self, moment: Timestamp) -> impl Iterator<Item = &TopicName> {
        self.retained_totals.expired_before(moment)
    }

    pub fn ban(&self, subject: &BanSubject) -> Option<&Ban> {
        self.tables.bans.get(subject)
    }

    pub fn banned(&self) -> impl Iterator<Item = &BanSubject> {
        self.tables.bans.iter().map(|(subject, _)| subject)
    }

    /// With what is said of them, from that one on.
    pub fn bans_from(
        &self,
        subject: Option<&BanSubject>,
    ) -> impl Iterator<Item = (&BanSubject, &Ban)> {
        let from = subject.cloned();
        let from = from.map_or(ops::Bound::Unbounded, ops::Bound::Included);
        self.tables.bans.range((from, ops::Bound::Unbounded))
    }

    /// The routes of this moment, to be looked through without holding up the view.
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

    /// The rest of the keys that begin like that. There are few settings, and it is asked for
    /// each message.
    pub(crate) fn settings_under(&self, prefix: &str) -> impl Iterator<Item = &str> {
        let settings = self.tables.settings.iter();
        settings.filter_map(move |(key, _)| key.strip_prefix(prefix))
    }

    pub fn setting_count(&self) -> usize {
        self.tables.settings.len()
    }

    /// Equal on every node that holds the same view, however it got it.
    pub fn digest(&self) -> Digest {
        self.tables.digest()
    }

    /// Asserts what must hold between the tables and what is derived from them.
    pub fn validate(&self) {
        let tables = &self.tables;
        tables.validate();
        assert_eq!(self.replicants, tables.replicants());
        let totals = RetainedTotals::of(tables.retained.iter());
        assert_eq!(self.retained_totals, totals);
        if let Some(index) = self.route_index.get() {
            index.validate(self.targets());
        }
    }

    fn route_index(&self) -> &RouteIndex {
        self.route_index.get_or_init(|| {
            let mut index = RouteIndex::new(self.hash_seed);
            for (filter, node) in self.targets() {
                index.insert(filter, node);
            }
            index
        })
    }

    /// The routes that the index has.
    fn targets(&self) -> impl Iterator<Item = (&TopicFilter, NodeId)> {
        let routes = self.tables.routes.iter();
        let others = routes.filter(|(key, _)| self.is_target(key.node));
        others.map(|(key, _)| (&key.filter, key.node))
    }
}

impl ViewTables {
    pub(crate) fn routes_of(
        &self,
        node: NodeId,
    ) -> impl Iterator<Item = (&RouteKey, &Incarnation)> {
        self.routes.held_by(node)
    }

    fn replicants(&self) -> usize {
        let members = self.members.iter();
        members.filter(|(_, it)| !it.roles.is_core()).count()
    }

    pub(crate) fn digest(&self) -> Digest {
        [
            self.members.digest(),
            self.routes.digest(),
            self.retained.digest(),
            self.bans.digest(),
            self.settings.digest(),
        ]
        .into_iter()
        .fold(cluster_digest(self.cluster.as_ref()), Digest::with)
    }

    fn validate(&self) {
        self.members.validate();
        self.routes.validate();
        self.retained.validate();
        self.bans.validate();
        self.settings.validate();
    }
}

fn cluster_digest(cluster: Option<&Cluster>) -> Digest {
    let mut hasher = RowHasher::new(CLUSTER_TAG);
    if let Some(cluster) = cluster {
        hasher.number(cluster.id.get() as u64);
        hasher.number((cluster.id.get() >> 64) as u64);
        hasher.text(cluster.name.as_str());
        hasher.number(cluster.formed.get());
    }
    hasher.finish()
}
