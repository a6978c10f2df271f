//! A source acknowledges a record upstream only after a broker has acknowledged it, and the cluster
//! ends with exactly the server's records. A restore excuses no loss, because it takes the source
//! back to the position in the backup.

use std::collections::BTreeSet;

use super::differences;
use crate::engine::scenario::Invariant;
use crate::scenarios::full_cluster::event::{Event, Observation, SourceEvent};
use crate::scenarios::full_cluster::plan::FullClusterPlan;

#[derive(Debug, Default)]
pub(super) struct SourceDelivery {
    acked_by_broker: BTreeSet<String>,
    checked: u64,
}

impl Invariant<FullClusterPlan> for SourceDelivery {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Observation::Source(event) = &event.observation else {
            return Ok(());
        };
        match event {
            SourceEvent::AckedByBroker(record) => {
                self.acked_by_broker.insert(record.clone());
            }
            SourceEvent::AckedUpstream(record) => {
                self.checked += 1;
                if !self.acked_by_broker.contains(record) {
                    return Err(format!(
                        "the source acknowledged record {record} before any broker did"
                    ));
                }
            }
            SourceEvent::Finished { offered, stored } => {
                self.checked += offered.len() as u64;
                if stored != offered {
                    let (unexpected, missing) = differences(stored, offered);
                    return Err(format!(
                        "missing records: {missing:?}; unexpected records: {unexpected:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    fn checked(&self) -> Option<u64> {
        Some(self.checked)
    }
}
