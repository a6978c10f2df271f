//! Who a session's client is, and what the policy allows it.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::mem;

use quorate_model::access::{
    Coverage, Permissions, Policy, Principal, Ruling, UserName, is_reserved,
};
use quorate_model::retained::QoS;
use quorate_model::session::Subscription;
use quorate_model::session::client_id::ClientId;
use quorate_model::stable_hash::{AddressHash, stable_hash};
use quorate_model::topic::filter::{TopicFilter, pattern_matches};
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::time::MonotonicTime;

use super::Target;
use super::group_verdicts::GroupVerdicts;
use crate::state::connection::Identity;

const MAX_CACHED_TOPIC_BYTES: usize = 128;
/// Bounds the work per message for suspended subscriptions, which no index covers.
const MAX_SEARCHED_SUSPENDED: usize = 64;
/// The cost of checks that counts as one unit of work. A check against a few rules costs less.
const COST_PER_WORK: usize = 256;

/// The checks take the session's client ID, which is stored elsewhere.
#[derive(Debug)]
pub(crate) struct SessionAccess {
    /// That of the latest connection.
    identity: Identity,
    /// When the client's token, login or certificate expires.
    expires: MonotonicTime,
    /// The listener's count of CA changes before `expires` was determined.
    ca_changes: u16,
    /// The version of the policy that `restrictions` reflects; 0 for none.
    policy_version: u64,
    /// `None` if the client may do anything, and has never been restricted.
    restrictions: Option<Box<Restrictions>>,
    /// False if the client may receive everything that its subscriptions match, and all that its
    /// replay window holds.
    checks_deliveries: bool,
    /// The client must be disconnected before it gets another message, so that it notices a gap.
    has_missed_messages: bool,
}

#[derive(Debug)]
struct Restrictions {
    permissions: Permissions,
    /// Of `permissions`. Few sessions need it.
    fingerprint: OnceCell<u64>,
    /// The permissions have changed, and the session's review has yet to run.
    awaits_review: bool,
    /// The permissions belong to an earlier connection.
    is_outdated: bool,
    /// Subscriptions that are kept out of the router until they are allowed again.
    suspended: BTreeMap<TopicFilter, Subscription>,
    /// The topic, QoS and RETAIN flag of the last allowed publish. Most clients repeat them. The
    /// topic is empty if there is none.
    last_allowed: (String, QoS, bool),
    group_verdicts: GroupVerdicts,
}

impl SessionAccess {
    pub(crate) const fn new(identity: Identity) -> Self {
        Self {
            identity,
            expires: MonotonicTime::NEVER,
            ca_changes: 0,
            policy_version: 0,
            restrictions: None,
            checks_deliveries: false,
            has_missed_messages: false,
        }
    }

    /// Adopts the identity of a new connection. Call `update` before the next check.
    pub(crate) fn set_identity(&mut self, identity: Identity) {
        self.identity = identity;
        self.has_missed_messages = false;
        self.policy_version = 0;
        if let Some(restrictions) = &mut self.restrictions {
            restrictions.is_outdated = true;
        }
    }

    /// Adopts the credentials of a re-authentication, which may outlast those of the CONNECT.
    pub(crate) fn set_principal(&mut self, principal: Principal) {
        self.identity.principal = Some(Box::new(principal));
        self.policy_version = 0;
    }

    /// Makes the next refresh of the permissions, which precedes any delivery, end the connection.
    pub(crate) const fn on_messages_missed(&mut self) {
        self.has_missed_messages = true;
        self.policy_version = 0;
    }

    pub(crate) const fn take_has_missed_messages(&mut self) -> bool {
        mem::replace(&mut self.has_missed_messages, false)
    }

    pub(crate) const fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Equal for the clients of one principal at one address, whatever their IDs.
    pub(crate) fn sender_key(&self) -> u64 {
        let user = self.user().map_or("", |user| user.as_str());
        AddressHash::of(self.identity.address).key_in(stable_hash(0, user.as_bytes()))
    }

    pub(crate) fn user(&self) -> Option<&UserName> {
        self.identity.user()
    }

    pub(crate) const fn expires(&self) -> MonotonicTime {
        self.expires
    }

    pub(crate) const fn ca_changes(&self) -> u16 {
        self.ca_changes
    }

    pub(crate) const fn set_expires(&mut self, expires: MonotonicTime, ca_changes: u16) {
        self.expires = expires;
        self.ca_changes = ca_changes;
    }

    pub(crate) const fn policy_version(&self) -> u64 {
        self.policy_version
    }

    /// Takes the client's permissions from `policy`. If they may have changed, returns true and
    /// checks every delivery until `on_reviewed` is called.
    pub(crate) fn update(&mut self, id: &ClientId, policy: &Policy, version: u64) -> bool {
        self.policy_version = version;
        let permissions = policy.permissions(self.identity.client(id));
        match &mut self.restrictions {
            None if permissions.is_unrestricted() => return false,
            None => {
                self.restrictions = Some(Box::new(Restrictions {
                    permissions,
                    fingerprint: OnceCell::new(),
                    awaits_review: true,
                    is_outdated: false,
                    suspended: BTreeMap::new(),
                    last_allowed: (String::new(), QoS::AtMostOnce, false),
                    group_verdicts: GroupVerdicts::default(),
                }));
            }
            Some(current) => {
                current.group_verdicts = GroupVerdicts::default();
                let is_outdated = mem::take(&mut current.is_outdated);
                let is_same = !is_outdated && current.permissions.is_same_as(&permissions);
                // Even if they are the same, because `take_work` must count their selection.
                current.permissions = permissions;
                if is_same {
                    return false;
                }
                current.fingerprint = OnceCell::new();
                current.awaits_review = true;
                current.last_allowed.0.clear();
            }
        }
        self.checks_deliveries = true;
        true
    }

    /// The work of the checks since the previous call, in the units of `Turn::add_work`. Call it
    /// after checking, or the session's next message pays.
    #[inline]
    pub(crate) fn take_work(&self) -> usize {
        self.restrictions.as_ref().map_or(0, |restrictions| {
            restrictions.permissions.take_cost() / COST_PER_WORK
        })
    }

    /// Records whether the client may receive everything that its subscriptions match.
    pub(crate) fn on_reviewed(&mut self, may_receive_all: bool) {
        self.checks_deliveries = !may_receive_all;
        if let Some(restrictions) = &mut self.restrictions {
            restrictions.awaits_review = false;
        }
    }

    pub(crate) fn awaits_review(&self) -> bool {
        let restrictions = self.restrictions.as_ref();
        restrictions.is_some_and(|restrictions| restrictions.awaits_review)
    }

    /// See [`Permissions::fingerprint`].
    pub(crate) fn fingerprint(&self, id: &ClientId) -> u64 {
        self.restrictions.as_ref().map_or(0, |restrictions| {
            let compute = || {
                restrictions
                    .permissions
                    .fingerprint(self.identity.client(id))
            };
            *restrictions.fingerprint.get_or_init(compute)
        })
    }

    pub(crate) fn ruling(&self, id: &ClientId, topic: &str, qos: QoS) -> Ruling {
        match &self.restrictions {
            Some(restrictions) => {
                restrictions
                    .permissions
                    .ruling(self.identity.client(id), topic, qos)
            }
            None => Ruling {
                filter: None,
                qos: None,
            },
        }
    }

    /// Whether a queued message is denied. It does not record the QoS of its subscription.
    pub(crate) fn denies_at_every_qos(
        &self,
        id: &ClientId,
        topic: &str,
        group: Option<&str>,
    ) -> bool {
        let mut levels = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce].into_iter();
        levels.all(|qos| self.coverage(id, topic, group, qos) != Coverage::All)
    }

    #[inline]
    pub(crate) fn may_publish(
        &mut self,
        id: &ClientId,
        topic: &str,
        qos: QoS,
        retain: bool,
    ) -> bool {
        let Some(restrictions) = &mut self.restrictions else {
            return !is_reserved(topic, id.as_str());
        };
        let last = &mut restrictions.last_allowed;
        if (last.0.as_str(), last.1, last.2) == (topic, qos, retain) {
            return true;
        }
        let permissions = &restrictions.permissions;
        let client = self.identity.client(id);
        let is_allowed = permissions.publish(client, topic, qos, retain).is_allowed();
        if is_allowed && topic.len() <= MAX_CACHED_TOPIC_BYTES {
            topic.clone_into(&mut last.0);
            last.1 = qos;
            last.2 = retain;
        }
        is_allowed
    }

    pub(crate) fn may_subscribe(&self, id: &ClientId, filter: &TopicFilter, qos: QoS) -> bool {
        self.restrictions.as_ref().is_none_or(|restrictions| {
            let permissions = &restrictions.permissions;
            let client = self.identity.client(id);
            permissions.subscribe(client, filter, qos).is_allowed()
        })
    }

    /// Which of the messages on a topic, or on the topics of a filter, the client may receive.
    /// `group` is set for a shared subscription.
    pub(crate) fn coverage(
        &self,
        id: &ClientId,
        topics: &str,
        group: Option<&str>,
        qos: QoS,
    ) -> Coverage {
        self.restrictions
            .as_ref()
            .map_or(Coverage::All, |restrictions| {
                let client = self.identity.client(id);
                restrictions
                    .permissions
                    .receive(client, topics, group, qos)
                    .coverage
            })
    }

    /// Whether a message that matches one of the session's subscriptions may be delivered. A
    /// group's message is always checked: another reactor may have chosen this session before it
    /// unsubscribed, in which case no review has covered the group's filter. So is that of a
    /// stream or queue, whose topic the subscription's filter says nothing about.
    #[inline]
    pub(crate) fn may_receive(&self, id: &ClientId, topic: &str, target: &Target) -> bool {
        // Release 0.3 accepted any names, so a stored session can have those of another tenant.
        if !self.identity.tenant.owns(topic) {
            return false;
        }
        let must_check = self.checks_deliveries || !target.source.is_ordinary();
        if !must_check || self.restrictions.is_none() {
            return true;
        }
        let group = target.source.group();
        let group = group.and_then(|group| group.filter.share_group());
        self.coverage(id, topic, group, target.qos) == Coverage::All
    }

    /// Like [`Self::may_receive`], but checks a message once for all the groups that no rule names.
    /// That takes an owned copy of the message.
    pub(crate) fn may_receive_cached(
        &mut self,
        id: &ClientId,
        message: &MessageRef<'_>,
        target: &Target,
    ) -> bool {
        let topic = message.topic;
        let group = target.source.group();
        if let Some(group) = group.and_then(|group| group.filter.share_group())
            && let Some(restrictions) = &mut self.restrictions
            && !restrictions.permissions.is_protected(group)
            && self.identity.tenant.owns(topic)
        {
            let client = self.identity.client(id);
            let permissions = &restrictions.permissions;
            let decide = || {
                let decision = permissions.receive(client, topic, None, target.qos);
                decision.coverage == Coverage::All
            };
            let verdicts = &mut restrictions.group_verdicts;
            return verdicts.get_or_decide(&message.to_shared(), target.qos, decide);
        }
        self.may_receive(id, topic, target)
    }

    /// Whether the rules can deny a non-shared subscription whose messages the client may receive.
    pub(crate) fn has_literal_rules(&self, id: &ClientId) -> bool {
        self.restrictions.as_ref().is_some_and(|restrictions| {
            let client = self.identity.client(id);
            restrictions.permissions.has_literal_rules(client)
        })
    }

    /// Must be called for every subscription that is granted.
    pub(crate) fn on_subscribed(&mut self, id: &ClientId, filter: &TopicFilter, qos: QoS) {
        let coverage = self.coverage(id, filter.pattern(), filter.share_group(), qos);
        self.checks_deliveries |= coverage != Coverage::All;
        self.forget_suspended(filter);
    }

    pub(crate) fn suspend(&mut self, subscription: Subscription) {
        let Some(restrictions) = &mut self.restrictions else {
            panic!("an unrestricted client cannot lose a subscription");
        };
        let filter = subscription.filter.clone();
        restrictions.suspended.insert(filter, subscription);
    }

    pub(crate) fn suspended(&self, filter: &TopicFilter) -> Option<&Subscription> {
        self.restrictions.as_ref()?.suspended.get(filter)
    }

    /// The suspended subscriptions that would read `topic` from the log. Searches only the first
    /// [`MAX_SEARCHED_SUSPENDED`].
    pub(crate) fn suspended_readers(&self, topic: &str) -> impl Iterator<Item = &Subscription> {
        let restrictions = self.restrictions.iter();
        let suspended = restrictions.flat_map(|restrictions| restrictions.suspended.values());
        let searched = suspended.take(MAX_SEARCHED_SUSPENDED);
        searched.filter(move |subscription| {
            subscription.is_logged() && pattern_matches(subscription.filter.pattern(), topic)
        })
    }

    pub(crate) fn take_suspended(&mut self) -> Vec<Subscription> {
        let restrictions = self.restrictions.as_mut();
        restrictions.map_or_else(Vec::new, |restrictions| {
            mem::take(&mut restrictions.suspended)
                .into_values()
                .collect()
        })
    }

    pub(crate) fn forget_suspended(&mut self, filter: &TopicFilter) {
        if let Some(restrictions) = &mut self.restrictions {
            restrictions.suspended.remove(filter);
        }
    }
}
