//! A message of QoS 2 comes once. One of another QoS comes twice only where somebody sent it
//! twice: then it says so.
//!
//! Whose session the cluster keeps has that promise whatever fails. To the others, a message may
//! come twice whose publisher has left a node that failed, and has sent it again elsewhere.

use std::collections::BTreeSet;

use quorate_model::retained::QoS;

use super::Invariant;
use crate::mesh::event::{Deed, Event, Observation};
use crate::mesh::history::{History, Message};

#[derive(Debug, Default)]
pub(super) struct Once {
    /// Session and message.
    received: BTreeSet<(u32, u32)>,
}

impl Invariant for Once {
    fn name(&self) -> &'static str {
        "once"
    }

    fn observe(&mut self, event: &Event, history: &History) -> Result<(), String> {
        let Observation::Client {
            client,
            deed: Deed::Received(receipt),
        } = &event.what
        else {
            return Ok(());
        };
        // What was kept for subscribers comes again with each subscription.
        if receipt.is_retained || self.received.insert((receipt.session, receipt.message)) {
            return Ok(());
        }
        let sent = history.messages.get(&receipt.message);
        let is_logged = history.is_logged_for(receipt);
        let is_sent_again = |message: &Message| {
            let is_new_elsewhere = !is_logged && history.may_be_new_elsewhere(message);
            message.is_repeated && message.qos != QoS::ExactlyOnce || is_new_elsewhere
        };
        let is_repeated = receipt.is_duplicate && receipt.qos == QoS::AtLeastOnce;
        // It was on its way to two nodes, and the client has met it at both.
        let is_met_again = receipt.qos == QoS::AtMostOnce
            && sent.is_some_and(|message| history.has_moved_since(receipt.session, message.began));
        if is_repeated || is_met_again || sent.is_some_and(is_sent_again) {
            return Ok(());
        }
        Err(format!("client {client} got {receipt:?} twice: {sent:?}"))
    }
}
