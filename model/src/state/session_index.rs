//! What follows from the sessions that the cluster keeps.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{NodeId, Timestamp};
use crate::limits::MAX_SESSION_BYTES;
use crate::session::client_id::ClientId;
use crate::session::{PersistentSession, PersistentSubscription, is_for_group, is_logged};
use crate::state::core_tables::CoreRows;
use crate::topic::filter::TopicFilter;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SessionIndex {
    /// Of sessions and subscriptions.
    bytes: usize,
    /// Those whose clients have gone, by when they are over.
    ending: BTreeSet<(Timestamp, ClientId)>,
    /// How many subscriptions there are for a route beyond the first, if there are any: most have
    /// but one.
    others: Routes,
}

/// Numbers of subscriptions by who holds a route for them: the log holds one for each filter, and the
/// reader of a node one for each that a client there wants. The log holds a shared filter for each
/// member whose session is kept, and for the group's own.
type Routes = BTreeMap<(NodeId, TopicFilter), u32>;

/// Of all sessions.
pub(super) fn routes_of(rows: &CoreRows) -> Routes {
    let mut routes = Routes::new();
    let mut hold = |holder, filter: &TopicFilter| {
        *routes.entry((holder, filter.clone())).or_default() += 1;
    };
    for (client, _) in rows.sessions.iter() {
        if let Some(filter) = client.to_group() {
            hold(NodeId::LOG, &filter);
        }
    }
    for ((client, filter), kept) in rows.subscriptions.iter() {
        if is_for_group(filter, kept.terms) {
            hold(NodeId::LOG, filter);
        }
        if is_logged(filter, kept.terms) {
            hold(NodeId::LOG, filter);
            if let Some(owner) = rows.owners.get(client) {
                hold(owner.node.reader(), filter);
            }
        }
    }
    routes
}

impl SessionIndex {
    pub(super) fn of(rows: &CoreRows) -> Self {
        let mut index = Self::default();
        for (client, kept) in rows.sessions.iter() {
            index.add_session(client, kept);
        }
        for ((client, filter), _) in rows.subscriptions.iter() {
            index.add_subscription(client, filter);
        }
        let routes = routes_of(rows).into_iter();
        let others = routes.map(|(route, count)| (route, count - 1));
        index.others = others.filter(|(_, count)| *count > 0).collect();
        index
    }

    pub(super) fn add_session(&mut self, client: &ClientId, kept: &PersistentSession) {
        self.bytes += kept.weight(client);
        if let Some(ends) = kept.ends {
            self.ending.insert((ends, client.clone()));
        }
    }

    pub(super) fn remove_session(&mut self, client: &ClientId, kept: &PersistentSession) {
        self.bytes -= kept.weight(client);
        if let Some(ends) = kept.ends {
            self.ending.remove(&(ends, client.clone()));
        }
    }

    pub(super) fn add_subscription(&mut self, client: &ClientId, filter: &TopicFilter) {
        self.bytes += PersistentSubscription::weight(client, filter);
    }

    pub(super) fn remove_subscription(&mut self, client: &ClientId, filter: &TopicFilter) {
        self.bytes -= PersistentSubscription::weight(client, filter);
    }

    pub(super) const fn has_room_for(&self, bytes: usize) -> bool {
        self.bytes + bytes <= MAX_SESSION_BYTES
    }

    /// The one that is over for the longest time by then.
    pub(super) fn over_by(&self, time: Timestamp) -> Option<&ClientId> {
        let (ends, client) = self.ending.first()?;
        (*ends <= time).then_some(client)
    }

    /// Says whether it is the first subscription for that route. `is_held` is whether there is one.
    pub(super) fn hold(&mut self, holder: NodeId, filter: &TopicFilter, is_held: bool) -> bool {
        if is_held {
            *self.others.entry((holder, filter.clone())).or_default() += 1;
        }
        !is_held
    }

    /// Whether there is more than one subscription for it.
    pub(super) fn has_others(&self, holder: NodeId, filter: &TopicFilter) -> bool {
        self.others.contains_key(&(holder, filter.clone()))
    }

    /// Says whether it was the last one. `is_held` is whether there was one.
    pub(super) fn let_go(&mut self, holder: NodeId, filter: &TopicFilter, is_held: bool) -> bool {
        let key = (holder, filter.clone());
        let Some(others) = self.others.get_mut(&key) else {
            return is_held;
        };
        *others -= 1;
        if *others == 0 {
            self.others.remove(&key);
        }
        false
    }

    pub(super) fn forget(&mut self, holder: NodeId) {
        let of_holder = (holder, TopicFilter::least())..;
        let of_holder = self.others.range(of_holder).map(|(key, _)| key.clone());
        let of_holder: Vec<_> = of_holder.take_while(|(it, _)| *it == holder).collect();
        for key in of_holder {
            self.others.remove(&key);
        }
    }
}
