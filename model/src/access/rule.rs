//! An ACL rule: which clients it applies to, for which requests, and whether it allows them.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::OnceLock;

use ipnet::IpNet;
use regex_lite::{Regex, RegexBuilder};
use rkyv::with::Skip;
use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;

use super::topic::RuleTopic;
use super::user::ManagedBy;
use crate::digest::RowHasher;
pub use crate::ids::RuleId;
use crate::limits::MAX_RULE_TEXT_BYTES;
use crate::retained::QoS;
use crate::text::has_discouraged_characters;
use crate::topic::filter::TopicFilterError;

/// Limits the memory of a compiled regular expression, and so the time of one match.
const MAX_REGEX_BYTES: usize = 64 * 1024;
/// A match needs memory for each capture group in each state, which the size does not count.
const MAX_REGEX_GROUPS: usize = 16;

/// A rule applies if all of its conditions hold.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Rule {
    pub permission: Permission,
    pub action: Action,
    pub topic: RuleTopic,
    /// Compared with the principal's name, never with an unverified user name.
    pub user: NameMatcher,
    pub client: NameMatcher,
    pub address: Option<Cidr>,
    /// The QoS of the PUBLISH, or the one requested in the SUBSCRIBE.
    pub qos: QosSet,
    /// The RETAIN flag of a PUBLISH. Ignored for subscriptions.
    pub retain: Option<bool>,
    /// The group of a shared subscription. No other request matches a rule that has one.
    pub group: Option<String>,
}

/// A rule in the cluster state.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StoredRule {
    pub id: RuleId,
    pub priority: i32,
    pub source: ManagedBy,
    pub rule: Rule,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Permission {
    Allow,
    Deny,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Action {
    Publish,
    /// Subscribing, and receiving each message.
    Subscribe,
    All,
}

/// A condition on a user name or a client ID.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum NameMatcher {
    Any,
    /// There is no name: the client is anonymous.
    Absent,
    Exact(String),
    Regex(Box<NameRegex>),
}

/// A regular expression that must match some part of a name.
#[derive(Clone, Debug, Archive, Serialize, Deserialize)]
pub struct NameRegex {
    pattern: String,
    #[rkyv(with = Skip)]
    compiled: OnceLock<Option<Regex>>,
}

/// A range of IP addresses, such as `10.0.0.0/8`. Parsing also accepts a single address.
///
/// Ranges are ordered by prefix length first, which the search for bans relies on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct Cidr {
    prefix_len: u8,
    address: IpAddr,
}

/// A set of QoS levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct QosSet(u8);

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RuleError {
    #[error(transparent)]
    Filter(TopicFilterError),
    #[error(
        "a rule applies to shared subscriptions too; remove the `$share/GROUP/` prefix, and name \
         the group separately to restrict the rule to it"
    )]
    SharedFilter,
    #[error(
        "a group is the NAME in `$share/NAME/FILTER`, and must not contain `/`, wildcards, \
         placeholders or control characters"
    )]
    GroupName,
    #[error("a group applies only to subscribing; omit it, or use the action `subscribe`")]
    GroupOfPublish,
    #[error("unknown placeholder `${{{0}}}`; use `${{username}}` or `${{clientid}}`")]
    UnknownPlaceholder(String),
    #[error("the topic and the names in a rule must not exceed {MAX_RULE_TEXT_BYTES} bytes each")]
    TooLong,
    #[error("a name in a rule must not be empty")]
    EmptyName,
    #[error("invalid regular expression: {0}")]
    Regex(String),
    #[error("{0:?} is not an IP address or a range such as 10.0.0.0/8")]
    Address(String),
}

impl Rule {
    /// A rule for all clients, without conditions on QoS or RETAIN.
    pub const fn new(permission: Permission, action: Action, topic: RuleTopic) -> Self {
        Self {
            permission,
            action,
            topic,
            user: NameMatcher::Any,
            client: NameMatcher::Any,
            address: None,
            qos: QosSet::ALL,
            retain: None,
            group: None,
        }
    }

    /// Restricts the rule to the shared subscriptions of the group `name`.
    pub fn set_group(&mut self, name: &str) -> Result<(), RuleError> {
        if self.action == Action::Publish {
            return Err(RuleError::GroupOfPublish);
        }
        check_name(name)?;
        let has_syntax = name.contains(['/', '+', '#']) || name.contains("${");
        if has_syntax || has_discouraged_characters(name) {
            return Err(RuleError::GroupName);
        }
        self.group = Some(name.to_owned());
        Ok(())
    }

    /// Whether, topics aside, this rule applies to every `action` request that `other` applies to.
    pub(super) fn has_weaker_conditions(&self, other: &Self, action: Action) -> bool {
        let includes = |ours: &NameMatcher, theirs: &NameMatcher| match theirs {
            NameMatcher::Exact(name) => ours.matches(Some(name)),
            _ => *ours == NameMatcher::Any || ours == theirs,
        };
        let includes_addresses = self.address.is_none_or(|ours| {
            other.address.is_some_and(|theirs| {
                ours.prefix_len <= theirs.prefix_len && ours.contains(theirs.address)
            })
        });
        (self.action == Action::All || self.action == action)
            && includes(&self.user, &other.user)
            && includes(&self.client, &other.client)
            && includes_addresses
            && (self.group.is_none() || self.group == other.group)
            && other.qos.0 & !self.qos.0 == 0
            && (action == Action::Subscribe || self.retain.is_none() || self.retain == other.retain)
    }

    pub fn has_regex(&self) -> bool {
        let mut matchers = [&self.user, &self.client].into_iter();
        matchers.any(|matcher| matches!(matcher, NameMatcher::Regex(_)))
    }

    /// Whether each regular expression compiles to at most `max_bytes`.
    pub fn regexes_fit(&self, max_bytes: usize) -> bool {
        [&self.user, &self.client].into_iter().all(|matcher| {
            !matches!(matcher, NameMatcher::Regex(_)) || compile(matcher.text(), max_bytes).is_ok()
        })
    }

    /// Whether the rule can apply to a message for a subscription that is not shared.
    pub(super) fn decides_deliveries(&self) -> bool {
        self.action != Action::Publish && self.group.is_none()
    }

    pub(super) fn hash(&self, hasher: &mut RowHasher) {
        hasher.write_bytes(&self.tags());
        self.hash_conditions(hasher);
    }

    const fn tags(&self) -> [u8; 4] {
        let topic = match self.topic {
            RuleTopic::Any => 0,
            RuleTopic::Filter(_) => 1,
            RuleTopic::Literal(_) => 2,
        };
        [self.permission as u8, self.action as u8, self.qos.0, topic]
    }

    fn hash_conditions(&self, hasher: &mut RowHasher) {
        hasher.write_str(self.topic.as_str().unwrap_or_default());
        for matcher in [&self.user, &self.client] {
            hasher.write_u64(matcher.tag());
            hasher.write_str(matcher.text());
        }
        hasher.write_option(self.address.map(|cidr| u64::from(cidr.prefix_len)));
        if let Some(cidr) = self.address {
            hasher.write_address(cidr.address);
        }
        hasher.write_option(self.retain.map(u64::from));
        hasher.write_str(self.group.as_deref().unwrap_or_default());
    }

    /// The length of each variable-length field.
    pub fn text_lengths(&self) -> [usize; 4] {
        let topic = self.topic.as_str().unwrap_or_default();
        [
            topic.len(),
            self.user.text().len(),
            self.client.text().len(),
            self.group.as_ref().map_or(0, String::len),
        ]
    }
}

impl StoredRule {
    /// Rules are checked in ascending order of this key, and the first match decides. At equal
    /// priority, rules from the access file come last, so that an operator can override them.
    pub const fn order(&self) -> (i32, ManagedBy, RuleId) {
        (self.priority, self.source, self.id)
    }

    pub(super) fn hash(&self, hasher: &mut RowHasher) {
        let [permission, action, qos, topic] = self.rule.tags();
        hasher.write_u64(self.id.get());
        hasher.write_bytes(&self.priority.to_le_bytes());
        hasher.write_bytes(&[self.source as u8, permission, action, qos, topic]);
        self.rule.hash_conditions(hasher);
    }
}

impl NameMatcher {
    pub fn exact(name: &str) -> Result<Self, RuleError> {
        check_name(name)?;
        Ok(Self::Exact(name.to_owned()))
    }

    pub fn regex(pattern: &str) -> Result<Self, RuleError> {
        Self::regex_with_groups(pattern, usize::MAX)
    }

    /// Like `regex`, for a pattern that a tenant's administrator may have written.
    pub fn imported_regex(pattern: &str) -> Result<Self, RuleError> {
        Self::regex_with_groups(pattern, MAX_REGEX_GROUPS)
    }

    fn regex_with_groups(pattern: &str, max_groups: usize) -> Result<Self, RuleError> {
        check_name(pattern)?;
        let regex = compile(pattern, MAX_REGEX_BYTES);
        let regex = regex.map_err(|error| RuleError::Regex(error.to_string()))?;
        if regex.captures_len() - 1 > max_groups {
            let error = format!("more than {max_groups} capture groups; use `(?:...)`");
            return Err(RuleError::Regex(error));
        }
        Ok(Self::Regex(Box::new(NameRegex {
            pattern: pattern.to_owned(),
            // It can be 10,000 times as large as its text, and an import can have a million.
            compiled: OnceLock::new(),
        })))
    }

    /// The name or the regular expression. Empty if there is neither.
    pub fn text(&self) -> &str {
        match self {
            Self::Any | Self::Absent => "",
            Self::Exact(name) => name,
            Self::Regex(regex) => &regex.pattern,
        }
    }

    #[inline]
    pub(super) fn matches(&self, name: Option<&str>) -> bool {
        match self {
            Self::Any => true,
            Self::Absent => name.is_none(),
            Self::Exact(expected) => name == Some(expected),
            Self::Regex(regex) => name.is_some_and(|name| regex.is_match(name)),
        }
    }

    const fn tag(&self) -> u64 {
        match self {
            Self::Any => 0,
            Self::Absent => 1,
            Self::Exact(_) => 2,
            Self::Regex(_) => 3,
        }
    }
}

const fn check_name(name: &str) -> Result<(), RuleError> {
    match name.len() {
        0 => Err(RuleError::EmptyName),
        1..=MAX_RULE_TEXT_BYTES => Ok(()),
        _ => Err(RuleError::TooLong),
    }
}

fn compile(pattern: &str, max_bytes: usize) -> Result<Regex, regex_lite::Error> {
    RegexBuilder::new(pattern).size_limit(max_bytes).build()
}

impl NameRegex {
    fn is_match(&self, name: &str) -> bool {
        let build = || compile(&self.pattern, MAX_REGEX_BYTES).ok();
        let regex = self.compiled.get_or_init(build);
        regex.as_ref().is_some_and(|regex| regex.is_match(name))
    }
}

impl PartialEq for NameRegex {
    fn eq(&self, other: &Self) -> bool {
        self.pattern == other.pattern
    }
}

impl Eq for NameRegex {}

impl Cidr {
    /// The range with this prefix length that contains `address`, if the address is that long.
    pub(crate) fn containing(address: IpAddr, prefix_len: u8) -> Option<Self> {
        let range = IpNet::new(address.to_canonical(), prefix_len).ok()?;
        let address = range.network();
        Some(Self {
            prefix_len,
            address,
        })
    }

    /// A bound that sorts before or at every range with at least this prefix length.
    pub(crate) fn lower_bound(prefix_len: u8) -> Self {
        let address = IpAddr::from([0_u8; 4]);
        Self {
            prefix_len,
            address,
        }
    }

    pub(crate) const fn prefix_len(self) -> u8 {
        self.prefix_len
    }

    /// The only address in the range, if it has just one.
    pub(crate) fn single_address(self) -> Option<IpAddr> {
        let is_single = self.prefix_len == IpNet::from(self.address).max_prefix_len();
        is_single.then_some(self.address)
    }

    /// Whether parsing could have produced this value. One that was decoded need not be.
    pub(crate) fn is_canonical(self) -> bool {
        Self::containing(self.address, self.prefix_len) == Some(self)
    }

    /// `address` must be canonical, not an IPv4-mapped IPv6 address.
    pub fn contains(self, address: IpAddr) -> bool {
        IpNet::new(self.address, self.prefix_len).is_ok_and(|range| range.contains(&address))
    }
}

impl FromStr for Cidr {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        let range = text.parse::<IpNet>().ok();
        let range = range.or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
        let range = range.ok_or_else(|| RuleError::Address(text.to_owned()))?;
        let address = range.network().to_canonical();
        // An IPv4-mapped range loses the 96 bits of its prefix.
        let dropped_bits = range.max_prefix_len() - IpNet::from(address).max_prefix_len();
        Ok(Self {
            prefix_len: range.prefix_len() - dropped_bits,
            address,
        })
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix_len)
    }
}

impl QosSet {
    pub const ALL: Self = Self(0b111);

    pub const fn contains(self, qos: QoS) -> bool {
        self.0 & (1 << qos as u8) != 0
    }
}

impl FromIterator<QoS> for QosSet {
    fn from_iter<I: IntoIterator<Item = QoS>>(levels: I) -> Self {
        Self(levels.into_iter().fold(0, |set, qos| set | 1 << qos as u8))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regex_is_kept_compiled_only_once_it_is_used() {
        let Ok(NameMatcher::Regex(regex)) = NameMatcher::regex("a{1000}") else {
            panic!("the pattern is valid");
        };
        assert!(regex.compiled.get().is_none());
        assert!(regex.is_match(&"a".repeat(1_000)));
    }
}
