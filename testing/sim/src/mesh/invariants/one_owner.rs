//! A client id has one owner: when a client has been let in somewhere, no other node grants it
//! anything or sends it what was kept for it any more, and soon none has a connection of it.

use std::collections::BTreeMap;

use super::{Invariant, Record};
use crate::mesh::event::{Deed, Event, Observation};
use crate::mesh::history::{History, Micros};

/// What was on its way to the client.
const UNDER_WAY: Micros = 10_000;

#[derive(Debug, Default)]
pub(super) struct OneOwner {
    /// The connection that was let in last, and when, by client.
    latest: BTreeMap<u32, (u32, Micros)>,
}

impl Invariant for OneOwner {
    fn name(&self) -> &'static str {
        "one owner a client"
    }

    fn observe(&mut self, event: &Event, _: &History) -> Result<(), String> {
        let Observation::Client { client, deed } = &event.what else {
            return Ok(());
        };
        match deed {
            Deed::Enters { visit, .. } => {
                self.latest.insert(*client, (*visit, event.at));
            }
            Deed::ServedLate { visit, what } => {
                let latest = self.latest.get(client);
                if let Some((latest, since)) = latest.filter(|(latest, _)| latest > visit)
                    && event.at > since + UNDER_WAY
                {
                    return Err(format!(
                        "client {client} got a {what} on connection {visit}, and is in on {latest} \
                         since {:.3} s",
                        *since as f64 / 1e6
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn conclude(&mut self, history: &History, record: &Record) -> Result<(), String> {
        if record.settled.is_none() {
            return Ok(());
        }
        let mut present = BTreeMap::new();
        for (number, visit) in &history.visits {
            if visit.entered.is_some()
                && visit.left.is_none()
                && let Some(other) = present.insert(visit.client, number)
            {
                return Err(format!(
                    "client {} ends with the connections {other} and {number}",
                    visit.client
                ));
            }
        }
        Ok(())
    }
}
