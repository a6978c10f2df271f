//! Access control for MQTT clients: who a client is, and which topics it may use.
//!
//! - `user`, `principal`: stored users, and the identity that authentication gives a client.
//! - `topic`, `rule`: an ACL rule and the topics to which it applies.
//! - `permissions`: evaluates the rules for one client.
//! - `id_pattern`: binds client IDs to the names of their clients.
//! - `tenants`: the tenants, each of which has its own users and rules.
//! - `policy`: the replicated tenants, users and rules.
//! - `revocations`: when rights to receive messages were taken away.
//! - `credentials`: revoked names and changed passwords, and their wills and delayed messages.
//! - `queries`: lists and compares users and rules for the admin API.
//! - `command`, `tables`: changes to the policy, and the staging of imports.

pub mod command;
mod credentials;
mod id_pattern;
mod permissions;
mod policy;
mod principal;
mod queries;
pub(crate) mod revocations;
mod rule;
pub(crate) mod tables;
mod tenants;
#[cfg(test)]
mod tests;
mod topic;
mod user;

pub use credentials::{AccessStamp, HoldReason, RevokedUser};
pub use id_pattern::{ClientIdPattern, ClientIdPatternError, NameSource};
pub use permissions::{Client, Coverage, Decision, Permissions, Reason, Ruling, is_reserved};
pub use policy::{Policy, PolicyCounts, PolicySettings};
pub use principal::{Grant, Method, Principal, WillAuthor};
pub use queries::RuleQuery;
pub use rule::{
    Action, Cidr, NameMatcher, NameRegex, Permission, QosSet, Rule, RuleError, RuleId, StoredRule,
};
pub use tenants::{
    InvalidTenantName, Tenant, TenantEdit, TenantName, TenantQuotas, TenantRejection,
    TenantSettings, TenantState, Tenants,
};
pub use topic::{RuleTopic, TopicSet, TopicTemplate};
pub use user::{ManagedBy, OldPassword, PasswordHash, User, UserName, UserNameError};
