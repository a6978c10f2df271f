//! Chooses the sessions to shed when the node is short of memory. Shedding disconnects the client
//! and frees the messages that the session can read from the message log again.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_model::ids::TenantId;
use quorate_mqtt::time::MonotonicTime;

use crate::shared::Shared;
use crate::state::connection::Connections;
use crate::state::session::Sessions;
use crate::telemetry::health::Pressure;
use crate::util::LogThrottle;
use crate::util::ids::SessionHandle;

/// Disconnecting a client that holds less would free no more than its reconnection costs.
const MIN_HELD_BYTES: u64 = 16 * 1024;
/// The clients may always hold this fraction of the limit between them. If the cluster state alone
/// causes the pressure, clients with an ordinary backlog then stay connected.
const RESERVED_FRACTION: u64 = 32;
/// Spaces out the searches, each of which visits every session.
const SESSIONS_PER_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Shedder {
    next_search_ms: u64,
    warning: LogThrottle,
}

impl Shedder {
    /// Returns the sessions that hold the most memory, offline ones first, as many as it takes to
    /// free this reactor's part of the excess. A message counts in full for each session that holds
    /// it, so less may be freed; the next call then chooses more.
    pub(crate) fn choose(
        &mut self,
        shared: &Shared,
        connections: &Connections,
        sessions: &Sessions,
        now: MonotonicTime,
    ) -> Vec<SessionHandle> {
        let health = &shared.metrics.health;
        let is_due = health.pressure() >= Pressure::Elevated && now.millis() >= self.next_search_ms;
        let Some(usage) = health.memory().filter(|_| is_due) else {
            return Vec::new();
        };
        let mut holders = Vec::new();
        let mut visited = 0_u64;
        for session in sessions.handles() {
            visited += 1;
            let entry = &sessions[session.key];
            let bytes = match entry.connection.and_then(|key| connections.get(key)) {
                Some(connection) => connection.buffered_bytes() + entry.session.held_bytes(),
                None => entry.session.deferrable_bytes(),
            };
            if bytes as u64 >= MIN_HELD_BYTES {
                holders.push((bytes as u64, session));
            }
        }
        self.next_search_ms = now.millis() + visited / SESSIONS_PER_MS;
        let is_connected = |session: &SessionHandle| sessions[session.key].connection.is_some();
        let tenant_of = |session: &SessionHandle| sessions[session.key].access.identity().tenant;
        let mut holders = largest_first(holders, tenant_of);
        holders.sort_by_key(|(_, session)| is_connected(session));
        let reactors = shared.mailboxes.len() as u64;
        let reserved = usage.limit / RESERVED_FRACTION / reactors;
        let held: u64 = holders.iter().map(|(bytes, _)| *bytes).sum();
        let mut to_free = held.saturating_sub(reserved).min(usage.excess() / reactors);
        holders.retain(|(bytes, _)| {
            let is_needed = to_free > 0;
            to_free = to_free.saturating_sub(*bytes);
            is_needed
        });
        let offline = holders.partition_point(|(_, session)| !is_connected(session));
        if let Some((bytes, largest)) = holders.get(offline)
            && self.warning.should_log(now)
        {
            tracing::warn!(
                used_bytes = usage.used,
                limit_bytes = usage.limit,
                clients = holders.len() - offline,
                largest = ?sessions[largest.key].session.client_id().as_str(),
                largest_bytes = *bytes,
                "nearing node.max_memory; disconnecting the clients that hold the most memory"
            );
        }
        holders.into_iter().map(|(_, session)| session).collect()
    }
}

/// Sorts sessions by the bytes that they hold. A tenant other than the default one is one holder,
/// so each of its sessions ranks by what the tenant still holds once its larger ones are shed.
fn largest_first<T>(
    mut holders: Vec<(u64, T)>,
    tenant_of: impl Fn(&T) -> TenantId,
) -> Vec<(u64, T)> {
    holders.sort_by_key(|(bytes, _)| *bytes);
    let mut totals = BTreeMap::<TenantId, u64>::new();
    let mut ranked = Vec::with_capacity(holders.len());
    for (bytes, session) in holders {
        let tenant = tenant_of(&session);
        let mut rank = bytes;
        if !tenant.is_default() {
            let total = totals.entry(tenant).or_default();
            *total += bytes;
            rank = *total;
        }
        ranked.push((rank, (bytes, session)));
    }
    ranked.sort_by_key(|(rank, _)| Reverse(*rank));
    ranked.into_iter().map(|(_, holder)| holder).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenant_with_many_small_sessions_is_shed_before_a_larger_session_of_another() {
        let holders = vec![(25, 0), (10, 1), (12, 1), (11, 1), (22, 2), (5, 0)];
        let order = largest_first(holders, |tenant| TenantId::new(*tenant));
        assert_eq!(order, [(12, 1), (25, 0), (22, 2), (11, 1), (10, 1), (5, 0)]);
    }
}
