//! Full-cluster simulation invariant: a client ID has a single *owner*, the node that serves its
//! latest connection. Once a client has connected, no node accepts its publishes or delivers its
//! stored messages on an older connection, and all older connections are eventually closed.
//!
//! A *stored message* is a QoS 1 or 2 message for a persistent session. Other messages may keep
//! arriving on the old connection until its node learns of the new one.

use std::collections::BTreeMap;

use super::{Invariant, RunSummary};
use crate::full_cluster::event::{ClientEvent, Event, Observation};
use crate::full_cluster::history::{History, Micros};

/// Allowance for packets that were already in transit when the new connection was accepted.
const IN_TRANSIT_MARGIN: Micros = 10_000;

#[derive(Debug, Default)]
pub(super) struct SingleOwner {
    /// The ID and CONNACK time of each client's latest connection, by client number. Later
    /// connections have higher IDs.
    latest: BTreeMap<u32, (u32, Micros)>,
}

impl Invariant for SingleOwner {
    fn name(&self) -> &'static str {
        "single owner"
    }

    fn observe(&mut self, event: &Event, _: &History) -> Result<(), String> {
        let Observation::Client {
            client,
            client_event,
        } = &event.observation
        else {
            return Ok(());
        };
        match client_event {
            ClientEvent::Connected { connection, .. } => {
                self.latest.insert(*client, (*connection, event.at));
            }
            // The client received a successful PUBACK or a stored message on a connection that it
            // has replaced.
            ClientEvent::ServedOnOldConnection {
                connection,
                packet_type,
            } => {
                let latest = self.latest.get(client);
                if let Some((latest, connected_at)) =
                    latest.filter(|(latest, _)| latest > connection)
                    && event.at > connected_at + IN_TRANSIT_MARGIN
                {
                    return Err(format!(
                        "client {client} received a {packet_type} on connection {connection}, \
                         which was replaced by connection {latest} at {:.3} s",
                        *connected_at as f64 / 1e6
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn check_final(&mut self, history: &History, summary: &RunSummary) -> Result<(), String> {
        // `settle_time` is `None` if the cluster never recovered from the faults. In that case, old
        // connections may still be open.
        if summary.settle_time.is_none() {
            return Ok(());
        }
        let mut open_connections = BTreeMap::new();
        for (connection_id, connection) in &history.connections {
            if connection.connected_at.is_some()
                && connection.closed.is_none()
                && let Some(other_id) = open_connections.insert(connection.client, connection_id)
            {
                return Err(format!(
                    "client {} still has two open connections: {other_id} and {connection_id}",
                    connection.client
                ));
            }
        }
        Ok(())
    }
}
