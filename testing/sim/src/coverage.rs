//! Coverage counters for the simulator's Raft scenario, which runs Raft nodes under injected
//! faults: how often runs reached elections, snapshots, crashes and so on. Tests assert minimums,
//! to catch a simulator that no longer exercises them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::AddAssign;

use crate::event::{Event, Members, Observation, StateSummary};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Coverage {
    /// Terms in which a leader was elected.
    pub elections: u64,
    pub snapshots_built: u64,
    /// Snapshots that a running follower received from the leader.
    pub snapshots_installed: u64,
    pub learners_added: u64,
    pub voters_promoted: u64,
    pub voters_demoted: u64,
    pub learners_removed: u64,
    /// Processes killed by the simulator.
    pub crashes: u64,
    /// Power losses that discarded at least one unsynced batch of disk writes.
    pub lossy_power_losses: u64,
    /// Processes that stopped after a disk failure.
    pub disk_stops: u64,
    /// Retried requests that had already taken effect.
    pub deduplicated_requests: u64,
}

/// Accumulates `Coverage` from the events of one run.
#[derive(Debug, Default)]
pub struct CoverageTracker {
    coverage: Coverage,
    /// The terms in which an election has already been counted.
    terms: BTreeSet<u64>,
    /// Nodes that have finished starting. A snapshot that such a node restores came from the
    /// leader, not from its own disk.
    ready_nodes: BTreeSet<u64>,
    /// The revision (Raft log index) of the last snapshot that each node received from a leader.
    installed: BTreeMap<u64, u64>,
    /// The highest revision that any node has applied.
    max_applied: u64,
}

impl CoverageTracker {
    pub fn coverage(&self) -> Coverage {
        self.coverage
    }

    pub fn observe(&mut self, event: &Event) {
        match &event.observation {
            Observation::Started { .. } => {
                self.ready_nodes.remove(&event.node);
            }
            Observation::Ready => {
                self.ready_nodes.insert(event.node);
            }
            Observation::BecameLeader { term } => {
                self.coverage.elections += u64::from(self.terms.insert(*term));
            }
            Observation::Restored(summary) if self.ready_nodes.contains(&event.node) => {
                self.installed.insert(event.node, summary.revision);
                self.coverage.snapshots_installed += 1;
            }
            Observation::NewSnapshot { revision } => {
                // This event also follows the installation of a snapshot from the leader.
                let built_locally = self.installed.get(&event.node) != Some(revision);
                self.coverage.snapshots_built += u64::from(built_locally);
            }
            Observation::MembersChanged { before, after } => {
                self.count_membership_changes(before, after);
            }
            Observation::Crashed => self.coverage.crashes += 1,
            Observation::PowerLost { survived, unsynced } => {
                self.coverage.lossy_power_losses += u64::from(survived < unsynced);
            }
            Observation::Stopped { .. } => self.coverage.disk_stops += 1,
            Observation::Applied(summary) => self.count_deduplicated(summary),
            _ => {}
        }
    }

    fn count_membership_changes(&mut self, before: &Members, after: &Members) {
        let added = after.learners.iter().filter(|node| !before.contains(node));
        let promoted = after.voters.difference(&before.voters);
        let demoted = before.voters.intersection(&after.learners);
        let removed = before.learners.iter().filter(|node| !after.contains(node));
        self.coverage.learners_added += added.count() as u64;
        self.coverage.voters_promoted += promoted.count() as u64;
        self.coverage.voters_demoted += demoted.count() as u64;
        self.coverage.learners_removed += removed.count() as u64;
    }

    /// Counts the deduplicated requests in the entry that a node has just applied. Every node
    /// applies every entry, so only the first node to do so is counted.
    fn count_deduplicated(&mut self, summary: &StateSummary) {
        if summary.revision > self.max_applied {
            self.max_applied = summary.revision;
            self.coverage.deduplicated_requests += summary.deduplicated_replies().count() as u64;
        }
    }
}

impl AddAssign for Coverage {
    fn add_assign(&mut self, other: Self) {
        self.elections += other.elections;
        self.snapshots_built += other.snapshots_built;
        self.snapshots_installed += other.snapshots_installed;
        self.learners_added += other.learners_added;
        self.voters_promoted += other.voters_promoted;
        self.voters_demoted += other.voters_demoted;
        self.learners_removed += other.learners_removed;
        self.crashes += other.crashes;
        self.lossy_power_losses += other.lossy_power_losses;
        self.disk_stops += other.disk_stops;
        self.deduplicated_requests += other.deduplicated_requests;
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} elections; snapshots: {} built, {} installed; \
             members: {} added, {} promoted, {} demoted, {} removed; \
             {} crashes, {} power losses that lost batches, {} stops on disk failure; \
             {} deduplicated requests",
            self.elections,
            self.snapshots_built,
            self.snapshots_installed,
            self.learners_added,
            self.voters_promoted,
            self.voters_demoted,
            self.learners_removed,
            self.crashes,
            self.lossy_power_losses,
            self.disk_stops,
            self.deduplicated_requests,
        )
    }
}
