//! Extracts latencies, throughput and leader changes from the history, for the report.

use std::collections::BTreeMap;

use quorate_checkers::history::{Action, Entry, Event, Micros};
use quorate_checkers::indexed::{Fault, IndexedHistory};

/// The run is divided into this many time buckets of equal length.
const BUCKETS: usize = 120;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OpKind {
    Publish,
    Subscribe,
    Connect,
    ChangeRight,
}

impl OpKind {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Publish => "publish, QoS 1 and 2",
            Self::Subscribe => "subscribe",
            Self::Connect => "connect",
            Self::ChangeRight => "grant or revoke",
        }
    }
}

/// Statistics for one kind of operation on one node.
#[derive(Default)]
pub(super) struct OpStats {
    pub(super) invoked: u64,
    /// Latencies of the operations that succeeded.
    pub(super) latencies: Vec<Micros>,
}

pub(super) struct Metrics<'a> {
    /// The duration of the run.
    pub(super) end: Micros,
    pub(super) faults: &'a [Fault],
    /// Latencies of successful operations, grouped by the time bucket of their invocation.
    pub(super) latencies: BTreeMap<OpKind, Vec<Vec<Micros>>>,
    pub(super) node_stats: BTreeMap<(&'a str, OpKind), OpStats>,
    /// Operations per time bucket, counted when they completed. `failed` includes indeterminate
    /// ones.
    pub(super) succeeded: Vec<u64>,
    pub(super) failed: Vec<u64>,
    /// Messages received per time bucket.
    pub(super) received: Vec<u64>,
    /// The time, new leader (`None` if the nodes reported none) and term of each leader change.
    pub(super) leader_changes: Vec<(Micros, Option<String>, u64)>,
}

impl<'a> Metrics<'a> {
    pub(super) fn from_history(entries: &'a [Entry], history: &'a IndexedHistory) -> Self {
        let end = history.end.max(1);
        let bucket_of = |at: Micros| (at as usize * BUCKETS / end as usize).min(BUCKETS - 1);
        let node_of = |connection: &u32| history.client_and_node(*connection).1;
        // The node, kind and start time of each operation that has not succeeded yet.
        let mut pending = BTreeMap::new();
        let mut metrics = Self {
            end,
            faults: &history.faults,
            latencies: BTreeMap::new(),
            node_stats: BTreeMap::new(),
            succeeded: vec![0; BUCKETS],
            failed: vec![0; BUCKETS],
            received: vec![0; BUCKETS],
            leader_changes: Vec::new(),
        };
        for entry in entries.iter().filter(|entry| entry.at <= end) {
            match &entry.event {
                Event::Invoke { operation, action } => {
                    let (kind, node) = match action {
                        Action::Publish {
                            message,
                            connection,
                        } if message.qos > 0 => (OpKind::Publish, node_of(connection)),
                        Action::Subscribe { connection, .. }
                        | Action::ReadRetained { connection, .. } => {
                            (OpKind::Subscribe, node_of(connection))
                        }
                        Action::Connect { connection, .. } => {
                            (OpKind::Connect, node_of(connection))
                        }
                        Action::ChangeRight { node, .. } => (OpKind::ChangeRight, node.as_str()),
                        _ => continue,
                    };
                    metrics.node_stats.entry((node, kind)).or_default().invoked += 1;
                    pending.insert(*operation, (node, kind, entry.at));
                }
                Event::Ok { operation, .. } => {
                    metrics.succeeded[bucket_of(entry.at)] += 1;
                    if let Some((node, kind, invoked_at)) = pending.remove(operation) {
                        let stats = metrics.node_stats.entry((node, kind)).or_default();
                        stats.latencies.push(entry.at - invoked_at);
                        let buckets = metrics.latencies.entry(kind);
                        let buckets = buckets.or_insert_with(|| vec![Vec::new(); BUCKETS]);
                        buckets[bucket_of(invoked_at)].push(entry.at - invoked_at);
                    }
                }
                Event::Fail { .. } | Event::Info { .. } => metrics.failed[bucket_of(entry.at)] += 1,
                Event::Received(_) | Event::ReceivedFromObject { .. } => {
                    metrics.received[bucket_of(entry.at)] += 1;
                }
                Event::Leader { node, term } => {
                    metrics.leader_changes.push((entry.at, node.clone(), *term));
                }
                _ => {}
            }
        }
        metrics
    }

    pub(super) const fn bucket_midpoint(&self, bucket: usize) -> Micros {
        self.end * (2 * bucket as Micros + 1) / (2 * BUCKETS as Micros)
    }

    pub(super) const fn bucket_seconds(&self) -> f64 {
        self.end as f64 / 1e6 / BUCKETS as f64
    }
}

pub(super) fn percentile(sorted: &[Micros], percent: usize) -> Option<Micros> {
    let last = sorted.len().checked_sub(1)?;
    Some(sorted[last * percent / 100])
}
