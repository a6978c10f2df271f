//! Interoperability tests with the rumqttc client library, which runs in the test process.
//!
//! `client` is a test client that hides the differences between rumqttc's MQTT 3.1.1 and 5.0 APIs,
//! which `v3` and `v5` wrap. `both_versions` and `only_v5` hold the scenarios.

mod both_versions;
mod client;
mod only_v5;
mod v3;
mod v5;

use tokio::runtime::Builder;

use crate::clients::matrix::{Run, Transport};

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

fn run_scenarios(transport: Transport) {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    // Run the scenarios concurrently, because several of them wait for timers.
    let spawn = |run: Run| (run.prefix.clone(), runtime.spawn(run_scenario(run)));
    let tasks: Vec<_> = Run::all("rumqttc", transport)
        .into_iter()
        .map(spawn)
        .collect();
    let mut failed = Vec::new();
    for (label, task) in tasks {
        if runtime.block_on(task).is_err() {
            failed.push(label);
        }
    }
    assert_eq!(failed, Vec::<String>::new());
}

async fn run_scenario(run: Run) {
    match run.scenario {
        "qos-0" => both_versions::round_trip(&run, 0).await,
        "qos-1" => both_versions::round_trip(&run, 1).await,
        "qos-2" => both_versions::round_trip(&run, 2).await,
        "burst" => both_versions::burst(&run).await,
        "retained" => both_versions::retained(&run).await,
        "will" => both_versions::will(&run).await,
        "no-will-after-disconnect" => both_versions::no_will_after_disconnect(&run).await,
        "session-resume" => both_versions::session_resume(&run).await,
        "shared-subscription" => both_versions::shared_subscription(&run).await,
        "take-over" => both_versions::take_over(&run).await,
        "message-properties" => only_v5::message_properties(&run).await,
        "message-expiry" => only_v5::message_expiry(&run).await,
        "subscription-identifiers" => only_v5::subscription_identifiers(&run).await,
        "no-local" => only_v5::no_local(&run).await,
        "retain-handling" => only_v5::retain_handling(&run).await,
        "retain-as-published" => only_v5::retain_as_published(&run).await,
        "topic-alias-to-broker" => only_v5::topic_alias_to_broker(&run).await,
        "topic-alias-to-client" => only_v5::topic_alias_to_client(&run).await,
        "reason-codes" => only_v5::reason_codes(&run).await,
        "will-properties" => only_v5::will_properties(&run).await,
        "assigned-client-id" => only_v5::assigned_client_id(&run).await,
        other => panic!("unknown scenario {other}"),
    }
}
