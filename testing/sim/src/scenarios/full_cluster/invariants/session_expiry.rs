//! A client that reconnects well after its session has expired, with no fault in between, gets a
//! new session. The `session persistence` property checks that a session does not expire early.

use std::collections::BTreeMap;

use super::{EXPIRY_MARGIN, FullClusterPlan, Invariant, RunSummary};

#[derive(Debug)]
pub(super) struct SessionExpiry;

impl Invariant<FullClusterPlan> for SessionExpiry {
    fn name(&self) -> &'static str {
        "session expiry"
    }

    fn check_final(&mut self, summary: &RunSummary) -> Result<(), String> {
        // When each client's latest established connection closed.
        let mut last_closed = BTreeMap::new();
        for connection in summary.history.connections.values() {
            let client = &connection.client;
            if let Some(connected_at) = connection.connected_at
                && let Some(Some((closed_at, _))) = last_closed.insert(client, connection.closed)
                && let Some(expiry) = summary.session_expiries.get(client)
                && connection.session_present
                && connected_at > closed_at + expiry + EXPIRY_MARGIN
                // A fault can delay the cluster's learning of the disconnect, and hence the expiry.
                && summary.is_fault_free_during(closed_at..connected_at)
                && summary.is_time_reliable()
            {
                return Err(format!(
                    "{client} resumed its session after {} µs offline (expiry {expiry} µs)",
                    connected_at - closed_at
                ));
            }
        }
        Ok(())
    }
}
