//! Messages that reach their subscribers over several turns.

use quorate_broker::Slices;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use quorate_test_support::client::{Client, message};

use crate::support::TestBroker;

const DEVICES: usize = 24;

/// Every other device has a persistent session, and so gets its messages from the log.
fn fleet(qos: QoS) -> (TestBroker, Vec<Client>) {
    let broker = TestBroker::with_config(|config| config.slices = Slices::SMALLEST);
    let mut devices = Vec::new();
    for number in 0..DEVICES {
        let id = format!("device-{number}");
        let connect = Connect {
            session_expiry_s: Some(60 * (number as u32 % 2)),
            ..Connect::new(Version::V5, &id)
        };
        let mut device = broker.subscriber_with(&connect, "all", qos);
        // The overlap must not repeat a message in a later slice.
        device.subscribe_to("all/#", qos);
        device.subscribe_to(&id, qos);
        devices.push(device);
    }
    (broker, devices)
}

#[test]
fn message_to_one_device_does_not_overtake_a_broadcast() {
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
        let (broker, mut devices) = fleet(qos);
        let mut backend = broker.client(Version::V5, "backend");
        // The publisher is paused in between, because this many broadcasts are a congestion.
        for round in 0..DEVICES {
            let payload = [round as u8];
            backend.publish(&message("all", qos, &payload));
            backend.publish(&message(&format!("device-{round}"), qos, &payload));
        }
        for (number, device) in devices.iter_mut().enumerate() {
            for round in 0..DEVICES {
                device.expect_and_ack("all", &[round as u8]);
                if round == number {
                    device.expect_and_ack(&format!("device-{round}"), &[round as u8]);
                }
            }
            device.expect_nothing_pending();
        }
    }
}

#[test]
fn publisher_gets_its_broadcast_before_it_unsubscribes() {
    let (_broker, mut devices) = fleet(QoS::AtMostOnce);
    let device = devices.last_mut().unwrap();
    device.send_publish(&message("all", QoS::AtMostOnce, b"last"));
    device.send_unsubscribe(&["all", "all/#"]);
    device.expect_message("all", b"last");
    device.expect_unsuback();
}

#[test]
fn shutdown_in_slices_tells_every_client() {
    let (mut broker, devices) = fleet(QoS::AtLeastOnce);
    std::thread::scope(|scope| {
        scope.spawn(|| broker.drain());
        for mut device in devices {
            device.expect_disconnect(ReasonCode::ServerShuttingDown);
        }
    });
}
