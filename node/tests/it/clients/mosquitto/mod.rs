//! Interoperability tests with `mosquitto_pub` and `mosquitto_sub`, one process per client. Debian
//! builds them without WebSocket support, so only TCP and TLS are covered.
//!
//! `publisher` and `subscriber` wrap the two programs; `both_versions` and `only_v5` hold the
//! scenarios.

mod both_versions;
mod only_v5;
mod publisher;
mod subscriber;

use std::panic;
use std::process::Command;
use std::sync::Arc;

use crate::clients::matrix::{Scenario, Transport, Version};
use crate::clients::shared_cluster::SharedCluster;

#[test]
#[ignore = "needs mosquitto_pub and mosquitto_sub"]
fn mosquitto_over_tcp() {
    run_scenarios(Transport::Tcp);
}

#[test]
#[ignore = "needs mosquitto_pub and mosquitto_sub"]
fn mosquitto_over_tls() {
    run_scenarios(Transport::Tls);
}

/// Runs every supported scenario over `transport` in both protocol versions.
fn run_scenarios(transport: Transport) {
    let cluster = SharedCluster::get_or_start();
    let mut failed = Vec::new();
    for version in Version::ALL {
        for scenario in Scenario::for_version(version) {
            let connector = Connector {
                cluster: Arc::clone(&cluster),
                transport,
                version,
            };
            let label = format!(
                "{} over {} in {}",
                scenario.name(),
                transport.name(),
                version.name()
            );
            match skip_reason(scenario) {
                Some(reason) => println!("skipped {label}: {reason}"),
                None if panic::catch_unwind(panic::AssertUnwindSafe(|| {
                    run_scenario(scenario, &connector)
                }))
                .is_ok() =>
                {
                    println!("ok {label}");
                }
                None => failed.push(label),
            }
        }
    }
    assert_eq!(failed, Vec::<String>::new());
}

/// Starts mosquitto clients with a given transport and protocol version.
struct Connector {
    cluster: Arc<SharedCluster>,
    transport: Transport,
    version: Version,
}

impl Connector {
    /// Builds the command line for `program`, which is `mosquitto_pub` or `mosquitto_sub`. The
    /// length of `client_id` selects one of the cluster's two nodes, so a client always reconnects
    /// to the same one. If `client_id` is empty, the broker assigns an ID.
    fn command(&self, program: &str, client_id: &str) -> Command {
        // The tests follow a client's progress through its `-d` debug output. Force line buffering,
        // or on a pipe the output would only appear once several kilobytes had accumulated.
        let mut command = Command::new("stdbuf");
        command.args(["-oL", program]);
        let port = self.cluster.ports(self.transport)[client_id.len() % 2].to_string();
        command.args(["-d", "-h", "127.0.0.1", "-p", &port]);
        command.args(match self.version {
            Version::V3_1_1 => ["-V", "mqttv311"],
            Version::V5 => ["-V", "mqttv5"],
        });
        if !client_id.is_empty() {
            command.args(["-i", client_id]);
        }
        if self.transport == Transport::Tls {
            command.arg("--cafile").arg(self.cluster.ca_path());
        }
        command
    }
}

/// Returns why the mosquitto clients cannot run `scenario`, or `None` if they can.
fn skip_reason(scenario: Scenario) -> Option<&'static str> {
    match scenario {
        Scenario::TakeOver => {
            Some("the clients reconnect at once, so they would take over each other forever")
        }
        Scenario::NoLocal => Some("the clients have no option for No Local"),
        Scenario::RetainHandling => {
            Some("only value 2 has an option, which also hides retained messages locally")
        }
        Scenario::TopicAliasToClient => Some("the clients do not resolve topic aliases"),
        _ => None,
    }
}

fn run_scenario(scenario: Scenario, connector: &Connector) {
    // Tests share the cluster, so each run gives its client IDs and topics a unique prefix.
    let prefix = format!(
        "mosquitto-{}-{}-{}",
        scenario.name(),
        connector.transport.name(),
        connector.version.name()
    );
    let prefix = prefix.as_str();
    match scenario {
        Scenario::Qos0 => both_versions::round_trip(connector, prefix, 0),
        Scenario::Qos1 => both_versions::round_trip(connector, prefix, 1),
        Scenario::Qos2 => both_versions::round_trip(connector, prefix, 2),
        Scenario::Burst => both_versions::burst(connector, prefix),
        Scenario::Retained => both_versions::retained(connector, prefix),
        Scenario::Will => both_versions::will(connector, prefix),
        Scenario::NoWillAfterDisconnect => {
            both_versions::no_will_after_disconnect(connector, prefix);
        }
        Scenario::SessionResume => both_versions::session_resume(connector, prefix),
        Scenario::SharedSubscription => both_versions::shared_subscription(connector, prefix),
        Scenario::MessageProperties => only_v5::message_properties(connector, prefix),
        Scenario::MessageExpiry => only_v5::message_expiry(connector, prefix),
        Scenario::SubscriptionIdentifiers => only_v5::subscription_identifiers(connector, prefix),
        Scenario::RetainAsPublished => only_v5::retain_as_published(connector, prefix),
        Scenario::TopicAliasToBroker => only_v5::topic_alias_to_broker(connector, prefix),
        Scenario::ReasonCodes => only_v5::reason_codes(connector, prefix),
        Scenario::WillProperties => only_v5::will_properties(connector, prefix),
        Scenario::AssignedClientId => only_v5::assigned_client_id(connector, prefix),
        Scenario::TakeOver
        | Scenario::NoLocal
        | Scenario::RetainHandling
        | Scenario::TopicAliasToClient => panic!("{scenario:?} should have been skipped"),
    }
}
