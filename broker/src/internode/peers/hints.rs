//! Decides when a link may acknowledge publishes without waiting for its peer (*hinted handoff*).
//!
//! The batches of such publishes are *hints*. A link may keep hints only while the cluster state
//! records that it does, so that the peer finds out if they are lost. A *report* is a command that
//! changes this record. See `docs/design/forwarding.md`.

use quorate_model::cluster::hints::HintStatus;

/// What the cluster state records about one link's hints, as far as this node knows.
#[derive(Debug, Default)]
pub(super) struct HintRecord {
    state: State,
    /// Hints have been discarded, and the cluster has not recorded that yet.
    has_overflowed: bool,
    /// The report in flight is `Overflowed`, and must be repeated if it fails.
    is_reporting_overflow: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Absent,
    Present,
    /// A report is in flight that leads to `Present` if `holds` is set, and otherwise to `Absent`.
    Reporting {
        holds: bool,
    },
    /// A report has failed, or this node has rejoined the cluster.
    Unknown,
}

/// The facts about a link that decide which report is due.
#[derive(Clone, Copy, Debug)]
pub(super) struct Condition {
    /// The peer has stopped acknowledging batches.
    pub(super) is_stalled: bool,
    /// Publishes are waiting for the peer's acknowledgement.
    pub(super) has_waiters: bool,
    pub(super) has_hints: bool,
}

impl HintRecord {
    pub(super) fn allows_hints(&self) -> bool {
        self.state == State::Present
    }

    pub(super) fn is_absent(&self) -> bool {
        self.state == State::Absent
    }

    pub(super) const fn on_overflow(&mut self) {
        self.has_overflowed = true;
    }

    /// Returns the report that is due, if any. Pass its result to `on_reported` before calling this
    /// again.
    pub(super) fn take_report(&mut self, link: Condition) -> Option<HintStatus> {
        let status = if link.is_stalled {
            // An overflow is reported only after the stall, because the report makes the peer
            // disconnect its subscribers. Had they reconnected during the stall, they would
            // silently miss the hints that are discarded later.
            (link.has_waiters && !self.allows_hints()).then_some(HintStatus::Held)?
        } else if self.has_overflowed {
            self.has_overflowed = false;
            self.is_reporting_overflow = true;
            HintStatus::Overflowed
        } else {
            (!link.has_hints && !self.is_absent()).then_some(HintStatus::Delivered)?
        };
        let holds = status != HintStatus::Delivered;
        self.state = State::Reporting { holds };
        Some(status)
    }

    pub(super) const fn on_reported(&mut self, is_committed: bool) {
        self.has_overflowed |= self.is_reporting_overflow && !is_committed;
        self.is_reporting_overflow = false;
        self.state = match self.state {
            State::Reporting { holds: true } if is_committed => State::Present,
            State::Reporting { holds: false } if is_committed => State::Absent,
            _ => State::Unknown,
        };
    }

    /// Called when this node may have been marked down, which removes its records.
    pub(super) fn invalidate(&mut self) {
        if !self.is_absent() {
            self.state = State::Unknown;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Condition = Condition {
        is_stalled: false,
        has_waiters: false,
        has_hints: false,
    };
    const BLOCKED: Condition = Condition {
        is_stalled: true,
        has_waiters: true,
        ..IDLE
    };

    fn granted() -> HintRecord {
        let mut record = HintRecord::default();
        assert_eq!(record.take_report(BLOCKED), Some(HintStatus::Held));
        assert!(!record.allows_hints());
        record.on_reported(true);
        assert!(record.allows_hints());
        record
    }

    #[test]
    fn record_is_removed_only_after_the_hints_have_arrived() {
        let mut record = granted();
        let draining = Condition {
            has_hints: true,
            ..IDLE
        };
        assert_eq!(record.take_report(draining), None);
        assert_eq!(record.take_report(IDLE), Some(HintStatus::Delivered));
        assert!(!record.allows_hints());
        record.on_reported(false);
        assert_eq!(record.take_report(IDLE), Some(HintStatus::Delivered));
        record.on_reported(true);
        assert_eq!(record.take_report(IDLE), None);
    }

    #[test]
    fn overflow_is_reported_after_the_stall_until_it_commits() {
        let mut record = granted();
        record.on_overflow();
        assert_eq!(record.take_report(BLOCKED), None);
        for is_committed in [false, true] {
            assert_eq!(record.take_report(IDLE), Some(HintStatus::Overflowed));
            record.on_reported(is_committed);
        }
        assert_eq!(record.take_report(IDLE), Some(HintStatus::Delivered));
    }

    #[test]
    fn grant_from_before_a_rejoin_is_not_used() {
        let mut record = HintRecord::default();
        record.take_report(BLOCKED);
        record.invalidate();
        record.on_reported(true);
        assert!(!record.allows_hints());
        assert_eq!(record.take_report(BLOCKED), Some(HintStatus::Held));
    }
}
