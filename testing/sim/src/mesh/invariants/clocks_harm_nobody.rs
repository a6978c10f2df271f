//! While nothing fails but wall clocks, no node is taken for dead. And as long as most cores have
//! the right time, nothing is over too early.

use crate::fault::FaultKind;
use crate::mesh::history::History;
use crate::mesh::invariants::{Invariant, Record};

/// What a question about the time may take on its way.
const AHEAD_MS: u64 = 1_000;

#[derive(Debug)]
pub(super) struct ClocksHarmNobody;

impl Invariant for ClocksHarmNobody {
    fn name(&self) -> &'static str {
        "clocks harm nobody"
    }

    fn conclude(&mut self, history: &History, record: &Record) -> Result<(), String> {
        let lost = history.lost();
        if record.troubles().next().is_none() && !lost.is_empty() {
            return Err(format!("the machines {lost:?} were given up"));
        }
        let is_ahead = |kind: &FaultKind| match kind {
            FaultKind::ClockJump { node, by_ms } => *node <= record.cores && *by_ms > 0,
            _ => false,
        };
        let jumps = record.faults.iter().filter(|(_, kind)| is_ahead(kind));
        let (time, ended) = (record.time, record.ended);
        if jumps.count() as u64 * 2 < record.cores && time > ended.plus_millis(AHEAD_MS) {
            let ahead_ms = time.get() - ended.get();
            return Err(format!("the cluster's time is {ahead_ms} ms ahead"));
        }
        Ok(())
    }
}
