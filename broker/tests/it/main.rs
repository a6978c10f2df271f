//! Integration tests, linked as one binary.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod authentication;
mod bridges;
mod broken_invariant;
mod carriers;
mod catch_up;
mod conformance;
mod kept_sessions;
mod neighbours;
mod operator;
mod packet_order;
mod passwords;
mod quic;
mod reactors;
mod replays;
mod retained_order;
mod smoke;
mod support;
