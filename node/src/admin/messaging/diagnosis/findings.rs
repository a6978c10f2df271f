//! Turns the evidence about a client into its diagnosis. Times are in one RFC 3339 format, so they
//! compare as text.

use std::net::IpAddr;

use quorate_admin::api::FindingSeverity::{Critical, Info, Warning};
use quorate_admin::api::{
    BanInfo, ClientInfo, Diagnosis, DisconnectInfo, Finding, FindingExample, PersistentSessionInfo,
    SessionInfo, SubscriptionInfo,
};
use quorate_model::ids::{TenantId, Timestamp};

use super::catalog::{CHECK_SUBSCRIBE_RULES, finding, messages};
use super::records::{NodeRecords, Stage};
use crate::terminal::escape_backquotes;

const RECENT_MS: u64 = 5 * 60_000;
const FLAPPING_DISCONNECTS: usize = 3;
const MAX_EXAMPLES: usize = 5;
/// Limits the handshakes, and again the logins, which are listed for each address.
const MAX_REFUSALS: usize = 10;
const RESTORE_RIGHT: &str = "Restore its right to these messages. `quorate acl check --action \
    subscribe --topic TOPIC --user NAME --client ID` finds the rule.";

/// They have no tenant, so only the default one is told of them.
const HANDSHAKES: &str = "failed handshakes";
/// What every node records.
const RECORDED: [&str; 7] = [
    HANDSHAKES,
    "refused logins",
    "disconnects",
    "denied and refused publishes",
    "denied and refused subscriptions",
    "oversized packets",
    "dropped messages",
];

#[derive(Default)]
pub(super) struct Evidence {
    pub(super) tenant: TenantId,
    pub(super) now: Timestamp,
    /// Present if a node owns the client ID.
    pub(super) held: Option<ClientInfo>,
    pub(super) stored: Option<PersistentSessionInfo>,
    /// Whether an offline client has lost a right to part of a stored subscription, if known.
    pub(super) has_lost_right: Option<bool>,
    /// Why `held` or `stored` could not be looked up.
    pub(super) lookup_error: Option<String>,
    /// Newest first, including refusals.
    pub(super) disconnects: Vec<DisconnectInfo>,
    /// The address that the operator gave, or else those that the client is known to have used.
    pub(super) addresses: Vec<IpAddr>,
    pub(super) is_address_given: bool,
    pub(super) bans: Vec<BanInfo>,
    /// By the node's name.
    pub(super) nodes: Vec<(String, NodeRecords)>,
    pub(super) unreachable: Vec<String>,
}

impl Evidence {
    pub(super) fn diagnose(&self, client: String) -> Diagnosis {
        let mut findings: Vec<Finding> = self.bans.iter().map(banned).collect();
        findings.extend_from_slice(self.conditions().unwrap_or_default());
        for (stage, mut failure) in self.failures() {
            self.weigh(stage, &mut failure);
            findings.push(failure);
        }
        findings.extend(self.check_connection());
        findings.extend(self.check_reconnects());
        findings.extend(self.check_subscriptions());
        findings.extend(self.check_backlog());
        findings.sort_by_key(|finding| finding.severity);
        let starts = self.nodes.iter().map(|(_, records)| &records.started);
        Diagnosis {
            client,
            findings,
            checked: self.checked(),
            unchecked: self.unchecked(),
            recorded_since: starts.max().cloned(),
        }
    }

    pub(super) fn session(&self) -> Option<&SessionInfo> {
        self.held.as_ref()?.session.as_ref()
    }

    pub(super) fn user(&self) -> Option<&str> {
        match self.session() {
            Some(session) => session.user.as_deref(),
            None => self.stored.as_ref()?.user.as_deref(),
        }
    }

    pub(super) fn connection(&self) -> Option<&SessionInfo> {
        self.session().filter(|session| session.connected)
    }

    fn conditions(&self) -> Option<&[Finding]> {
        let mut nodes = self.nodes.iter();
        nodes.find_map(|(_, records)| records.conditions.as_deref())
    }

    /// The first subscriptions, and the number of all. `None` if no session was found.
    fn subscriptions(&self) -> Option<(&[SubscriptionInfo], u64)> {
        if let Some(session) = self.session() {
            return Some((
                session.subscription_details.as_slice(),
                session.subscriptions,
            ));
        }
        let stored = self.stored.as_ref()?;
        Some((stored.subscription_details.as_slice(), stored.subscriptions))
    }

    /// The ends of the connections that were accepted, newest first.
    fn ended_connections(&self) -> impl Iterator<Item = &DisconnectInfo> {
        self.disconnects
            .iter()
            .filter(|entry| entry.refusal.is_none())
    }

    fn is_recent(&self, time: &str) -> bool {
        time >= self.now.minus_millis(RECENT_MS).rfc3339().as_str()
    }

    /// The failures that all nodes have recorded, newest first, with equal ones combined.
    fn failures(&self) -> Vec<(Stage, Finding)> {
        let nodes = self.nodes.iter();
        let mut all: Vec<_> = nodes.flat_map(|(_, records)| &records.failures).collect();
        all.extend(self.not_forwarded());
        // Health checks look the same, and a client's known address may be its load balancer's.
        if self.is_address_given {
            let nodes = self.nodes.iter();
            all.extend(nodes.flat_map(|(_, records)| &records.unused_tls));
        }
        all.sort_by(|(_, a), (_, b)| last_time(b).cmp(last_time(a)));
        let mut combined: Vec<(Stage, Finding)> = Vec::new();
        for (stage, failure) in all {
            // The handshakes are those of the client's neighbours, if it is connected itself.
            if *stage == Stage::Handshake && self.connection().is_some() && !self.is_address_given {
                continue;
            }
            // Any device can present a client ID, so refusals are told apart by their address.
            let is_refusal = matches!(stage, Stage::Handshake | Stage::Login);
            let listed = combined.iter().filter(|(other, _)| other == stage).count();
            let newer = combined.iter_mut().find(|(other_stage, other)| {
                let is_same_device = !is_refusal || address(other) == address(failure);
                other_stage == stage && other.name == failure.name && is_same_device
            });
            match newer {
                Some((_, newer)) => absorb(newer, failure),
                None if is_refusal && listed == MAX_REFUSALS => {}
                None => combined.push((*stage, failure.clone())),
            }
        }
        combined
    }

    /// The drops on the way to the client's node that can have cost it a message.
    fn not_forwarded(&self) -> Vec<&(Stage, Finding)> {
        let (Some(held), Some(session)) = (&self.held, self.connection()) else {
            return Vec::new();
        };
        if session.subscriptions == 0 {
            return Vec::new();
        }
        let nodes = self.nodes.iter();
        nodes
            .filter_map(|(_, records)| records.not_forwarded.get(&held.node))
            .filter(|(_, failure)| last_time(failure) >= session.since.as_str())
            .collect()
    }

    /// Lowers the severity of a failure that is old, overcome, or possibly another client's.
    fn weigh(&self, stage: Stage, failure: &mut Finding) {
        let time = last_time(failure);
        let is_recent = self.is_recent(time);
        let has_reconnected = self
            .connection()
            .is_some_and(|session| session.since.as_str() > time);
        let is_later = |entry: &DisconnectInfo| entry.time.as_str() > time;
        let (ceiling, remark) = match stage {
            Stage::Login if self.is_from_elsewhere(failure) => {
                let ceiling = if self.connection().is_some() {
                    Info
                } else {
                    Warning
                };
                (
                    ceiling,
                    ", for a device that presented this ID from another address",
                )
            }
            Stage::Credentials => (Warning, ""),
            Stage::Handshake if has_reconnected => (
                Info,
                ", possibly for another device at its address; the client has connected since",
            ),
            Stage::Login if has_reconnected => (Info, "; it has connected since"),
            Stage::Handshake if self.disconnects.iter().any(is_later) => (
                Info,
                ", possibly for another device at its address; the client has reached a node since",
            ),
            Stage::Handshake if self.addresses.is_empty() => (
                Warning,
                ", for an unidentified device that may be this client",
            ),
            Stage::Handshake if !self.is_address_given => (
                Warning,
                ", for an unidentified device at this client's address",
            ),
            Stage::Handshake if self.connection().is_some() => (
                Warning,
                ", possibly for another device at that address; the client is connected",
            ),
            Stage::Login if self.connection().is_some() => (
                Warning,
                "; an earlier connection with this ID is still open",
            ),
            Stage::Login if self.ended_connections().any(is_later) => {
                (Info, "; it has been connected since")
            }
            // A denied SUBSCRIBE is not retried, so only the subscriptions show that it is over.
            Stage::Subscription if self.has_subscribed_to(&failure.examples) => {
                (Info, "; it now has those listed")
            }
            _ if is_recent => (Critical, ""),
            _ if has_reconnected => (Info, "; it has connected since"),
            _ => (Warning, ""),
        };
        failure.severity = failure.severity.max(ceiling);
        failure.summary.push_str(remark);
    }

    fn is_from_elsewhere(&self, failure: &Finding) -> bool {
        let Some(Ok(address)) = address(failure).map(str::parse::<IpAddr>) else {
            return false;
        };
        !self.addresses.is_empty() && !self.addresses.contains(&address)
    }

    fn has_subscribed_to(&self, examples: &[FindingExample]) -> bool {
        let (subscriptions, _) = self.subscriptions().unwrap_or_default();
        examples.iter().all(|example| {
            let mut allowed = subscriptions
                .iter()
                .filter(|entry| entry.allowed != Some(false));
            allowed.any(|entry| example.topic.as_ref() == Some(&entry.filter))
        })
    }

    fn check_connection(&self) -> Option<Finding> {
        if self.connection().is_some() || self.lookup_error.is_some() {
            return None;
        }
        if self.held.is_some() && self.session().is_none() {
            let summary = "Its node did not report the state of its connection";
            let action = "Run `quorate cluster status`, and try again.";
            return Some(finding("node_silent", Warning, summary, action));
        }
        let mut offline = if self.subscriptions().is_some() {
            let action = "Its session is kept for its return. Check its power and network.";
            finding("offline", Warning, "The client is offline", action)
        } else if self.has_been_seen() {
            let summary = "The client is offline and has no session";
            let action = "No messages are kept for it. That needs a persistent session.";
            finding("no_session", Warning, summary, action)
        } else {
            let summary = "No node that responded has a record of this client ID";
            let action = "Check the ID, the host and port that the device uses, and the firewalls \
                          and load balancers in between.";
            finding("unknown_client", Warning, summary, action)
        };
        let stored = self.stored.as_ref();
        if let Some(time) = stored.and_then(|stored| stored.node_down_at.as_ref()) {
            offline
                .examples
                .push(detail(format!("its node went down at {time}")));
        } else if let Some(last) = self.ended_connections().next() {
            offline.examples.push(disconnect_example(last));
        }
        if let Some(time) = stored.and_then(|stored| stored.expires.as_ref()) {
            offline
                .examples
                .push(detail(format!("the session expires at {time}")));
        }
        Some(offline)
    }

    fn has_been_seen(&self) -> bool {
        let mut failures = self.nodes.iter().flat_map(|(_, records)| &records.failures);
        !self.disconnects.is_empty() || failures.any(|(stage, _)| *stage != Stage::Handshake)
    }

    fn check_reconnects(&self) -> Option<Finding> {
        let ended = self.ended_connections();
        let recent: Vec<_> = ended.filter(|entry| self.is_recent(&entry.time)).collect();
        let takeovers = recent.iter().filter(|entry| entry.reason == "takenover");
        let mut flapping = if takeovers.count() > 1 {
            let summary = "Several devices may share this client ID";
            let action = "Give each device its own ID.";
            finding("shared_client_id", Critical, summary, action)
        } else if recent.len() >= FLAPPING_DISCONNECTS {
            let action = "Unless it is meant to, check its network and the idle timeouts of load \
                          balancers. `quorate client disconnects ID` lists the reasons.";
            finding(
                "reconnects_often",
                Warning,
                "The client reconnects often",
                action,
            )
        } else {
            return None;
        };
        let latest = recent.into_iter().take(FLAPPING_DISCONNECTS);
        flapping.examples = latest.map(disconnect_example).collect();
        Some(flapping)
    }

    fn check_subscriptions(&self) -> Vec<Finding> {
        let Some((subscriptions, total)) = self.subscriptions() else {
            return Vec::new();
        };
        if total == 0 {
            let action = "If it should receive messages, have it subscribe whenever it connects \
                          without a session.";
            return vec![finding(
                "no_subscriptions",
                Info,
                "It has no subscriptions",
                action,
            )];
        }
        let mut findings = Vec::new();
        let denied: Vec<_> = subscriptions
            .iter()
            .filter(|entry| entry.allowed == Some(false))
            .take(MAX_EXAMPLES)
            .map(|entry| FindingExample {
                topic: Some(entry.filter.clone()),
                detail: None,
            })
            .collect();
        if !denied.is_empty() {
            let summary = "It has subscriptions that the ACL rules now deny";
            findings.push(Finding {
                examples: denied,
                ..finding(
                    "subscription_revoked",
                    Critical,
                    summary,
                    CHECK_SUBSCRIBE_RULES,
                )
            });
        }
        let at_qos_0 = subscriptions.iter().filter(|entry| entry.qos == 0);
        if at_qos_0.count() as u64 == total {
            let action = "Subscribe at QoS 1 if it must not miss messages while it is slow.";
            findings.push(finding(
                "qos_0",
                Info,
                "All of its subscriptions use QoS 0",
                action,
            ));
        }
        if self
            .connection()
            .is_some_and(|session| session.expiry_s == 0)
        {
            let summary = "Its session ends with the connection";
            let action = "Use a persistent session if it must not miss messages while offline.";
            findings.push(finding("clean_session", Info, summary, action));
        }
        findings
    }

    fn check_backlog(&self) -> Option<Finding> {
        let queued = self.session().map_or(0, |session| session.queued);
        let backlog = self
            .stored
            .as_ref()
            .and_then(|stored| stored.backlog.as_ref());
        let waiting = queued.max(backlog.map_or(0, |backlog| backlog.messages));
        if waiting == 0 {
            return None;
        }
        let (subscriptions, _) = self.subscriptions().unwrap_or_default();
        let is_denied = self.has_lost_right == Some(true)
            || subscriptions
                .iter()
                .any(|entry| entry.stored && entry.allowed == Some(false));
        if is_denied && self.connection().is_none() {
            let summary = format!(
                "{} waiting; those that it may no longer receive are withheld",
                messages(waiting)
            );
            return Some(finding(
                "messages_withheld",
                Critical,
                &summary,
                RESTORE_RIGHT,
            ));
        }
        let mut conditions = self.conditions().unwrap_or_default().iter();
        let action = if is_denied || conditions.any(|found| found.name == "messages_withheld") {
            RESTORE_RIGHT
        } else if self.connection().is_some() {
            "If the number keeps growing, speed the client up or share its subscriptions."
        } else {
            "Reconnect the client without a clean start. If it has lost the right to any of these \
             messages, restore that too."
        };
        let summary = format!("{} waiting", messages(waiting));
        Some(finding("messages_waiting", Info, &summary, action))
    }

    fn checked(&self) -> Vec<String> {
        let mut checked = vec!["bans"];
        if self.lookup_error.is_none() {
            checked.push("session and backlog");
        }
        if self.session().is_some() {
            checked.push("rights to its subscriptions");
        }
        if self.conditions().is_some() {
            checked.extend(["in-flight window", "rate limits and backpressure"]);
        }
        let mut checked: Vec<String> = checked.into_iter().map(str::to_owned).collect();
        let has_overflowed = self.nodes.iter().any(|(_, records)| records.has_overflowed);
        let is_visible = |check: &&str| self.tenant.is_default() || *check != HANDSHAKES;
        let recorded = RECORDED.into_iter().filter(is_visible);
        if self.unreachable.is_empty() && !has_overflowed {
            checked.extend(recorded.map(str::to_owned));
        } else if !self.nodes.is_empty() {
            checked.extend(recorded.map(|check| format!("{check} (in part)")));
        }
        checked
    }

    fn unchecked(&self) -> Vec<String> {
        let mut unchecked = Vec::new();
        if let Some(error) = &self.lookup_error {
            unchecked.push(format!("its session and backlog: {error}"));
        }
        for node in &self.unreachable {
            unchecked.push(format!(
                "the records of {node}: it is unreachable, or runs an older release"
            ));
        }
        for (node, records) in &self.nodes {
            if records.has_overflowed {
                unchecked.push(format!(
                    "some records of {node}: too many clients have failed there"
                ));
            }
        }
        if let Some((listed, total)) = self.subscriptions()
            && total > listed.len() as u64
        {
            unchecked.push(format!(
                "its subscriptions after the first {}",
                listed.len()
            ));
        }
        let mut add = |text: &str| unchecked.push(text.to_owned());
        if let Some(stored) = &self.stored {
            if !stored
                .backlog
                .as_ref()
                .is_some_and(|backlog| backlog.complete)
            {
                add("part of its backlog: a shard did not respond");
            }
            if self.session().is_none() {
                add("the rights to its subscriptions: no node reported its session");
            }
            if self.connection().is_none() && self.has_lost_right.is_none() {
                add("whether part of its backlog is withheld: its token or address may decide");
            }
            add("messages that expired in its backlog: they are not recorded by client");
        }
        if self.conditions().is_none() {
            add("its in-flight window and rate limits: no node reported a connection");
        }
        if self.connection().is_none() {
            if !self.tenant.is_default() {
                add("failed handshakes: they have no tenant, so only the default one shows them");
            } else if !self.is_address_given {
                add(
                    "whose handshakes failed: they have no client ID, so give the device's address",
                );
            }
            add("connections that reach no node, or that the device closes without using them");
        }
        add("whether its topics match those of other clients, and what its application does");
        unchecked
    }
}

fn last_time(failure: &Finding) -> &str {
    let occurrences = failure.occurrences.as_ref();
    occurrences.map_or("", |occurrences| occurrences.last.as_str())
}

fn address(failure: &Finding) -> Option<&str> {
    failure.occurrences.as_ref()?.address.as_deref()
}

fn absorb(newer: &mut Finding, older: &Finding) {
    if let (Some(newer), Some(older)) = (&mut newer.occurrences, &older.occurrences) {
        newer.count = newer.count.saturating_add(older.count);
        if older.first < newer.first {
            newer.first.clone_from(&older.first);
        }
    }
    for example in &older.examples {
        if newer.examples.len() < MAX_EXAMPLES && !newer.examples.contains(example) {
            newer.examples.push(example.clone());
        }
    }
}

fn banned(ban: &BanInfo) -> Finding {
    let action = "Find the ban with `quorate ban list`, and lift it with `quorate ban remove`.";
    let mut banned = finding("banned", Critical, "The client is banned", action);
    let until = ban.until.as_deref().unwrap_or("the ban is lifted");
    let subject = escape_backquotes(&ban.subject);
    banned
        .examples
        .push(detail(format!("as {subject}, until {until}")));
    if !ban.reason.is_empty() {
        banned.examples.push(detail(ban.reason.clone()));
    }
    banned
}

fn disconnect_example(entry: &DisconnectInfo) -> FindingExample {
    detail(format!(
        "{} disconnected at {} ({})",
        entry.address, entry.time, entry.reason
    ))
}

const fn detail(text: String) -> FindingExample {
    FindingExample {
        topic: None,
        detail: Some(text),
    }
}

#[cfg(test)]
mod tests {
    use quorate_admin::api::{FindingSeverity, Occurrences};

    use super::*;

    const NOW: u64 = 10 * RECENT_MS;

    /// Has a node for each of `times`, which has recorded one failure then.
    fn failed_at(stage: Stage, times: &[u64]) -> Evidence {
        let mut evidence = Evidence {
            now: Timestamp::new(NOW),
            ..Evidence::default()
        };
        for time in times {
            let node = format!("node{time}");
            let mut failure = finding("failure", Critical, "", "");
            failure.occurrences = Some(Occurrences {
                count: 1,
                first: Timestamp::new(*time).rfc3339(),
                last: Timestamp::new(*time).rfc3339(),
                node: node.clone(),
                address: None,
            });
            let records = NodeRecords {
                failures: vec![(stage, failure)],
                ..NodeRecords::default()
            };
            evidence.nodes.push((node, records));
        }
        evidence
    }

    fn severity(evidence: &Evidence) -> FindingSeverity {
        let mut findings = evidence.diagnose(String::new()).findings.into_iter();
        findings
            .find(|found| found.name == "failure")
            .unwrap()
            .severity
    }

    #[test]
    fn failures_on_several_nodes_are_one_finding() {
        let failures = failed_at(Stage::Login, &[2, 3, 1]).failures();
        assert_eq!(failures.len(), 1);
        let occurrences = failures[0].1.occurrences.as_ref().unwrap();
        assert_eq!((occurrences.count, occurrences.node.as_str()), (3, "node3"));
        assert_eq!(occurrences.first, Timestamp::new(1).rfc3339());
    }

    #[test]
    fn failure_is_critical_only_while_it_is_recent_and_not_overcome() {
        assert_eq!(severity(&failed_at(Stage::Login, &[1])), Warning);
        let mut evidence = failed_at(Stage::Login, &[NOW - 1]);
        assert_eq!(severity(&evidence), Critical);
        evidence.disconnects.push(DisconnectInfo {
            client: String::new(),
            node: String::new(),
            address: String::new(),
            time: evidence.now.rfc3339(),
            epoch: 1,
            reason: "normal".to_owned(),
            refusal: None,
        });
        assert_eq!(severity(&evidence), Info);
    }

    #[test]
    fn handshake_is_only_a_candidate_unless_the_address_is_given() {
        let mut evidence = failed_at(Stage::Handshake, &[NOW]);
        assert_eq!(severity(&evidence), Warning);
        evidence.addresses.push(IpAddr::from([10, 0, 0, 1]));
        assert_eq!(severity(&evidence), Warning);
        evidence.is_address_given = true;
        assert_eq!(severity(&evidence), Critical);
    }

    #[test]
    fn unused_tls_is_reported_only_for_a_given_address() {
        let mut evidence = failed_at(Stage::Handshake, &[NOW]);
        let records = &mut evidence.nodes[0].1;
        records.unused_tls.append(&mut records.failures);
        evidence.addresses.push(IpAddr::from([10, 0, 0, 1]));
        assert!(evidence.failures().is_empty());
        evidence.is_address_given = true;
        assert_eq!(evidence.failures().len(), 1);
    }

    #[test]
    fn login_from_another_address_is_not_blamed_on_the_client() {
        let mut evidence = failed_at(Stage::Login, &[NOW]);
        let (_, failure) = &mut evidence.nodes[0].1.failures[0];
        failure.occurrences.as_mut().unwrap().address = Some("10.0.0.2".to_owned());
        evidence.addresses.push(IpAddr::from([10, 0, 0, 1]));
        assert_eq!(severity(&evidence), Warning);
    }

    #[test]
    fn drop_between_nodes_concerns_those_subscribed_at_its_destination_by_then() {
        for (node, subscriptions, since, expected) in [
            ("rep1", 1, NOW - 2, 1),
            ("rep2", 1, NOW - 2, 0),
            ("rep1", 0, NOW - 2, 0),
            ("rep1", 1, NOW, 0),
        ] {
            let mut evidence = failed_at(Stage::Session, &[NOW - 1]);
            let records = &mut evidence.nodes[0].1;
            let failure = records.failures.remove(0);
            records.not_forwarded.insert("rep1".to_owned(), failure);
            let session = serde_json::json!({
                "connected": true, "protocol": "5.0", "keepalive_timeout_s": 0, "expiry_s": 0,
                "queued": 0, "inflight": 0, "subscriptions": subscriptions, "filters": [],
                "subscription_details": [], "messages": [], "listener": "tcp.default", "epoch": 1,
                "since": Timestamp::new(since).rfc3339(),
            });
            evidence.held = Some(ClientInfo {
                id: String::new(),
                node: node.to_owned(),
                session: Some(serde_json::from_value(session).unwrap()),
            });
            assert_eq!(evidence.failures().len(), expected);
        }
    }

    #[test]
    fn missing_evidence_is_named_and_proves_nothing() {
        let evidence = Evidence {
            lookup_error: Some("no core".to_owned()),
            unreachable: vec!["rep1".to_owned()],
            ..Evidence::default()
        };
        let diagnosis = evidence.diagnose(String::new());
        assert!(diagnosis.findings.is_empty());
        assert_eq!(diagnosis.checked, ["bans"]);
        assert!(diagnosis.unchecked[0].contains("no core"));
        assert!(diagnosis.unchecked[1].contains("rep1"));
    }

    #[test]
    fn tenant_is_told_that_handshakes_were_not_checked() {
        let evidence = Evidence {
            tenant: TenantId::new(1),
            ..Evidence::default()
        };
        let diagnosis = evidence.diagnose(String::new());
        let is_about_handshakes = |check: &String| check.starts_with(HANDSHAKES);
        assert!(!diagnosis.checked.iter().any(is_about_handshakes));
        assert!(diagnosis.unchecked.iter().any(is_about_handshakes));
    }
}
