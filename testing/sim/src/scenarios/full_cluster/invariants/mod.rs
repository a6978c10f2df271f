//! The invariants of the full-cluster scenario.
//!
//! What clients can observe is checked by the properties that the fault-injection harness also
//! uses, with no allowance for noise. The invariants defined here need the nodes' internal state or
//! exact timing.

mod failure_detection;
mod history;
mod sink_rules;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quorate_checkers::history::{Event as ClientEvent, Micros, Phase, Response};
use quorate_checkers::indexed::{IndexedHistory, Session};
use quorate_checkers::objects::ObjectFilter;
use quorate_checkers::properties::{self, Property, Tolerance};
use quorate_model::ids::Timestamp;

use crate::engine::fault::FaultKind;
use crate::engine::scenario::{AtEnd, Invariant, Invariants};
use crate::scenarios::full_cluster::event::{Event, Observation, ViewDigest};
use crate::scenarios::full_cluster::plan::FullClusterPlan;
use crate::scenarios::full_cluster::record::Failures;

/// The shared properties that apply. `SingleOwner`, `ViewConsistency`, `route_consistency` and
/// the engine check stricter forms of most others.
const PROPERTIES: [&str; 20] = [
    "no duplicates",
    "in order",
    "acknowledgement order",
    "message integrity",
    // Precedes the delivery properties, which report a wrong drop too, but not why it is wrong.
    "largest holder pays",
    "acknowledged delivery",
    "visible after SUBACK",
    "shared delivery",
    "will delivery",
    "retained convergence",
    "retained linearizability",
    "session persistence",
    "stream offsets",
    "stream continuity",
    "stream capture",
    "queue delivery",
    "queue order",
    "sink delivery",
    "sink order",
    "delayed delivery",
];
/// Checked last, because most other violations also delay some client.
pub const AVAILABILITY: &str = "availability";

/// How long after its end a fault may still delay the cluster.
const RECOVERY_MARGIN: Micros = 2_000_000;
/// Tolerance around a session's expiry time: the cluster learns of a disconnect with some delay.
const EXPIRY_MARGIN: Micros = 1_000_000;

/// The history and faults of a completed run, and the final state of its cluster.
#[derive(Debug, Default)]
pub struct RunSummary {
    pub history: IndexedHistory,
    pub tolerance: Tolerance,
    pub failures: Failures,
    /// The session expiry interval of each planned client, by client ID.
    pub session_expiries: BTreeMap<String, Micros>,
    /// The injected faults and their periods.
    pub faults: Vec<(Range<Micros>, FaultKind)>,
    /// Number of cores. They are machines `1..=cores`.
    pub cores: u64,
    pub has_zones: bool,
    /// The value of `cluster.max_suspension`.
    pub max_suspension: Micros,
    /// When a new client was started for each broker to read back the retained messages.
    pub retained_check_at: Option<Micros>,
    /// The true time at the end of the run, unaffected by clock jumps.
    pub true_time: Timestamp,
    /// The time in the replicated cluster state at the end of the run.
    pub cluster_time: Timestamp,
    pub routes: BTreeSet<Route>,
    /// The client IDs for which the cluster state records an owner.
    pub owned_clients: BTreeSet<String>,
    /// The ID of the retained message of each topic.
    pub retained: BTreeMap<String, String>,
    /// Descriptions of message log shards that store messages that no session needs.
    pub untrimmed_shards: Vec<String>,
}

/// Where a route directs matching messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RouteTarget {
    /// To subscribers connected to the machine.
    Clients,
    /// To persistent sessions on the machine, which read them from the message log.
    LogReaders,
    /// Into the message log.
    Log,
}

/// A route in the cluster state: a topic filter and the destination of matching messages.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    pub target: RouteTarget,
    /// `None` for the message log, and for a route that belongs to no member.
    pub node: Option<String>,
    pub filter: String,
    /// Whether the owning node is up and, for a `Clients` route, has not restarted or rejoined
    /// since it added the route. Always `true` for a `Log` route.
    pub is_alive: bool,
}

impl RunSummary {
    /// Whether the cluster settled and the run completed. If not, deliveries may be outstanding.
    fn is_finished(&self) -> bool {
        self.history.phase(Phase::Finished).is_some()
    }

    /// The sessions of the clients that read back the retained messages.
    fn retained_readers(&self) -> impl Iterator<Item = &Session> {
        let started_at = self.retained_check_at.filter(|_| self.is_finished());
        self.history.sessions.iter().filter(move |session| {
            let first = &self.history.connections[&session.connections[0]];
            started_at.is_some_and(|started_at| first.connect_sent_at >= started_at)
        })
    }

    /// Whether a majority of the cores kept the correct time, as session expiry requires.
    fn is_time_reliable(&self) -> bool {
        let core_jumps = self.faults.iter().filter(
            |(_, kind)| matches!(kind, FaultKind::ClockJump { node, .. } if *node <= self.cores),
        );
        core_jumps.count() as u64 * 2 < self.cores
    }

    /// The periods of the *disruptions*: the faults during which an invariant may relax its checks.
    /// These are all faults except clock jumps.
    fn disruptions(&self) -> impl Iterator<Item = &Range<Micros>> {
        let faults = self.faults.iter();
        let disruptions = faults.filter(|(_, kind)| !matches!(kind, FaultKind::ClockJump { .. }));
        disruptions.map(|(period, _)| period)
    }

    /// Whether `interval` lies outside every disruption and its recovery margin.
    fn is_fault_free_during(&self, interval: Range<Micros>) -> bool {
        let mut disruptions = self.disruptions();
        disruptions.all(|period| {
            interval.end < period.start || period.end + RECOVERY_MARGIN < interval.start
        })
    }
}

struct SharedProperty {
    property: &'static Property,
    checked: u64,
}

impl SharedProperty {
    fn new(name: &str) -> Self {
        let property = properties::ALL.iter().find(|known| known.name == name);
        Self {
            property: property.unwrap_or_else(|| panic!("no property `{name}`")),
            checked: 0,
        }
    }
}

impl Invariant<FullClusterPlan> for SharedProperty {
    fn check_final(&mut self, summary: &RunSummary) -> Result<(), String> {
        let result = self.property.check(&summary.history, &summary.tolerance);
        self.checked = result.checked;
        let first = result.violations.into_iter().next();
        first.map_or(Ok(()), |violation| Err(violation.description))
    }

    fn checked(&self) -> Option<u64> {
        Some(self.checked)
    }
}

pub fn all() -> Invariants<FullClusterPlan> {
    let mut all: Invariants<FullClusterPlan> = Vec::new();
    for name in PROPERTIES {
        all.push((name, Box::new(SharedProperty::new(name))));
    }
    let internal: Invariants<FullClusterPlan> = vec![
        ("view consistency", Box::new(ViewConsistency::default())),
        ("single owner", Box::new(SingleOwner::default())),
        ("retained state", Box::new(AtEnd(retained_state))),
        ("route consistency", Box::new(AtEnd(route_consistency))),
        (
            "failure detection",
            Box::new(failure_detection::FailureDetection::default()),
        ),
        ("monotonic cursors", Box::new(MonotonicCursors::default())),
        (
            "source delivery",
            Box::new(source::SourceDelivery::default()),
        ),
        ("sink rules", Box::new(sink_rules::SinkRules::default())),
        ("session expiry", Box::new(AtEnd(session_expiry))),
        ("log trimming", Box::new(AtEnd(log_trimming))),
        ("clock skew tolerance", Box::new(AtEnd(clock_skew))),
    ];
    all.extend(internal);
    all.push((AVAILABILITY, Box::new(SharedProperty::new(AVAILABILITY))));
    all
}

/// At any given revision, every core and every replicant holds the same view.
#[derive(Debug, Default)]
struct ViewConsistency {
    /// For each revision, the digest reported by the first core that applied it.
    digests: BTreeMap<u64, ViewDigest>,
}

impl Invariant<FullClusterPlan> for ViewConsistency {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let (revision, digest) = match &event.observation {
            Observation::Applied(state) => {
                self.digests.entry(state.revision).or_insert(state.digest);
                (state.revision, state.digest)
            }
            Observation::ReplicantView {
                divergences: 1.., ..
            } => {
                return Err(String::from("the view diverged from its core's"));
            }
            Observation::ReplicantView {
                revision, digest, ..
            } => (*revision, *digest),
            _ => return Ok(()),
        };
        match self.digests.get(&revision) {
            Some(expected) if *expected == digest => Ok(()),
            expected => Err(format!(
                "has {digest:?} at revision {revision}, expected {expected:?}"
            )),
        }
    }
}

/// Allowance for messages that were already in transit when the new connection was accepted. A
/// probe's PUBACK has none, because the probe follows the CONNACK.
const IN_TRANSIT_MARGIN: Micros = 10_000;

/// Once a client has connected, no node accepts its publishes or delivers its stored messages on an
/// older connection, and all older connections are eventually closed.
///
/// A *stored message* is a QoS 1 or 2 message for a persistent session. Other messages may keep
/// arriving on the old connection until its node learns of the new one.
#[derive(Debug, Default)]
struct SingleOwner {
    /// The ID and CONNACK time of each client's latest connection, by client number. Later
    /// connections have higher IDs.
    latest: BTreeMap<u32, (u64, Micros)>,
}

impl Invariant<FullClusterPlan> for SingleOwner {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        match &event.observation {
            Observation::Client {
                client,
                event:
                    ClientEvent::Ok {
                        operation,
                        response: Response::Connected { .. },
                    },
            } => {
                self.latest.insert(*client, (*operation, event.at));
            }
            Observation::ServedOnOldConnection {
                client,
                connection,
                packet_type,
            } => {
                let latest = self.latest.get(client);
                if let Some((latest, connected_at)) =
                    latest.filter(|(latest, _)| *latest > u64::from(*connection))
                    && (*packet_type == "PUBACK" || event.at > connected_at + IN_TRANSIT_MARGIN)
                {
                    return Err(format!(
                        "client {client} received a {packet_type} on connection {connection}, \
                         which was replaced by connection {latest} at {:.3} s",
                        *connected_at as f64 / 1e6
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn check_final(&mut self, summary: &RunSummary) -> Result<(), String> {
        if !summary.is_finished() {
            return Ok(());
        }
        let mut open_connections = BTreeMap::new();
        for (connection_id, connection) in &summary.history.connections {
            if connection.connected_at.is_some()
                && connection.closed.is_none()
                && let Some(other_id) = open_connections.insert(&connection.client, connection_id)
            {
                return Err(format!(
                    "{} still has two open connections: {other_id} and {connection_id}",
                    connection.client
                ));
            }
        }
        Ok(())
    }
}

/// Once publishing has stopped, a new subscriber on any node receives exactly the retained messages
/// in the cluster state.
fn retained_state(summary: &RunSummary) -> Result<(), String> {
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

/// At the end of a run, the cluster state holds exactly the routes that the active subscriptions
/// need, none of them from an earlier incarnation, and exactly the connected clients have an owner.
fn route_consistency(summary: &RunSummary) -> Result<(), String> {
    // The run never reached its last phase, in which retained messages are read back, so routes
    // may still be changing.
    if summary.retained_check_at.is_none() {
        return Ok(());
    }
    let mut expected_routes = BTreeSet::new();
    let mut expected_clients = BTreeSet::new();
    for session in summary.history.connected_sessions() {
        expected_clients.insert(session.client.clone());
        let mut expect = |target: RouteTarget, filter: &str| {
            expected_routes.insert(Route {
                target,
                node: (target != RouteTarget::Log).then(|| session.node.clone()),
                filter: filter.to_owned(),
                is_alive: true,
            });
        };
        for subscription in session.active_subscriptions() {
            let filter = subscription.filter.as_str();
            let is_object = ObjectFilter::parse(filter).is_some();
            let uses_log = session.is_persistent && subscription.qos > 0 && !is_object;
            match (uses_log, subscription.group()) {
                (false, _) => expect(RouteTarget::Clients, filter),
                (true, None) => {
                    expect(RouteTarget::LogReaders, filter);
                    expect(RouteTarget::Log, filter);
                }
                // The log route for the `$share/` filter marks the group as served from the
                // log; the one without that prefix makes publishers write to it.
                (true, Some(group)) => {
                    let prefix = format!("$share/{group}/");
                    expect(RouteTarget::Clients, filter);
                    expect(RouteTarget::Log, filter);
                    expect(RouteTarget::Log, &filter[prefix.len()..]);
                }
            }
        }
    }
    let (mut unexpected, missing) = differences(&summary.routes, &expected_routes);
    // A group that has had QoS 1 or 2 members on several nodes stays logged while it has members.
    let sessions = summary.history.sessions.iter();
    let subscriptions = sessions.flat_map(|session| &session.subscriptions);
    for subscription in subscriptions.filter(|subscription| subscription.qos > 0) {
        if let Some(group) = subscription.group() {
            let filter = subscription.filter.as_str();
            let filters = [filter, &filter[format!("$share/{group}/").len()..]];
            unexpected.retain(|route| {
                route.target != RouteTarget::Log || !filters.contains(&route.filter.as_str())
            });
        }
    }
    if !unexpected.is_empty() || !missing.is_empty() {
        return Err(format!(
            "unexpected routes: {unexpected:?}; missing routes: {missing:?}"
        ));
    }
    let (unexpected, missing) = differences(&summary.owned_clients, &expected_clients);
    if !unexpected.is_empty() || !missing.is_empty() {
        return Err(format!(
            "disconnected clients with an owner: {unexpected:?}; connected without: {missing:?}"
        ));
    }
    Ok(())
}

/// Returns the elements that are only in `actual` and those that are only in `expected`.
fn differences<'a, T: Ord>(
    actual: &'a BTreeSet<T>,
    expected: &'a BTreeSet<T>,
) -> (Vec<&'a T>, Vec<&'a T>) {
    (
        actual.difference(expected).collect(),
        expected.difference(actual).collect(),
    )
}

/// A persistent session's cursor never moves backwards on any core, so a message recorded as
/// delivered stays delivered.
#[derive(Debug, Default)]
struct MonotonicCursors {
    /// The latest cursor offset, keyed by `(core, reader, shard)`.
    offsets: BTreeMap<(u64, u64, u8), u64>,
    /// The last revision applied by each core.
    last_applied: BTreeMap<u64, u64>,
}

impl Invariant<FullClusterPlan> for MonotonicCursors {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        if event.observation == Observation::Wiped {
            self.offsets.clear();
        }
        let Observation::Applied(state) = &event.observation else {
            return Ok(());
        };
        let core = event.machine;
        let previous_revision = self.last_applied.insert(core, state.revision);
        if previous_revision.is_some_and(|previous_revision| previous_revision > state.revision) {
            // The core restarted and is replaying from the older state on its disk.
            self.offsets.retain(|(key_core, ..), _| *key_core != core);
        }
        for cursor in &state.cursors {
            let reader = cursor.reader;
            let shard = cursor.shard;
            let offset = cursor.next;
            if let Some(previous_offset) = self.offsets.insert((core, reader, shard), offset)
                && previous_offset > offset
            {
                return Err(format!(
                    "cursor of reader {reader:x} in shard {shard} moved back from \
                     {previous_offset} to {offset} on core {core} at revision {}",
                    state.revision
                ));
            }
        }
        Ok(())
    }
}

/// A client that reconnects well after its session has expired, with no fault in between, gets a
/// new session. The `session persistence` property checks that a session does not expire early.
fn session_expiry(summary: &RunSummary) -> Result<(), String> {
    // When each client's latest established connection closed.
    let mut last_closed = BTreeMap::new();
    for connection in summary.history.connections.values() {
        let client = &connection.client;
        if let Some(connected_at) = connection.connected_at
                && let Some(Some((closed_at, _))) = last_closed.insert(client, connection.closed)
                && let Some(expiry) = summary.session_expiries.get(client)
                && connection.session_present
                && connected_at > closed_at + expiry + EXPIRY_MARGIN
                // A fault can delay the cluster's learning of the disconnect, and hence the expiry.
                && summary.is_fault_free_during(closed_at..connected_at)
                && summary.is_time_reliable()
        {
            return Err(format!(
                "{client} resumed its session after {} µs offline (expiry {expiry} µs)",
                connected_at - closed_at
            ));
        }
    }
    Ok(())
}

/// By the end of a run, every shard of the message log has dropped what no session needs.
fn log_trimming(summary: &RunSummary) -> Result<(), String> {
    if !summary.is_finished() || summary.untrimmed_shards.is_empty() {
        Ok(())
    } else {
        Err(summary.untrimmed_shards.join("; "))
    }
}

/// How far cluster time may be ahead of true time. Allows for the latency of the requests with
/// which cores read each other's clocks.
const MAX_AHEAD_MS: u64 = 1_000;

/// Clock jumps alone never get a node suspended, and cluster time does not run ahead as long as
/// only a minority of the cores jumps forwards. Otherwise join tokens and retained messages would
/// expire early.
fn clock_skew(summary: &RunSummary) -> Result<(), String> {
    let failed = summary.failures.times.keys().collect::<Vec<_>>();
    if summary.disruptions().next().is_none() && !failed.is_empty() {
        return Err(format!("nodes {failed:?} were suspended without a fault"));
    }
    let is_forward_core_jump = |kind: &FaultKind| match kind {
        FaultKind::ClockJump { node, by_ms } => *node <= summary.cores && *by_ms > 0,
        _ => false,
    };
    let jumps = summary
        .faults
        .iter()
        .filter(|(_, kind)| is_forward_core_jump(kind));
    let cluster_time = summary.cluster_time;
    let true_time = summary.true_time;
    if jumps.count() as u64 * 2 < summary.cores
        && cluster_time > true_time.plus_millis(MAX_AHEAD_MS)
    {
        let ahead_ms = cluster_time.get() - true_time.get();
        return Err(format!("cluster time is {ahead_ms} ms ahead of true time"));
    }
    Ok(())
}
