//! Checks that clients of healthy nodes stay connected, and that their CONNECT, SUBSCRIBE and
//! PUBLISH packets are answered within the limits of the availability table.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::limits::{Limit, Operation, Row, UNAFFECTED};
use super::requests::{self, Request};
use super::{CheckResult, Tolerance, format_seconds};
use crate::history::Micros;
use crate::indexed::{CloseReason, Connection, IndexedHistory};

/// The delays of the operations of one kind that had the same faults and the same limit.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Stall {
    pub faults: String,
    pub operation: Operation,
    /// `None` if the operations may wait until the cluster has recovered.
    pub limit: Option<Micros>,
    pub longest: Micros,
    pub count: u64,
    pub over_limit: u64,
}

impl Stall {
    pub fn describe_limit(&self) -> String {
        self.limit
            .map_or_else(|| "until recovery".to_owned(), format_seconds)
    }
}

impl fmt::Display for Stall {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{}: {}, limit {}, longest {}, {} of {} over the limit",
            self.faults,
            self.operation,
            self.describe_limit(),
            format_seconds(self.longest),
            self.over_limit,
            self.count
        )
    }
}

/// The longest delay that the table allows for one request.
struct Allowance {
    limit: Micros,
    /// Whether `limit` includes a wait for the cluster to recover.
    waits: bool,
    /// Indices in `Tolerance::outages`.
    outages: Vec<usize>,
}

pub(super) fn check(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    for connection in history.connections.values() {
        let Some(connected_at) = connection.connected_at else {
            continue;
        };
        result.checked += 1;
        if let Some((closed_at, CloseReason::Lost)) = connection.closed
            && !is_disconnect_excused(history, tolerance, connection, closed_at)
        {
            let Connection { client, node, .. } = connection;
            let at = format_seconds(closed_at);
            let description = format!(
                "{client} was disconnected from {node} at {at}, although no fault affected that \
                 node."
            );
            result.add_violation(connected_at..closed_at, &[client, node], description);
        }
    }
    for request in requests::all(history, tolerance) {
        let Some(allowance) = allowance(tolerance, &request) else {
            result.excused += 1;
            continue;
        };
        result.count(allowance.waits);
        let deadline = tolerance.noise.after(request.since, allowance.limit);
        if request.until > deadline {
            let Connection { client, node, .. } = request.connection;
            let operation = request.operation;
            let subject = request.subject;
            let [since, delay, limit] =
                [request.since, request.delay(), allowance.limit].map(format_seconds);
            let outcome = if request.is_answered {
                "succeeded only"
            } else {
                "had not succeeded"
            };
            let faults = describe(tolerance, &allowance.outages);
            let description = format!(
                "The {operation} {subject} of {client}, pending on the healthy {node} since \
                 {since}, {outcome} after {delay}. The limit is {limit} ({faults})."
            );
            result.add_violation(request.since..deadline, &[subject, client], description);
        }
    }
    result
}

/// Measures every operation on a healthy node against the availability table.
pub fn stalls(history: &IndexedHistory, tolerance: &Tolerance) -> Vec<Stall> {
    let mut stalls = BTreeMap::new();
    for request in requests::all(history, tolerance) {
        let Some(allowance) = allowance(tolerance, &request) else {
            continue;
        };
        let limit = (!allowance.waits).then_some(allowance.limit);
        let entry = stalls.entry((allowance.outages, request.operation, limit));
        let stall = entry.or_insert_with_key(|(outages, ..)| Stall {
            faults: describe(tolerance, outages),
            operation: request.operation,
            limit,
            longest: 0,
            count: 0,
            over_limit: 0,
        });
        stall.longest = stall.longest.max(request.delay());
        stall.count += 1;
        stall.over_limit += u64::from(request.delay() > allowance.limit);
    }
    stalls.into_values().collect()
}

fn describe(tolerance: &Tolerance, outages: &[usize]) -> String {
    let descriptions: Vec<&str> = outages
        .iter()
        .map(|index| tolerance.outages[*index].description.as_str())
        .collect();
    if descriptions.is_empty() {
        "no fault".to_owned()
    } else {
        descriptions.join("; ")
    }
}

fn is_disconnect_excused(
    history: &IndexedHistory,
    tolerance: &Tolerance,
    connection: &Connection,
    at: Micros,
) -> bool {
    // A node that could not commit an abandoned CONNECT may do so late, and take the ID over.
    let is_late_takeover = history.earlier_attempts(connection).any(|earlier| {
        earlier.connected_at.is_none()
            && (tolerance.is_faulty(&earlier.node, at, at)
                || tolerance.has_row(Row::MajorityLost, at, at))
    });
    // The broker must disconnect a clean session rather than leave a gap in its messages.
    let session = connection.session.map(|index| &history.sessions[index]);
    let is_clean_subscriber = session
        .is_some_and(|session| !session.is_persistent && !session.requested_filters.is_empty());
    connection.replaced_at.is_some_and(|since| since <= at)
        || history
            .rights
            .may_be_removed(connection.user.as_deref(), at)
        || tolerance.dropped_since(connection, at, at).is_some()
        || is_late_takeover
        || is_clean_subscriber && tolerance.may_have_lost_forwarded(at)
}

/// Returns `None` if the client's own node was faulty. A fault counts only if it began before the
/// request was overdue.
fn allowance(tolerance: &Tolerance, request: &Request<'_>) -> Option<Allowance> {
    let mut limit = UNAFFECTED;
    // Each round adds at least one outage, or is the last.
    loop {
        let until = request
            .until
            .min(tolerance.noise.after(request.since, limit));
        if tolerance.is_faulty(&request.connection.node, request.since, until) {
            return None;
        }
        let allowance = allowance_until(tolerance, request, until);
        if allowance.limit <= limit {
            return Some(allowance);
        }
        limit = allowance.limit;
    }
}

/// Adds up the limits of the faults that overlap the request before `until`.
fn allowance_until(tolerance: &Tolerance, request: &Request<'_>, until: Micros) -> Allowance {
    // A node records in the cluster state that a peer has failed to acknowledge a message.
    let has_failed_peer = tolerance.has_row(Row::Replicant, request.since, until);
    let column = match request.operation {
        Operation::Publish if has_failed_peer => Operation::StoredPublish,
        operation => operation,
    };
    let is_seek = column == Operation::Subscribe && request.subject.starts_with("$stream/");
    let mut sum: Micros = 0;
    let mut recovered_at: Option<Micros> = None;
    let mut outages = Vec::new();
    for (index, outage) in tolerance.outages.iter().enumerate() {
        if !outage.overlaps(request.since, until) {
            continue;
        }
        outages.push(index);
        let mut by_node = BTreeMap::<&Option<String>, Micros>::new();
        for (row, node) in &outage.rows {
            let needs_lease = node
                .as_deref()
                .is_some_and(|node| request.needs_lease(node));
            // A seek needs a majority of the stream's shard, as a stored message does.
            let column = match row {
                Row::ShardMajorityLost if is_seek => Operation::StoredPublish,
                _ => column,
            };
            match row.limit(column, needs_lease) {
                Limit::Within(limit) => {
                    let highest = by_node.entry(node).or_default();
                    *highest = limit.max(*highest);
                }
                Limit::Waits { after } if outage.span.start + after <= until => {
                    recovered_at = recovered_at.max(Some(outage.span.end));
                }
                Limit::Waits { .. } | Limit::Unaffected => {}
            }
        }
        sum += if tolerance.loses_zones {
            by_node.into_values().max().unwrap_or(0)
        } else {
            by_node.into_values().sum()
        };
    }
    let wait = recovered_at.map_or(0, |at| at - request.since);
    Allowance {
        limit: wait + sum.max(UNAFFECTED),
        waits: recovered_at.is_some(),
        outages,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::FaultEffect::{self, Crash, Delay, SlowDisk, Stop, Unreachable};
    use crate::script::Script;

    type Faults<'a> = &'a [(&'a str, FaultEffect)];

    /// `client` is on `rep1`. `device` is on `rep2`, and has a persistent subscription to `stored`.
    fn cluster(faults: Faults<'_>) -> Script {
        let script = Script::new()
            .connect(1, "client", "rep1")
            .connect_persistent(2, "device", "rep2")
            .subscribe(2, "stored", 1);
        faults.iter().fold(script, |script, (node, effect)| {
            script.inject_fault("fault", &[*node], *effect)
        })
    }

    fn is_late(faults: Faults<'_>, request: &str, delay_ms: Micros) -> bool {
        let script = cluster(faults);
        let script = match request {
            "connect" => script.connect_unanswered(3, "new", "rep1"),
            "takeover" => script.connect_unanswered(3, "device", "rep1"),
            "subscribe 0" => script.subscribe_unanswered(1, "t", 0),
            "subscribe 1" => script.subscribe_unanswered(1, "t", 1),
            topic => script.publish(1, "m1", topic, 1),
        };
        script
            .wait(delay_ms * 1_000)
            .answer()
            .finish()
            .violations(check)
            > 0
    }

    #[test]
    fn each_operation_has_the_limit_of_its_faults() {
        let cases: [(Faults<'_>, &str, Micros); 15] = [
            (&[], "connect", 250),
            (&[("rep2", Stop)], "takeover", 250),
            (&[("core1", Stop)], "stored", 250),
            (&[("rep2", Crash)], "plain", 1_000),
            (&[("rep2", Crash)], "connect", 1_000),
            (&[("rep2", Crash)], "subscribe 0", 2_000),
            (&[("rep2", Crash)], "subscribe 1", 2_000),
            (&[("rep2", Unreachable)], "takeover", 2_000),
            (&[("rep3", Unreachable)], "takeover", 1_000),
            (&[("core1", Crash)], "plain", 250),
            (&[("core1", SlowDisk)], "plain", 250),
            (&[("core1", SlowDisk)], "stored", 1_500),
            (&[("core1", Crash)], "subscribe 1", 1_500),
            (&[("rep2", Crash), ("core1", Crash)], "plain", 2_500),
            (&[("rep2", Crash), ("core1", Crash)], "takeover", 3_500),
        ];
        for (faults, request, limit_ms) in cases {
            assert!(
                !is_late(faults, request, limit_ms - 10),
                "{faults:?} {request}"
            );
            assert!(
                is_late(faults, request, limit_ms + 10),
                "{faults:?} {request}"
            );
        }
    }

    #[test]
    fn two_of_five_cores_excuse_only_a_seek_unless_one_has_yet_to_join() {
        let violations = |filter: &str, promoted_at: Micros| {
            let mut history = cluster(&[("core1", Crash), ("core2", Crash)])
                .subscribe_unanswered(1, filter, 1)
                .wait(10_000_000)
                .answer()
                .finish()
                .to_history();
            history.promotions.insert("core5".to_owned(), promoted_at);
            let cores = ["core1", "core2", "core3", "core4", "core5"].map(String::from);
            let result = check(&history, &Tolerance::exact(&history, &cores));
            result.violations.len()
        };
        assert_eq!(violations("t", 0), 1);
        assert_eq!(violations("$queue/q", 0), 1);
        assert_eq!(violations("$stream/s", 0), 0);
        assert_eq!(violations("t", 60_000_000), 0);
    }

    #[test]
    fn retransmission_ends_with_its_first_acknowledgement() {
        let violations = |delay_ms: Micros| {
            cluster(&[("rep2", Unreachable)])
                .publish(2, "m1", "stored", 1)
                .resume(3, "device", "rep1")
                .retransmit(3, "m1")
                .wait(delay_ms * 1_000)
                .acknowledge("m1")
                .wait(5_000_000)
                .heal()
                .acknowledge("m1")
                .finish()
                .violations(check)
        };
        assert_eq!(violations(30), 0);
        assert_eq!(violations(3_000), 1);
    }

    #[test]
    fn only_own_node_lost_majority_and_degraded_network_lift_the_limit() {
        let majority: Faults<'_> = &[("core1", Crash), ("core2", Unreachable)];
        assert!(!is_late(&[("rep1", Unreachable)], "plain", 20_000));
        assert!(!is_late(&[("rep2", Delay)], "plain", 20_000));
        assert!(!is_late(majority, "stored", 20_000));
        // The leases have not expired yet.
        assert!(is_late(majority, "plain", 400));
    }

    #[test]
    fn rejection_is_a_violation_even_if_a_later_fault_hits_the_node() {
        let script = cluster(&[("core1", Crash)])
            .publish(1, "m1", "stored", 1)
            .reject("m1")
            .wait(2_000_000)
            .inject_fault("killed", &["rep1"], Crash);
        assert_eq!(script.finish().violations(check), 1);
    }

    #[test]
    fn publish_may_wait_behind_a_stored_one() {
        let script = cluster(&[("core1", Crash)])
            .publish(1, "m1", "stored", 1)
            .publish(1, "m2", "plain", 1)
            .wait(1_000_000)
            .acknowledge("m1")
            .acknowledge("m2");
        assert_eq!(script.finish().violations(check), 0);
    }

    #[test]
    fn noisy_run_reports_every_stall_but_excuses_only_measured_starvation() {
        let delay = 2_000_000;
        for (starved, expected) in [(1_500_000, 0), (500_000, 1), (0, 1)] {
            let script = cluster(&[("rep2", Crash)]).publish(1, "m1", "plain", 1);
            let script = script.starve(starved).wait(delay - starved);
            let history = script.answer().finish().to_history();
            let result = check(&history, &Tolerance::noisy(&history, &[]));
            assert_eq!(result.violations.len(), expected);
            let mut found = stalls(&history, &Tolerance::exact(&history, &[]));
            found.retain(|stall| stall.over_limit > 0);
            assert_eq!(found.len(), 1);
            assert_eq!(found[0].limit, Some(1_000_000));
            assert_eq!(found[0].longest, delay + 2_000);
        }
    }

    #[test]
    fn disconnect_from_a_healthy_node_is_a_violation() {
        let cases: [(Faults<'_>, usize); 5] = [
            (&[("rep1", Crash)], 0),
            (&[("rep2", Unreachable)], 0),
            (&[("rep2", Crash)], 1),
            (&[("core1", SlowDisk)], 1),
            (&[("core1", Crash), ("core2", Crash)], 1),
        ];
        for (faults, expected) in cases {
            let script = cluster(faults).subscribe(1, "t", 1).lose_connection(1);
            assert_eq!(script.violations(check), expected, "{faults:?}");
        }
        let taken_over = cluster(&[]).connect(3, "client", "rep2").lose_connection(1);
        assert_eq!(taken_over.violations(check), 0);
    }

    #[test]
    fn cores_that_fail_one_after_the_other_are_no_lost_majority() {
        let violations = |script: Script| {
            script
                .inject_fault("killed", &["core2"], Crash)
                .publish(1, "m1", "stored", 1)
                .wait(4_000_000)
                .answer()
                .finish()
                .violations(check)
        };
        let first_down = cluster(&[("core1", Crash)]);
        assert_eq!(violations(first_down.clone().recover("core1")), 1);
        assert_eq!(violations(first_down.heal().wait(1_000_000)), 0);
    }

    #[test]
    fn lost_majority_ends_when_the_fenced_nodes_are_ready_but_not_much_later() {
        let violations = |fenced_ms: Micros| {
            cluster(&[])
                .inject_fault("killed", &["core1", "core2"], Crash)
                .wait(5_000_000)
                .recover("core1")
                .find_ready("core2")
                .wait(10_000)
                .connect_unanswered(3, "new", "rep1")
                .wait(fenced_ms * 1_000)
                .find_ready("rep1")
                .answer()
                .finish()
                .violations(check)
        };
        assert_eq!(violations(1_000), 0);
        assert_eq!(violations(2_000), 1);
    }

    #[test]
    fn number_of_clients_excuses_no_delay() {
        let script = (3..10_000).fold(cluster(&[]), |script, id| {
            script.connect(id, &format!("device{id}"), "rep2")
        });
        let script = script.publish(1, "m1", "plain", 1).wait(400_000).answer();
        let history = script.finish().to_history();
        let result = check(&history, &Tolerance::noisy(&history, &[]));
        assert_eq!(result.violations.len(), 1);
    }
}
