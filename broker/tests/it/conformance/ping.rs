//! Conformance tests for PINGREQ and PINGRESP.

use quorate_model::retained::QoS;

use super::raw_packets::{PINGREQ, PINGRESP};
use crate::support::{TestBroker, VERSIONS, message};

conformance! {
    every_pingreq_gets_pingresp: v5 ["3.12.4-1"], v3 ["3.12.4-1"];
}

fn every_pingreq_gets_pingresp() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.client(version, "client");
        client.send_bytes(&PINGREQ.repeat(50));
        let mut responses = vec![0; 2 * 50];
        client.read_exact(&mut responses);
        assert_eq!(responses, PINGRESP.repeat(50));
        client.subscribe_to("t", QoS::AtMostOnce);
        client.publish(&message("t", QoS::AtMostOnce, b"x"));
        client.expect_message("t", b"x");
        // The broker sends nothing unsolicited.
        client.expect_nothing_pending();
    }
}
