//! Once publishing has stopped, a new subscriber on any node receives exactly the retained messages
//! in the cluster state.

use std::collections::BTreeMap;

use super::{FullClusterPlan, Invariant, RunSummary};

#[derive(Debug)]
pub(super) struct RetainedState;

impl Invariant<FullClusterPlan> for RetainedState {
    fn name(&self) -> &'static str {
        "retained state"
    }

    fn check_final(&mut self, summary: &RunSummary) -> Result<(), String> {
        for session in summary.retained_readers() {
            let messages = session.received.iter().map(|(_, received)| received);
            let received: BTreeMap<String, String> = messages
                .filter(|received| received.retain)
                .map(|received| (received.topic.clone(), received.id.clone()))
                .collect();
            if received != summary.retained {
                return Err(format!(
                    "{} received retained messages {received:?} on {}, but the cluster state has \
                     {:?}",
                    session.client, session.node, summary.retained
                ));
            }
        }
        Ok(())
    }
}
