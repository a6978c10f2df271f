//! Full-cluster simulation invariant: a client that reconnects before its session expires resumes
//! it, under any fault. A client that reconnects well after expiry, with no fault in between, gets
//! a new session. Neither rule is checked if there were enough clock jumps to affect half of the
//! Raft nodes.

use std::collections::BTreeMap;

use super::{Invariant, RunSummary};
use crate::fault::FaultKind;
use crate::full_cluster::event::{ClientEvent, Event, Observation};
use crate::full_cluster::history::{History, Micros};

/// Tolerance around the expiry time: the cluster learns of a disconnect with some delay.
const EXPIRY_MARGIN: Micros = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct SessionExpiry {
    /// The latest connection of each client.
    connections: BTreeMap<u32, Connection>,
    reconnects: Vec<Reconnect>,
}

#[derive(Debug)]
struct Connection {
    id: u32,
    /// Identifies the session. The number stays the same if a later connection resumes it.
    session: u32,
    /// The session expiry interval; 0 unless the session is persistent.
    expiry: Micros,
    disconnected_at: Option<Micros>,
}

/// A reconnect of a client that had a persistent session.
#[derive(Debug)]
struct Reconnect {
    client: u32,
    disconnected_at: Micros,
    reconnected_at: Micros,
    expiry: Micros,
    is_resumed: bool,
}

impl Invariant for SessionExpiry {
    fn name(&self) -> &'static str {
        "session expiry"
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
            ClientEvent::Disconnected { connection, .. } => {
                let latest = self.connections.get_mut(client);
                if let Some(latest) = latest.filter(|latest| latest.id == *connection) {
                    latest.disconnected_at = Some(event.at);
                }
            }
            ClientEvent::Connected {
                connection,
                session,
                expiry_s,
            } => {
                let current = Connection {
                    id: *connection,
                    session: *session,
                    expiry: u64::from(*expiry_s) * 1_000_000,
                    disconnected_at: None,
                };
                let previous = self.connections.insert(*client, current);
                if let Some(previous) = previous.filter(|previous| previous.expiry > 0)
                    && let Some(disconnected_at) = previous.disconnected_at
                {
                    self.reconnects.push(Reconnect {
                        client: *client,
                        disconnected_at,
                        reconnected_at: event.at,
                        expiry: previous.expiry,
                        is_resumed: previous.session == *session,
                    });
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn check_final(&mut self, _: &History, summary: &RunSummary) -> Result<(), String> {
        // The cores (Raft nodes) are the machines numbered `1..=summary.cores`.
        let core_clock_jumps = summary.faults.iter().filter(
            |(_, kind)| matches!(kind, FaultKind::ClockJump { node, .. } if *node <= summary.cores),
        );
        // Expiry is only accurate while a majority of the cores has the correct time.
        let is_time_reliable = core_clock_jumps.count() as u64 * 2 < summary.cores;
        for reconnect in self.reconnects.iter().filter(|_| is_time_reliable) {
            let Reconnect {
                client,
                disconnected_at,
                reconnected_at,
                expiry,
                is_resumed,
            } = reconnect;
            let is_before_expiry = reconnected_at + EXPIRY_MARGIN < disconnected_at + expiry;
            let is_fault_free = summary.is_fault_free_during(*disconnected_at..*reconnected_at);
            // A fault can delay the cluster's learning of the disconnect, and hence the expiry.
            let is_after_expiry =
                *reconnected_at > disconnected_at + expiry + EXPIRY_MARGIN && is_fault_free;
            let offline = reconnected_at - disconnected_at;
            if is_before_expiry && !is_resumed {
                return Err(format!(
                    "client {client} lost its session after {offline} µs offline \
                     (expiry {expiry} µs)"
                ));
            }
            if is_after_expiry && *is_resumed {
                return Err(format!(
                    "client {client} resumed its session after {offline} µs offline \
                     (expiry {expiry} µs)"
                ));
            }
        }
        Ok(())
    }
}
