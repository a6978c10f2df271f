//! Coverage counters of the full-cluster simulation. They reveal runs that pass only because they
//! exercise nothing.

use std::fmt;
use std::ops::AddAssign;

use crate::full_cluster::event::{ClientEvent, CloseReason, Event, Observation};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FullClusterCoverage {
    pub crashes: u64,
    pub connections: u64,
    /// Connections closed because the same client ID connected again.
    pub takeovers: u64,
    pub subscriptions: u64,
    pub published: u64,
    /// Publishes acknowledged with a success code.
    pub acknowledged: u64,
    /// Publishes acknowledged with an error code.
    pub refused: u64,
    pub received: u64,
}

impl FullClusterCoverage {
    pub fn observe(&mut self, event: &Event) {
        let client_event = match &event.observation {
            Observation::Crashed => return self.crashes += 1,
            Observation::Client { client_event, .. } => client_event,
            _ => return,
        };
        let counter = match client_event {
            ClientEvent::Connected { .. } => &mut self.connections,
            ClientEvent::Disconnected {
                reason: CloseReason::ByBroker(Some(SESSION_TAKEN_OVER)),
                ..
            } => &mut self.takeovers,
            ClientEvent::Subscribed { .. } => &mut self.subscriptions,
            ClientEvent::Published(_) => &mut self.published,
            ClientEvent::Acknowledged {
                is_accepted: true, ..
            } => &mut self.acknowledged,
            ClientEvent::Acknowledged { .. } => &mut self.refused,
            ClientEvent::Received(_) => &mut self.received,
            _ => return,
        };
        *counter += 1;
    }
}

/// MQTT 5 DISCONNECT reason code "Session taken over".
const SESSION_TAKEN_OVER: u8 = 0x8e;

impl AddAssign for FullClusterCoverage {
    fn add_assign(&mut self, other: Self) {
        self.crashes += other.crashes;
        self.connections += other.connections;
        self.takeovers += other.takeovers;
        self.subscriptions += other.subscriptions;
        self.published += other.published;
        self.acknowledged += other.acknowledged;
        self.refused += other.refused;
        self.received += other.received;
    }
}

impl fmt::Display for FullClusterCoverage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} crashes, {} connections, {} takeovers, {} subscriptions; {} published, {} \
             acknowledged, {} refused, {} received",
            self.crashes,
            self.connections,
            self.takeovers,
            self.subscriptions,
            self.published,
            self.acknowledged,
            self.refused,
            self.received,
        )
    }
}
