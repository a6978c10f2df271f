//! The check before production. It sorts the active alarms by subject, and adds the risks that raise
//! no alarm because a test cluster may well have them, such as a listener without TLS.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use quorate_admin::api::Severity::{Critical, Warning};
use quorate_admin::api::{Alarm, BackupStatus, CheckResult, Problem, ProductionCheck, Topology};
use quorate_conf::{Config, ListenerId, Verify};
use quorate_model::access::Policy;
use quorate_model::cluster::log_limits::LogLimits;

use super::alarm::alarm;
use super::backups;
use crate::admin::local_node::LocalNode;
use crate::admin::members::Query;
use crate::process::open_file_limit;

/// The common default of 1,024 open files leaves a few hundred.
const MIN_CLIENT_DESCRIPTORS: usize = 10_000;
const MIN_CORE_DESCRIPTORS: u64 = 1_024;
const MAX_NAMED_TENANTS: usize = 5;

struct Subject {
    name: &'static str,
    title: &'static str,
    findings: &'static [&'static str],
}

/// The last one takes the findings that no other lists.
const SUBJECTS: [Subject; 10] = [
    Subject {
        name: "access",
        title: "Clients must log in, and rules limit their topics",
        findings: &["anonymous_access", "no_acl_rules", "rule_never_matches"],
    },
    Subject {
        name: "encryption",
        title: "Listeners and the console use TLS",
        findings: &["plain_listener", "plain_admin_api"],
    },
    Subject {
        name: "certificates",
        title: "No certificate is about to expire",
        findings: &[
            "certificate_expired",
            "certificate_expiring",
            "certificate_reload_failed",
        ],
    },
    Subject {
        name: "redundancy",
        title: "The cluster survives the loss of any node",
        findings: &[
            "no_spare_core",
            "no_spare_replicant",
            "node_down",
            "replication_pending",
            "upgrade_not_finalized",
        ],
    },
    Subject {
        name: "zones",
        title: "The cluster survives the loss of any zone",
        findings: &[
            "no_zones",
            "replicants_in_one_zone",
            "replicants_without_zone",
            "zone_at_risk",
        ],
    },
    Subject {
        name: "disk",
        title: "The cores' disks have room for the configured limits",
        findings: &[
            "disk_low",
            "disk_slow",
            "disk_too_small",
            "log_exceeds_disk",
            "no_disk_for_objects",
            "objects_exceed_disk",
        ],
    },
    Subject {
        name: "descriptors",
        title: "The nodes may open enough files",
        findings: &[
            "descriptor_limit_low",
            "descriptors_exhausted",
            "descriptors_low",
        ],
    },
    Subject {
        name: "clocks",
        title: "The nodes' clocks agree",
        findings: &["clock_skew"],
    },
    Subject {
        name: "backup",
        title: "A recent backup exists, and an alarm watches its age",
        findings: &["backup_overdue", "backup_unmonitored"],
    },
    Subject {
        name: "health",
        title: "Every node was checked, and no other alarm is active",
        findings: &[],
    },
];

/// Needs a core. `alarms` are the active ones.
pub(super) async fn run(
    node: &LocalNode,
    topology: &Topology,
    alarms: &[Alarm],
) -> Result<ProductionCheck, Problem> {
    let mut findings = alarms.to_vec();
    findings.extend(backup_finding(&backups::status(node)?));
    findings.extend(node.view(|view| acl_findings(view.policy()))?);
    findings.extend(node.view(|view| disk_finding(view.log_limits()))?);
    findings.extend(placement_findings(topology));

    let members = node.members.select(|_| true);
    let responses = node
        .members
        .ask_all::<Vec<Alarm>>(members, |_| Query::Findings)
        .await;
    for (member, own) in responses.received {
        findings.extend(own.into_iter().map(|finding| Alarm {
            node: Some(member.name.to_string()),
            ..finding
        }));
    }
    for name in responses.unreachable {
        let finding = alarm(
            "node_not_checked",
            Warning,
            "The node did not report on its listeners and limits",
            "Start or upgrade it, and repeat the check.",
        );
        findings.push(Alarm {
            node: Some(name),
            ..finding
        });
    }
    Ok(by_subject(findings))
}

fn by_subject(mut findings: Vec<Alarm>) -> ProductionCheck {
    findings.sort_by_key(|finding| finding.severity);
    let mut checks = SUBJECTS.map(|subject| CheckResult {
        name: subject.name.to_owned(),
        title: subject.title.to_owned(),
        findings: Vec::new(),
    });
    for finding in findings {
        let is_its_subject = |subject: &Subject| subject.findings.contains(&finding.name.as_str());
        let index = SUBJECTS.iter().position(is_its_subject);
        let index = index.unwrap_or(SUBJECTS.len() - 1);
        checks[index].findings.push(finding);
    }
    ProductionCheck::new(checks.into())
}

/// Serves `Query::Findings`, with what only this node knows.
pub(in crate::admin) fn local_findings(node: &LocalNode) -> Vec<Alarm> {
    let live = node.live_config.get();
    let config = &live.config;
    let broker = node.broker().ok();
    let mut findings = Vec::new();
    for listener in broker.iter().flat_map(|broker| broker.listeners()) {
        let id = &listener.id;
        if listener.allows_anonymous && !requires_certificate(config, id) {
            findings.push(anonymous_finding(id));
        }
        if !id.kind.has_tls() && !is_loopback(listener.address) {
            findings.push(plain_listener_finding(id, listener.address));
        }
    }
    if config.admin.cert.is_none() && !is_loopback(config.admin.bind) {
        findings.push(alarm(
            "plain_admin_api",
            Critical,
            format!(
                "API keys and operators' passwords reach {} unencrypted",
                config.admin.bind
            ),
            "Set `admin.cert` and `admin.key`, and restart the node.",
        ));
    }
    let for_clients = broker.map(|broker| broker.metrics().descriptors.limit());
    let for_clients = for_clients.filter(|_| node.broker.has_listeners());
    findings.extend(descriptor_finding(open_file_limit(), for_clients));
    findings
}

fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

fn requires_certificate(config: &Config, id: &ListenerId) -> bool {
    let mut listeners = config.listeners.enabled.iter();
    let listener = listeners.find(|listener| listener.id == *id);
    let tls = listener.and_then(|listener| listener.tls.as_ref());
    tls.is_some_and(|tls| tls.verify == Verify::Required)
}

fn anonymous_finding(id: &ListenerId) -> Alarm {
    let summary = format!("Listener {id} accepts clients without credentials");
    let action = format!(
        "Add users with `quorate user add`, then run \
         `quorate config set listeners.{id}.allow_anonymous false`."
    );
    alarm("anonymous_access", Critical, summary, action).about(id)
}

fn plain_listener_finding(id: &ListenerId, address: SocketAddr) -> Alarm {
    let summary = format!("Passwords and messages reach listener {id} on {address} unencrypted");
    let action = format!(
        "Move its clients to a listener with TLS, then run \
         `quorate config set listeners.{id}.enabled false`."
    );
    alarm("plain_listener", Critical, summary, action).about(id)
}

/// `for_clients` is `None` on a node that serves none.
fn descriptor_finding(limit: Option<u64>, for_clients: Option<usize>) -> Option<Alarm> {
    let limit = limit?;
    let summary = match for_clients {
        Some(clients) if clients < MIN_CLIENT_DESCRIPTORS => {
            format!("The limit of {limit} open files leaves room for only {clients} clients")
        }
        None if limit < MIN_CORE_DESCRIPTORS => {
            format!("The limit of {limit} open files is too low for a core")
        }
        _ => return None,
    };
    let action = "Raise it with `LimitNOFILE` or `ulimit -n`, and restart the node.";
    Some(alarm("descriptor_limit_low", Warning, summary, action))
}

fn acl_findings(policy: &Policy) -> Vec<Alarm> {
    let mut findings = Vec::new();
    if !policy.settings().denies_by_default {
        findings.push(alarm(
            "no_acl_rules",
            Warning,
            "There are no ACL rules, so clients may publish and subscribe to every topic",
            "Add rules with `quorate acl add`. From the first one on, what no rule allows is denied.",
        ));
    }
    let tenants = policy.tenants().iter();
    let open = tenants.filter(|tenant| !policy.settings_of(tenant.id).denies_by_default);
    let open: Vec<&str> = open.map(|tenant| tenant.name.as_str()).collect();
    if !open.is_empty() {
        let count = open.len();
        let examples = open[..count.min(MAX_NAMED_TENANTS)].join(", ");
        let finding = alarm(
            "no_acl_rules",
            Warning,
            format!("Tenants without ACL rules: {count}, such as {examples}"),
            "Their clients may use all of their tenant's topics. Add rules with \
             `quorate acl add --tenant NAME`.",
        );
        findings.push(finding.about("tenants"));
    }
    findings
}

fn disk_finding(limits: &LogLimits) -> Option<Alarm> {
    let configured = limits.sessions.as_ref()?.log_bytes;
    let possible = limits.budget?.sessions;
    (possible < configured).then(|| {
        alarm(
            "log_exceeds_disk",
            Warning,
            format!(
                "The cores' disks limit the message log to {} MB instead of {} MB",
                possible >> 20,
                configured >> 20
            ),
            "Add space on the core with the lowest `quorate_disk_room_bytes`, or lower \
             `sessions.max_log_bytes`.",
        )
    })
}

/// With a limit on the age, the alarm `backup_overdue` covers the rest.
fn backup_finding(status: &BackupStatus) -> Option<Alarm> {
    if status.max_age.is_some() {
        return None;
    }
    let summary = match &status.last_success {
        Some(time) => format!("The last backup succeeded at {time}, but no alarm watches its age"),
        None => String::from("No backup has been recorded"),
    };
    let action = "Schedule backups, and run `quorate config set cluster.max_backup_age 26h`.";
    Some(alarm("backup_unmonitored", Warning, summary, action))
}

fn placement_findings(topology: &Topology) -> Vec<Alarm> {
    let Some(survives) = &topology.survives else {
        return vec![alarm(
            "upgrade_not_finalized",
            Warning,
            "Until the upgrade is finalized, replicas, zones and disk budgets cannot be checked",
            "Upgrade all nodes, then run `quorate cluster upgrade finalize`.",
        )];
    };
    let mut findings = Vec::new();
    if survives.cores == 0 {
        findings.push(alarm(
            "no_spare_core",
            Critical,
            "The loss of one core can stop the cluster",
            "Run at least three cores, restart any that is down, and let new ones catch up.",
        ));
    }
    // The zones of the nodes that serve clients.
    let mut serving = Vec::new();
    let mut has_zones = false;
    for node in &topology.nodes {
        has_zones |= node.zone.is_some() && node.roles.iter().any(|role| role == "core");
        let details = node.details.as_ref();
        let broker = details.and_then(|details| details.broker.as_ref());
        let has_listeners = broker.is_some_and(|broker| !broker.listeners.is_empty());
        if has_listeners && node.roles.iter().any(|role| role == "replicant") {
            serving.push(node.zone.as_deref());
        }
    }
    let known_zones: BTreeSet<&str> = serving.iter().flatten().copied().collect();
    match serving[..] {
        [] | [_] => findings.push(alarm(
            "no_spare_replicant",
            Critical,
            "Fewer than two nodes serve clients",
            "Add a node with the role `replicant` and a listener, or restart one that is down.",
        )),
        [Some(zone), ..] if serving.iter().all(|other| *other == Some(zone)) => {
            findings.push(alarm(
                "replicants_in_one_zone",
                Warning,
                format!("All nodes that serve clients are in zone {zone}"),
                "Add a node with the role `replicant` in another zone.",
            ));
        }
        _ if has_zones && known_zones.len() < 2 => findings.push(alarm(
            "replicants_without_zone",
            Warning,
            "Nodes that serve clients have no zone, so all may share a rack or data centre",
            "Run them in at least two zones, set `node.zone`, and restart them one at a time.",
        )),
        _ => {}
    }
    if !has_zones {
        findings.push(alarm(
            "no_zones",
            Warning,
            "No core has a zone, so all replicas may share a rack or data centre",
            "Run the cores in three zones, set `node.zone`, and restart them one at a time.",
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use quorate_admin::api::{
        BrokerDetails, FaultTolerance, ListenerInfo, NodeDetails, NodeState, Quorum, TopologyNode,
    };
    use quorate_model::cluster::log_limits::{DiskBudget, SessionLimits};

    use super::*;

    fn member(role: &str, zone: Option<&str>, listener_count: usize) -> TopologyNode {
        let listener = ListenerInfo {
            name: String::from("tls.default"),
            address: String::from("0.0.0.0:8883"),
            connections: 0,
        };
        let details = NodeDetails {
            term: 1,
            revision: 1,
            follows: None,
            degraded_links: Vec::new(),
            lease_left_ms: 1_000,
            problems: Vec::new(),
            disk_alarm: None,
            uptime_s: 1,
            cpu_seconds: 0.0,
            memory_bytes: 0,
            memory_limit_bytes: None,
            drain: None,
            config_problems: Vec::new(),
            needs_restart: Vec::new(),
            broker: Some(BrokerDetails {
                listeners: vec![listener; listener_count],
                ..BrokerDetails::default()
            }),
        };
        TopologyNode {
            name: String::new(),
            id: String::new(),
            roles: vec![role.to_owned()],
            zone: zone.map(str::to_owned),
            state: NodeState::Ready,
            marked_up: true,
            suspended: false,
            version: String::new(),
            address: String::new(),
            lag: Some(0),
            details: Some(details),
        }
    }

    /// The names of the findings for two replicants, of which the first has a listener.
    fn placement(zones: [Option<&str>; 2], listeners_of_second: usize) -> Vec<String> {
        let topology = Topology {
            cluster_name: String::new(),
            this_node: String::new(),
            leader: None,
            term: 1,
            quorum: Quorum {
                alive: 3,
                voters: 3,
                needed: 2,
            },
            survives: Some(FaultTolerance {
                cores: 1,
                ..FaultTolerance::default()
            }),
            stale: false,
            nodes: vec![
                member("core", Some("a"), 0),
                member("replicant", zones[0], 1),
                member("replicant", zones[1], listeners_of_second),
            ],
            shards: Vec::new(),
        };
        let findings = placement_findings(&topology).into_iter();
        findings.map(|finding| finding.name).collect()
    }

    #[test]
    fn replicant_without_a_listener_is_no_spare() {
        let zones = [Some("a"), Some("b")];
        assert_eq!(placement(zones, 1), Vec::<String>::new());
        assert_eq!(placement(zones, 0), ["no_spare_replicant"]);
    }

    #[test]
    fn replicant_without_a_zone_is_not_in_a_second_one() {
        for (zones, expected) in [
            ([Some("a"), Some("a")], "replicants_in_one_zone"),
            ([Some("a"), None], "replicants_without_zone"),
            ([None, None], "replicants_without_zone"),
        ] {
            assert_eq!(placement(zones, 1), [expected]);
        }
    }

    #[test]
    fn every_alarm_fails_exactly_one_check() {
        assert!(by_subject(Vec::new()).passed);
        for (name, expected) in [("clock_skew", "clocks"), ("some_new_alarm", "health")] {
            let result = by_subject(vec![alarm(name, Warning, "", "")]);
            assert!(!result.passed);
            let checks = result.checks.iter();
            let failed = checks.filter(|check| !check.findings.is_empty());
            let failed: Vec<&str> = failed.map(|check| check.name.as_str()).collect();
            assert_eq!(failed, [expected]);
        }
    }

    #[test]
    fn only_a_node_with_clients_needs_many_descriptors() {
        for (limit, for_clients, is_found) in [
            (Some(1_024), Some(700), true),
            (Some(1_024), None, false),
            (Some(256), None, true),
            (Some(65_536), Some(60_000), false),
            (None, Some(usize::MAX), false),
        ] {
            let finding = descriptor_finding(limit, for_clients);
            assert_eq!(finding.is_some(), is_found, "{limit:?} {for_clients:?}");
        }
    }

    #[test]
    fn disk_that_lowers_the_log_limit_is_found() {
        let limits = |room| LogLimits {
            sessions: Some(SessionLimits {
                log_bytes: 4 << 30,
                message_age_ms: u64::MAX,
                backlog_messages: u64::MAX,
                backlog_bytes: u64::MAX,
                protected: Vec::new(),
            }),
            budget: Some(DiskBudget {
                sessions: room,
                objects: room,
                is_overcommitted: false,
            }),
            ..LogLimits::default()
        };
        assert_eq!(disk_finding(&limits(4 << 30)), None);
        let summary = disk_finding(&limits(1 << 30)).unwrap().summary;
        assert!(summary.ends_with("1024 MB instead of 4096 MB"), "{summary}");
    }
}
