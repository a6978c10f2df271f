//! A node that has died is given up within a bound, and no core has a route of that life any
//! more. One that is away for less keeps its routes.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{Invariant, Record};
use crate::fault::FaultKind;
use crate::mesh::event::{Event, Observation, Step};
use crate::mesh::history::{History, Micros};

/// A lease takes 6 s to end. The leader looks twice a second, and may have heard of the node
/// from a core that had heard of it a second before.
const FORGOTTEN: Micros = 8_000_000;
/// What was away for less is not given up. It takes a node up to 2 s to be heard again: a question
/// to a core that does not know it any more has to fail first, and then it dials.
const AWAY: Micros = 4_000_000;

#[derive(Debug, Default)]
pub(super) struct TheDeadAreForgotten {
    /// When processes were ended, by the machine and the incarnation that it was in.
    ended: BTreeMap<(u64, u64), Micros>,
    /// Routes of the dead that were there for longer than the bound: when, at which core, and
    /// of which machine.
    seen: Vec<(Micros, u64, u64)>,
    given_up: BTreeMap<(u64, u64), Micros>,
}

impl Invariant for TheDeadAreForgotten {
    fn name(&self) -> &'static str {
        "the dead are forgotten"
    }

    fn observe(&mut self, event: &Event, history: &History) -> Result<(), String> {
        match &event.what {
            Observation::Crashed => {
                let life = (event.machine, history.incarnation(event.machine));
                self.ended.entry(life).or_insert(event.at);
            }
            Observation::Routes { lives } => {
                for life in lives {
                    let ended = self.ended.get(life);
                    if ended.is_some_and(|ended| event.at > ended + FORGOTTEN) {
                        self.seen.push((event.at, event.machine, life.0));
                    }
                }
            }
            Observation::Applied(Step { lives, .. }) => {
                // Life 0 is who was let in and has not come yet.
                for life in lives.iter().filter(|it| !it.is_up && it.incarnation > 0) {
                    let life = (life.machine, life.incarnation);
                    self.given_up.entry(life).or_insert(event.at);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn conclude(&mut self, _: &History, record: &Record) -> Result<(), String> {
        let cores = record
            .faults
            .iter()
            .filter(|(_, kind)| touches_cores(kind, record.cores));
        let cores: Vec<Range<Micros>> = cores
            .map(|(when, _)| when.start..when.end + FORGOTTEN)
            .collect();
        for (at, core, machine) in &self.seen {
            // Who leads anew gives everybody a whole lease.
            if cores.iter().all(|excuse| !excuse.contains(at)) {
                return Err(format!(
                    "core {core} has routes of machine {machine} at {:.3} s, in a life that was \
                     over more than {} s before",
                    *at as f64 / 1e6,
                    FORGOTTEN / 1_000_000,
                ));
            }
        }
        for ((machine, incarnation), at) in &self.given_up {
            let away = time_in_trouble(record, at.saturating_sub(FORGOTTEN)..*at);
            if away < AWAY {
                return Err(format!(
                    "machine {machine} is given up in life {incarnation} at {:.3} s, and nothing \
                     had failed for more than {:.3} s",
                    *at as f64 / 1e6,
                    away as f64 / 1e6,
                ));
            }
        }
        Ok(())
    }
}

fn touches_cores(kind: &FaultKind, cores: u64) -> bool {
    match kind {
        FaultKind::Kill(machines)
        | FaultKind::PowerLoss(machines)
        | FaultKind::Pause(machines)
        | FaultKind::Isolate(machines) => machines.iter().any(|it| *it <= cores),
        FaultKind::Cut(pairs) | FaultKind::CutOneWay(pairs) => {
            pairs.iter().any(|(one, other)| one.min(other) <= &cores)
        }
        kind => !matches!(kind, FaultKind::ClockJump { .. }),
    }
}

/// How much of that time something failed.
fn time_in_trouble(record: &Record, within: Range<Micros>) -> Micros {
    let mut faults: Vec<&Range<Micros>> = record.troubles().collect();
    faults.sort_by_key(|when| when.start);
    let mut counted = within.start;
    let mut time = 0;
    for when in faults {
        let (start, end) = (when.start.max(counted), when.end.min(within.end));
        time += end.saturating_sub(start);
        counted = counted.max(end);
    }
    time
}
