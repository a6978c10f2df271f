//! The invariants of the Raft scenario. `revision` is the fast first step of `linearizability`, and
//! `replay` computes the final values that `durability` allows.

mod at_most_once;
mod replay;
mod revision;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_checkers::history::Micros;
use quorate_checkers::linearizable::claims::Ownership;
use quorate_checkers::linearizable::register::Register;
use quorate_checkers::linearizable::wgl::{self, Verdict};
use quorate_model::state::view::ClusterView;

use self::replay::Replay;
use crate::engine::event::HostEvent;
use crate::engine::scenario::{AtEnd, Invariant, Invariants};
use crate::scenarios::raft::event::{Event, Observation, StateSummary};
use crate::scenarios::raft::history::{Action, History, Object, Operation, Response};
use crate::scenarios::raft::journal::Journal;
use crate::scenarios::raft::plan::Plan;

#[derive(Debug)]
pub struct RunRecord {
    pub history: History,
    pub journal: Journal,
    pub final_states: Vec<FinalState>,
    /// Time from the end of the faults to full recovery; `None` if the cluster did not recover.
    pub recovery: Option<Duration>,
}

#[derive(Debug)]
pub struct FinalState {
    pub node: u64,
    pub revision: u64,
    /// The value of every object that a client operation referred to.
    pub values: BTreeMap<Object, Response>,
    /// The unpurged Raft log, as raw key-value rows from the disk.
    pub log: BTreeMap<Vec<u8>, Vec<u8>>,
}

pub fn all() -> Invariants<Plan> {
    vec![
        ("election safety", Box::new(ElectionSafety::default())),
        ("apply order", Box::new(ApplyOrder::default())),
        ("log matching", Box::new(LogMatching::default())),
        (
            "state machine safety",
            Box::new(StateMachineSafety::default()),
        ),
        (
            "at-most-once apply",
            Box::new(at_most_once::AtMostOnceApply::default()),
        ),
        ("durability", Box::new(AtEnd(durability))),
        ("linearizability", Box::new(AtEnd(linearizability))),
        ("fail-stop on disk error", Box::new(FailStop::default())),
    ]
}

/// At most one node is the leader in any Raft term.
#[derive(Debug, Default)]
struct ElectionSafety {
    leader_by_term: BTreeMap<u64, u64>,
}

impl Invariant<Plan> for ElectionSafety {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Observation::BecameLeader { term } = event.observation else {
            return Ok(());
        };
        let leader = *self.leader_by_term.entry(term).or_insert(event.machine);
        if leader == event.machine {
            Ok(())
        } else {
            Err(format!(
                "became leader of term {term}, which already had leader {leader}"
            ))
        }
    }
}

/// Between two restarts, a node applies revisions consecutively, and restoring a snapshot never
/// moves it backwards.
#[derive(Debug, Default)]
struct ApplyOrder {
    /// The last applied revision, by node.
    last_applied: BTreeMap<u64, u64>,
}

impl Invariant<Plan> for ApplyOrder {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        match &event.observation {
            Observation::Started { .. } => {
                self.last_applied.remove(&event.machine);
                Ok(())
            }
            Observation::Applied(summary) => {
                let last = self.last_applied.insert(event.machine, summary.revision);
                // A node that has just started and has restored no snapshot begins at entry 0.
                let expected = last.map_or(0, |last| last + 1);
                if summary.revision == expected {
                    Ok(())
                } else {
                    Err(format!(
                        "applied revision {} instead of {expected}",
                        summary.revision
                    ))
                }
            }
            Observation::Restored(summary) => {
                let last = self.last_applied.insert(event.machine, summary.revision);
                match last {
                    Some(last) if summary.revision < last => Err(format!(
                        "regressed from revision {last} to a snapshot of revision {}",
                        summary.revision
                    )),
                    Some(_) | None => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}

/// All nodes that applied a revision applied the same entries up to it. Once the cluster has
/// recovered, the logs on disk are byte-identical wherever they overlap.
#[derive(Debug, Default)]
struct LogMatching {
    /// Maps a revision to the hash of all entries up to it and the first node to report that hash.
    chain_hashes: BTreeMap<u64, (u128, u64)>,
}

impl Invariant<Plan> for LogMatching {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let (Observation::Applied(summary) | Observation::Restored(summary)) = &event.observation
        else {
            return Ok(());
        };
        let (expected, first_node) = *self
            .chain_hashes
            .entry(summary.revision)
            .or_insert((summary.chain_hash, event.machine));
        if expected == summary.chain_hash {
            Ok(())
        } else {
            Err(format!(
                "at revision {} the log hash is {:032x}, but node {first_node} has {expected:032x}",
                summary.revision, summary.chain_hash
            ))
        }
    }
    /// Compares the logs on disk. Skipped if the cluster did not recover, as uncommitted entries
    /// may then differ.
    fn check_final(&mut self, record: &RunRecord) -> Result<(), String> {
        let mut rows: BTreeMap<&[u8], (&[u8], u64)> = BTreeMap::new();
        if record.recovery.is_none() {
            return Ok(());
        }
        for state in &record.final_states {
            for (key, value) in &state.log {
                let (expected, first_node) = *rows.entry(key).or_insert((value, state.node));
                if expected != value {
                    return Err(format!(
                        "nodes {first_node} and {} have different log rows on disk at key {key:02x?}",
                        state.node
                    ));
                }
            }
        }
        Ok(())
    }
}

/// All nodes have the same state at the same revision. Also, applying the changes that each entry
/// emits to an empty view, as a replicant does, reproduces the view of the cores.
#[derive(Debug)]
struct StateMachineSafety {
    /// By revision: the state digest, the view digest and the node that reported them first.
    digests: BTreeMap<u64, (u128, u128, u64)>,
    /// A view built only from the emitted changes, as on a replicant.
    replica_view: ClusterView,
}

impl Default for StateMachineSafety {
    fn default() -> Self {
        Self {
            digests: BTreeMap::new(),
            replica_view: ClusterView::new(0),
        }
    }
}

impl Invariant<Plan> for StateMachineSafety {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let (summary, is_restored) = match &event.observation {
            Observation::Applied(summary) => (summary, false),
            Observation::Restored(summary) => (summary, true),
            _ => return Ok(()),
        };
        if let Some(expected) = self.digests.get(&summary.revision) {
            return check_digests(summary, *expected);
        }
        // This is the first report of the revision, so its changes reach `replica_view` only once.
        let first_report = (summary.state_digest, summary.view_digest, event.machine);
        self.digests.insert(summary.revision, first_report);
        // Some node must have applied, and so reported, a revision before a snapshot of it can
        // exist.
        if is_restored {
            return Err(format!(
                "restored a snapshot of revision {}, which no node has applied",
                summary.revision
            ));
        }
        self.check_replica_view(summary)
    }
}

impl StateMachineSafety {
    fn check_replica_view(&mut self, summary: &StateSummary) -> Result<(), String> {
        for change in &summary.changes {
            self.replica_view.apply_change(change);
        }
        let replica_digest = self.replica_view.digest().get();
        if replica_digest == summary.view_digest {
            Ok(())
        } else {
            Err(format!(
                "applying the changes up to revision {} gives digest {replica_digest:032x}, \
                 but the view has {:032x}",
                summary.revision, summary.view_digest
            ))
        }
    }
}

fn check_digests(
    summary: &StateSummary,
    (state_digest, view_digest, first_node): (u128, u128, u64),
) -> Result<(), String> {
    if (summary.state_digest, summary.view_digest) == (state_digest, view_digest) {
        return Ok(());
    }
    Err(format!(
        "at revision {} the state and view digests are {:032x} and {:032x}, \
         but node {first_node} has {state_digest:032x} and {view_digest:032x}",
        summary.revision, summary.state_digest, summary.view_digest
    ))
}

/// An acknowledged operation must appear in the journal at the revision that its response named.
/// Every node must end the run at or beyond that revision, with values that a replay of the history
/// allows.
fn durability(record: &RunRecord) -> Result<(), String> {
    let mut max_acknowledged = 0;
    for operation in record.history.operations() {
        let Some((_, revision, response)) = operation.acknowledged() else {
            continue;
        };
        max_acknowledged = max_acknowledged.max(revision);
        if !is_in_journal(&record.journal, operation, revision, response) {
            return Err(format!("{operation:?} is missing from revision {revision}"));
        }
    }
    // `recovery` is `None` if the cluster never recovered from the injected faults. Nodes may
    // then lag, which the convergence check reports instead.
    if record.recovery.is_none() {
        return Ok(());
    }
    let lagging = record
        .final_states
        .iter()
        .find(|state| state.revision < max_acknowledged);
    if let Some(state) = lagging {
        return Err(format!(
            "revision {max_acknowledged} was acknowledged, but node {} ended at revision {}",
            state.node, state.revision
        ));
    }
    let replay = Replay::new(&record.history, &record.journal);
    let mut final_states = record.final_states.iter();
    final_states.try_for_each(|state| check_final_values(&replay, state))
}

/// Checks that each final value results from the acknowledged operations, or from an operation
/// whose outcome is unknown.
fn check_final_values(replay: &Replay<'_>, state: &FinalState) -> Result<(), String> {
    for (object, value) in &state.values {
        if !replay.allows(*object, *value) {
            return Err(format!(
                "node {} ended with {value:?} for {object:?}, \
                 but the acknowledged operations give {:?}",
                state.node,
                replay.acknowledged_values(*object)
            ));
        }
    }
    Ok(())
}

/// Whether the journal shows the effect of the acknowledged `operation` at `revision`.
fn is_in_journal(
    journal: &Journal,
    operation: &Operation,
    revision: u64,
    response: Response,
) -> bool {
    match (operation.action, response) {
        // Check only writes of a setting or retained message, whose values are unique. Other writes
        // may be no-ops, which leave no change in the journal.
        (Action::Write(object @ (Object::Setting(_) | Object::Retained(_)), Some(value)), _) => {
            journal.was_set_at(object, Some(value), revision)
        }
        (Action::Claim { client, .. }, Response::Claimed(epoch)) => {
            epoch == revision
                && journal.owner_at(client, revision)
                    == Some(Ownership {
                        owner: operation.process,
                        epoch,
                    })
        }
        _ => true,
    }
}

/// Step limit for the search on one object; far more than the workload needs.
const MAX_SEARCH_STEPS: usize = 2_000_000;

/// Reads, writes and claims are linearizable. Each response is first checked against the journal,
/// in nearly linear time. A search that uses only the clients' timestamps and responses then checks
/// each object's history.
fn linearizability(record: &RunRecord) -> Result<(), String> {
    revision::check(&record.history, &record.journal)?;
    for (object, spans) in record.history.registers() {
        let verdict = wgl::check(&Register, &spans, MAX_SEARCH_STEPS);
        to_result(verdict).map_err(|detail| format!("{object:?}: {detail}"))?;
    }
    for (client, (model, spans)) in record.history.claims() {
        let verdict = wgl::check(&model, &spans, MAX_SEARCH_STEPS);
        to_result(verdict).map_err(|detail| format!("client {client}: {detail}"))?;
    }
    Ok(())
}

/// Treats an exhausted search as a failure, so that the check is never skipped silently. The
/// workload must keep each object's history short enough.
fn to_result(verdict: Verdict) -> Result<(), String> {
    match verdict {
        Verdict::Linearizable => Ok(()),
        Verdict::Violation(counterexample) => Err(counterexample),
        Verdict::Exhausted => Err(format!(
            "search inconclusive after {MAX_SEARCH_STEPS} steps"
        )),
    }
}

/// Time allowed to stop. It is short because stopping only requires tasks to be polled.
const STOP_TIMEOUT: Duration = Duration::from_millis(20);

/// After a disk error, a process issues no further writes or syncs and stops within a bounded time.
/// The limit does not apply while the process is paused.
#[derive(Debug, Default)]
struct FailStop {
    /// By node: when its disk failed or, if it was paused since then, when it resumed.
    failed_since: BTreeMap<u64, Micros>,
    paused: BTreeSet<u64>,
    now: Micros,
}

impl Invariant<Plan> for FailStop {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        self.now = event.at;
        let node = event.machine;
        self.check_deadline(node)?;
        match &event.observation {
            Observation::DiskFailed { .. } => {
                self.failed_since.entry(node).or_insert(event.at);
            }
            Observation::FailedDiskUsed { operation } => {
                return Err(format!("attempted to {operation} after its disk failed"));
            }
            Observation::Host(HostEvent::Paused) => {
                self.paused.insert(node);
            }
            Observation::Host(HostEvent::Resumed) => {
                self.paused.remove(&node);
                self.failed_since
                    .entry(node)
                    .and_modify(|since| *since = event.at);
            }
            Observation::Stopped { .. } | Observation::Host(HostEvent::Crashed) => {
                self.failed_since.remove(&node);
            }
            _ => {}
        }
        Ok(())
    }

    fn check_final(&mut self, _: &RunRecord) -> Result<(), String> {
        let nodes: Vec<u64> = self.failed_since.keys().copied().collect();
        nodes
            .into_iter()
            .try_for_each(|node| self.check_deadline(node))
    }
}

impl FailStop {
    fn check_deadline(&self, node: u64) -> Result<(), String> {
        let since = self.failed_since.get(&node).copied();
        let since = since.filter(|_| !self.paused.contains(&node));
        match since.map(|since| Duration::from_micros(self.now - since)) {
            Some(elapsed) if elapsed > STOP_TIMEOUT => {
                Err(format!("still running {elapsed:?} after its disk failed"))
            }
            Some(_) | None => Ok(()),
        }
    }
}
