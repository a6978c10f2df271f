//! In the end each node has the routes that its clients want, of its present life, and no
//! others; and the cluster knows the clients that are there, and no others.

use std::collections::BTreeSet;

use quorate_model::retained::QoS;

use super::{Holder, Invariant, Record, Route};
use crate::mesh::history::History;

#[derive(Debug)]
pub(super) struct RoutesFollowClients;

impl Invariant for RoutesFollowClients {
    fn name(&self) -> &'static str {
        "routes follow clients"
    }

    fn conclude(&mut self, history: &History, record: &Record) -> Result<(), String> {
        if record.census.is_none() {
            return Ok(());
        }
        let mut wanted = BTreeSet::new();
        let mut clients = BTreeSet::new();
        for session in history.present_sessions() {
            clients.insert(format!("client-{}", session.client));
            let subscriptions = session.subscriptions.iter();
            for subscription in subscriptions.filter(|it| it.until.is_none()) {
                let filter = subscription.filter.as_str().to_owned();
                let (holder, machine) = (Holder::Clients, session.machine);
                let readers = [(Holder::Readers, machine), (Holder::Log, 0)];
                let holders = match session.is_kept && subscription.is_logged() {
                    true => &readers[..],
                    false => &[(holder, machine)],
                };
                if session.is_kept
                    && subscription.is_shared()
                    && subscription.qos != QoS::AtMostOnce
                {
                    // The log has messages for the group.
                    let filters = [subscription.filter.clone(), subscription.filter.unshared()];
                    wanted.extend(filters.map(|filter| Route {
                        holder: Holder::Log,
                        machine: 0,
                        filter: filter.as_str().to_owned(),
                        is_alive: true,
                    }));
                }
                wanted.extend(holders.iter().map(|(holder, machine)| Route {
                    holder: *holder,
                    machine: *machine,
                    filter: filter.clone(),
                    is_alive: true,
                }));
            }
        }
        let (surplus, lacking) = differences(&record.routes, &wanted);
        if !surplus.is_empty() || !lacking.is_empty() {
            return Err(format!(
                "nobody wants {surplus:?}, and {lacking:?} are missing"
            ));
        }
        let (surplus, lacking) = differences(&record.owned, &clients);
        if !surplus.is_empty() || !lacking.is_empty() {
            return Err(format!(
                "{surplus:?} are gone, and {lacking:?} are not known"
            ));
        }
        Ok(())
    }
}

fn differences<'a, T: Ord>(
    one: &'a BTreeSet<T>,
    other: &'a BTreeSet<T>,
) -> (Vec<&'a T>, Vec<&'a T>) {
    (
        one.difference(other).collect(),
        other.difference(one).collect(),
    )
}
