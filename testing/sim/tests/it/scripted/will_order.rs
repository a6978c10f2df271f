//! A device reconnects to machine 3, while a persistent session on machine 2 watches its will.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, LastWill, PublishProperties};
use quorate_mqtt::version::Version;
use quorate_sim::engine::fault::FaultKind;
use quorate_test_support::client::{Client, message};

use super::{UNAFFECTED_MS, qos1};
use crate::script::{Script, cluster, run};

/// Returns the watcher and the device's first connection.
fn watch_device(sim: &Script) -> (Client, Client) {
    let mut watcher = sim.connect_persistent(2, "watcher");
    watcher.subscribe_to("status", QoS::AtLeastOnce);
    let connect = Connect {
        will: Some(LastWill {
            topic: "status",
            payload: b"offline",
            qos: QoS::AtLeastOnce,
            retain: false,
            delay_s: 0,
            properties: PublishProperties::default(),
        }),
        ..Connect::new(Version::V5, "device")
    };
    let mut device = sim.connect_with(3, &connect);
    device.publish(&qos1("status", b"online"));
    watcher.expect_and_ack("status", b"online");
    sim.sleep(1_000);
    (watcher, device)
}

fn reconnect(sim: &Script) -> Client {
    let mut device = sim.connect(3, "device");
    device.send_publish(&message("status", QoS::AtMostOnce, b"online"));
    device
}

#[test]
fn logged_will_holds_back_only_its_own_client_while_a_tail_lags() {
    run(cluster(1, 2), |sim| {
        let mut subscriber = sim.subscribed(2, "subscriber", "data");
        // There are several, so that one shares the device's lane.
        let mut bystanders = ["a", "b", "c", "d"].map(|id| sim.connect(3, id));
        let (mut watcher, _first) = watch_device(sim);
        let partition = sim.inject(FaultKind::Partition(vec![(1, 2)]));
        let _second = reconnect(sim);
        sim.sleep(100);
        for bystander in &mut bystanders {
            sim.within(UNAFFECTED_MS, || bystander.publish(&qos1("data", b"")));
            subscriber.expect_and_ack("data", b"");
        }
        watcher.expect_nothing_pending();
        sim.heal(partition);
        watcher.expect_and_ack("status", b"offline");
        sim.within(UNAFFECTED_MS, || {
            watcher.expect_message("status", b"online")
        });
    });
}

#[test]
fn logged_will_stops_waiting_for_a_failed_reader() {
    for fault in [FaultKind::Kill(vec![2]), FaultKind::Partition(vec![(1, 2)])] {
        run(cluster(1, 2), |sim| {
            let mut local = sim.subscribed(3, "local", "status");
            let _clients = watch_device(sim);
            local.expect_and_ack("status", b"online");
            let fault = sim.inject(fault);
            let _second = reconnect(sim);
            local.expect_and_ack("status", b"offline");
            sim.within(3_000, || local.expect_message("status", b"online"));
            sim.heal(fault);
        });
    }
}

#[test]
fn addressed_will_holds_back_only_its_own_client_while_a_tail_lags() {
    run(cluster(1, 2), |sim| {
        let mut subscriber = sim.subscribed(2, "subscriber", "#");
        let mut bystander = sim.connect(3, "bystander");
        let connect = Connect {
            session_expiry_s: Some(600),
            will: Some(LastWill {
                topic: "status",
                payload: b"offline",
                qos: QoS::ExactlyOnce,
                retain: false,
                delay_s: 0,
                properties: PublishProperties::default(),
            }),
            ..Connect::new(Version::V5, "device")
        };
        let _first = sim.connect_with(3, &connect);
        sim.sleep(1_000);
        let partition = sim.inject(FaultKind::Partition(vec![(1, 2)]));
        let _second = reconnect(sim);
        sim.sleep(100);
        sim.within(UNAFFECTED_MS, || bystander.publish(&qos1("data", b"")));
        subscriber.expect_and_ack("data", b"");
        sim.heal(partition);
        subscriber.expect_and_ack("status", b"offline");
        subscriber.expect_message("status", b"online");
    });
}
