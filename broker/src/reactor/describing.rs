//! What operators are told of a client.

use quorate_model::protocol::control::ClientReport;
use quorate_model::session::client_id::ClientId;

use super::Reactor;

/// How many of its topic filters.
const MOST_FILTERS: usize = 1_000;

impl Reactor {
    /// None if it has no session here.
    pub(super) fn describe(&self, client: &ClientId, in_full: bool) -> Option<ClientReport> {
        let entry = self.sessions.get(self.sessions.find(client)?)?;
        let session = &entry.session;
        let connection = entry.connection;
        let connection = connection.and_then(|key| self.connections.get(key.place));
        let most_filters = if in_full { MOST_FILTERS } else { 0 };
        Some(ClientReport {
            client: client.clone(),
            address: connection.map(|connection| connection.peer.to_string()),
            user: entry.user.as_deref().map(str::to_owned),
            protocol: session.terms().version.to_string(),
            keepalive_timeout_s: session.terms().keep_alive_ms / 1_000,
            expiry_s: session.session_expiry_s(),
            subscriptions: entry.filters.len() as u64,
            queued: session.queued_messages() as u64,
            inflight: session.inflight_messages() as u64,
            filters: entry.filters.iter().take(most_filters).cloned().collect(),
        })
    }
}
