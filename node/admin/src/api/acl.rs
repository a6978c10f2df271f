//! ACL rules: `/api/v1/acl`.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{AccessSource, DelayedCount, ImportFormat};

/// Whether a rule allows or denies the requests that it matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Permission {
    Allow,
    Deny,
}

impl Permission {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Deny => "deny",
        }
    }
}

/// The requests to which a rule applies. `subscribe` includes receiving each message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Publish,
    Subscribe,
    All,
}

impl Action {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Publish => "publish",
            Self::Subscribe => "subscribe",
            Self::All => "all",
        }
    }
}

/// One page of the ACL rules, in the order in which they are checked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RulePage {
    /// The rules on this page.
    pub rules: Vec<RuleInfo>,
    /// Total number of selected rules across all pages.
    pub total: u64,
    /// Value of `from` for the next page; null on the last page.
    pub next: Option<String>,
    /// What happens to a request that no rule matches.
    pub no_match: Permission,
}

/// An ACL rule. It applies if all of its conditions hold; a null condition always holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RuleInfo {
    /// Rule ID; never reused.
    pub id: u64,
    /// Rules with a lower priority are checked first.
    pub priority: i32,
    /// What manages the rule.
    pub source: AccessSource,
    /// Whether the rule allows or denies.
    pub permission: Permission,
    /// The requests to which the rule applies.
    pub action: Action,
    /// Topic filter; null for all topics, including topics that start with `$`.
    pub topic: Option<String>,
    /// Whether `topic` matches only a SUBSCRIBE with exactly that filter.
    pub literal: bool,
    /// User name.
    pub user: Option<String>,
    /// Regular expression for the user name.
    pub user_regex: Option<String>,
    /// Whether the rule applies only to anonymous clients.
    pub anonymous: bool,
    /// Client ID.
    pub client: Option<String>,
    /// Regular expression for the client ID.
    pub client_regex: Option<String>,
    /// Range of client addresses.
    pub address: Option<String>,
    /// QoS levels of the PUBLISH or SUBSCRIBE.
    pub qos: Option<Vec<u8>>,
    /// RETAIN flag of the PUBLISH.
    pub retain: Option<bool>,
    /// Group of the shared subscription.
    pub group: Option<String>,
}

impl RuleInfo {
    pub fn describe_topic(&self) -> String {
        match &self.topic {
            Some(topic) if self.literal => format!("eq {topic}"),
            Some(topic) => topic.clone(),
            None => "(any)".to_owned(),
        }
    }

    /// The conditions other than the action and the topic, such as `user=alice qos=0,1`.
    pub fn describe_conditions(&self) -> String {
        let qos = self.qos.as_ref().map(|levels| {
            let levels: Vec<String> = levels.iter().map(u8::to_string).collect();
            levels.join(",")
        });
        let conditions = [
            ("anonymous", self.anonymous.then(String::new)),
            ("user=", self.user.clone()),
            ("user~", self.user_regex.clone()),
            ("client=", self.client.clone()),
            ("client~", self.client_regex.clone()),
            ("address=", self.address.clone()),
            ("group=", self.group.clone()),
            ("qos=", qos),
            ("retain=", self.retain.map(|flag| flag.to_string())),
        ];
        let conditions = conditions.into_iter();
        let conditions = conditions.filter_map(|(key, value)| Some(format!("{key}{}", value?)));
        conditions.collect::<Vec<_>>().join(" ")
    }
}

/// Formats the rule without its ID, such as `allow publish plant/# for user=alice`.
impl fmt::Display for RuleInfo {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let permission = self.permission.as_str();
        let action = self.action.as_str();
        write!(formatter, "{permission} {action} {}", self.describe_topic())?;
        match self.describe_conditions().as_str() {
            "" => Ok(()),
            conditions => write!(formatter, " for {conditions}"),
        }
    }
}

/// Restricts a list of rules.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct RuleFilter {
    /// Only the rules that name this user
    pub user: Option<String>,
    /// Only the rules that name this client ID
    pub client: Option<String>,
    /// Only the rules that name this group
    pub group: Option<String>,
}

/// Request to change an ACL rule. Omitted fields stay as they are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RuleUpdate {
    /// Whether the rule allows or denies.
    pub permission: Option<Permission>,
    /// The requests to which the rule applies.
    pub action: Option<Action>,
    /// Topic filter, which may contain `${username}` and `${clientid}`.
    pub topic: Option<String>,
    /// User name.
    pub user: Option<String>,
    /// Whether to restrict the rule to anonymous clients. Excludes `user`.
    #[serde(default)]
    pub anonymous: bool,
    /// Client ID.
    pub client: Option<String>,
    /// Client address, or a range such as `10.0.0.0/8`.
    pub address: Option<String>,
    /// QoS levels of the PUBLISH or SUBSCRIBE.
    pub qos: Option<Vec<u8>>,
    /// RETAIN flag of the PUBLISH.
    pub retain: Option<bool>,
    /// Group of the shared subscription.
    pub group: Option<String>,
    /// Conditions to remove, before those above are set.
    #[serde(default)]
    pub clear: Vec<RuleCondition>,
    /// Rules with a lower priority are checked first.
    pub priority: Option<i32>,
    /// Whether to check the rule before all others. Excludes `priority`.
    #[serde(default)]
    pub first: bool,
}

/// A condition of an ACL rule. `user` includes `anonymous`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RuleCondition {
    User,
    Client,
    Address,
    Qos,
    Retain,
    Group,
}

/// A changed ACL rule, which holds on every serving node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RuleUpdated {
    /// Rule ID, which is unchanged.
    pub id: u64,
    /// The rule as it is now.
    pub rule: RuleInfo,
    /// Whether it is the first rule to name its group, which only such rules now let a client join.
    pub protects_group: bool,
    /// The group that no rule names any more, so that any client with rights to its topics can join.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub opened_group: Option<String>,
    /// An earlier rule that decides the same requests, so that this one never matches.
    pub shadowed_by: Option<RuleInfo>,
    /// Nodes that are suspended or down, and get the change when they return.
    pub unconfirmed: Vec<String>,
    /// The delayed messages that the change holds back; absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_back: Option<DelayedCount>,
}

/// The removal of an ACL rule, which holds on every serving node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RuleRemoved {
    /// The group that no rule names any more, so that any client with rights to its topics can join.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub opened_group: Option<String>,
    /// Nodes that are suspended or down, and get the change when they return.
    pub unconfirmed: Vec<String>,
    /// The delayed messages that the change holds back; absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_back: Option<DelayedCount>,
}

/// Request to add an ACL rule. An omitted condition always holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRule {
    /// Whether the rule allows or denies.
    pub permission: Permission,
    /// The requests to which the rule applies.
    pub action: Action,
    /// Topic filter, which may contain `${username}` and `${clientid}`.
    pub topic: String,
    /// User name.
    pub user: Option<String>,
    /// Whether the rule applies only to anonymous clients. Excludes `user`.
    #[serde(default)]
    pub anonymous: bool,
    /// Client ID.
    pub client: Option<String>,
    /// Client address, or a range such as `10.0.0.0/8`.
    pub address: Option<String>,
    /// QoS levels of the PUBLISH or SUBSCRIBE.
    pub qos: Option<Vec<u8>>,
    /// RETAIN flag of the PUBLISH.
    pub retain: Option<bool>,
    /// Group of the shared subscription. Once any rule names a group, only a rule that names it can
    /// allow a client to join it.
    pub group: Option<String>,
    /// Rules with a lower priority are checked first. The default is 0.
    #[serde(default)]
    pub priority: i32,
    /// Whether to choose a priority that puts the rule before all others. Excludes `priority`.
    #[serde(default)]
    pub first: bool,
}

impl NewRule {
    /// A rule for all clients, checked after the existing rules of priority 0.
    pub fn new(permission: Permission, action: Action, topic: &str) -> Self {
        Self {
            permission,
            action,
            topic: topic.to_owned(),
            user: None,
            anonymous: false,
            client: None,
            address: None,
            qos: None,
            retain: None,
            group: None,
            priority: 0,
            first: false,
        }
    }
}

/// A new ACL rule, which holds on every serving node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RuleCreated {
    /// Rule ID, used to remove it.
    pub id: u64,
    /// The rule's priority.
    pub priority: i32,
    /// Whether this is the first rule that the cluster has had, which makes the default deny.
    pub first_rule: bool,
    /// Whether this is the only rule that names its group, which it has closed to other clients.
    pub protects_group: bool,
    /// An earlier rule that decides the same requests, so that the new one never matches.
    pub shadowed_by: Option<RuleInfo>,
    /// Nodes that are suspended or down, and get the change when they return.
    pub unconfirmed: Vec<String>,
    /// The delayed messages that the change holds back; absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_back: Option<DelayedCount>,
}

/// How to import a file of rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct RuleImport {
    /// `mosquitto` for an ACL file, or `emqx` for an `acl.conf`
    #[param(inline)]
    pub format: ImportFormat,
    /// Whether to remove the existing rules, other than those of the access file and for groups
    #[serde(default)]
    pub replace: bool,
}

/// The outcome of an import of rules, which holds on every serving node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RulesImported {
    /// Number of rules added.
    pub imported: u64,
    /// Number of existing rules removed.
    pub removed: u64,
    /// Whether the cluster has had no rules before, so that the import made the default deny.
    pub first_rule: bool,
    /// An existing rule that reverses an imported one. Only 100 are checked, denials first.
    pub shadowed_by: Option<RuleInfo>,
    /// Nodes that are suspended or down, and get the change when they return.
    pub unconfirmed: Vec<String>,
    /// The delayed messages that the change holds back; absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_back: Option<DelayedCount>,
}

/// The request of an MQTT client that is to be checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CheckedAction {
    Publish,
    Subscribe,
}

/// A client and a request to check against the rules.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct AclCheck {
    /// `publish` or `subscribe`
    #[param(inline)]
    pub action: CheckedAction,
    /// Topic name of the PUBLISH, or topic filter of the SUBSCRIBE
    pub topic: String,
    /// Group to join with the topic filter (default: the subscription is not shared)
    pub group: Option<String>,
    /// User name (default: an anonymous client)
    pub user: Option<String>,
    /// Client ID (default: one that no rule names)
    pub client: Option<String>,
    /// Client's IP address (default 0.0.0.0)
    pub address: Option<String>,
    /// QoS level (default 0)
    #[serde(default)]
    pub qos: u8,
    /// RETAIN flag of the PUBLISH (default false)
    #[serde(default)]
    pub retain: bool,
}

/// Whether a request is allowed. `partial` is a subscription that is granted, but receives only
/// some of its topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AclDecision {
    Allow,
    Partial,
    Deny,
}

/// What made a decision: a rule (`rule`), the lack of a matching one (`no_match`), the user's
/// `superuser` flag, a topic under `$SYS` (`reserved`), a shared subscription of which only some
/// topics are allowed (`partial_share`), or a group that rules name, none of which matches
/// (`protected_group`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AclReason {
    Rule,
    NoMatch,
    Superuser,
    Reserved,
    PartialShare,
    ProtectedGroup,
}

/// The result of checking a request against the rules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AclCheckResult {
    /// Whether the request is allowed.
    pub decision: AclDecision,
    /// What made the decision.
    pub reason: AclReason,
    /// The rule that made the decision; for `partial`, the first one that allows some topics.
    pub rule: Option<RuleInfo>,
    /// Whether the name is not that of a stored user, and was checked as an external principal.
    pub external: bool,
}
