//! Decides when a connector whose requests are refused tries other nodes. Does no I/O.
//!
//! A server can accept a node's connections and refuse its requests. Only real requests from
//! elsewhere tell that from a wrong password or a bad message, so the connector makes a *tour* of
//! other nodes, and stays on the first from which it delivers. Otherwise it returns, because the
//! server may refuse those nodes and not the original one.

use std::time::Duration;

use quorate_model::ids::NodeId;
use tokio::time::Instant;

/// The other nodes in one tour or probe. The next takes the next ones.
pub(super) const ALTERNATIVES: usize = 3;
/// How long a connector must have failed before its first tour. It doubles with each.
const FIRST_WAIT: Duration = Duration::from_secs(60);
/// A move restarts a sink's search for bad messages, which can take a day.
const MAX_DOUBLINGS: u32 = 11;
/// How long it must have been seen to fail before each further step. Exceeds a connection test.
const VISIT_TIME: Duration = Duration::from_secs(6);
/// A new worker does not fail at once, so its tours are remembered for this long.
const MEMORY: Duration = Duration::from_secs(600);

/// How a worker is doing with its server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Paused,
    NotWaiting,
    /// It waits for the server, but has not failed yet.
    Waiting,
    Failing,
    /// The server or a proxy may be denying access to its node.
    Refused,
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
    last_failure: Instant,
    completed: u32,
    current: Option<Tour>,
}

struct Tour {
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
            last_failure: now,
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
        }
        let is_failing = match report.condition {
            Condition::Paused => return true,
            Condition::NotWaiting | Condition::Waiting => false,
            // Once it has left, no kind of failure may keep it from returning.
            Condition::Failing => self.current.is_some(),
            Condition::Refused => true,
        };
        if is_failing {
            self.failing_since.get_or_insert(now);
            self.last_failure = now;
        } else {
            self.failing_since = None;
        }
        let previous = std::mem::replace(&mut self.delivered, report.delivered);
        report.delivered > previous
    }

    pub(super) fn has_expired(&self, now: Instant) -> bool {
        now >= self.last_failure + MEMORY
    }

    /// `report` is the latest that was observed.
    pub(super) fn next_step(&mut self, report: &Report, now: Instant) -> Option<Step> {
        if now < self.failing_since? + self.patience() {
            return None;
        }
        self.failing_since = Some(now);
        let mut tour = self.current.take().unwrap_or_else(|| self.plan(report));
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
        Some(step)
    }

    fn patience(&self) -> Duration {
        if self.current.is_some() {
            return VISIT_TIME;
        }
        FIRST_WAIT * 2_u32.pow(self.completed.min(MAX_DOUBLINGS))
    }

    fn plan(&self, report: &Report) -> Tour {
        let mut groups = report.others.chunks(ALTERNATIVES).cycle();
        let stops = groups.nth(self.completed as usize).unwrap_or_default();
        Tour {
            home: report.node,
            stops: stops.to_vec(),
        }
    }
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
                Some(Step::Visit(to)) if can_connect => to,
                Some(Step::Return(to)) => to,
                Some(Step::Visit(_)) | None => continue,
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
    fn other_failures_or_an_unreachable_server_move_nothing() {
        assert!(moves(|_| (0, Condition::Failing), true).is_empty());
        assert!(moves(|_| (0, Condition::Refused), false).is_empty());
    }
}
