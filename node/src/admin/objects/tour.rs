//! Decides when a connector whose requests fail tries other nodes. Does no I/O.
//!
//! A server can accept a node's connections and refuse or fail its requests. Only real requests
//! from elsewhere tell that from a wrong password, a bad message or an outage, so the connector
//! makes a *tour* of other nodes, and stays on the first from which it delivers. Otherwise it
//! returns, because the server may refuse those nodes and not the original one.

use std::time::Duration;

use quorate_model::ids::NodeId;
use tokio::time::Instant;

/// The other nodes in one tour or probe. The next takes the next ones.
pub(super) const ALTERNATIVES: usize = 3;
/// How long a connector must have been refused before its first tour. It doubles with each.
const FIRST_WAIT: Duration = Duration::from_secs(60);
/// Other failures wait eight times as long, because they are usually the same on all nodes.
const OUTAGE_DOUBLINGS: u32 = 3;
/// A move interrupts a sink's search for bad messages, which can take a day.
const MAX_DOUBLINGS: u32 = 11;
/// How long it must have been seen to fail before each further step. Exceeds a connection test.
const VISIT_TIME: Duration = Duration::from_secs(6);
/// Tours are remembered for this long while the worker is idle or is not reported.
const MEMORY: Duration = Duration::from_secs(600);

/// Whether a worker is waiting for its server, and how its attempts fail. This decides whether it
/// is probed, and when it starts a tour.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Paused,
    NotWaiting,
    /// It waits for the server, but has not failed yet.
    Waiting,
    /// A source that fails without being refused, as for one Kafka partition. This starts no tour.
    Degraded,
    /// A sink that fails without being refused, as with timeouts or server errors.
    Failing,
    /// The server or a proxy may be denying access to its node.
    Refused,
}

/// Why a tour has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Refusal,
    /// What looks like an outage of the target. Each worker inherits it from the previous one.
    Outage,
}

/// What a poll has found out about a worker that could move.
pub(super) struct Report {
    pub(super) node: NodeId,
    /// The other nodes that can run it, best first.
    pub(super) others: Vec<NodeId>,
    pub(super) delivered: u64,
    pub(super) condition: Condition,
}

#[derive(Clone, Copy)]
pub(super) enum Step {
    /// Applies only if that node passes the connection test.
    Visit(NodeId),
    Return(NodeId),
}

/// The tours of one connector's partition since its latest delivery.
pub(super) struct Tours {
    node: NodeId,
    /// The count of the worker on `node`.
    delivered: u64,
    /// Since when it has failed on `node` without a break or a step.
    failing_since: Option<Instant>,
    /// Likewise, for refusals alone.
    refused_since: Option<Instant>,
    /// When it was last seen to wait for its server or to fail.
    last_wait: Instant,
    completed: u32,
    current: Option<Tour>,
}

struct Tour {
    cause: Cause,
    home: NodeId,
    /// The nodes that are yet to be visited, in order.
    stops: Vec<NodeId>,
}

impl Tours {
    pub(super) const fn new(report: &Report, now: Instant) -> Self {
        Self {
            node: report.node,
            delivered: report.delivered,
            failing_since: None,
            refused_since: None,
            last_wait: now,
            completed: 0,
            current: None,
        }
    }

    /// Returns whether its tours are over, because it has delivered or been paused.
    pub(super) fn observe(&mut self, report: &Report, now: Instant) -> bool {
        if report.node != self.node {
            self.node = report.node;
            self.delivered = 0;
            self.failing_since = None;
            self.refused_since = None;
        }
        let is_failing = match report.condition {
            Condition::Paused => return true,
            Condition::NotWaiting | Condition::Waiting => false,
            // Once it has left, no kind of failure may keep it from returning.
            Condition::Degraded => self.current.is_some(),
            Condition::Failing | Condition::Refused => true,
        };
        if is_failing {
            self.failing_since.get_or_insert(now);
        } else {
            self.failing_since = None;
        }
        if report.condition == Condition::Refused {
            self.refused_since.get_or_insert(now);
        } else {
            self.refused_since = None;
        }
        if report.condition != Condition::NotWaiting {
            self.last_wait = now;
        }
        let previous = std::mem::replace(&mut self.delivered, report.delivered);
        report.delivered > previous
    }

    pub(super) fn has_expired(&self, now: Instant) -> bool {
        now >= self.last_wait + MEMORY
    }

    /// `report` is the latest that was observed.
    pub(super) fn next_step(&mut self, report: &Report, now: Instant) -> Option<(Step, Cause)> {
        let cause = self.due_cause(now)?;
        self.failing_since = Some(now);
        self.refused_since = self.refused_since.and(Some(now));
        let current = self.current.take();
        let mut tour = current.unwrap_or_else(|| self.plan(report, cause));
        tour.stops.retain(|node| report.others.contains(node));
        let step = if !tour.stops.is_empty() {
            Step::Visit(tour.stops.remove(0))
        } else if report.others.contains(&tour.home) {
            Step::Return(tour.home)
        } else {
            self.completed += 1;
            return None;
        };
        self.current = Some(tour);
        Some((step, cause))
    }

    /// `None` unless a step is due.
    fn due_cause(&self, now: Instant) -> Option<Cause> {
        let failing_for = now - self.failing_since?;
        if let Some(tour) = &self.current {
            return (failing_for >= VISIT_TIME).then_some(tour.cause);
        }
        if let Some(since) = self.refused_since
            && now - since >= wait(self.completed)
        {
            return Some(Cause::Refusal);
        }
        (failing_for >= wait(self.completed + OUTAGE_DOUBLINGS)).then_some(Cause::Outage)
    }

    fn plan(&self, report: &Report, cause: Cause) -> Tour {
        let mut groups = report.others.chunks(ALTERNATIVES).cycle();
        let stops = groups.nth(self.completed as usize).unwrap_or_default();
        Tour {
            cause,
            home: report.node,
            stops: stops.to_vec(),
        }
    }
}

fn wait(doublings: u32) -> Duration {
    FIRST_WAIT * 2_u32.pow(doublings.min(MAX_DOUBLINGS))
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLL_SECONDS: usize = 10;
    const DAY_SECONDS: u64 = 86_400;

    /// The destinations of a connector that starts on the first of six nodes, until it delivers or
    /// a day has passed. `status` has its deliveries and its condition on a node.
    fn moves(status: impl Fn(u64) -> (u64, Condition), can_connect: bool) -> Vec<u64> {
        let report_of = |node: u64| {
            let (delivered, condition) = status(node);
            let others = (1..=6_u64).filter(|other| *other != node);
            Report {
                node: NodeId::new(node),
                others: others.map(NodeId::new).collect(),
                delivered,
                condition,
            }
        };
        let start = Instant::now();
        let mut report = report_of(1);
        let mut tours = Tours::new(&report, start);
        let mut moves = Vec::new();
        for seconds in (0..DAY_SECONDS).step_by(POLL_SECONDS) {
            let now = start + Duration::from_secs(seconds);
            if tours.observe(&report, now) {
                break;
            }
            let to = match tours.next_step(&report, now) {
                Some((Step::Visit(to), _)) if can_connect => to,
                Some((Step::Return(to), _)) => to,
                Some((Step::Visit(_), _)) | None => continue,
            };
            moves.push(to.get());
            report = report_of(to.get());
        }
        moves
    }

    #[test]
    fn refused_connector_stays_on_the_first_node_that_delivers() {
        let status = |node: u64| (u64::from(node == 5), Condition::Refused);
        assert_eq!(moves(status, true), [2, 3, 4, 1, 5]);
    }

    #[test]
    fn connector_that_fails_everywhere_returns_and_moves_ever_less() {
        let status = |node: u64| match node {
            1 => (0, Condition::Refused),
            _ => (0, Condition::Failing),
        };
        assert_eq!(moves(status, true), [2_u64, 3, 4, 1, 5, 6, 1].repeat(5));
    }

    #[test]
    fn failing_sink_stays_on_the_first_node_that_delivers() {
        let status = |node: u64| (u64::from(node == 5), Condition::Failing);
        assert_eq!(moves(status, true), [2, 3, 4, 1, 5]);
    }

    #[test]
    fn outage_of_a_day_causes_seven_tours_that_all_return() {
        let mut expected = [2_u64, 3, 4, 1, 5, 6, 1].repeat(3);
        expected.extend([2, 3, 4, 1]);
        assert_eq!(moves(|_| (0, Condition::Failing), true), expected);
    }

    #[test]
    fn outage_starts_a_tour_after_eight_minutes_even_with_single_refusals() {
        let mut report = Report {
            node: NodeId::new(1),
            others: vec![NodeId::new(2)],
            delivered: 0,
            condition: Condition::Failing,
        };
        let start = Instant::now();
        let mut tours = Tours::new(&report, start);
        for minutes in 0..=8_u64 {
            let now = start + Duration::from_secs(60 * minutes);
            report.condition = match minutes {
                3 | 8 => Condition::Refused,
                _ => Condition::Failing,
            };
            assert!(!tours.observe(&report, now));
            let cause = tours.next_step(&report, now).map(|(_, cause)| cause);
            assert_eq!(cause, (minutes == 8).then_some(Cause::Outage));
        }
    }

    #[test]
    fn degraded_source_or_an_unreachable_server_moves_nothing() {
        assert!(moves(|_| (0, Condition::Degraded), true).is_empty());
        assert!(moves(|_| (0, Condition::Failing), false).is_empty());
        assert!(moves(|_| (0, Condition::Refused), false).is_empty());
    }
}
