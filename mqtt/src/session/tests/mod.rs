//! Tests of the broker-side MQTT session state machine, run without I/O and on a simulated clock.
//!
//! Most submodules test one protocol feature through the test client in `harness`, which explains
//! the traces that they compare. `invariants` (with its reference model, `oracle`) and
//! `any_packets` are property tests that apply random sequences of inputs.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod ack_order;
mod any_packets;
mod disconnect;
mod from_client;
pub(super) mod harness;
mod invariants;
mod keep_alive;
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
mod substitute_ids;
mod wills;
mod withdrawal;
