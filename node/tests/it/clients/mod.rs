//! Interoperability tests: third-party MQTT clients against real `quorate` processes, over every
//! transport that each client supports and in MQTT 3.1.1 and 5.0.
//!
//! - `matrix`: the scenarios, transports and protocol versions.
//! - `shared_cluster`: the two nodes that the scenarios run against.
//! - `rumqtt`, `mosquitto`, `paho_mqttjs`: the scenarios for each client.
//! - `bridge`: MQTT bridges from another broker.
//!
//! To show that a message is not delivered, a scenario publishes an `end` marker and checks what
//! precedes it.
//!
//! rumqttc runs with the regular test suite. Tests that need external programs are ignored by
//! default; `.ci/run clients` installs the programs and runs them.

mod bridge;
mod matrix;
mod mosquitto;
mod paho_mqttjs;
mod rumqtt;
mod shared_cluster;
