//! Conformance tests for the CONNECT flags and the payload fields that must match them.

use quorate_model::retained::QoS;
use quorate_mqtt::version::Version;

use super::raw_packets::{RawConnect, join, length_prefixed};
use crate::support::{Client, EVERY_QOS, TestBroker, VERSIONS};

conformance! {
    reserved_connect_flag_must_be_zero: v5 ["3.1.2-3"], v3 ["3.1.2-3"];
    will_flag_requires_will_fields: v5 ["3.1.2-9"], v3 ["3.1.2-9"];
    will_qos_requires_will_flag: v5 ["3.1.2-11"], v3 ["3.1.2-11", "3.1.2-13"];
    will_retain_requires_will_flag: v5 ["3.1.2-13"], v3 ["3.1.2-11", "3.1.2-15"];
    will_fields_require_will_flag: v3 ["3.1.2-11"];
    will_qos_3_is_refused: v5 ["3.1.2-12"], v3 ["3.1.2-14"];
    every_valid_will_qos_is_accepted: v5 ["3.1.2-12", "3.1.2-9"], v3 ["3.1.2-14", "3.1.2-9"];
    user_name_must_match_its_flag:
        v5 ["3.1.2-16", "3.1.2-17"], v3 ["3.1.2-18", "3.1.2-19"];
    password_must_match_its_flag:
        v5 ["3.1.2-18", "3.1.2-19"], v3 ["3.1.2-20", "3.1.2-21"];
    password_without_user_name_requires_v5: v5 ["3.1.2-19"], v3 ["3.1.2-22"];
    payload_fields_are_read_in_order: v5 ["3.1.3-3", "3.1.3-12"], v3 ["3.1.3-1", "3.1.3-3"];
    connect_without_client_id_is_refused: v5 ["3.1.3-3"], v3 ["3.1.3-3"];
}

const CLEAN_START: u8 = 0b0000_0010;
/// The Will flag together with Clean Start.
const WILL: u8 = 0b0000_0110;
const WILL_RETAIN: u8 = 0b0010_0000;
const PASSWORD: u8 = 0b0100_0000;
const USER_NAME: u8 = 0b1000_0000;
/// Versions in which Will QoS or Will Retain without the Will flag is malformed.
const STRICT_VERSIONS: [Version; 2] = [Version::V3_1_1, Version::V5];

fn raw_connect(version: Version, flags: u8) -> RawConnect {
    RawConnect::new(version, "client").flags(flags)
}

/// Builds a CONNECT whose payload holds a will (topic "will", message "bye"), even if `flags` lacks
/// the Will flag.
fn connect_with_will(version: Version, flags: u8) -> RawConnect {
    raw_connect(version, flags).will("will", &[]).flags(flags)
}

fn expect_malformed(broker: &TestBroker, connect: &RawConnect) {
    broker.expect_malformed_connect(connect.version, &connect.encode());
}

/// Sends `connect` and expects a CONNACK with Session Present clear and a success code.
fn expect_accepted(broker: &TestBroker, connect: &RawConnect) -> Client {
    let mut client = broker.open_and_send(connect.version, &connect.encode());
    assert_eq!(client.receive().body[..2], [0, 0]);
    client
}

fn reserved_connect_flag_must_be_zero() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        // Bit 0 of the flags is reserved.
        expect_accepted(&broker, &raw_connect(version, CLEAN_START));
        expect_malformed(&broker, &raw_connect(version, CLEAN_START | 1));
        expect_accepted(&broker, &connect_with_will(version, WILL));
        expect_malformed(&broker, &connect_with_will(version, WILL | 1));
    }
}

fn will_flag_requires_will_fields() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        expect_malformed(&broker, &raw_connect(version, WILL));
        // Empty will properties (in MQTT 5), but no will topic or message.
        let no_fields = raw_connect(version, WILL).will_properties(&[]);
        if version.is_v5() {
            expect_malformed(&broker, &no_fields);
        }
        let no_message = no_fields.clone().payload_field(&length_prefixed("will"));
        expect_malformed(&broker, &no_message);
        let truncated_payload = join(&[&length_prefixed("will"), &[0, 4], b"bye"]);
        expect_malformed(&broker, &no_fields.payload_field(&truncated_payload));
    }
    // MQTT 5 also requires the will properties.
    let fields = join(&[&length_prefixed("will"), &length_prefixed("bye")]);
    let no_properties = raw_connect(Version::V5, WILL).payload_field(&fields);
    expect_malformed(&broker, &no_properties);
}

fn will_qos_requires_will_flag() {
    let broker = TestBroker::start();
    for version in STRICT_VERSIONS {
        // Will QoS 1, 2 and 3, in bits 3 and 4 of the flags.
        for qos in [0b0000_1000, 0b0001_0000, 0b0001_1000] {
            expect_malformed(&broker, &raw_connect(version, CLEAN_START | qos));
        }
    }
}

fn will_retain_requires_will_flag() {
    let broker = TestBroker::start();
    for version in STRICT_VERSIONS {
        expect_malformed(&broker, &raw_connect(version, CLEAN_START | WILL_RETAIN));
    }
}

fn will_fields_require_will_flag() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        expect_malformed(&broker, &connect_with_will(version, CLEAN_START));
    }
}

fn will_qos_3_is_refused() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        // Will QoS 3, without and then with Will Retain.
        expect_malformed(&broker, &connect_with_will(version, WILL | 0b0001_1000));
        expect_malformed(&broker, &connect_with_will(version, WILL | 0b0011_1000));
    }
}

fn every_valid_will_qos_is_accepted() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut watcher = broker.subscriber(Version::V5, "watcher", "will", QoS::ExactlyOnce);
        for qos in EVERY_QOS {
            let connect = connect_with_will(version, WILL | (qos as u8) << 3);
            expect_accepted(&broker, &connect).close_without_disconnect();
            let received = watcher.expect_and_ack("will", b"bye");
            assert_eq!(received.as_publish().qos, qos);
        }
    }
}

fn user_name_must_match_its_flag() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let with_field = |flags: u8, field: &str| {
            raw_connect(version, CLEAN_START | flags).payload_field(&length_prefixed(field))
        };
        expect_accepted(&broker, &with_field(USER_NAME, "user"));
        expect_malformed(&broker, &with_field(0, "user"));
        // An empty user name counts as present.
        expect_accepted(&broker, &with_field(USER_NAME, ""));
        // MQTT 3.1 tolerates a flag without its field; later versions do not.
        if version != Version::V3_1 {
            expect_malformed(&broker, &raw_connect(version, CLEAN_START | USER_NAME));
            expect_malformed(&broker, &with_field(USER_NAME | PASSWORD, "secret"));
        }
    }
}

fn password_must_match_its_flag() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let both_flags = CLEAN_START | USER_NAME | PASSWORD;
        // A password is binary data and need not be UTF-8.
        let fields = join(&[&length_prefixed("user"), &length_prefixed(b"\xff\0")]);
        let complete = raw_connect(version, both_flags).payload_field(&fields);
        expect_accepted(&broker, &complete);
        let without_flag = raw_connect(version, CLEAN_START | USER_NAME).payload_field(&fields);
        expect_malformed(&broker, &without_flag);
        let truncated = raw_connect(version, both_flags).payload_field(&fields[..fields.len() - 1]);
        expect_malformed(&broker, &truncated);
        if version != Version::V3_1 {
            let missing = raw_connect(version, both_flags).payload_field(&length_prefixed("user"));
            expect_malformed(&broker, &missing);
        }
    }
}

fn password_without_user_name_requires_v5() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let connect =
            raw_connect(version, CLEAN_START | PASSWORD).payload_field(&length_prefixed("secret"));
        match version {
            Version::V5 => drop(expect_accepted(&broker, &connect)),
            _ => expect_malformed(&broker, &connect),
        }
    }
    let missing_password = raw_connect(Version::V5, CLEAN_START | PASSWORD);
    expect_malformed(&broker, &missing_password);
}

fn payload_fields_are_read_in_order() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut watcher = broker.watcher("will/#");
        let all_flags = WILL | USER_NAME | PASSWORD;
        let fields = ["will/topic", "will/payload", "user/name", "secret"];
        let connect = raw_connect(version, all_flags).will_properties(&[]);
        let connect = connect.payload_field(&fields.map(length_prefixed).concat());
        let client = expect_accepted(&broker, &connect);
        // Taking over "client" shows that the first field was read as the client ID.
        let takeover = broker.client(version, "client");
        client.close_without_disconnect();
        watcher.expect_message("will/topic", b"will/payload");
        drop(takeover);
    }
}

fn connect_without_client_id_is_refused() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut connect = RawConnect::new(version, "");
        // No client ID at all, half of its length prefix, then fewer bytes than the prefix says.
        for payload in [vec![], vec![0], vec![0, 5, b'i', b'd']] {
            connect.payload = payload;
            expect_malformed(&broker, &connect);
        }
    }
}
