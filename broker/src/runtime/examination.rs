//! Finds what holds up one client. Nothing is tracked for this: the state is read on request.

use quorate_model::access::Principal;
use quorate_model::session::client_id::ClientId;

use crate::state::connection::{Connection, Connections};
use crate::state::session::{SessionEntry, Sessions};
use crate::telemetry::incidents::{Incident, IncidentKind};

/// What a broker knows about the problems of one client.
#[derive(Debug, Default)]
pub struct Examination {
    pub incidents: Vec<(IncidentKind, Incident)>,
    /// Recent incidents, possibly this client's, have been forgotten for lack of space.
    pub has_overflowed: bool,
    /// `None` unless the client is connected to this node.
    pub obstacles: Option<Vec<Obstacle>>,
    /// How the client last logged in, if this node holds its session.
    pub principal: Option<Box<Principal>>,
}

/// Why messages to or from a connected client wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The client has as many unacknowledged messages as its window allows.
    WindowFull {
        inflight: usize,
    },
    /// It has fewer, but their bytes or their packet IDs keep the next from being sent.
    WindowBlocked {
        inflight: usize,
    },
    /// Its window has room, but a queue or stream may wait for these messages.
    Unacknowledged {
        inflight: usize,
    },
    /// Stored messages wait for a right that the client has lost.
    Withheld,
    SocketFull,
    RateLimited,
    TenantRate,
    Backpressure,
    Fenced,
}

pub(super) fn examine(
    client: &ClientId,
    sessions: &Sessions,
    connections: &Connections,
    is_fenced: bool,
) -> Examination {
    let obstacles = sessions.find(client).and_then(|key| {
        let entry = &sessions[key];
        let connection = connections.get(entry.connection?)?;
        Some(find_obstacles(entry, connection, is_fenced))
    });
    let principal = sessions
        .find(client)
        .and_then(|key| sessions[key].access.identity().principal.clone());
    Examination {
        incidents: sessions.incidents().of(client),
        has_overflowed: sessions.incidents().has_overflowed(),
        obstacles,
        principal,
    }
}

fn find_obstacles(entry: &SessionEntry, connection: &Connection, is_fenced: bool) -> Vec<Obstacle> {
    let session = &entry.session;
    let inflight = session.inflight_messages();
    let mut obstacles = Vec::new();
    if is_fenced {
        obstacles.push(Obstacle::Fenced);
    } else if !connection.has_capacity() {
        obstacles.push(Obstacle::SocketFull);
    } else if inflight >= session.next_send_quota() {
        obstacles.push(Obstacle::WindowFull { inflight });
    } else if inflight > 0 && session.has_unsent_messages() {
        obstacles.push(Obstacle::WindowBlocked { inflight });
    } else if inflight > 0 {
        obstacles.push(Obstacle::Unacknowledged { inflight });
    }
    if let Some(persistent) = &entry.persistent
        && let Some(withheld) = persistent.withheld()
        && withheld.is_waiting()
    {
        obstacles.push(Obstacle::Withheld);
    }
    if connection.is_throttled() {
        obstacles.push(Obstacle::RateLimited);
    }
    if connection.awaits_tenant_rate() {
        obstacles.push(Obstacle::TenantRate);
    } else if connection.has_backpressure() {
        obstacles.push(Obstacle::Backpressure);
    }
    obstacles
}
