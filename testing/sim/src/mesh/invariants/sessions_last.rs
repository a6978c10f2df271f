//! A session is there for a client that comes back before it expires, whatever has failed, and not
//! for one that comes too late.

use std::collections::BTreeMap;

use super::{Invariant, Record};
use crate::fault::FaultKind;
use crate::mesh::event::{Deed, Event, Observation};
use crate::mesh::history::{History, Micros};

/// The cluster learns a moment later that a client has left.
const MARGIN: Micros = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct SessionsLast {
    /// The latest of each client.
    visits: BTreeMap<u32, Visit>,
    returns: Vec<Return>,
}

#[derive(Debug)]
struct Visit {
    number: u32,
    session: u32,
    expiry: Micros,
    left: Option<Micros>,
}

/// A client that was away.
#[derive(Debug)]
struct Return {
    client: u32,
    left: Micros,
    came: Micros,
    expiry: Micros,
    is_resumed: bool,
}

impl Invariant for SessionsLast {
    fn name(&self) -> &'static str {
        "sessions last"
    }

    fn observe(&mut self, event: &Event, _: &History) -> Result<(), String> {
        let Observation::Client { client, deed } = &event.what else {
            return Ok(());
        };
        match deed {
            Deed::Leaves { visit, .. } => {
                let latest = self.visits.get_mut(client);
                if let Some(latest) = latest.filter(|it| it.number == *visit) {
                    latest.left = Some(event.at);
                }
            }
            Deed::Enters {
                visit,
                session,
                expiry_s,
            } => {
                let entered = Visit {
                    number: *visit,
                    session: *session,
                    expiry: u64::from(*expiry_s) * 1_000_000,
                    left: None,
                };
                let before = self.visits.insert(*client, entered);
                if let Some(before) = before.filter(|before| before.expiry > 0)
                    && let Some(left) = before.left
                {
                    self.returns.push(Return {
                        client: *client,
                        left,
                        came: event.at,
                        expiry: before.expiry,
                        is_resumed: before.session == *session,
                    });
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn conclude(&mut self, _: &History, record: &Record) -> Result<(), String> {
        let jumps = record.faults.iter().filter(
            |(_, kind)| matches!(kind, FaultKind::ClockJump { node, .. } if *node <= record.cores),
        );
        // Most cores have the right time.
        let is_right = jumps.count() as u64 * 2 < record.cores;
        for returned in self.returns.iter().filter(|_| is_right) {
            let Return {
                client,
                left,
                came,
                expiry,
                is_resumed,
            } = returned;
            let is_early = came + MARGIN < left + expiry;
            let is_calm = record.is_calm_between(*left..*came);
            let is_late = *came > left + expiry + MARGIN && is_calm;
            let away = came - left;
            if is_early && !is_resumed {
                return Err(format!(
                    "client {client} was away for {away} µs of {expiry}, and its session is gone"
                ));
            }
            if is_late && *is_resumed {
                return Err(format!(
                    "client {client} was away for {away} µs of {expiry}, and its session is there"
                ));
            }
        }
        Ok(())
    }
}
