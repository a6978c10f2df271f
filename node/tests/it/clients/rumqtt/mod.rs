//! Interoperability tests with the rumqttc client library, which runs in the test process.
//!
//! `client` is a test client that hides the differences between rumqttc's MQTT 3.1.1 and 5.0 APIs,
//! which `v3` and `v5` wrap. `both_versions` and `only_v5` hold the scenarios.

mod both_versions;
mod client;
mod only_v5;
mod v3;
mod v5;

use std::path::Path;
use std::sync::Arc;

use client::Connector;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio::task::JoinSet;

use crate::clients::matrix::{Scenario, Transport, Version};
use crate::clients::shared_cluster::SharedCluster;

#[test]
fn rumqttc_over_tcp() {
    run_scenarios(Transport::Tcp);
}

#[test]
fn rumqttc_over_tls() {
    run_scenarios(Transport::Tls);
}

#[test]
fn rumqttc_over_websocket() {
    run_scenarios(Transport::Ws);
}

#[test]
fn rumqttc_over_secure_websocket() {
    run_scenarios(Transport::Wss);
}

/// Runs every scenario over `transport` in both protocol versions.
fn run_scenarios(transport: Transport) {
    let cluster = SharedCluster::get_or_start();
    let tls = tls_config(&cluster.ca_path());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let failed = runtime.block_on(async {
        // Run the scenarios concurrently, because several of them wait for timers.
        let mut tasks = JoinSet::new();
        for version in Version::ALL {
            let connector = Connector {
                transport,
                version,
                ports: cluster.ports(transport),
                tls: Arc::clone(&tls),
            };
            for scenario in Scenario::for_version(version) {
                let connector = connector.clone();
                tasks.spawn(async move {
                    let label = format!(
                        "{} over {} in {}",
                        scenario.name(),
                        transport.name(),
                        version.name()
                    );
                    // Run the scenario in a nested task, so that a panic becomes an error and the
                    // other scenarios continue.
                    let result = tokio::spawn(run_scenario(scenario, connector)).await;
                    let has_failed = result.is_err();
                    println!("{} {label}", if has_failed { "FAILED" } else { "ok" });
                    has_failed.then_some(label)
                });
            }
        }
        tasks.join_all().await
    });
    let failed: Vec<_> = failed.into_iter().flatten().collect();
    assert_eq!(failed, Vec::<String>::new());
}

fn tls_config(ca_path: &Path) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(ca_path).unwrap())
        .unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    Arc::new(config)
}

async fn run_scenario(scenario: Scenario, connector: Connector) {
    // All scenarios share one cluster, so each needs a unique prefix for topics and client IDs.
    let prefix = format!(
        "{}-{}-{}",
        scenario.name(),
        connector.transport.name(),
        connector.version.name()
    );
    let prefix = prefix.as_str();
    match scenario {
        Scenario::Qos0 => both_versions::round_trip(&connector, prefix, 0).await,
        Scenario::Qos1 => both_versions::round_trip(&connector, prefix, 1).await,
        Scenario::Qos2 => both_versions::round_trip(&connector, prefix, 2).await,
        Scenario::Burst => both_versions::burst(&connector, prefix).await,
        Scenario::Retained => both_versions::retained(&connector, prefix).await,
        Scenario::Will => both_versions::will(&connector, prefix).await,
        Scenario::NoWillAfterDisconnect => {
            both_versions::no_will_after_disconnect(&connector, prefix).await;
        }
        Scenario::SessionResume => both_versions::session_resume(&connector, prefix).await,
        Scenario::SharedSubscription => {
            both_versions::shared_subscription(&connector, prefix).await;
        }
        Scenario::TakeOver => both_versions::take_over(&connector, prefix).await,
        Scenario::MessageProperties => only_v5::message_properties(&connector, prefix).await,
        Scenario::MessageExpiry => only_v5::message_expiry(&connector, prefix).await,
        Scenario::SubscriptionIdentifiers => {
            only_v5::subscription_identifiers(&connector, prefix).await;
        }
        Scenario::NoLocal => only_v5::no_local(&connector, prefix).await,
        Scenario::RetainHandling => only_v5::retain_handling(&connector, prefix).await,
        Scenario::RetainAsPublished => only_v5::retain_as_published(&connector, prefix).await,
        Scenario::TopicAliasToBroker => only_v5::topic_alias_to_broker(&connector, prefix).await,
        Scenario::TopicAliasToClient => only_v5::topic_alias_to_client(&connector, prefix).await,
        Scenario::ReasonCodes => only_v5::reason_codes(&connector, prefix).await,
        Scenario::WillProperties => only_v5::will_properties(&connector, prefix).await,
        Scenario::AssignedClientId => only_v5::assigned_client_id(&connector).await,
    }
}
