//! What the faults of a run excuse, and for how long.
//!
//! The harness and the simulator apply the same rules. They differ only in the *noise*: the delay
//! that the test machine itself has added, which is zero in simulated time.

use std::collections::BTreeSet;
use std::ops::Range;

use super::SECOND;
use super::limits::{FAILOVER, Row};
use super::noise::Noise;
use crate::history::{FaultEffect, Micros};
use crate::indexed::{Connection, Fault, IndexedHistory};

/// Time in which a healthy cluster delivers an accepted message, or commits a DISCONNECT.
pub(super) const DRAIN: Micros = SECOND;
/// A node that has not been seen ready this long after its fault has healed is excused no further.
const MAX_RECOVERY: Micros = 6 * SECOND;
/// A probe counts only this long after a fault has healed. Until then, the node may not have learnt
/// that it was suspended or deposed.
const MIN_RECOVERY: Micros = SECOND / 2;
/// A fenced node finds the returned cores with its next dial, within a second, and renews its lease.
const MAX_UNFENCING: Micros = 3 * SECOND / 2;
/// A shard of the message log may have only three replicas, however many cores there are.
const SHARD_MAJORITY: usize = 2;

/// A fault, or a period in which faults leave the cores without a majority.
#[derive(Debug)]
pub(super) struct Outage {
    pub(super) description: String,
    /// The rows of the availability table that apply, each with its node. A row that concerns the
    /// whole cluster has none.
    pub(super) rows: Vec<(Row, Option<String>)>,
    /// Lasts until its nodes have been seen ready.
    pub(super) span: Range<Micros>,
    effect: FaultEffect,
    healed_at: Micros,
}

/// The outages of one run. The methods take periods that include both `from` and `to`.
#[derive(Debug, Default)]
pub struct Tolerance {
    pub(super) noise: Noise,
    /// Ordered by start.
    pub(super) outages: Vec<Outage>,
    /// The periods that a restore has undone, each from the start of its backup.
    pub(super) rollbacks: Vec<Range<Micros>>,
    /// Whether each fault is the loss of one zone, whose nodes count as one.
    pub(super) loses_zones: bool,
}

impl Tolerance {
    /// Allows for no noise. `cores` are the names of the cores.
    pub fn exact(history: &IndexedHistory, cores: &[String]) -> Self {
        Self::new(history, cores, Noise::default())
    }

    /// Allows for the periods in which the history records a starved machine.
    pub fn noisy(history: &IndexedHistory, cores: &[String]) -> Self {
        let noise = Noise::measured(&history.starved, history.client_count());
        Self::new(history, cores, noise)
    }

    /// For a run in which every shard keeps its majority as long as the cores keep theirs.
    #[must_use]
    pub fn without_shard_outages(mut self) -> Self {
        self.outages
            .retain(|outage| !outage.has_row(Row::ShardMajorityLost));
        self
    }

    /// For a run in which each fault is the loss of one zone. That excuses no more than one node.
    #[must_use]
    pub fn for_zone_losses(mut self) -> Self {
        self.loses_zones = true;
        self.without_shard_outages()
    }

    /// A case counts as excused by a fault if only this tolerance would have it checked.
    pub(super) fn without_faults(&self) -> Self {
        Self {
            noise: self.noise.clone(),
            ..Self::default()
        }
    }

    fn new(history: &IndexedHistory, cores: &[String], noise: Noise) -> Self {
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
                    span: fault.span.start..recovered_at(history, fault, &noise),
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
        let mut periods = periods_with_cores_down(&outages, cores, fatal_count);
        for period in &mut periods {
            period.end = unfenced_at(history, &serving, period.end, &noise);
        }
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
            loses_zones: false,
        }
    }

    /// When a healthy cluster has finished the work that it accepted at `at`.
    pub(super) fn drained_by(&self, at: Micros) -> Micros {
        self.noise.after(at, DRAIN)
    }

    fn during(&self, from: Micros, to: Micros) -> impl Iterator<Item = &Outage> {
        let outages = self.outages.iter();
        outages.filter(move |outage| outage.overlaps(from, to))
    }

    /// Whether a node of the kind `row` may have lost work in progress, or handed it over, in the
    /// period. Once a failed node has been replaced, its absence interrupts nothing more.
    pub(super) fn has_failover(&self, row: Row, from: Micros, to: Micros) -> bool {
        self.during(from, to).any(|outage| {
            let replaced_at = self.noise.after(outage.span.start, FAILOVER);
            let is_of_kind = outage.has_row(row) || outage.has_row(Row::PlannedStop);
            outage.is_cluster_wide() || is_of_kind && from <= replaced_at
        })
    }

    /// Whether `node` may have failed before it could commit what a client sent it at `at`.
    pub(super) fn may_not_commit(&self, node: &str, at: Micros) -> bool {
        self.is_faulty(node, at, self.committed_by(&[node], at))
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
                    || self.noise.dominates(start.saturating_sub(DRAIN), start)
                    || self.during(start, start).count() > 1)
        })
    }

    /// When work that was accepted at `at` is certainly done, if it may need any node.
    pub(super) fn done_by(&self, at: Micros) -> Micros {
        self.done_despite(at, |_| Delay::UntilRecovery)
    }

    /// The same for work that needs only `nodes`, the network and the cores' leases.
    pub(super) fn forwarded_by(&self, nodes: &[&str], at: Micros) -> Micros {
        self.done_despite(at, |outage| {
            if outage.blocks(nodes) {
                Delay::UntilRecovery
            } else {
                Delay::None
            }
        })
    }

    /// The same for work that also needs a Raft leader, and may wait for a failed node's suspension.
    pub(super) fn committed_by(&self, nodes: &[&str], at: Micros) -> Micros {
        self.done_despite(at, |outage| {
            if outage.blocks(nodes) || outage.effect == FaultEffect::SlowDisk {
                Delay::UntilRecovery
            } else {
                Delay::Failover
            }
        })
    }

    fn done_despite(&self, at: Micros, delay: impl Fn(&Outage) -> Delay) -> Micros {
        let mut done_at = self.drained_by(at);
        for outage in &self.outages {
            if !outage.overlaps(at, done_at) {
                continue;
            }
            let after_recovery = done_at.max(self.drained_by(outage.span.end));
            done_at = match delay(outage) {
                Delay::None => done_at,
                Delay::Failover => after_recovery.min(self.noise.after(done_at, FAILOVER)),
                Delay::UntilRecovery => after_recovery,
            };
        }
        done_at
    }
}

/// For how long an outage can hold up a piece of work.
enum Delay {
    None,
    Failover,
    UntilRecovery,
}

impl Outage {
    pub(super) const fn overlaps(&self, from: Micros, to: Micros) -> bool {
        self.span.start <= to && from < self.span.end
    }

    pub(super) fn affects(&self, node: &str) -> bool {
        let mut rows = self.rows.iter();
        rows.any(|(_, affected)| affected.as_deref() == Some(node))
    }

    fn is_cluster_wide(&self) -> bool {
        self.rows.iter().any(|(_, node)| node.is_none())
    }

    fn blocks(&self, nodes: &[&str]) -> bool {
        self.is_cluster_wide() || nodes.iter().any(|node| self.affects(node))
    }

    pub(super) fn has_row(&self, row: Row) -> bool {
        self.rows.iter().any(|(own, _)| *own == row)
    }
}

/// When the last of the fault's nodes was seen ready. A degraded network concerns all nodes.
fn recovered_at(history: &IndexedHistory, fault: &Fault, noise: &Noise) -> Micros {
    let earliest = noise.after(fault.span.end, MIN_RECOVERY);
    let latest = noise.after(fault.span.end, MAX_RECOVERY);
    let ready_at = |node: &String| {
        let times = history.ready_at.get(node).map_or(&[][..], Vec::as_slice);
        let next = times.get(times.partition_point(|at| *at < earliest));
        next.map_or(latest, |at| latest.min(*at))
    };
    let last = if fault.effect == FaultEffect::Delay {
        history.ready_at.keys().map(ready_at).max()
    } else {
        fault.nodes.iter().map(ready_at).max()
    };
    last.unwrap_or(latest)
}

/// When the last of the `serving` nodes was seen ready, after the cores had a majority again `at`.
/// A node that is not seen ready in time extends nothing.
fn unfenced_at(
    history: &IndexedHistory,
    serving: &BTreeSet<&String>,
    at: Micros,
    noise: &Noise,
) -> Micros {
    let latest = noise.after(at, MAX_UNFENCING);
    let ready_at = serving.iter().filter_map(|node| {
        let times = history.ready_at.get(*node)?;
        let next = times.get(times.partition_point(|time| *time < at))?;
        Some(*next).filter(|next| *next <= latest)
    });
    ready_at.max().unwrap_or(at)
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
