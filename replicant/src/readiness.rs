//! The state machine that decides whether a replicant may serve MQTT clients. It performs no I/O;
//! time is an argument.
//!
//! A replicant is a node outside Raft that copies part of the cluster state, its *view*, from a
//! core (a Raft member). It may serve only while it holds a *lease*, a time-limited permission from
//! the Raft leader.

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
}

/// The facts that readiness is computed from.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadinessInputs {
    pub(crate) is_joined: bool,
    /// Whether the node has registered itself, its clients and its routes (the topic filters that
    /// they subscribe to) with the cluster since it last started or rejoined.
    pub(crate) is_synced: bool,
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
        if !inputs.is_joined {
            Self::NotJoined
        } else if !inputs.is_synced || !has_lease {
            match has_served {
                true => Self::Fenced,
                false => Self::CatchingUp,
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
    fn transitions() {
        use Readiness::{CatchingUp, Fenced, NotJoined, Ready};
        let now = Instant::now();
        let (valid, expired) = (
            Some(now + Duration::from_secs(1)),
            Some(now - Duration::from_millis(1)),
        );
        let inputs = |is_joined, is_synced, lease_deadline, lag| ReadinessInputs {
            is_joined,
            is_synced,
            lease_deadline,
            has_view: true,
            lag,
        };
        // `inputs` takes `is_joined`, `is_synced`, `lease_deadline` and `lag`.
        for (from, inputs, to) in [
            (NotJoined, inputs(true, false, None, 0), CatchingUp),
            (CatchingUp, inputs(true, true, None, 0), CatchingUp),
            (CatchingUp, inputs(true, true, valid, 1_001), CatchingUp),
            (CatchingUp, inputs(true, true, valid, 1_000), Ready),
            (Ready, inputs(true, true, valid, 2_000), Ready),
            (Ready, inputs(true, true, valid, 2_001), CatchingUp),
            (Ready, inputs(true, true, expired, 0), Fenced),
            (Fenced, inputs(true, true, expired, 0), Fenced),
            (Fenced, inputs(true, true, valid, 0), Ready),
            // The node has a new lease, but has not registered its clients again yet.
            (Fenced, inputs(true, false, valid, 0), Fenced),
            (Ready, inputs(false, true, valid, 0), NotJoined),
        ] {
            assert_eq!(from.next(&inputs, now), to, "{from:?} {inputs:?}");
        }
        let without_view = ReadinessInputs {
            has_view: false,
            ..inputs(true, true, valid, 0)
        };
        assert_eq!(Ready.next(&without_view, now), CatchingUp);
    }
}
