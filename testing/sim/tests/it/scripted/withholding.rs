//! Messages that are withheld from a persistent session survive the failure of any node.

use std::assert_matches;

use quorate_model::access::command::{AccessCommand, Edit};
use quorate_model::access::{Action, Permission};
use quorate_model::ids::TenantId;
use quorate_model::retained::QoS;
use quorate_model::state::command::Command;
use quorate_mqtt::packet::Packet;
use quorate_test_support::client::message;

use super::objects::{SETTLE_MS, add_rule, commit};
use crate::script::{Script, cluster, run};

fn remove_denial(sim: &Script) {
    let mut id = None;
    sim.node(1).view(|view| {
        for stored in view.policy().rules_of(TenantId::DEFAULT) {
            if stored.rule.permission == Permission::Deny {
                id = Some(stored.id);
            }
        }
    });
    let edit = AccessCommand::Edit(Edit::RemoveRule { id: id.unwrap() });
    commit(sim, Command::Access(Box::new(edit)));
}

/// The session's node is killed while the messages are withheld, and the next one while they are
/// being released.
#[test]
fn withheld_messages_survive_crashes_and_arrive_once() {
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        run(cluster(1, 2), |sim| {
            add_rule(sim, Permission::Allow, Action::All, "#");
            let mut subscriber = sim.connect_persistent(2, "subscriber");
            subscriber.subscribe_to("#", qos);
            subscriber.disconnect();
            let mut publisher = sim.connect(3, "publisher");
            for topic in ["secret/1", "open/1", "secret/2", "open/2"] {
                publisher.publish(&message(topic, qos, b""));
            }
            add_rule(sim, Permission::Deny, Action::Subscribe, "secret/#");
            let mut subscriber = sim.connect_persistent(2, "subscriber");
            subscriber.expect_and_ack("open/1", b"");
            subscriber.expect_and_ack("open/2", b"");
            sim.sleep(2 * SETTLE_MS);

            sim.restart(&[1, 2]);
            let mut subscriber = sim.connect_persistent(3, "subscriber");
            sim.sleep(SETTLE_MS);
            subscriber.expect_nothing_pending();
            remove_denial(sim);
            subscriber.expect_and_ack("secret/1", b"");
            let unacknowledged = subscriber.expect_message("secret/2", b"");
            sim.sleep(2 * SETTLE_MS);

            sim.kill(&[3]);
            let mut subscriber = sim.connect_persistent(2, "subscriber");
            let resent = subscriber.expect_and_ack("secret/2", b"");
            assert_eq!(
                resent.as_publish().packet_id,
                unacknowledged.as_publish().packet_id
            );
            sim.sleep(SETTLE_MS);
            subscriber.expect_nothing_pending();
        });
    }
}

/// The subscriber answers neither the PUBLISH nor the PUBREL, and moves to another node after each.
#[test]
fn withheld_qos_2_message_survives_an_interrupted_release_of_its_packet_id() {
    run(cluster(1, 2), |sim| {
        add_rule(sim, Permission::Allow, Action::All, "#");
        let mut subscriber = sim.connect_persistent(2, "subscriber");
        subscriber.subscribe_to("#", QoS::ExactlyOnce);
        let mut publisher = sim.connect(3, "publisher");
        publisher.publish(&message("secret", QoS::ExactlyOnce, b""));
        subscriber.expect_message("secret", b"");
        subscriber.disconnect();

        add_rule(sim, Permission::Deny, Action::Subscribe, "secret");
        let mut subscriber = sim.connect_persistent(3, "subscriber");
        assert_matches!(subscriber.receive().packet(), Packet::PubRel(_));
        sim.sleep(2 * SETTLE_MS);
        subscriber.disconnect();

        remove_denial(sim);
        let mut subscriber = sim.connect_persistent(2, "subscriber");
        subscriber.expect_and_ack("secret", b"");
    });
}
