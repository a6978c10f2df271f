//! Builds the report on one client that the admin API shows to operators.

use quorate_model::protocol::control::ClientReport;
use quorate_model::session::client_id::ClientId;

use super::Reactor;

const MAX_REPORTED_FILTERS: usize = 1_000;

impl Reactor {
    /// Returns `None` if the client has no session on this reactor (broker thread).
    pub(super) fn describe_client(
        &self,
        client: &ClientId,
        include_filters: bool,
    ) -> Option<ClientReport> {
        let entry = self.sessions.get(self.sessions.find(client)?)?;
        let session = &entry.session;
        let connection = entry.connection;
        let connection = connection.and_then(|key| self.connections.get(key.slot));
        let max_filters = if include_filters {
            MAX_REPORTED_FILTERS
        } else {
            0
        };
        Some(ClientReport {
            client: client.clone(),
            address: connection.map(|connection| connection.peer.to_string()),
            user: entry.user.as_deref().map(str::to_owned),
            protocol: session.negotiated().version.to_string(),
            // The client's keep-alive interval plus the grace period; 0 means no timeout.
            keepalive_timeout_s: session.negotiated().keep_alive_timeout_ms / 1_000,
            expiry_s: session.session_expiry_s(),
            subscriptions: entry.filters.len() as u64,
            queued: session.queued_messages() as u64,
            inflight: session.inflight_messages() as u64,
            filters: entry.filters.iter().take(max_filters).cloned().collect(),
        })
    }
}
