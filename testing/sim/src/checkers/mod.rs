//! Decides from a recorded history whether the cluster kept its promises.
//!
//! The revision check comes first: it is nearly linear and settles most cases
//! through the log index that every reply carries. The linearizability search of
//! `quorate-checkers` trusts nothing but the clients' own times and answers, key by key.

pub mod replay;
pub mod revision;
