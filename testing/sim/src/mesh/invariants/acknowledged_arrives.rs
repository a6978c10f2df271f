//! A message of QoS 1 or 2 that was acknowledged reaches every subscriber that was there
//! before it and stays, whatever fails but the subscriber's own node.

use super::{Invariant, Record, owed};
use crate::mesh::history::{History, Message};

#[derive(Debug)]
pub(super) struct AcknowledgedArrives;

impl Invariant for AcknowledgedArrives {
    fn name(&self) -> &'static str {
        "acknowledged messages arrive"
    }

    fn conclude(&mut self, history: &History, record: &Record) -> Result<(), String> {
        if record.settled.is_none() {
            return Ok(());
        }
        owed::check(history, |message, _| Message::was_taken(message))
    }
}
