//! Once a client has connected, no node accepts its publishes or delivers its stored messages on an
//! older connection, and all older connections are eventually closed.
//!
//! A *stored message* is a QoS 1 or 2 message for a persistent session. Other messages may keep
//! arriving on the old connection until its node learns of the new one.

use std::collections::BTreeMap;

use super::{FullClusterPlan, Invariant, RunSummary};
use crate::scenarios::full_cluster::event::{Event, Observation};
use quorate_checkers::history::{self, Micros, Response};

/// Allowance for packets that were already in transit when the new connection was accepted.
const IN_TRANSIT_MARGIN: Micros = 10_000;

#[derive(Debug, Default)]
pub(super) struct SingleOwner {
    /// The ID and CONNACK time of each client's latest connection, by client number. Later
    /// connections have higher IDs.
    latest: BTreeMap<u32, (u64, Micros)>,
}

impl Invariant<FullClusterPlan> for SingleOwner {
    fn name(&self) -> &'static str {
        "single owner"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        match &event.observation {
            Observation::Client {
                client,
                event:
                    history::Event::Ok {
                        operation,
                        response: Response::Connected { .. },
                    },
            } => {
                self.latest.insert(*client, (*operation, event.at));
            }
            Observation::ServedOnOldConnection {
                client,
                connection,
                packet_type,
            } => {
                let latest = self.latest.get(client);
                if let Some((latest, connected_at)) =
                    latest.filter(|(latest, _)| *latest > u64::from(*connection))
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

    fn check_final(&mut self, summary: &RunSummary) -> Result<(), String> {
        if !summary.is_finished() {
            return Ok(());
        }
        let mut open_connections = BTreeMap::new();
        for (connection_id, connection) in &summary.history.connections {
            if connection.connected_at.is_some()
                && connection.closed.is_none()
                && let Some(other_id) = open_connections.insert(&connection.client, connection_id)
            {
                return Err(format!(
                    "{} still has two open connections: {other_id} and {connection_id}",
                    connection.client
                ));
            }
        }
        Ok(())
    }
}
