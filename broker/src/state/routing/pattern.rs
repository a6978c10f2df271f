//! All local subscriptions to one pattern: individual subscribers and groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_mqtt::session::{GroupIdentity, GroupNumber};

use super::group::{Group, Member};
use super::subscriber::{Subscriber, Subscribers};
use crate::util::ids::SessionAddr;

#[derive(Debug, Default)]
pub(super) struct Pattern {
    subscribers: Subscribers,
    /// The number of live subscribers.
    live_count: u32,
    /// The shared subscription groups. Boxed to save space, because most patterns have no groups.
    pub(super) groups: Option<Box<Groups>>,
}

#[derive(Debug, Default)]
pub(super) struct Groups {
    /// The key is the `GROUP` in `$share/GROUP/FILTER`. A pattern usually has one group, which is
    /// boxed because a map has room for eleven, but a single client can add thousands.
    by_name: BTreeMap<Box<str>, Box<Group>>,
}

impl Pattern {
    pub(super) const fn subscribers(&self) -> &Subscribers {
        &self.subscribers
    }

    /// Returns whether other nodes must forward matching messages here for individual subscribers.
    /// Logged subscribers do not count, because they read the log instead.
    pub(super) const fn has_live_subscribers(&self) -> bool {
        self.live_count > 0
    }

    /// Adds or replaces a session's subscription and returns the previous one. Repeating a logged
    /// subscription keeps its original `logged_since`, the version of the cluster state from which
    /// its messages are logged.
    pub(super) fn insert(&mut self, mut subscriber: Subscriber) -> Option<Subscriber> {
        let previous = self.subscribers.get(subscriber.addr).copied();
        if let Some(previous) =
            previous.filter(|previous| previous.is_logged() && subscriber.is_logged())
        {
            subscriber.logged_since = previous.logged_since;
        }
        self.live_count += u32::from(!subscriber.is_logged());
        self.subscribers.insert(subscriber);
        self.live_count -= u32::from(previous.is_some_and(|previous| !previous.is_logged()));
        previous
    }

    /// Removes the individual subscription, if any, of the session that `addr` identifies.
    pub(super) fn remove(&mut self, addr: SessionAddr) {
        let removed = self.subscribers.remove(addr);
        self.live_count -= u32::from(removed.is_some_and(|removed| !removed.is_logged()));
    }

    /// In the order of their names.
    pub(super) fn groups(&self) -> impl Iterator<Item = &Group> {
        let groups = self
            .groups
            .iter()
            .flat_map(|groups| groups.by_name.values());
        groups.map(Box::as_ref)
    }

    pub(super) fn group(&self, name: &str) -> Option<&Group> {
        self.groups.as_ref()?.by_name.get(name).map(Box::as_ref)
    }

    /// Adds a member to the named group. Returns whether it was already a member, and whether it is
    /// the first member or the first with QoS 1 or 2. `new_identity` is called only for a new
    /// group.
    pub(super) fn join(
        &mut self,
        name: &str,
        member: Member,
        new_identity: impl FnOnce() -> Arc<GroupIdentity>,
    ) -> (bool, bool) {
        let groups = &mut self.groups.get_or_insert_default().by_name;
        let Some(group) = groups.get_mut(name) else {
            groups.insert(name.into(), Box::new(Group::new(new_identity(), member)));
            return (false, true);
        };
        let was_reliable = group.has_reliable_member();
        let existed = group.insert(member);
        (existed, !was_reliable && group.has_reliable_member())
    }

    /// Removes a member from the named group. If it was the last, removes the group and returns its
    /// number.
    pub(super) fn leave(&mut self, name: &str, addr: SessionAddr) -> Option<GroupNumber> {
        let groups = &mut self.groups.as_mut()?.by_name;
        // `remove` returns whether the group is now empty.
        if !groups.get_mut(name)?.remove(addr) {
            return None;
        }
        let number = groups.remove(name)?.identity.number;
        if groups.is_empty() {
            self.groups = None;
        }
        Some(number)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_none() && self.subscribers.is_empty()
    }
}
