//! The command handlers of the cluster state machine.
//!
//! `admission` checks a request's sender, then `execute` dispatches each of its commands. The other
//! modules hold the handlers, which are functions over a `transaction`, by subject:
//!
//! - `membership`, `tokens`, `authorities`: members, join tokens and certificate authorities.
//! - `upgrade`, `clock`: the cluster version, and the offset of cluster time.
//! - `clients`: client ID ownership and wills.
//! - `sessions`, `groups`: persistent sessions and their shared subscriptions.
//! - `session_drops`: deleting all sessions of a principal.
//! - `routes_and_retained`: routes and retained messages.
//! - `quotas`: the checks that precede claims and subscriptions.
//! - `placement`, `alarms`: the cores that store the message log's shards, and whether it is full.
//! - `rebalance`: the request to even out the nodes' connections.
//! - `access`: users and ACL rules.
//! - `tenants`: creating, changing and deleting tenants.
//! - `admin`: API keys, operator accounts and the audit log.
//! - `bans_and_settings`: bans and cluster-wide settings.

pub(crate) mod access;
pub(crate) mod admin;
pub(crate) mod admission;
mod alarms;
pub(crate) mod authorities;
pub(crate) mod bans_and_settings;
mod catalog;
pub(crate) mod clients;
mod clock;
pub(crate) mod execute;
pub(crate) mod groups;
mod hints;
mod leases;
pub(crate) mod membership;
pub(crate) mod placement;
mod quotas;
mod rebalance;
pub(crate) mod routes_and_retained;
pub(crate) mod session_drops;
pub(crate) mod sessions;
mod tenants;
pub(crate) mod tokens;
pub(crate) mod transaction;
mod upgrade;
