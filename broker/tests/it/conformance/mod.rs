//! Conformance tests for the normative statements of MQTT 3.1.1 and 5.0, run against a broker over
//! real sockets.
//!
//! Each test module covers one packet type or section of the standards and registers its tests with
//! the `conformance!` macro, in which `v5` is MQTT 5.0 and `v3` is MQTT 3.1.1. Three modules
//! support them:
//!
//! - `registry` defines that macro, which maps tests to statements.
//! - `raw_packets` builds valid and malformed packets without the codec under test.
//! - `document` checks that every statement has a test and generates the conformance page,
//!   `docs/reference/conformance.md`.

#[macro_use]
mod registry;

mod acknowledgements;
mod connack;
mod connect;
mod connect_fields;
mod data_representation;
mod disconnect;
mod document;
mod enhanced_auth;
mod errors;
mod fixed_header;
mod flow_control;
mod keep_alive;
mod message_expiry;
mod ordering;
mod packet_ids;
mod packet_size;
mod ping;
mod publish;
mod publish_properties;
mod qos1;
mod qos2;
mod raw_packets;
mod receipt;
mod redelivery;
mod retain;
mod retain_handling;
mod scram;
mod session;
mod shared_subscriptions;
mod suback;
mod subscribe;
mod subscription_ids;
mod topic_aliases;
mod topics;
mod transport;
mod unsubscribe;
mod websocket;
mod will;

use registry::TestCoverage;

/// The statement coverage of every test module. Add new modules here so that their tests appear on
/// the conformance page.
const COVERED: &[&[TestCoverage]] = &[
    acknowledgements::COVERED,
    topic_aliases::COVERED,
    connack::COVERED,
    connect::COVERED,
    connect_fields::COVERED,
    data_representation::COVERED,
    disconnect::COVERED,
    enhanced_auth::COVERED,
    errors::COVERED,
    message_expiry::COVERED,
    fixed_header::COVERED,
    flow_control::COVERED,
    publish_properties::COVERED,
    keep_alive::COVERED,
    ordering::COVERED,
    packet_ids::COVERED,
    packet_size::COVERED,
    ping::COVERED,
    publish::COVERED,
    qos1::COVERED,
    qos2::COVERED,
    receipt::COVERED,
    redelivery::COVERED,
    retain::COVERED,
    retain_handling::COVERED,
    scram::COVERED,
    session::COVERED,
    shared_subscriptions::COVERED,
    suback::COVERED,
    subscribe::COVERED,
    subscription_ids::COVERED,
    topics::COVERED,
    transport::COVERED,
    unsubscribe::COVERED,
    websocket::COVERED,
    will::COVERED,
];
