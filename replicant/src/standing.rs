//! Whether clients can be served. Pure.

use tokio::time::Instant;

/// More entries behind its core than that, a replicant is not ready; one that was, is not any
/// longer at twice as many.
const MOST_BEHIND: u64 = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readiness {
    /// No core has let this node in yet, or the cluster has removed it.
    Outside,
    /// It has no view yet, or one that is far behind.
    CatchingUp,
    Ready,
    /// No leader has heard of this node for a lease, or it has not caught up since then: others
    /// may have its clients by now.
    Fenced,
}

/// What it depends on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadinessInputs {
    pub(crate) is_inside: bool,
    /// The cluster knows of this life, and of all that its clients want.
    pub(crate) is_settled: bool,
    /// None before the first one.
    pub(crate) leased_until: Option<Instant>,
    pub(crate) has_view: bool,
    pub(crate) lag: u64,
}

impl Readiness {
    pub(crate) fn next(self, facts: &ReadinessInputs, now: Instant) -> Self {
        let has_served = matches!(self, Self::Ready | Self::Fenced);
        let is_leased = facts.leased_until.is_some_and(|until| now < until);
        let bound = match self {
            Self::Ready => 2 * MOST_BEHIND,
            _ => MOST_BEHIND,
        };
        if !facts.is_inside {
            Self::Outside
        } else if !facts.is_settled || !is_leased {
            match has_served {
                true => Self::Fenced,
                false => Self::CatchingUp,
            }
        } else if !facts.has_view || facts.lag > bound {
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
    fn steps() {
        use Readiness::{CatchingUp, Fenced, Outside, Ready};
        let now = Instant::now();
        let (later, before) = (
            Some(now + Duration::from_secs(1)),
            Some(now - Duration::from_millis(1)),
        );
        let facts = |is_inside, is_settled, leased_until, lag| ReadinessInputs {
            is_inside,
            is_settled,
            leased_until,
            has_view: true,
            lag,
        };
        for (from, facts, to) in [
            (Outside, facts(true, false, None, 0), CatchingUp),
            (CatchingUp, facts(true, true, None, 0), CatchingUp),
            (CatchingUp, facts(true, true, later, 1_001), CatchingUp),
            (CatchingUp, facts(true, true, later, 1_000), Ready),
            (Ready, facts(true, true, later, 2_000), Ready),
            (Ready, facts(true, true, later, 2_001), CatchingUp),
            (Ready, facts(true, true, before, 0), Fenced),
            (Fenced, facts(true, true, before, 0), Fenced),
            (Fenced, facts(true, true, later, 0), Ready),
            // The cluster had given it up, and does not know yet what it has.
            (Fenced, facts(true, false, later, 0), Fenced),
            (Ready, facts(false, true, later, 0), Outside),
        ] {
            assert_eq!(from.next(&facts, now), to, "{from:?} {facts:?}");
        }
        let without_view = ReadinessInputs {
            has_view: false,
            ..facts(true, true, later, 0)
        };
        assert_eq!(Ready.next(&without_view, now), CatchingUp);
    }
}
