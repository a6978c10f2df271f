//! Interoperability tests with `mosquitto_pub` and `mosquitto_sub`, one process per client. Debian
//! builds them without WebSocket support, so only TCP and TLS are covered.
//!
//! Among their options, `-q` sets the QoS, `-r` the RETAIN flag, and `-D PACKET NAME VALUE` a
//! property. `-c` requests a persistent session, and `-x` sets its expiry interval in seconds.

mod both_versions;
mod only_v5;
mod subscriber;

use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::{Command, Stdio};

use subscriber::Subscriber;

use crate::clients::matrix::{Run, Transport, Version};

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

fn run_scenarios(transport: Transport) {
    let mut failed = Vec::new();
    for run in Run::all("mosquitto", transport) {
        let result = catch_unwind(AssertUnwindSafe(|| run_scenario(&run)));
        if result.is_err() {
            failed.push(run.prefix);
        }
    }
    assert_eq!(failed, Vec::<String>::new());
}

fn run_scenario(run: &Run) {
    let skip = |reason: &str| println!("skipped {}: {reason}", run.prefix);
    match run.scenario {
        "qos-0" => both_versions::round_trip(run, 0),
        "qos-1" => both_versions::round_trip(run, 1),
        "qos-2" => both_versions::round_trip(run, 2),
        "burst" => both_versions::burst(run),
        "retained" => both_versions::retained(run),
        "will" => both_versions::will(run),
        "no-will-after-disconnect" => both_versions::no_will_after_disconnect(run),
        "session-resume" => both_versions::session_resume(run),
        "shared-subscription" => both_versions::shared_subscription(run),
        "message-properties" => only_v5::message_properties(run),
        "message-expiry" => only_v5::message_expiry(run),
        "subscription-identifiers" => only_v5::subscription_identifiers(run),
        "retain-as-published" => only_v5::retain_as_published(run),
        "topic-alias-to-broker" => only_v5::topic_alias_to_broker(run),
        "reason-codes" => only_v5::reason_codes(run),
        "will-properties" => only_v5::will_properties(run),
        "assigned-client-id" => only_v5::assigned_client_id(run),
        "take-over" => skip("the clients reconnect at once, and would take over forever"),
        "no-local" => skip("the clients have no option for No Local"),
        "retain-handling" => skip("the only option also hides retained messages locally"),
        "topic-alias-to-client" => skip("the clients do not resolve topic aliases"),
        other => panic!("unknown scenario {other}"),
    }
}

/// Builds the command line for `program`, to connect as the client called `name`.
fn command(run: &Run, program: &str, name: &str, options: &str) -> Command {
    // The tests follow a client's progress through its `-d` debug output. Force line buffering, or
    // on a pipe the output would only appear once several kilobytes had accumulated.
    let mut command = Command::new("stdbuf");
    command.args(["-oL", program]);
    let client_id = run.client_id(name);
    let port = run.port(&client_id).to_string();
    command.args(["-d", "-h", "127.0.0.1", "-p", &port]);
    command.args(match run.version {
        Version::V3_1_1 => ["-V", "mqttv311"],
        Version::V5 => ["-V", "mqttv5"],
    });
    if !client_id.is_empty() {
        command.args(["-i", client_id.as_str()]);
    }
    if run.transport == Transport::Tls {
        command.arg("--cafile").arg(run.cluster.ca_path());
    }
    command.args(options.split_whitespace());
    command
}

#[track_caller]
fn subscribe(run: &Run, name: &str, filters: &[&str], options: &str) -> Subscriber {
    let mut command = command(run, "mosquitto_sub", name, options);
    command.args(filters.iter().flat_map(|filter| ["-t", *filter]));
    Subscriber::start(command)
}

/// Publishes at QoS 1 as the client `publisher`, and returns the debug output.
#[track_caller]
fn publish(run: &Run, topic: &str, payload: &str) -> String {
    publish_with(run, topic, payload.as_bytes(), "-q 1")
}

#[track_caller]
fn publish_with(run: &Run, topic: &str, payload: &[u8], options: &str) -> String {
    // `-s` sends all of stdin as one message but rejects empty input; `-n` sends an empty message.
    let payload_flag = if payload.is_empty() { "-n" } else { "-s" };
    let options = format!("-t {topic} {payload_flag} {options}");
    run_publisher(run, "publisher", payload, &options)
}

/// Runs `mosquitto_pub` with `input` on stdin, asserts success and returns its stdout.
#[track_caller]
fn run_publisher(run: &Run, name: &str, input: &[u8], options: &str) -> String {
    let mut command = command(run, "mosquitto_pub", name, options);
    command.stdin(Stdio::piped());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("failed to start mosquitto_pub");
    child.stdin.take().unwrap().write_all(input).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}
