//! Interoperability tests with paho-mqtt (Python) and MQTT.js (JavaScript).
//!
//! Each library has a test program that runs the scenarios named on its command line against a
//! cluster shared by all these tests. For each scenario that passes, the program prints `ok NAME`.
//! The script `.ci/run clients` installs the libraries.

use std::path::PathBuf;
use std::process::Command;

use super::matrix::{Transport, Version, scenarios};
use super::shared_cluster::SharedCluster;
use crate::support::command::run_to_exit;

/// Resolves `relative_path` in `CLIENTS_DIR`, where `.ci/run clients` installs the libraries.
fn installed_path(relative_path: &str) -> PathBuf {
    let clients_dir = std::env::var_os("CLIENTS_DIR");
    let clients_dir =
        clients_dir.expect("CLIENTS_DIR is not set; run these tests with `.ci/run clients`");
    PathBuf::from(clients_dir).join(relative_path)
}

fn script_path(subdir: &str, file: &str) -> PathBuf {
    let scripts_dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/it/clients");
    scripts_dir.join(subdir).join(file)
}

fn paho_command() -> Command {
    let mut command = Command::new(installed_path("venv/bin/python"));
    command.arg("-B").arg(script_path("paho", "main.py"));
    command
}

fn mqttjs_command() -> Command {
    let mut command = Command::new("node");
    command.arg(script_path("mqttjs", "main.js"));
    command.env("NODE_PATH", installed_path("node_modules"));
    command
}

/// Runs every scenario over `transport` in both protocol versions.
#[track_caller]
fn run_scenarios(new_command: fn() -> Command, transport: Transport) {
    let cluster = SharedCluster::get_or_start();
    let mut failures = Vec::new();
    for version in Version::ALL {
        let names = scenarios(version);
        let ports = cluster.ports(transport);
        let mut command = new_command();
        command
            .args(["--transport", transport.name()])
            .args(["--version", version.name()])
            .args(ports.map(|port| format!("--port={port}")))
            .arg("--ca")
            .arg(cluster.ca_path())
            .args(&names);
        let output = run_to_exit(command, "");
        let label = format!("over {} in {}", transport.name(), version.name());
        println!("{label}:\n{}{}", output.stdout, output.stderr);
        let stdout_lines: Vec<_> = output.stdout.lines().collect();
        // A zero exit code is not enough: the program must report each scenario as passed.
        let not_passed = names
            .iter()
            .filter(|name| !stdout_lines.contains(&format!("ok {name}").as_str()));
        failures.extend(not_passed.map(|name| format!("{name} {label}")));
        if output.code != 0 {
            failures.push(format!("non-zero exit code {label}"));
        }
    }
    assert_eq!(failures, Vec::<String>::new());
}

#[test]
#[ignore = "needs paho-mqtt in CLIENTS_DIR"]
fn paho_over_tcp() {
    run_scenarios(paho_command, Transport::Tcp);
}

#[test]
#[ignore = "needs paho-mqtt in CLIENTS_DIR"]
fn paho_over_tls() {
    run_scenarios(paho_command, Transport::Tls);
}

#[test]
#[ignore = "needs paho-mqtt in CLIENTS_DIR"]
fn paho_over_websocket() {
    run_scenarios(paho_command, Transport::Ws);
}

#[test]
#[ignore = "needs paho-mqtt in CLIENTS_DIR"]
fn paho_over_secure_websocket() {
    run_scenarios(paho_command, Transport::Wss);
}

#[test]
#[ignore = "needs Node.js, and MQTT.js in CLIENTS_DIR"]
fn mqttjs_over_tcp() {
    run_scenarios(mqttjs_command, Transport::Tcp);
}

#[test]
#[ignore = "needs Node.js, and MQTT.js in CLIENTS_DIR"]
fn mqttjs_over_tls() {
    run_scenarios(mqttjs_command, Transport::Tls);
}

#[test]
#[ignore = "needs Node.js, and MQTT.js in CLIENTS_DIR"]
fn mqttjs_over_websocket() {
    run_scenarios(mqttjs_command, Transport::Ws);
}

#[test]
#[ignore = "needs Node.js, and MQTT.js in CLIENTS_DIR"]
fn mqttjs_over_secure_websocket() {
    run_scenarios(mqttjs_command, Transport::Wss);
}
