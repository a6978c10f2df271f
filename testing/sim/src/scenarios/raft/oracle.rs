//! What the oracle of the Raft scenario records: client operations, committed values and coverage.

use std::collections::{BTreeMap, BTreeSet};

use quorate_checkers::linearizable::claims::NodeIncarnation;

use crate::engine::coverage::Coverage;
use crate::engine::oracle;
use crate::scenarios::raft::event::{Event, Members, Observation};
use crate::scenarios::raft::history::{Action, History, OperationId, Outcome};
use crate::scenarios::raft::journal::Journal;
use crate::scenarios::raft::plan::Plan;

pub type Oracle = oracle::Oracle<Plan>;

#[derive(Debug, Default)]
pub struct Record {
    pub history: History,
    pub journal: Journal,
    last_unique_value: u64,
    /// The terms in which an election has already been counted.
    terms: BTreeSet<u64>,
    /// Nodes that have finished starting. A snapshot that such a node restores came from the
    /// leader, not from its own disk.
    ready_nodes: BTreeSet<u64>,
    /// The revision of the last snapshot that each node received from a leader.
    installed: BTreeMap<u64, u64>,
}

impl Oracle {
    pub fn invoke(&mut self, process: NodeIncarnation, action: Action) -> OperationId {
        let now = self.now();
        let id = self.record.history.invoke(process, now, action);
        self.observe(process.node, Observation::Invoked { id, action });
        id
    }

    pub fn complete(&mut self, id: OperationId, outcome: Outcome) {
        self.record.history.complete(id, outcome);
        let node = self.record.history.operation(id).process.node;
        self.observe(node, Observation::Completed { id, outcome });
    }

    /// Returns a value that is unique within this run.
    pub fn unique_value(&mut self) -> u64 {
        self.record.last_unique_value += 1;
        self.record.last_unique_value
    }
}

impl Record {
    pub(super) fn observe(&mut self, event: &Event, coverage: &mut Coverage) {
        let node = event.machine;
        match &event.observation {
            Observation::Started { .. } => {
                self.ready_nodes.remove(&node);
            }
            Observation::Ready => {
                self.ready_nodes.insert(node);
            }
            Observation::BecameLeader { term } => {
                coverage.add("elections", u64::from(self.terms.insert(*term)));
            }
            Observation::Restored(summary) if self.ready_nodes.contains(&node) => {
                self.installed.insert(node, summary.revision);
                coverage.count("snapshots installed");
            }
            // This event also follows the installation of a snapshot from the leader.
            Observation::NewSnapshot { revision }
                if self.installed.get(&node) != Some(revision) =>
            {
                coverage.count("snapshots built");
            }
            Observation::MembersChanged { before, after } => {
                count_membership_changes(before, after, coverage);
            }
            Observation::Stopped { .. } => coverage.count("disk stops"),
            Observation::Applied(summary) => {
                // Every node applies every entry, so only the first to do so is counted.
                let is_first = self.journal.record(summary);
                if is_first {
                    coverage.count("entries");
                    let retries = summary.deduplicated_replies().count();
                    coverage.add("deduplicated requests", retries as u64);
                }
            }
            Observation::Invoked { .. } => coverage.count("operations"),
            Observation::Completed {
                outcome: Outcome::Acknowledged { .. },
                ..
            } => coverage.count("acknowledged"),
            _ => {}
        }
    }
}

fn count_membership_changes(before: &Members, after: &Members, coverage: &mut Coverage) {
    let added = after.learners.iter().filter(|node| !before.contains(node));
    let promoted = after.voters.difference(&before.voters);
    let demoted = before.voters.intersection(&after.learners);
    let removed = before.learners.iter().filter(|node| !after.contains(node));
    coverage.add("learners added", added.count() as u64);
    coverage.add("voters promoted", promoted.count() as u64);
    coverage.add("voters demoted", demoted.count() as u64);
    coverage.add("learners removed", removed.count() as u64);
}
