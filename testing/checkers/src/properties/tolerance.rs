//! What the faults of a run excuse, and for how long.
//!
//! The harness and the simulator apply the same rules. They differ only in the *noise*: the delay
//! that the test machine itself may add to anything, which is zero in simulated time.

use std::collections::BTreeSet;
use std::ops::Range;

use super::SECOND;
use super::limits::Row;
use crate::history::{FaultEffect, Micros};
use crate::indexed::{Connection, Fault, IndexedHistory};

/// Time in which a healthy cluster delivers an accepted message, or commits a DISCONNECT.
const DRAIN: Micros = SECOND;
/// Time in which a node restarts, or reconnects and learns that it was marked down.
const RECOVERY: Micros = 6 * SECOND;
/// Low enough that an operation fails if it waits for a node to be marked down.
const NOISE: Micros = 3 * SECOND;
/// All clients may connect at once, and they share the CPUs with the nodes.
const NOISE_PER_CLIENT: Micros = 1_000;
/// A shard of the message log has three replicas by default, however many cores there are.
const SHARD_MAJORITY: usize = 2;

/// A fault, or a period in which faults leave the cores without a majority.
#[derive(Debug)]
pub(super) struct Outage {
    pub(super) description: String,
    /// The rows of the availability table that apply, each with its node. A row that concerns the
    /// whole cluster has none.
    pub(super) rows: Vec<(Row, Option<String>)>,
    /// Lasts until the cluster must have recovered.
    pub(super) span: Range<Micros>,
    effect: FaultEffect,
    healed_at: Micros,
}

/// The outages of one run. The methods take periods that include both `from` and `to`.
#[derive(Debug, Default)]
pub struct Tolerance {
    pub(super) noise: Micros,
    /// Ordered by start.
    pub(super) outages: Vec<Outage>,
    /// The periods that a restore has undone, each from the start of its backup.
    pub(super) rollbacks: Vec<Range<Micros>>,
}

impl Tolerance {
    /// Allows for no noise. `cores` are the names of the cores.
    pub fn exact(history: &IndexedHistory, cores: &[String]) -> Self {
        Self::new(history, cores, 0)
    }

    /// For real processes on a busy machine.
    pub fn noisy(history: &IndexedHistory, cores: &[String]) -> Self {
        let noise = NOISE + NOISE_PER_CLIENT * history.client_count() as Micros;
        Self::new(history, cores, noise)
    }

    fn new(history: &IndexedHistory, cores: &[String], noise: Micros) -> Self {
        let connections = history.connections.values();
        let serving: BTreeSet<&String> = connections.map(|connection| &connection.node).collect();
        let mut outages = Vec::new();
        for fault in &history.faults {
            let effect = effective(fault, &history.faults);
            let mut rows = Vec::new();
            for node in &fault.nodes {
                let is_core = cores.contains(node);
                let node_rows: &[Row] = match effect {
                    FaultEffect::None => &[],
                    FaultEffect::Delay if !is_core || !serving.contains(node) => &[],
                    FaultEffect::Stop => &[Row::PlannedStop],
                    _ if !is_core => &[Row::Replicant],
                    _ if serving.contains(node) => &[Row::Replicant, Row::Core],
                    _ => &[Row::Core],
                };
                rows.extend(node_rows.iter().map(|row| (*row, Some(node.clone()))));
            }
            if effect == FaultEffect::Delay {
                rows.push((Row::DegradedNetwork, None));
            }
            if !rows.is_empty() {
                outages.push(Outage {
                    description: fault.description.clone(),
                    rows,
                    span: fault.span.start..fault.span.end + RECOVERY + noise,
                    effect,
                    healed_at: fault.span.end,
                });
            }
        }
        let fatal_count = |at: Micros| {
            let promotions = history.promotions.values();
            let still_to_join = promotions.filter(|promoted_at| at < **promoted_at).count();
            let voters = cores.len().saturating_sub(still_to_join);
            voters.div_ceil(2).max(1)
        };
        let periods = periods_with_cores_down(&outages, cores, fatal_count);
        let mut losses = vec![(periods, Row::MajorityLost, "majority of cores down")];
        if SHARD_MAJORITY < fatal_count(Micros::MAX) {
            let periods = periods_with_cores_down(&outages, cores, |_| SHARD_MAJORITY);
            losses.push((periods, Row::ShardMajorityLost, "two cores down"));
        }
        for (periods, row, description) in losses {
            outages.extend(periods.into_iter().map(|span| Outage {
                description: description.to_owned(),
                rows: vec![(row, None)],
                effect: FaultEffect::None,
                healed_at: span.end,
                span,
            }));
        }
        outages.sort_by_key(|outage| outage.span.start);
        let rollbacks = history
            .faults
            .iter()
            .filter(|fault| fault.effect == FaultEffect::Rollback);
        let rollbacks = rollbacks.map(|fault| fault.span.clone()).collect();
        Self {
            noise,
            outages,
            rollbacks,
        }
    }

    pub(super) const fn drain(&self) -> Micros {
        DRAIN + self.noise
    }

    fn during(&self, from: Micros, to: Micros) -> impl Iterator<Item = &Outage> {
        let outages = self.outages.iter();
        outages.filter(move |outage| outage.overlaps(from, to))
    }

    pub(super) fn has_fault(&self, from: Micros, to: Micros) -> bool {
        self.during(from, to).next().is_some()
    }

    /// Whether a restore may have undone something that happened in the period.
    pub(super) fn is_rolled_back(&self, from: Micros, to: Micros) -> bool {
        self.rollbacks
            .iter()
            .any(|span| span.start <= to && from < span.end)
    }

    pub(super) fn has_row(&self, row: Row, from: Micros, to: Micros) -> bool {
        self.during(from, to).any(|outage| outage.has_row(row))
    }

    /// Whether any node was killed, paused or cut off.
    pub(super) fn has_node_failure(&self, from: Micros, to: Micros) -> bool {
        self.during(from, to)
            .any(|outage| matches!(outage.effect, FaultEffect::Crash | FaultEffect::Unreachable))
    }

    pub(super) fn is_faulty(&self, node: &str, from: Micros, to: Micros) -> bool {
        self.during(from, to).any(|outage| outage.affects(node))
    }

    /// The start of the earliest fault that may have made the connection's node drop it in the
    /// period. A process that accepted the connection after a restart has recovered from its exit.
    pub(super) fn dropped_since(
        &self,
        connection: &Connection,
        from: Micros,
        to: Micros,
    ) -> Option<Micros> {
        let mut outages = self.during(from, to);
        let outage = outages.find(|outage| {
            let has_restarted = matches!(outage.effect, FaultEffect::Crash | FaultEffect::Stop)
                && outage.healed_at < connection.connect_sent_at;
            outage.affects(&connection.node) && !has_restarted
        });
        outage.map(|outage| outage.span.start)
    }

    /// Whether a node may have lost messages that it had acknowledged but could not forward yet.
    /// After a crash, that takes a second cause, which kept the messages from being forwarded.
    pub(super) fn may_have_lost_forwarded(&self, at: Micros) -> bool {
        let mut outages = self.during(at, at);
        outages.any(|outage| {
            let Range { start, .. } = outage.span;
            outage.has_row(Row::Replicant)
                && (outage.effect != FaultEffect::Crash
                    || self.noise > 0
                    || self.during(start, start).count() > 1)
        })
    }

    /// When work that was accepted at `at` is certainly done, if any fault can delay it.
    pub(super) fn done_by(&self, at: Micros) -> Micros {
        self.done_despite(at, |_| true)
    }

    /// The same for work that needs only `nodes`, the network and a majority of the cores.
    pub(super) fn done_between(&self, nodes: [&str; 2], at: Micros) -> Micros {
        self.done_despite(at, |outage| {
            let mut rows = outage.rows.iter();
            rows.any(|(_, node)| node.as_deref().is_none_or(|node| nodes.contains(&node)))
        })
    }

    fn done_despite(&self, at: Micros, delays: impl Fn(&Outage) -> bool) -> Micros {
        let outages = self.outages.iter();
        outages.fold(at + self.drain(), |done_at, outage| {
            if outage.overlaps(at, done_at) && delays(outage) {
                done_at.max(outage.span.end + self.drain())
            } else {
                done_at
            }
        })
    }
}

impl Outage {
    pub(super) const fn overlaps(&self, from: Micros, to: Micros) -> bool {
        self.span.start <= to && from < self.span.end
    }

    pub(super) fn affects(&self, node: &str) -> bool {
        let mut rows = self.rows.iter();
        rows.any(|(_, affected)| affected.as_deref() == Some(node))
    }

    pub(super) fn has_row(&self, row: Row) -> bool {
        self.rows.iter().any(|(own, _)| *own == row)
    }
}

/// A node that stops during another fault may be unable to tell the cluster, like a killed one.
fn effective(fault: &Fault, all: &[Fault]) -> FaultEffect {
    let overlapping = all.iter().filter(|other| {
        other.effect != FaultEffect::None
            && other.span.start <= fault.span.start + DRAIN
            && fault.span.start <= other.span.end + DRAIN
    });
    // The fault overlaps itself.
    match fault.effect {
        FaultEffect::Stop if overlapping.count() > 1 => FaultEffect::Crash,
        FaultEffect::Rollback => FaultEffect::Crash,
        effect => effect,
    }
}

fn periods_with_cores_down(
    outages: &[Outage],
    cores: &[String],
    count_at: impl Fn(Micros) -> usize,
) -> Vec<Range<Micros>> {
    let bounds = outages
        .iter()
        .flat_map(|outage| [outage.span.start, outage.span.end]);
    let mut periods = Vec::new();
    let mut lost_since = None;
    for at in bounds.collect::<BTreeSet<_>>() {
        let down = cores.iter().filter(|core| {
            let mut outages = outages.iter();
            outages.any(|outage| outage.overlaps(at, at) && outage.affects(core))
        });
        if down.count() >= count_at(at) {
            lost_since.get_or_insert(at);
        } else if let Some(since) = lost_since.take() {
            periods.push(since..at);
        }
    }
    periods
}
