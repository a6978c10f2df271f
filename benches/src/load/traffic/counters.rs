//! Message and failure counters of a load generator run.

use crate::load::handler::CloseCause;
use crate::load::report::Report;

/// Totals over all clients since the start of the run.
#[derive(Clone, Debug, Default)]
pub struct Counters {
    pub published: u64,
    /// Deliveries to subscribers, not counting either kind of duplicate below.
    pub delivered: u64,
    /// Duplicate deliveries that the protocol does not allow.
    pub duplicated: u64,
    /// Duplicate QoS 1 deliveries with the DUP flag set, which the protocol allows.
    pub redelivered: u64,
    /// Deliveries that arrived after a later message from the same publisher. They also count as
    /// `delivered`.
    pub out_of_order: u64,
    /// Connections that closed unexpectedly.
    pub closed: u64,
    first_failure: Option<String>,
}

impl Counters {
    pub fn on_close(&mut self, client: usize, cause: &CloseCause) {
        self.closed += 1;
        self.first_failure
            .get_or_insert_with(|| format!("client {client}: {cause}"));
    }

    /// Describes the first connection that closed unexpectedly.
    pub fn first_failure(&self) -> Option<&str> {
        self.first_failure.as_deref()
    }

    pub fn report_failures(&self, report: &mut Report) {
        report.add_error_count("closed", "closed by the broker", self.closed);
        if let Some(failure) = self.first_failure() {
            report.add_problem(failure);
        }
    }
}
