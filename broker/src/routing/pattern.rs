//! Everybody who subscribed to one pattern, alone or in groups.

use quorate_mqtt::session::GroupNumber;

use super::group::{Group, Member};
use super::subscriber::{Subscriber, Subscribers};
use crate::seat::SessionAddr;

#[derive(Debug, Default)]
pub(super) struct Pattern {
    subscribers: Subscribers,
    /// How many of them get their messages from other nodes, and not out of the message log.
    live: u32,
    /// Most patterns have none.
    pub(super) groups: Option<Box<Groups>>,
}

#[derive(Debug, Default)]
pub(super) struct Groups {
    all: Vec<Group>,
}

impl Pattern {
    pub(super) const fn subscribers(&self) -> &Subscribers {
        &self.subscribers
    }

    /// Whether this node has to have a route.
    pub(super) const fn is_live(&self) -> bool {
        self.live > 0
    }

    /// Returns the subscription that the session had before. One to the same log begins no later
    /// for being made again.
    pub(super) fn set(&mut self, mut subscriber: Subscriber) -> Option<Subscriber> {
        let before = self.subscribers.get(subscriber.seat).copied();
        if let Some(before) = before.filter(|before| before.is_logged() && subscriber.is_logged()) {
            subscriber.logged_since = before.logged_since;
        }
        self.live += u32::from(!subscriber.is_logged());
        self.subscribers.set(subscriber);
        self.live -= u32::from(before.is_some_and(|before| !before.is_logged()));
        before
    }

    pub(super) fn remove(&mut self, seat: SessionAddr) {
        let removed = self.subscribers.remove(seat);
        self.live -= u32::from(removed.is_some_and(|removed| !removed.is_logged()));
    }

    pub(super) fn groups(&self) -> &[Group] {
        self.groups.as_ref().map_or(&[], |groups| &groups.all)
    }

    /// Returns whether the session was in the group, and whether the group is new.
    pub(super) fn join(
        &mut self,
        name: &str,
        member: Member,
        number: impl FnOnce() -> GroupNumber,
    ) -> (bool, bool) {
        let groups = &mut self.groups.get_or_insert_default().all;
        if let Some(group) = groups.iter_mut().find(|group| &*group.name == name) {
            return (group.set(member), false);
        }
        groups.push(Group::new(name, number(), member));
        (false, true)
    }

    /// Says which group has come to its end by that.
    pub(super) fn leave(&mut self, name: &str, seat: SessionAddr) -> Option<GroupNumber> {
        let groups = &mut self.groups.as_mut()?.all;
        let at = groups.iter().position(|group| &*group.name == name)?;
        if !groups[at].remove(seat) {
            return None;
        }
        let number = groups.remove(at).number;
        if groups.is_empty() {
            self.groups = None;
        }
        Some(number)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_none() && self.subscribers.as_slice().is_empty()
    }
}
