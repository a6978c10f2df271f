//! Evaluates the ACL rules for one client.
//!
//! The first matching rule decides: first among the rules that came with the client's token or from
//! the HTTP backend, then among the cluster's. A superuser skips them all.
//!
//! A subscription is granted if the client may receive *some* of its topics, and each delivery is
//! then checked. A shared subscription needs *all* of them, or the member could take messages from
//! its group that it cannot receive.
//!
//! Rules belong to one tenant and have its plain names. Clients and topics are given in stored form.
//!
//! A group that any rule names is *protected*. Its members must pass two checks: by the rules that
//! name the group alone, and by those rules together with the ones that name no group. A rule
//! without a group can therefore keep a client out of a protected group, but cannot let it in.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::iter;
use std::net::IpAddr;
use std::ptr;
use std::sync::Arc;

use super::policy::{Policy, ProtectedGroups, RuleList, Scope};
use super::principal::{Method, Principal, WillAuthor};
use super::rule::{Action, NameMatcher, Permission, QosSet, Rule, RuleId, StoredRule};
use super::topic::{Placeholders, Relation, RuleTopic, TopicTemplate};
use super::user::UserName;
use crate::digest::RowHasher;
use crate::ids::{Revision, TenantId};
use crate::retained::QoS;
use crate::tenant::plain;
use crate::topic::filter::TopicFilter;
use crate::topic::reserved::{CERTIFICATES_PREFIX, object_topic};

/// A list of up to this many rules is copied for a client if that leaves some of them out. Longer
/// ones are always shared, to bound the memory per session.
const MAX_NARROWED_RULES: usize = 32;

/// The *cost* of looking at a rule, in estimated nanoseconds. Each byte of its topic adds one.
const RULE_COST: usize = 16;
/// The cost of each byte of a name that is matched with a regular expression.
const REGEX_COST_PER_BYTE: usize = 256;
/// A `+` in a rule skips this many bytes of the request's topic for a cost of one.
const SKIPPED_BYTES_PER_COST: usize = 32;

/// What rules can know about a client.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    /// `None` for an anonymous client.
    pub principal: Option<&'a Principal>,
    pub id: &'a str,
    /// In canonical form: an IPv4 address is not mapped to IPv6.
    pub address: IpAddr,
}

/// The part of a policy that concerns one client. Every method must be given that same client.
#[derive(Clone, Debug)]
pub struct Permissions {
    /// The rules for the user, for the client ID and for everyone.
    lists: [Option<RuleList>; 3],
    protected_groups: Option<ProtectedGroups>,
    is_superuser: bool,
    denies_by_default: bool,
    /// See [`Self::take_cost`]. No decision depends on it.
    cost: Cell<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    pub coverage: Coverage,
    pub reason: Reason,
}

/// The first rule that matches a message for a subscription that is not shared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ruling {
    /// The rule's topics. `None` for all topics, as when no rule matches.
    pub filter: Option<String>,
    /// The subscription's QoS, if any of the client's rules depends on it.
    pub qos: Option<QoS>,
}

/// How many of a request's topics are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    All,
    Some,
    None,
}

/// What made a decision. If only some topics are allowed, this is the first reason to allow any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Superuser,
    /// A rule from the client's token or from the HTTP backend.
    GrantRule,
    Rule(RuleId),
    /// No rule matched.
    Default,
    /// Only the broker publishes to the topic.
    Reserved,
    /// The client may receive only some topics of a shared subscription.
    PartialShare,
    /// Rules name the shared subscription's group, and none of them matched.
    ProtectedGroup,
}

impl Decision {
    pub fn is_allowed(self) -> bool {
        self.coverage != Coverage::None
    }

    const fn new(coverage: Coverage, reason: Reason) -> Self {
        Self { coverage, reason }
    }
}

#[derive(Clone, Copy)]
enum Request {
    Publish { qos: QoS, retain: bool },
    Subscribe { qos: QoS },
    Receive { qos: QoS },
}

/// Which of the rules that name a group take part in a decision.
#[derive(Clone, Copy)]
enum GroupRules<'a> {
    Ignored,
    /// Those of this group, in addition to the rules without a group.
    Included(&'a str),
    /// Those of this group, and no other rules.
    Only(&'a str),
}

impl GroupRules<'_> {
    #[inline]
    fn selects(self, rule: &Rule) -> bool {
        let named = rule.group.as_deref();
        match self {
            Self::Ignored => named.is_none(),
            Self::Included(group) => named.is_none_or(|named| named == group),
            Self::Only(group) => named == Some(group),
        }
    }
}

/// Whether `topic` is under `$SYS` or Sparkplug's certificates, where no client may publish. The
/// exception is the state that a mosquitto bridge reports under its own client ID.
#[inline]
pub fn is_reserved(topic: &str, client_id: &str) -> bool {
    let topic = plain(topic);
    let Some(rest) = topic.strip_prefix("$SYS") else {
        return topic.starts_with(CERTIFICATES_PREFIX);
    };
    let bridge = rest.strip_prefix("/broker/connection/");
    let bridge = bridge.and_then(|rest| rest.strip_suffix("/state"));
    (rest.is_empty() || rest.starts_with('/')) && bridge != Some(plain(client_id))
}

#[cold]
fn is_sinks_certificate(client: Client<'_>, topic: &str) -> bool {
    let name = client.principal.map(|principal| &principal.name);
    let is_sink = name.is_some_and(|name| name.is_connector() && !name.is_source());
    is_sink && plain(topic).starts_with(CERTIFICATES_PREFIX)
}

impl Policy {
    pub fn permissions(&self, client: Client<'_>) -> Permissions {
        let grant = client.principal.and_then(Principal::grant);
        let is_superuser = client
            .principal
            .is_some_and(|principal| self.is_superuser(principal));
        let tenant = client.tenant();
        let lists = self.lists_for(client);
        let present = lists.into_iter().flatten();
        let short = present.filter(|list| list.len() <= MAX_NARROWED_RULES);
        let narrowing_cost: usize = short
            .flat_map(|list| list.iter())
            .map(|stored| regex_cost(&stored.rule, client))
            .sum();
        Permissions {
            lists: lists.map(|list| Some(narrowed(list?, client))),
            protected_groups: self.protected_groups(tenant).cloned(),
            is_superuser,
            denies_by_default: self.settings_of(tenant).denies_by_default
                || grant.is_some_and(|grant| grant.rules.is_some()),
            cost: Cell::new(narrowing_cost),
        }
    }

    /// The rules for the user, for the client ID and for everyone.
    fn lists_for(&self, client: Client<'_>) -> [Option<&RuleList>; 3] {
        let tenant = client.tenant();
        if self.counts(tenant).rules == 0 {
            return [None; 3];
        }
        let scopes = [
            client.user().map(|user| Scope::User(user.into())),
            Some(Scope::Client(plain(client.id).into())),
            Some(Scope::Everyone),
        ];
        scopes.map(|scope| self.rules_in(tenant, scope?))
    }

    /// A stable hash of what decides on the client's deliveries, other than its names: its grant,
    /// whether it is a superuser, and which rules match its address. It is 0 if none of that does.
    pub fn login_fingerprint(&self, client: Client<'_>) -> u64 {
        let grant = client.principal.and_then(Principal::grant);
        let has_rules = grant.is_some_and(|grant| grant.rules.is_some());
        let is_superuser = client
            .principal
            .is_some_and(|principal| self.is_superuser(principal));
        let mut hasher = RowHasher::new(0);
        hasher.write_bytes(&[u8::from(has_rules), u8::from(is_superuser)]);
        for rule in client.grant_rules() {
            if rule.decides_deliveries() {
                rule.hash(&mut hasher);
            }
        }
        let mut depends_on_address = false;
        let lists = self.lists_for(client).into_iter().flatten();
        for stored in lists.flat_map(|list| list.iter()) {
            let rule = &stored.rule;
            if let Some(cidr) = rule.address
                && rule.decides_deliveries()
                && matches_names(rule, client)
            {
                depends_on_address = true;
                rule.hash(&mut hasher);
                hasher.write_u64(u64::from(cidr.contains(client.address)));
            }
        }
        if has_rules || is_superuser || depends_on_address {
            hasher.finish().get() as u64
        } else {
            0
        }
    }

    /// Whether a change after `revision` may have taken the client's right to receive `topic`.
    pub fn is_revoked_after(
        &self,
        revision: Revision,
        client: Client<'_>,
        topic: &str,
        qos: QoS,
    ) -> bool {
        let mut later = self.revocations_after(revision, client, plain(topic), qos);
        later.any(|(_, found)| found == Relation::Covers)
    }

    /// The revocations after `revision`, and how each relates to the right to receive `topics`.
    fn revocations_after<'a>(
        &'a self,
        revision: Revision,
        client: Client<'a>,
        topics: &'a str,
        qos: QoS,
    ) -> impl Iterator<Item = (&'a Rule, Relation)> {
        let mut granted: Option<BTreeSet<&str>> = None;
        let later = self.revocations.later_than(client.tenant(), revision);
        later.map(move |rule| {
            // A literal denial takes topics away only by cancelling a grant of the same filter.
            if let Some(template) = literal_filter(rule, Permission::Deny, client, qos) {
                let granted = granted.get_or_insert_with(|| self.literal_grants(client, qos));
                if granted.contains(template.as_str()) {
                    return (
                        rule,
                        template.relation(topics, client.placeholders(), false),
                    );
                }
            }
            (
                rule,
                relation(rule, client, Request::Receive { qos }, topics),
            )
        })
    }

    /// The filters of the literal rules that allow the client a subscription with this QoS.
    fn literal_grants<'a>(&'a self, client: Client<'a>, qos: QoS) -> BTreeSet<&'a str> {
        let lists = self.lists_for(client).into_iter().flatten();
        let stored = lists
            .flat_map(|list| list.iter())
            .map(|stored| &stored.rule);
        let rules = client.grant_rules().iter().chain(stored);
        let grants = rules.filter_map(|rule| literal_filter(rule, Permission::Allow, client, qos));
        grants.map(TopicTemplate::as_str).collect()
    }

    /// Whether a change after `revision` may have taken the client's right to subscribe to
    /// `filter`, which is not shared.
    pub fn is_filter_revoked_after(
        &self,
        revision: Revision,
        client: Client<'_>,
        filter: &TopicFilter,
        qos: QoS,
    ) -> bool {
        let request = Request::Subscribe { qos };
        let pattern = plain(filter.pattern());
        let mut later = self.revocations.later_than(client.tenant(), revision);
        later.any(|rule| match relation(rule, client, request, pattern) {
            Relation::Covers => true,
            // A grant of some topics is enough to subscribe, and a denial of some is no obstacle.
            Relation::Overlaps => rule.permission == Permission::Allow,
            Relation::Disjoint => false,
        })
    }

    /// Like [`Self::is_revoked_after`] for any topic of `filter`, unless the right has returned.
    pub fn is_still_revoked(
        &self,
        revision: Revision,
        client: Client<'_>,
        filter: &TopicFilter,
        qos: QoS,
    ) -> bool {
        let pattern = plain(filter.pattern());
        let permissions = self.permissions(client);
        let mut later = self.revocations_after(revision, client, pattern, qos);
        later.any(|(rule, found)| {
            let revoked = match found {
                Relation::Disjoint => return false,
                Relation::Overlaps => filter_of(rule, client),
                Relation::Covers => None,
            };
            let topics = revoked.as_deref().unwrap_or(pattern);
            permissions.receive(client, topics, None, qos).coverage != Coverage::All
        })
    }

    /// Whether the will that `author` registered under `client_id` may be published now.
    pub fn allows_will(
        &self,
        author: &WillAuthor,
        client_id: &str,
        (topic, qos, retain): (&str, QoS, bool),
    ) -> bool {
        if !self.tenants.is_active(TenantId::of(client_id)) {
            return false;
        }
        if author.is_granted {
            return true;
        }
        let mut principal = None;
        if let Some(name) = author.user.clone() {
            let method = match (author.is_stored_user, self.user(&name)) {
                (true, Some(_)) if name.is_connector() => return false,
                (true, Some(user)) => Method::Password(user.password.clone()),
                (true, None) => return false,
                // Like any external principal whose grant did not decide, it has only its name.
                (false, _) => Method::Certificate,
            };
            principal = Some(Principal { name, method });
        }
        let client = Client {
            principal: principal.as_ref(),
            id: client_id,
            address: author.address,
        };
        let permissions = self.permissions(client);
        permissions.publish(client, topic, qos, retain).is_allowed()
    }

    /// The stable hash of the rule that denies a publish by `name`, if it had no grant. The hash
    /// survives a change of the rule's ID or priority.
    pub(super) fn denying_rule(
        &self,
        name: &UserName,
        id: &str,
        address: IpAddr,
        (topic, qos, retain): (&str, QoS, bool),
    ) -> Option<u64> {
        let principal = Principal {
            name: name.clone(),
            method: Method::Certificate,
        };
        let client = Client {
            principal: Some(&principal),
            id,
            address,
        };
        let decision = self.permissions(client).publish(client, topic, qos, retain);
        let (Coverage::None, Reason::Rule(rule)) = (decision.coverage, decision.reason) else {
            return None;
        };
        let mut hasher = RowHasher::new(0);
        self.rule(rule)?.rule.hash(&mut hasher);
        Some(hasher.finish().get() as u64)
    }
}

impl<'a> Client<'a> {
    fn tenant(self) -> TenantId {
        TenantId::of(self.id)
    }

    fn user(self) -> Option<&'a str> {
        self.principal.map(|principal| principal.name.plain())
    }

    fn name_bytes(self) -> usize {
        self.user().map_or(0, str::len)
    }

    fn placeholders(self) -> Placeholders<'a> {
        Placeholders {
            username: self.user(),
            client_id: plain(self.id),
        }
    }

    fn grant_rules(self) -> &'a [Rule] {
        let grant = self.principal.and_then(Principal::grant);
        let rules = grant.and_then(|grant| grant.rules.as_deref());
        rules.unwrap_or_default()
    }

    /// The author to store with this client's will.
    pub fn will_author(self, (topic, qos, retain): (&str, QoS, bool)) -> WillAuthor {
        let decision = Policy::default()
            .permissions(self)
            .publish(self, topic, qos, retain);
        let is_granted = matches!(decision.reason, Reason::Superuser | Reason::GrantRule);
        let method = self.principal.map(|principal| &principal.method);
        WillAuthor {
            user: self.principal.map(|principal| principal.name.clone()),
            address: self.address,
            is_stored_user: matches!(method, Some(Method::Password(_))),
            is_granted,
        }
    }
}

impl Permissions {
    /// Whether everything but publishing to a reserved topic is allowed.
    pub const fn is_unrestricted(&self) -> bool {
        self.is_superuser || !self.denies_by_default
    }

    /// Estimates the nanoseconds that decisions have taken since the previous call. The first call
    /// includes the selection of the client's rules.
    #[inline]
    pub fn take_cost(&self) -> usize {
        self.cost.take()
    }

    #[inline]
    fn add_cost(&self, rule: &Rule, client: Client<'_>, topics: &str) {
        let mut cost = RULE_COST + regex_cost(rule, client);
        cost += rule.topic.as_str().map_or(0, str::len);
        cost += topics.len() / SKIPPED_BYTES_PER_COST;
        if rule.topic.has_placeholders() {
            cost += client.name_bytes() + client.id.len();
        }
        self.cost.set(self.cost.get().saturating_add(cost));
    }

    /// Whether a rule applies to the literal filter of a SUBSCRIBE. Only such a rule can deny a
    /// non-shared subscription whose messages the client may receive.
    pub fn has_literal_rules(&self, client: Client<'_>) -> bool {
        let stored = self.rules().map(|stored| &stored.rule);
        let mut rules = client.grant_rules().iter().chain(stored);
        rules.any(|rule| matches!(rule.topic, RuleTopic::Literal(_)) && concerns(rule, client))
    }

    /// Whether a rule names the group. Otherwise [`Self::receive`] does not depend on the group.
    #[inline]
    pub fn is_protected(&self, group: &str) -> bool {
        let protected = self.protected_groups.as_ref();
        protected.is_some_and(|all| all.contains_key(group))
    }

    /// Whether both were built from the same rules. May be false although the rules are equal.
    pub fn is_same_as(&self, other: &Self) -> bool {
        let is_same = |lists: (&Option<RuleList>, &Option<RuleList>)| match lists {
            (Some(ours), Some(theirs)) => {
                Arc::ptr_eq(ours, theirs) || ours.len() <= MAX_NARROWED_RULES && ours == theirs
            }
            (ours, theirs) => ours == theirs,
        };
        let [ours, theirs] = [self, other].map(|each| each.protected_groups.as_ref());
        let has_same_groups = ours.map(Arc::as_ptr) == theirs.map(Arc::as_ptr);
        iter::zip(&self.lists, &other.lists).all(is_same)
            && has_same_groups
            && self.is_superuser == other.is_superuser
            && self.denies_by_default == other.denies_by_default
    }

    #[inline]
    pub fn publish(&self, client: Client<'_>, topic: &str, qos: QoS, retain: bool) -> Decision {
        if is_reserved(topic, client.id) && !is_sinks_certificate(client, topic) {
            return Decision::new(Coverage::None, Reason::Reserved);
        }
        let request = Request::Publish { qos, retain };
        self.decide(client, request, topic, GroupRules::Ignored)
    }

    pub fn subscribe(&self, client: Client<'_>, filter: &TopicFilter, qos: QoS) -> Decision {
        let group = filter.share_group();
        let request = Request::Subscribe { qos };
        let topics = object_topic(filter.as_str()).unwrap_or_else(|| filter.pattern());
        let decision = self.decide_in_group(client, request, topics, group);
        if decision.coverage == Coverage::Some && group.is_some() {
            Decision::new(Coverage::None, Reason::PartialShare)
        } else {
            decision
        }
    }

    /// Decides which messages on a topic, or on the topics of a filter, may be delivered to a
    /// subscription with this QoS. `group` is set for a shared subscription.
    #[inline]
    pub fn receive(
        &self,
        client: Client<'_>,
        topics: &str,
        group: Option<&str>,
        qos: QoS,
    ) -> Decision {
        self.decide_in_group(client, Request::Receive { qos }, topics, group)
    }

    /// Finds the rule by which [`Self::receive`] decides on a topic.
    pub fn ruling(&self, client: Client<'_>, topic: &str, qos: QoS) -> Ruling {
        let request = Request::Receive { qos };
        let mut relate = self.relate_in_order(client, request, plain(topic), GroupRules::Ignored);
        let mut rules = self.delivery_rules(client);
        let first = rules.find(|&rule| relate(rule) == Relation::Covers);
        let filter = first.and_then(|rule| filter_of(rule, client));
        let depends_on_qos = self
            .delivery_rules(client)
            .any(|rule| rule.qos != QosSet::ALL);
        Ruling {
            filter,
            qos: depends_on_qos.then_some(qos),
        }
    }

    /// A stable hash of all that decides which messages the client may receive outside groups. It
    /// is 0 for an unrestricted client.
    pub fn fingerprint(&self, client: Client<'_>) -> u64 {
        if self.is_unrestricted() {
            return 0;
        }
        let mut hasher = RowHasher::new(0);
        hasher.write_str(client.user().unwrap_or_default());
        for rule in self.delivery_rules(client) {
            rule.hash(&mut hasher);
        }
        hasher.finish().get() as u64
    }

    fn delivery_rules<'a>(&'a self, client: Client<'a>) -> impl Iterator<Item = &'a Rule> {
        let stored = self.rules().map(|stored| &stored.rule);
        let rules = client.grant_rules().iter().chain(stored);
        rules.filter(move |rule| rule.decides_deliveries() && concerns(rule, client))
    }

    #[inline]
    fn decide_in_group(
        &self,
        client: Client<'_>,
        request: Request,
        topics: &str,
        group: Option<&str>,
    ) -> Decision {
        let Some(group) = group.filter(|group| self.is_protected(group)) else {
            return self.decide(client, request, topics, GroupRules::Ignored);
        };
        let membership = self.decide(client, request, topics, GroupRules::Only(group));
        if membership.reason == Reason::Default {
            return Decision::new(Coverage::None, Reason::ProtectedGroup);
        }
        let access = self.decide(client, request, topics, GroupRules::Included(group));
        if access.coverage == Coverage::All || !membership.is_allowed() {
            membership
        } else {
            access
        }
    }

    fn decide(
        &self,
        client: Client<'_>,
        request: Request,
        topics: &str,
        groups: GroupRules<'_>,
    ) -> Decision {
        if self.is_superuser {
            return Decision::new(Coverage::All, Reason::Superuser);
        }
        let topics = plain(topics);
        // The first rule that allows some of the topics, and whether any rule denies some.
        let mut first_grant = None;
        let mut has_denial = false;
        let mut apply = |permission, relation, reason| match (permission, relation) {
            (_, Relation::Disjoint) => None,
            (Permission::Allow, Relation::Covers) if !has_denial => {
                Some(Decision::new(Coverage::All, reason))
            }
            (Permission::Allow, _) => {
                let decision = Decision::new(Coverage::Some, *first_grant.get_or_insert(reason));
                (relation == Relation::Covers).then_some(decision)
            }
            (Permission::Deny, Relation::Overlaps) => {
                has_denial = true;
                None
            }
            (Permission::Deny, Relation::Covers) => Some(match first_grant {
                Some(grant) => Decision::new(Coverage::Some, grant),
                None => Decision::new(Coverage::None, reason),
            }),
        };
        let mut relate = self.relate_in_order(client, request, topics, groups);
        let grant_rules = client.grant_rules().iter();
        for rule in grant_rules.filter(|rule| groups.selects(rule)) {
            self.add_cost(rule, client, topics);
            let relation = relate(rule);
            if let Some(decision) = apply(rule.permission, relation, Reason::GrantRule) {
                return decision;
            }
        }
        let stored_rules = self.rules().filter(|stored| groups.selects(&stored.rule));
        for StoredRule { id, rule, .. } in stored_rules {
            self.add_cost(rule, client, topics);
            let relation = relate(rule);
            if let Some(decision) = apply(rule.permission, relation, Reason::Rule(*id)) {
                return decision;
            }
        }
        let default = if self.denies_by_default {
            Permission::Deny
        } else {
            Permission::Allow
        };
        apply(default, Relation::Covers, Reason::Default)
            .unwrap_or_else(|| panic!("a rule that covers all topics must decide"))
    }

    /// Returns [`relation`] for the client's rules, which must be passed in evaluation order. A
    /// literal grant gives no messages if an earlier rule denies the same filter.
    #[inline]
    fn relate_in_order<'a>(
        &'a self,
        client: Client<'a>,
        request: Request,
        topics: &'a str,
        groups: GroupRules<'a>,
    ) -> impl FnMut(&Rule) -> Relation {
        // Advanced only when a literal grant matches, and over each rule at most once.
        let stored = self.rules().map(|stored| &stored.rule);
        let mut unread = client.grant_rules().iter().chain(stored);
        let mut denied: BTreeSet<&str> = BTreeSet::new();
        move |rule: &Rule| {
            let found = relation(rule, client, request, topics);
            if found != Relation::Disjoint
                && let RuleTopic::Literal(granted) = &rule.topic
                && let Request::Receive { qos } = request
            {
                for earlier in unread.by_ref().take_while(|other| !ptr::eq(*other, rule)) {
                    if groups.selects(earlier)
                        && let Some(filter) = literal_filter(earlier, Permission::Deny, client, qos)
                    {
                        denied.insert(filter.as_str());
                    }
                }
                if denied.contains(granted.as_str()) {
                    return Relation::Disjoint;
                }
            }
            found
        }
    }

    /// Merges the lists into evaluation order.
    #[inline]
    fn rules(&self) -> impl Iterator<Item = &StoredRule> {
        let lists = self.lists.each_ref();
        let mut lists = lists.map(|list| list.as_deref().map_or(&[][..], Vec::as_slice));
        iter::from_fn(move || {
            let remaining = lists.iter_mut().filter(|list| !list.is_empty());
            let next = remaining.min_by_key(|list| list[0].order())?;
            next.split_off_first().map(Arc::as_ref)
        })
    }
}

/// Leaves out the rules for other clients, so that their regular expressions and address ranges are
/// not evaluated for every message.
fn narrowed(list: &RuleList, client: Client<'_>) -> RuleList {
    let is_relevant = |stored: &&Arc<StoredRule>| concerns(&stored.rule, client);
    if list.len() > MAX_NARROWED_RULES || list.iter().all(|stored| is_relevant(&stored)) {
        return Arc::clone(list);
    }
    Arc::new(list.iter().filter(is_relevant).cloned().collect())
}

#[inline]
fn regex_cost(rule: &Rule, client: Client<'_>) -> usize {
    let mut bytes = 0;
    if matches!(rule.user, NameMatcher::Regex(_)) {
        bytes += client.name_bytes();
    }
    if matches!(rule.client, NameMatcher::Regex(_)) {
        bytes += client.id.len();
    }
    bytes * REGEX_COST_PER_BYTE
}

/// The rule's topics for this client. `None` for all topics.
fn filter_of(rule: &Rule, client: Client<'_>) -> Option<String> {
    match &rule.topic {
        RuleTopic::Any => None,
        RuleTopic::Literal(template) => Some(template.as_str().to_owned()),
        RuleTopic::Filter(template) => template
            .expand(client.placeholders(), false)
            .map(String::from),
    }
}

/// The filter of a literal rule that gives `permission` to the client's subscription with this QoS.
fn literal_filter<'a>(
    rule: &'a Rule,
    permission: Permission,
    client: Client<'_>,
    qos: QoS,
) -> Option<&'a TopicTemplate> {
    let RuleTopic::Literal(template) = &rule.topic else {
        return None;
    };
    let request = Request::Subscribe { qos };
    let applies = rule.permission == permission
        && relation(rule, client, request, template.as_str()) == Relation::Covers;
    applies.then_some(template)
}

#[inline]
fn concerns(rule: &Rule, client: Client<'_>) -> bool {
    matches_names(rule, client)
        && rule
            .address
            .is_none_or(|cidr| cidr.contains(client.address))
}

#[inline]
fn matches_names(rule: &Rule, client: Client<'_>) -> bool {
    rule.user.matches(client.user()) && rule.client.matches(Some(plain(client.id)))
}

/// How `rule` relates to the topics of a request. `Disjoint` if any other condition fails.
#[inline]
fn relation(rule: &Rule, client: Client<'_>, request: Request, topics: &str) -> Relation {
    let is_grant = rule.permission == Permission::Allow;
    let applies = match request {
        Request::Publish { qos, retain } => {
            rule.action != Action::Subscribe
                && rule.qos.contains(qos)
                && rule.retain.is_none_or(|expected| expected == retain)
        }
        Request::Subscribe { qos } | Request::Receive { qos } => {
            rule.action != Action::Publish && rule.qos.contains(qos)
        }
    };
    if !applies || !concerns(rule, client) {
        return Relation::Disjoint;
    }
    let values = client.placeholders();
    match (&rule.topic, request) {
        (RuleTopic::Any, _) => Relation::Covers,
        (RuleTopic::Filter(template), _) => template.relation(topics, values, is_grant),
        // A delivery is not tied to one filter. The client could have subscribed to this one,
        // unless `relate_in_order` finds that an earlier rule denies it.
        (RuleTopic::Literal(template), Request::Receive { .. }) if is_grant => {
            template.relation(topics, values, is_grant)
        }
        (RuleTopic::Literal(template), Request::Subscribe { .. })
            if template.as_str() == topics =>
        {
            Relation::Covers
        }
        (RuleTopic::Literal(_), _) => Relation::Disjoint,
    }
}
