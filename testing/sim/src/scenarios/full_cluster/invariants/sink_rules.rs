//! Every copy of a message is sent under the rule under which its sink accepted it: never under one
//! that was requested after its PUBACK, nor under one that had been replaced before its PUBLISH.

use std::collections::{BTreeMap, BTreeSet};

use quorate_checkers::history::Micros;

use super::RunSummary;
use crate::engine::scenario::Invariant;
use crate::scenarios::full_cluster::event::{Event, Observation, RuleEvent};
use crate::scenarios::full_cluster::plan::FullClusterPlan;

/// A healthy node looks for edits once a second. The admin API would not wait for that.
const VISIBLE_AFTER: Micros = 1_500_000;

#[derive(Debug, Default)]
pub(super) struct SinkRules {
    /// By rule number.
    requested_at: BTreeMap<u64, Micros>,
    /// By sink, the time and rule number of each edit that is known to have committed.
    committed: BTreeMap<String, Vec<(Micros, u64)>>,
    /// The sink, message ID and rule number.
    applied: BTreeSet<(String, String, u64)>,
}

impl SinkRules {
    fn rule_at(&self, sink: &str, time: Micros) -> u64 {
        let mut edits = self.committed.get(sink).into_iter().flatten();
        edits
            .rfind(|(at, _)| *at < time)
            .map_or(0, |(_, rule)| *rule)
    }
}

impl Invariant<FullClusterPlan> for SinkRules {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        match &event.observation {
            Observation::Rule(RuleEvent::Requested { rule }) => {
                self.requested_at.insert(*rule, event.at);
            }
            Observation::Rule(RuleEvent::Committed { sink, rule }) => {
                let edits = self.committed.entry(sink.clone()).or_default();
                edits.push((event.at, *rule));
            }
            Observation::Rule(RuleEvent::Applied { sink, id, rule }) => {
                self.applied.insert((sink.clone(), id.clone(), *rule));
            }
            // The backup may lack edits.
            Observation::Wiped => self.committed.clear(),
            _ => {}
        }
        Ok(())
    }

    fn check_final(&mut self, summary: &RunSummary) -> Result<(), String> {
        for (sink, id, rule) in &self.applied {
            // "sink delivery" reports an unknown message.
            let Some(sent) = summary.history.messages.get(id) else {
                continue;
            };
            // The PUBACK of a retransmitted message says nothing about its other copy.
            if sent.retransmitted_at.is_none()
                && let Some(acknowledged_at) = sent.acknowledged_at
                && self
                    .requested_at
                    .get(rule)
                    .is_some_and(|at| acknowledged_at < *at)
            {
                return Err(format!(
                    "{sink} sent {id} under rule {rule}, which followed its PUBACK"
                ));
            }
            let earlier = sent.sent_at.saturating_sub(VISIBLE_AFTER);
            let in_force = self.rule_at(sink, earlier);
            if *rule < in_force && summary.is_fault_free_during(earlier..sent.sent_at) {
                return Err(format!(
                    "{sink} accepted {id} under rule {in_force}, but applied {rule}"
                ));
            }
        }
        Ok(())
    }

    fn checked(&self) -> Option<u64> {
        Some(self.applied.len() as u64)
    }
}
