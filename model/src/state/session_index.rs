//! Data derived from the persistent sessions and logged groups in the cluster state: their use of
//! the quotas, expiry queues, the readers of each filter, and reference counts for the routes that
//! they need. It is not part of snapshots, and is rebuilt from the tables on restore.
//!
//! Several subscriptions can need the same route. A route's presence in the route table counts as
//! its first reference; this index counts only the others.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{NodeId, Timestamp};
use crate::quota::Usage;
use crate::retained::replaced::RetainedId;
use crate::session::client_id::ClientId;
use crate::session::group::LoggedGroup;
use crate::session::{PersistentSession, PersistentSubscription, is_logged, is_logged_for_group};
use crate::state::core_tables::CoreRows;
use crate::state::readers::Readers;
use crate::state::user_sessions::UserSessions;
use crate::state::view::ViewTables;
use crate::topic::filter::TopicFilter;
use crate::topic::shape::{Shape, ShapeSet};

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SessionIndex {
    /// The size of all sessions, subscriptions and groups.
    pub(super) bytes: Usage,
    /// The complex shapes among the subscriptions and groups.
    pub(super) complex_shapes: ShapeSet,
    pub(super) by_user: UserSessions,
    pub(super) readers: Readers<ClientId>,
    /// The groups' shared filters, by the plain filter that each reads.
    pub(super) group_readers: Readers<TopicFilter>,
    /// Offline sessions, ordered by expiry time.
    expiry_queue: BTreeSet<(Timestamp, ClientId)>,
    /// All groups, ordered by expiry time.
    group_expiry_queue: BTreeSet<(Timestamp, TopicFilter)>,
    /// The number of references from the sessions' checkpoints to each retained message.
    unacknowledged_retained: BTreeMap<RetainedId, u32>,
    /// References to each route beyond the first, by holder. Most routes have only one and are not
    /// listed. No holder's map is empty.
    extra_refs: BTreeMap<NodeId, RefCounts>,
}

/// The reference counts of one holder's routes.
pub(super) type RefCounts = BTreeMap<TopicFilter, u32>;

/// Reference counts by route holder and filter. `apply::sessions` explains which routes a
/// subscription needs.
type RouteRefCounts = BTreeMap<(NodeId, TopicFilter), u32>;

/// Computes the full reference counts, including first references, from the tables in `rows`.
pub(super) fn count_route_refs(rows: &CoreRows, view: &ViewTables) -> RouteRefCounts {
    let mut routes = RouteRefCounts::new();
    let mut add_ref = |holder, filter: &TopicFilter| {
        *routes.entry((holder, filter.clone())).or_default() += 1;
    };
    for (filter, _) in rows.groups.iter() {
        add_ref(NodeId::LOG, filter);
        add_ref(NodeId::LOG, &filter.unshared());
    }
    for ((client, filter), subscription) in rows.subscriptions.iter() {
        if is_logged_for_group(filter, subscription.params) {
            add_ref(NodeId::LOG, filter);
        }
        if is_logged(filter, subscription.params) {
            add_ref(NodeId::LOG, filter);
            if let Some(owner) = rows.owners.get(client)
                && view.is_up(owner.origin())
            {
                add_ref(owner.node.reader(), filter);
            }
        }
    }
    routes
}

impl SessionIndex {
    pub(super) fn from_rows(rows: &CoreRows, view: &ViewTables) -> Self {
        let mut index = Self::default();
        for (client, session) in rows.sessions.iter() {
            index.add_session(client, session);
            index.by_user.update(client, None, Some(session));
        }
        for ((client, filter), subscription) in rows.subscriptions.iter() {
            index.set_reader(client, filter, *subscription);
            let user = rows.sessions.get(client).and_then(PersistentSession::user);
            index.add_subscription(user, client, filter);
        }
        for (filter, group) in rows.groups.iter() {
            index.add_group(filter, group);
        }
        for ((holder, filter), count) in count_route_refs(rows, view) {
            if count > 1 {
                let refs = index.extra_refs.entry(holder).or_default();
                refs.insert(filter, count - 1);
            }
        }
        index
    }

    pub(super) fn add_session(&mut self, client: &ClientId, session: &PersistentSession) {
        self.bytes.add(session.user(), session.size(client) as u64);
        if let Some(expires) = session.expires {
            self.expiry_queue.insert((expires, client.clone()));
        }
        for id in session.unacknowledged_retained() {
            *self.unacknowledged_retained.entry(id).or_default() += 1;
        }
    }

    pub(super) fn remove_session(&mut self, client: &ClientId, session: &PersistentSession) {
        self.bytes
            .remove(session.user(), session.size(client) as u64);
        if let Some(expires) = session.expires {
            self.expiry_queue.remove(&(expires, client.clone()));
        }
        for id in session.unacknowledged_retained() {
            if let Entry::Occupied(mut references) = self.unacknowledged_retained.entry(id) {
                *references.get_mut() -= 1;
                if *references.get() == 0 {
                    references.remove();
                }
            }
        }
    }

    /// Whether any session has yet to acknowledge the retained message.
    pub(super) fn is_unacknowledged(&self, id: &RetainedId) -> bool {
        self.unacknowledged_retained.contains_key(id)
    }

    /// Lists the session as a reader of `filter` if the subscription is served from the log, and
    /// otherwise removes it.
    pub(super) fn set_reader(
        &mut self,
        client: &ClientId,
        filter: &TopicFilter,
        subscription: PersistentSubscription,
    ) {
        if is_logged(filter, subscription.params) {
            self.readers.set(client, filter, subscription.since);
        } else {
            self.readers.remove(client, filter);
        }
    }

    /// `user` is that of the session, here and in `remove_subscription`.
    pub(super) fn add_subscription(
        &mut self,
        user: Option<&str>,
        client: &ClientId,
        filter: &TopicFilter,
    ) {
        let size = PersistentSubscription::size(client, filter);
        self.bytes.add(user, size as u64);
        if let Some(shape) = Shape::if_complex(filter.pattern()) {
            self.complex_shapes.add(shape);
        }
    }

    pub(super) fn remove_subscription(
        &mut self,
        user: Option<&str>,
        client: &ClientId,
        filter: &TopicFilter,
    ) {
        let size = PersistentSubscription::size(client, filter);
        self.bytes.remove(user, size as u64);
        if let Some(shape) = Shape::if_complex(filter.pattern()) {
            self.complex_shapes.remove(&shape);
        }
    }

    /// The session that expired first, if any has expired by `time`.
    pub(super) fn oldest_expired(&self, time: Timestamp) -> Option<&ClientId> {
        let (expires, client) = self.expiry_queue.first()?;
        (*expires <= time).then_some(client)
    }

    pub(super) fn add_group(&mut self, filter: &TopicFilter, group: &LoggedGroup) {
        self.bytes.add(None, group.size(filter) as u64);
        self.group_expiry_queue
            .insert((group.expires, filter.clone()));
        self.group_readers
            .set(filter, &filter.unshared(), group.since);
        if let Some(shape) = Shape::if_complex(filter.pattern()) {
            self.complex_shapes.add(shape);
        }
    }

    pub(super) fn update_group(
        &mut self,
        filter: &TopicFilter,
        old: &LoggedGroup,
        new: &LoggedGroup,
    ) {
        assert_eq!(old.since, new.since, "a group is created only once");
        self.bytes.remove(None, old.size(filter) as u64);
        self.bytes.add(None, new.size(filter) as u64);
        self.group_expiry_queue
            .remove(&(old.expires, filter.clone()));
        self.group_expiry_queue
            .insert((new.expires, filter.clone()));
    }

    pub(super) fn remove_group(&mut self, filter: &TopicFilter, group: &LoggedGroup) {
        self.bytes.remove(None, group.size(filter) as u64);
        self.group_expiry_queue
            .remove(&(group.expires, filter.clone()));
        self.group_readers.remove(filter, &filter.unshared());
        if let Some(shape) = Shape::if_complex(filter.pattern()) {
            self.complex_shapes.remove(&shape);
        }
    }

    /// The group that expired first, if any has expired by `time`.
    pub(super) fn oldest_expired_group(&self, time: Timestamp) -> Option<&TopicFilter> {
        let (expires, filter) = self.group_expiry_queue.first()?;
        (*expires <= time).then_some(filter)
    }

    pub(super) fn add_extra_ref(&mut self, holder: NodeId, filter: &TopicFilter) {
        let refs = self.extra_refs.entry(holder).or_default();
        *refs.entry(filter.clone()).or_default() += 1;
    }

    pub(super) fn has_extra_refs(&self, holder: NodeId, filter: &TopicFilter) -> bool {
        let refs = self.extra_refs.get(&holder);
        refs.is_some_and(|refs| refs.contains_key(filter))
    }

    /// Removes a reference beyond the first. Returns `false` if there is none.
    pub(super) fn remove_extra_ref(&mut self, holder: NodeId, filter: &TopicFilter) -> bool {
        let Some(refs) = self.extra_refs.get_mut(&holder) else {
            return false;
        };
        let Some(count) = refs.get_mut(filter) else {
            return false;
        };
        *count -= 1;
        if *count == 0 {
            refs.remove(filter);
        }
        if refs.is_empty() {
            self.extra_refs.remove(&holder);
        }
        true
    }

    /// Detaches all references to the routes of `holder`, which the caller is about to remove.
    pub(super) fn take_route_refs(&mut self, holder: NodeId) -> Option<RefCounts> {
        self.extra_refs.remove(&holder)
    }
}
