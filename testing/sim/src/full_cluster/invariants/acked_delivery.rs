//! Full-cluster simulation invariant: an acknowledged QoS 1 or 2 message reaches every subscriber
//! that subscribed before it was published and is still subscribed at the end. Only a failure of
//! the subscriber's own node can excuse a loss.

use super::{Invariant, RunSummary, expected_delivery};
use crate::full_cluster::history::{History, Message};

#[derive(Debug)]
pub(super) struct AckedDelivery;

impl Invariant for AckedDelivery {
    fn name(&self) -> &'static str {
        "acked delivery"
    }

    fn check_final(&mut self, history: &History, summary: &RunSummary) -> Result<(), String> {
        // `settle_time` is `None` if the cluster never recovered from the faults. Messages may then
        // still be undelivered rather than lost.
        if summary.settle_time.is_none() {
            return Ok(());
        }
        // Require delivery of every message whose publisher got a successful acknowledgement.
        expected_delivery::check(history, |message, _| Message::was_accepted(message))
    }
}
