//! The lifecycle of a client, from an accepted socket to the end of its session.
//!
//! - `ingress` accepts sockets and splits their input into packets.
//! - `connect` takes a client from CONNECT to CONNACK, and claims its client ID.
//! - `revocation` applies a change of users, rules or bans to the existing sessions.
//! - `shedding` chooses the sessions to disconnect under memory pressure.
//! - `ownership` closes connections and ends sessions: takeovers, wills, fencing and resync.
//! - `presence` reports connects and disconnects.

pub(crate) mod connect;
pub(crate) mod ingress;
pub(crate) mod ownership;
pub(crate) mod presence;
pub(crate) mod revocation;
pub(crate) mod shedding;
