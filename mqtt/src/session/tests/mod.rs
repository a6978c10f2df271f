//! Tests of the broker-side MQTT session state machine, run without I/O and on a simulated clock.
//!
//! Most submodules test one protocol feature through the test client in `harness`, whose calls
//! return text traces produced by `recorder`. `invariants` (with its reference model, `oracle`) and
//! `any_packets` are property tests that apply random sequences of inputs.
//!
//! The features whose module names are less obvious:
//!
//! - `negotiation`: how CONNECT and the broker's limits determine the session's parameters.
//! - `from_client`: validating and handling the packets that the client sends.
//! - `publish_results`: acknowledging a publish once the broker has accepted or rejected it.
//! - `ack_order`: PUBACKs and PUBRECs follow the order of the client's publishes.
//! - `receive_maximum`, `send_quota`: flow control for messages from and to the client.
//! - `queue`: the order, limits and expiry of messages that wait to be sent to the client.
//! - `sizes`: the client's Maximum Packet Size, and topic aliases on outbound messages.
//! - `memory`: a session allocates its inbound and outbound state only when it needs to.
//! - `message_log`: persistent sessions, which read their messages from a replicated log.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod ack_order;
mod any_packets;
mod disconnect;
mod from_client;
mod harness;
mod invariants;
mod keep_alive;
mod memory;
mod message_log;
mod negotiation;
mod oracle;
mod publish_results;
mod queue;
mod receive_maximum;
mod recorder;
mod redelivery;
mod send_quota;
mod session_expiry;
mod shared_subscriptions;
mod sizes;
mod wills;
