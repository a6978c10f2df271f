//! Crashes are detected in time, and short outages are not mistaken for crashes. Within a bounded
//! time after a crash, no core may hold routes of the crashed incarnation.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_checkers::history::Micros;
use quorate_checkers::properties::FAILOVER;

use super::history::impact;
use super::{FullClusterPlan, Invariant, RunSummary};
use crate::engine::event::HostEvent;
use crate::engine::fault::FaultKind;
use crate::scenarios::full_cluster::event::{AppliedState, Event, Observation};

/// How long a node may take to reach the cores again after an outage. It redials a core only after a
/// request on the lost connection has failed.
const RECONNECT_TIME: Micros = 2_000_000;
/// The shortest time from the start of an outage until the node is suspended.
const MIN_SUSPENSION_DELAY: Micros = 500_000;

#[derive(Debug, Default)]
pub(super) struct FailureDetection {
    /// The latest incarnation of each machine.
    incarnations: BTreeMap<u64, u64>,
    /// When each `(machine, incarnation)` crashed.
    crashed_at: BTreeMap<(u64, u64), Micros>,
    /// Routes seen after their node crashed, as `(time, time of the crash, observing core, crashed
    /// machine)`.
    stale_routes: Vec<(Micros, Micros, u64, u64)>,
    /// When each `(machine, incarnation)` was marked down.
    marked_down_at: BTreeMap<(u64, u64), Micros>,
}

impl Invariant<FullClusterPlan> for FailureDetection {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        match &event.observation {
            Observation::Host(HostEvent::Crashed) => {
                let incarnation = self.incarnations.get(&event.machine).copied();
                let key = (event.machine, incarnation.unwrap_or_default());
                self.crashed_at.entry(key).or_insert(event.at);
            }
            // The nodes of the new cluster count their incarnations from the start.
            Observation::Wiped => {
                self.incarnations.clear();
                self.crashed_at.clear();
            }
            Observation::RouteOwners { incarnations } => {
                for owner in incarnations {
                    if let Some(crashed_at) = self.crashed_at.get(owner) {
                        self.stale_routes
                            .push((event.at, *crashed_at, event.machine, owner.0));
                    }
                }
            }
            Observation::Applied(AppliedState { members, .. }) => {
                for member in members {
                    let latest = self.incarnations.entry(member.machine).or_default();
                    *latest = member.incarnation.max(*latest);
                }
                // Incarnation 0 is a member that was admitted but has not come up yet.
                for member in members
                    .iter()
                    .filter(|member| !member.is_up && member.incarnation > 0)
                {
                    let key = (member.machine, member.incarnation);
                    self.marked_down_at.entry(key).or_insert(event.at);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn check_final(&mut self, summary: &RunSummary) -> Result<(), String> {
        let detection_time = FAILOVER + summary.max_suspension;
        let min_outage = MIN_SUSPENSION_DELAY + summary.max_suspension - RECONNECT_TIME;
        let core_faults = summary
            .faults
            .iter()
            .filter(|(_, kind)| affects_cores(kind, summary.cores));
        let grace_periods: Vec<Range<Micros>> = core_faults
            .map(|(period, _)| period.start..period.end + detection_time)
            .collect();
        for (at, crashed_at, core, machine) in &self.stale_routes {
            // Stale routes are excused during and just after a fault on a core: the fault can cause
            // an election, and a new leader counts the silence anew.
            let is_overdue = *at > crashed_at + detection_time;
            if is_overdue && grace_periods.iter().all(|period| !period.contains(at)) {
                return Err(format!(
                    "core {core} still has routes of machine {machine} at {:.3} s, more than {} s \
                     after that incarnation crashed",
                    *at as f64 / 1e6,
                    detection_time / 1_000_000,
                ));
            }
        }
        // Each time a node was marked down, it must have stopped, or there must have been enough
        // faults shortly before.
        for ((machine, incarnation), at) in &self.marked_down_at {
            let mut faults = summary.faults.iter();
            let has_stopped = faults.any(|(period, kind)| {
                *kind == (FaultKind::Stop { node: *machine }) && period.contains(at)
            });
            let interval = at.saturating_sub(detection_time)..*at;
            let outage = disrupted_time(summary, *machine, interval);
            if !has_stopped && outage < min_outage {
                return Err(format!(
                    "machine {machine} (incarnation {incarnation}) was marked down at {:.3} s, \
                     after only {:.3} s of faults",
                    *at as f64 / 1e6,
                    outage as f64 / 1e6,
                ));
            }
        }
        Ok(())
    }
}

/// Whether the fault can disturb a core. The cores are machines `1..=core_count`.
fn affects_cores(kind: &FaultKind, core_count: u64) -> bool {
    match kind {
        FaultKind::Kill(machines)
        | FaultKind::PowerLoss(machines)
        | FaultKind::Pause(machines)
        | FaultKind::Isolate(machines) => machines.iter().any(|machine| *machine <= core_count),
        FaultKind::Partition(pairs) | FaultKind::PartitionOneWay(pairs) => {
            pairs.iter().any(|(from, to)| from.min(to) <= &core_count)
        }
        FaultKind::DropInbound { node } => *node <= core_count,
        kind => !matches!(kind, FaultKind::ClockJump { .. }),
    }
}

/// How much of `interval` is covered by a fault of the machine, of a core or of the network.
fn disrupted_time(summary: &RunSummary, machine: u64, interval: Range<Micros>) -> Micros {
    let relevant = summary.faults.iter().filter(|(_, kind)| {
        affects_cores(kind, summary.cores) || impact(kind).0.contains(&machine)
    });
    let mut faults: Vec<&Range<Micros>> = relevant.map(|(period, _)| period).collect();
    faults.sort_by_key(|period| period.start);
    let mut counted_until = interval.start;
    let mut total = 0;
    for period in faults {
        let start = period.start.max(counted_until);
        let end = period.end.min(interval.end);
        total += end.saturating_sub(start);
        counted_until = counted_until.max(end);
    }
    total
}
