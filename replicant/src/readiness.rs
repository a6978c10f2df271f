//! The state machines that track a replicant's registration and decide whether it may serve MQTT
//! clients. No I/O; time is an argument.

use tokio::time::Instant;

/// The most Raft entries by which a replicant may trail its core to become ready.
const MAX_LAG: u64 = 1_000;

/// Whether a replicant may serve clients, and if not, why.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readiness {
    /// The node has not been admitted yet, or was removed from the cluster.
    NotJoined,
    /// The node is still starting, has no valid view, or lags too far behind.
    CatchingUp,
    Ready,
    /// The node was serving, but its lease expired or it must register its clients again. Other
    /// nodes may have taken over those clients, so this node acknowledges nothing.
    Fenced,
    /// The node is shutting down. It remains a member of its cluster.
    Stopping,
}

/// How far the current incarnation has got in registering with the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Unregistered,
    /// The cluster has marked the incarnation up, and so accepts its requests.
    Registered,
    /// The broker has also registered its clients and routes.
    Synced,
    Stopping,
    /// The tasks and the transport have stopped.
    Stopped,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StageEvent {
    MarkedUp,
    Resynced,
    /// A snapshot carries no notices, so the node may have missed takeovers of its clients.
    SnapshotFetched,
    /// The cluster has marked the incarnation down or removed the node.
    Unregistered,
    StopRequested,
    TasksEnded,
}

impl Stage {
    pub(crate) const fn next(self, event: StageEvent) -> Self {
        match (self, event) {
            (Self::Stopped, _) | (_, StageEvent::TasksEnded) => Self::Stopped,
            (Self::Stopping, _) | (_, StageEvent::StopRequested) => Self::Stopping,
            (_, StageEvent::Unregistered) => Self::Unregistered,
            (Self::Unregistered, StageEvent::MarkedUp)
            | (Self::Synced, StageEvent::SnapshotFetched) => Self::Registered,
            (Self::Registered, StageEvent::Resynced) => Self::Synced,
            _ => self,
        }
    }

    pub(crate) const fn is_registered(self) -> bool {
        matches!(self, Self::Registered | Self::Synced)
    }

    pub(crate) const fn is_stopping(self) -> bool {
        matches!(self, Self::Stopping | Self::Stopped)
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadinessInputs {
    pub(crate) is_joined: bool,
    pub(crate) stage: Stage,
    /// `None` if no lease has been granted.
    pub(crate) lease_deadline: Option<Instant>,
    pub(crate) has_view: bool,
    /// The number of Raft entries by which the view trails the core.
    pub(crate) lag: u64,
}

impl Readiness {
    /// The lag up to which a replicant stays ready. It exceeds the lag at which a replicant becomes
    /// ready, to avoid flapping.
    pub const MAX_LAG_WHILE_READY: u64 = 2 * MAX_LAG;

    pub(crate) fn next(self, inputs: &ReadinessInputs, now: Instant) -> Self {
        let has_served = matches!(self, Self::Ready | Self::Fenced);
        let has_lease = inputs.lease_deadline.is_some_and(|deadline| now < deadline);
        let max_lag = match self {
            Self::Ready => Self::MAX_LAG_WHILE_READY,
            _ => MAX_LAG,
        };
        if inputs.stage.is_stopping() {
            Self::Stopping
        } else if !inputs.is_joined {
            Self::NotJoined
        } else if inputs.stage != Stage::Synced || !has_lease {
            if has_served {
                Self::Fenced
            } else {
                Self::CatchingUp
            }
        } else if !inputs.has_view || inputs.lag > max_lag {
            Self::CatchingUp
        } else {
            Self::Ready
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn stage_ignores_events_that_arrive_out_of_turn() {
        let mut stage = Stage::Unregistered;
        for (event, expected) in [
            (StageEvent::Resynced, Stage::Unregistered),
            (StageEvent::SnapshotFetched, Stage::Unregistered),
            (StageEvent::MarkedUp, Stage::Registered),
            (StageEvent::Resynced, Stage::Synced),
            (StageEvent::SnapshotFetched, Stage::Registered),
            (StageEvent::Unregistered, Stage::Unregistered),
            (StageEvent::StopRequested, Stage::Stopping),
            (StageEvent::MarkedUp, Stage::Stopping),
            (StageEvent::Unregistered, Stage::Stopping),
            (StageEvent::TasksEnded, Stage::Stopped),
            (StageEvent::StopRequested, Stage::Stopped),
        ] {
            stage = stage.next(event);
            assert_eq!(stage, expected, "{event:?}");
        }
    }

    #[test]
    fn transitions() {
        use Readiness::{CatchingUp, Fenced, NotJoined, Ready, Stopping};
        use Stage::{Registered, Synced};
        let now = Instant::now();
        let valid = Some(now + Duration::from_secs(1));
        let expired = Some(now - Duration::from_millis(1));
        let inputs = |is_joined, stage, lease_deadline, lag| ReadinessInputs {
            is_joined,
            stage,
            lease_deadline,
            has_view: true,
            lag,
        };

        for (from, inputs, to) in [
            (NotJoined, inputs(true, Registered, None, 0), CatchingUp),
            (CatchingUp, inputs(true, Synced, None, 0), CatchingUp),
            (CatchingUp, inputs(true, Synced, valid, 1_001), CatchingUp),
            (CatchingUp, inputs(true, Synced, valid, 1_000), Ready),
            (Ready, inputs(true, Synced, valid, 2_000), Ready),
            (Ready, inputs(true, Synced, valid, 2_001), CatchingUp),
            (Ready, inputs(true, Synced, expired, 0), Fenced),
            (Fenced, inputs(true, Synced, expired, 0), Fenced),
            (Fenced, inputs(true, Synced, valid, 0), Ready),
            // The node has a new lease, but has not registered its clients again yet.
            (Fenced, inputs(true, Registered, valid, 0), Fenced),
            (Ready, inputs(false, Synced, valid, 0), NotJoined),
            (Ready, inputs(false, Stage::Stopping, valid, 0), Stopping),
        ] {
            assert_eq!(from.next(&inputs, now), to, "{from:?} {inputs:?}");
        }
        let without_view = ReadinessInputs {
            has_view: false,
            ..inputs(true, Synced, valid, 0)
        };
        assert_eq!(Ready.next(&without_view, now), CatchingUp);
    }
}
