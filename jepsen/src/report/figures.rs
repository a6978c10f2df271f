//! Operations with their times, for the plots.

use std::collections::BTreeMap;

use quorate_checkers::history::{Action, Entry, Event, Micros};
use quorate_checkers::story::{Fault, IndexedHistory};

/// How many parts a run is cut into for its plots.
const PARTS: usize = 120;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sort {
    Publish,
    Subscribe,
    Connect,
}

impl Sort {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Publish => "publish, QoS 1 and 2",
            Self::Subscribe => "subscribe",
            Self::Connect => "connect",
        }
    }
}

/// What clients have asked of a node, and how long it took where it was granted.
#[derive(Default)]
pub(super) struct Service {
    pub(super) asked: u64,
    pub(super) latencies: Vec<Micros>,
}

pub(super) struct Figures<'a> {
    pub(super) end: Micros,
    pub(super) faults: &'a [Fault],
    /// Latencies in microseconds, by the part in which they began.
    pub(super) latencies: BTreeMap<Sort, Vec<Vec<Micros>>>,
    pub(super) service: BTreeMap<(&'a str, Sort), Service>,
    /// What was done and what was not, by the part in which that was known.
    pub(super) done: Vec<u64>,
    pub(super) failed: Vec<u64>,
    pub(super) received: Vec<u64>,
    /// Who led from when on, in which term.
    pub(super) leaders: Vec<(Micros, Option<String>, u64)>,
}

impl<'a> Figures<'a> {
    pub(super) fn of(entries: &[Entry], story: &'a IndexedHistory) -> Self {
        let end = story.end.max(1);
        let part = |at: Micros| (at as usize * PARTS / end as usize).min(PARTS - 1);
        let mut open = BTreeMap::new();
        let mut figures = Self {
            end,
            faults: &story.faults,
            latencies: BTreeMap::new(),
            service: BTreeMap::new(),
            done: vec![0; PARTS],
            failed: vec![0; PARTS],
            received: vec![0; PARTS],
            leaders: Vec::new(),
        };
        for entry in entries.iter().filter(|entry| entry.at <= end) {
            match &entry.event {
                Event::Invoke { operation, action } => {
                    let (sort, connection) = match action {
                        Action::Publish {
                            message,
                            connection,
                        } if message.qos > 0 => (Sort::Publish, connection),
                        Action::Subscribe { connection, .. } | Action::Read { connection, .. } => {
                            (Sort::Subscribe, connection)
                        }
                        Action::Connect { connection, .. } => (Sort::Connect, connection),
                        _ => continue,
                    };
                    let connection = story.connections.get(connection);
                    let node = connection.map_or("?", |it| &it.node);
                    figures.service.entry((node, sort)).or_default().asked += 1;
                    open.insert(*operation, (node, sort, entry.at));
                }
                Event::Ok { operation, .. } => {
                    figures.done[part(entry.at)] += 1;
                    if let Some((node, sort, began)) = open.remove(operation) {
                        let service = figures.service.entry((node, sort)).or_default();
                        service.latencies.push(entry.at - began);
                        let parts = figures.latencies.entry(sort);
                        let parts = parts.or_insert_with(|| vec![Vec::new(); PARTS]);
                        parts[part(began)].push(entry.at - began);
                    }
                }
                Event::Fail { .. } | Event::Info { .. } => figures.failed[part(entry.at)] += 1,
                Event::Received(_) => figures.received[part(entry.at)] += 1,
                Event::Leader { node, term } => {
                    figures.leaders.push((entry.at, node.clone(), *term));
                }
                _ => {}
            }
        }
        figures
    }

    /// The middle of a part.
    pub(super) const fn time_of(&self, part: usize) -> Micros {
        self.end * (2 * part as Micros + 1) / (2 * PARTS as Micros)
    }

    pub(super) const fn seconds_a_part(&self) -> f64 {
        self.end as f64 / 1e6 / PARTS as f64
    }
}

pub(super) fn percentile(sorted: &[Micros], percent: usize) -> Option<Micros> {
    let last = sorted.len().checked_sub(1)?;
    Some(sorted[last * percent / 100])
}
