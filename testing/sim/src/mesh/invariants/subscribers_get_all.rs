//! What is published after a SUBACK, on any node, reaches the subscriber, for as long as it
//! stays connected.
//!
//! Of that the design promises nothing where a node was lost: not what its clients had just
//! sent, and not what others sent to its own. It does again as soon as all is well.

use quorate_model::retained::QoS;

use super::{Invariant, Record, owed};
use crate::mesh::history::{History, Message, Micros};

/// By then a broker has read what a client has sent.
const READ: Micros = 1_000_000;

#[derive(Debug)]
pub(super) struct SubscribersGetAll;

impl Invariant for SubscribersGetAll {
    fn name(&self) -> &'static str {
        "subscribers get all"
    }

    fn conclude(&mut self, history: &History, record: &Record) -> Result<(), String> {
        if record.settled.is_none() {
            return Ok(());
        }
        owed::check(history, |message, since| {
            let is_sent = !message.is_will && is_read(history, record, message);
            // Of QoS 2, one whose publisher has lost its session may go no further.
            is_sent
                && (is_calm(history, message, since) || message.was_taken())
                && (message.qos != QoS::ExactlyOnce || message.was_taken())
        })
    }
}

/// A node that stands still reads nothing, and what its client had sent may be gone with the client.
fn is_read(history: &History, record: &Record, message: &Message) -> bool {
    let left = history.visits[&message.visit].left;
    left.is_none_or(|(at, _)| {
        let within = message.began..message.began + READ;
        let stood_still = record.stood_still(message.machine, &within);
        at > within.end && (!stood_still || message.was_taken())
    })
}

fn is_calm(history: &History, message: &Message, since: Micros) -> bool {
    let has_settled = history.settled.is_some_and(|at| message.began >= at);
    has_settled || history.lives_since(message.machine, since)
}
