//! The result of routing one message on one reactor (broker thread): the local sessions to deliver
//! it to, and the other reactors to pass it to.

use std::sync::Arc;

use quorate_model::stable_hash::ClientHash;
use quorate_mqtt::message::{MessageRef, SessionNumber};
use quorate_mqtt::session::{DeliveryLease, DeliverySource, GroupIdentity};

use super::group::Member;
use super::subscriber::Subscriber;
use crate::state::session::{Sessions, Target};
use crate::util::ids::{ReactorNumber, ReactorSet, SessionKey};

#[derive(Debug, Default)]
pub(crate) struct Recipients {
    /// The sessions of this reactor, each with the options under which it gets the message.
    pub(crate) targets: Vec<Target>,
    /// The non-shared subscriptions of this reactor are too many, and are not among the `targets`.
    pub(crate) is_broadcast: bool,
    /// The session from which No Local has last kept a message.
    pub(crate) suppressed: Option<SessionKey>,
    /// Other reactors with matching non-shared subscribers.
    pub(crate) other_reactors: ReactorSet,
    /// The chosen shared subscription members that live on other reactors.
    pub(crate) remote_members: Vec<RemoteMember>,
}

/// A shared subscription member on another reactor of this node.
#[derive(Debug)]
pub(crate) struct RemoteMember {
    pub(crate) reactor: ReactorNumber,
    pub(crate) target: Target,
    /// Detects whether the session has been removed or replaced by the time the message arrives.
    pub(crate) session_number: SessionNumber,
}

impl Recipients {
    /// Returns whether the message has any recipient.
    pub(crate) const fn is_matched(&self) -> bool {
        !self.targets.is_empty()
            || self.is_broadcast
            || !self.remote_members.is_empty()
            || !self.other_reactors.is_empty()
    }

    /// Adds sessions of this reactor, honouring No Local. If several filters match the message,
    /// pass the same `stamp`, a number unique to the message, in each call: a session's overlapping
    /// subscriptions are then merged into one target.
    pub(super) fn add(
        &mut self,
        subscribers: &[Subscriber],
        message: &MessageRef<'_>,
        stamp: Option<u32>,
        sessions: &mut Sessions,
    ) {
        let publisher = message.meta.publisher;
        for subscriber in subscribers {
            let session = subscriber.addr.session;
            if subscriber.options.no_local
                && publisher
                    == Some(ClientHash::from_client(
                        sessions[session].session.client_id(),
                    ))
            {
                self.suppressed = Some(session);
                continue;
            }
            // `Sessions::stamp` returns the index of the session's target if it already has one
            // for this message.
            let existing_index =
                stamp.and_then(|stamp| sessions.stamp(session, stamp, self.targets.len()));
            match existing_index {
                Some(existing_index) => subscriber.merge_into(&mut self.targets[existing_index]),
                None => self.targets.push(subscriber.target(DeliverySource::Live)),
            }
        }
    }

    /// Like [`Self::add`], unless that would exceed `max_targets` and so make a broadcast.
    #[inline]
    pub(super) fn add_within(
        &mut self,
        max_targets: usize,
        subscribers: &[Subscriber],
        message: &MessageRef<'_>,
        stamp: Option<u32>,
        sessions: &mut Sessions,
    ) {
        if self.is_broadcast {
            return;
        }
        if self.targets.len() + subscribers.len() <= max_targets {
            return self.add(subscribers, message, stamp, sessions);
        }
        self.is_broadcast = true;
        self.targets
            .retain(|target| target.source.group().is_some());
    }

    /// Attaches `lease` to every member. The lease stands for one shared subscription message that
    /// was fetched from the replicated message store. If it is dropped without an ack, the message
    /// is redelivered.
    pub(crate) fn attach_lease(&mut self, lease: &Arc<DeliveryLease>) {
        for target in self.all_targets_mut() {
            if let DeliverySource::Group(group) = &target.source {
                target.source = DeliverySource::LoggedGroup(Arc::clone(group), Arc::clone(lease));
            }
        }
    }

    /// The targets on this reactor and on others.
    pub(super) fn all_targets_mut(&mut self) -> impl Iterator<Item = &mut Target> {
        let remote = self.remote_members.iter_mut();
        self.targets
            .iter_mut()
            .chain(remote.map(|member| &mut member.target))
    }

    /// Adds the member chosen to get the message for the shared subscription `group`.
    pub(super) fn add_member(
        &mut self,
        member: &Member,
        group: &Arc<GroupIdentity>,
        this_reactor: ReactorNumber,
    ) {
        let target = member
            .subscriber
            .target(DeliverySource::Group(Arc::clone(group)));
        let reactor = member.subscriber.addr.reactor;
        if reactor == this_reactor {
            self.targets.push(target);
        } else {
            self.remote_members.push(RemoteMember {
                reactor,
                target,
                session_number: member.session_number,
            });
        }
    }
}
