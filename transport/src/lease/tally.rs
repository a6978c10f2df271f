//! Counts the cores' responses to a node's renewals.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::cluster::lease::is_majority;
use quorate_model::ids::NodeId;
use tokio::time::Instant;

/// The latest response of each core.
#[derive(Debug, Default)]
pub struct Tally {
    responses: BTreeMap<NodeId, Response>,
}

#[derive(Debug)]
struct Response {
    voters: BTreeSet<NodeId>,
    requested_at: Instant,
}

impl Tally {
    /// Records that `core` has named `voters` in its response to a request sent at `requested_at`.
    pub fn record(&mut self, core: NodeId, voters: BTreeSet<NodeId>, requested_at: Instant) {
        let response = Response {
            voters,
            requested_at,
        };
        self.responses.insert(core, response);
    }

    /// The latest time since which a majority has been asked and has responded. Its members must all
    /// name the same voters, because this node's own knowledge of them may be outdated.
    pub fn confirmed_at(&self) -> Option<Instant> {
        let responses = self.responses.values();
        let confirmed = responses.filter(|response| self.is_confirmed(response));
        confirmed.map(|response| response.requested_at).max()
    }

    fn is_confirmed(&self, response: &Response) -> bool {
        let agrees = |other: &Response| {
            let is_as_recent = other.requested_at >= response.requested_at;
            is_as_recent && other.voters == response.voters
        };
        is_majority(&response.voters, |voter| {
            self.responses.get(&voter).is_some_and(agrees)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn lease_runs_from_the_oldest_request_of_a_majority_that_agrees_on_the_voters() {
        let start = Instant::now();
        let mut tally = Tally::default();
        let mut record = |core, voter_count, second| {
            let voters = (1..=voter_count).map(NodeId::new).collect();
            let requested_at = start + Duration::from_secs(second);
            tally.record(NodeId::new(core), voters, requested_at);
            tally.confirmed_at().map(|at| (at - start).as_secs())
        };
        assert_eq!(record(1, 3, 1), None);
        // A learner, and a core that knows of a fourth voter.
        assert_eq!(record(4, 3, 2), None);
        assert_eq!(record(2, 4, 2), None);
        assert_eq!(record(3, 3, 3), Some(1));
        assert_eq!(record(1, 3, 4), Some(3));
    }
}
