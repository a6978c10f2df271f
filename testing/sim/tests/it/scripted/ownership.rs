//! Wills and takeovers while a replicant stops, hangs or crashes.

use std::collections::BTreeSet;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, LastWill};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use quorate_sim::engine::fault::FaultKind;
use quorate_test_support::client::Client;

use super::{qos1, send_numbers, with_clean_traffic};
use crate::script::{Script, cluster, run, run_with_traffic};

/// Connects a client whose will has its client ID as the topic.
pub(super) fn connect_with_will(sim: &Script, machine: u64, mut connect: Connect<'_>) -> Client {
    connect.will = Some(LastWill {
        topic: connect.client_id,
        payload: b"gone",
        qos: QoS::AtLeastOnce,
        retain: false,
        delay_s: 0,
        properties: Default::default(),
    });
    sim.connect_with(machine, &connect)
}

#[test]
fn planned_stop_publishes_each_will_once() {
    let mut plan = cluster(1, 2);
    plan.reactors = 2;
    run(plan, |sim| {
        let mut watcher = sim.subscribed(2, "watcher", "will/#");
        let mut missing: BTreeSet<String> = (0..20).map(|index| format!("will/{index}")).collect();
        let clients = missing.iter().enumerate().map(|(index, id)| {
            let mut connect = Connect::new(Version::V3_1_1, id);
            connect.clean_start = index.is_multiple_of(2);
            connect_with_will(sim, 3, connect)
        });
        let _clients: Vec<Client> = clients.collect();
        let stop = sim.inject(FaultKind::Stop { node: 3 });
        while !missing.is_empty() {
            let received = watcher.receive_and_ack();
            assert!(missing.remove(received.as_publish().topic), "{received:?}");
        }
        sim.wait_until("the node is down", || !sim.member_seen_by(1, 3).is_up);
        sim.heal(stop);
        sim.wait_healthy();
        watcher.expect_nothing_pending();
    });
}

/// The node's clients can reconnect elsewhere, and each of their wills is published once.
#[test]
fn traffic_survives_a_replicant_crash() {
    const JOBS: u16 = 20;
    let plan = with_clean_traffic(cluster(1, 3), &[2, 3]);
    let traffic = run_with_traffic(plan, |sim| {
        let with_will =
            |machine, id| connect_with_will(sim, machine, Connect::new(Version::V5, id));
        let _victim = sim.subscribed(4, "victim", "to/victim");
        let _will_clients = [
            with_will(4, "will/returns"),
            with_will(4, "will/stays away"),
        ];
        let _lost_member = sim.subscribed(4, "lost member", "$share/group/jobs");
        let mut member = sim.subscribed(2, "member", "$share/group/jobs");
        let mut watcher = sim.subscribed(2, "watcher", "will/#");
        let mut producer = sim.connect(3, "producer");
        // The lost member is assigned a share of these messages, and acknowledges none.
        send_numbers(&mut producer, "jobs", JOBS);
        sim.sleep(100);
        let crash = sim.kill(&[4]);

        with_will(3, "will/returns").disconnect();
        let mut wills = [(); 2].map(|()| watcher.receive_and_ack().as_publish().topic.to_owned());
        wills.sort_unstable();
        assert_eq!(wills, ["will/returns", "will/stays away"]);
        // The second will has waited until the node was marked down, which also removed its routes.
        let mut publisher = sim.connect(2, "publisher");
        let reason = publisher.publish_for_reason(&qos1("to/victim", b"?"));
        assert_eq!(reason, ReasonCode::NoMatchingSubscribers);
        let mut moved = sim.subscribed(3, "victim", "to/victim");
        publisher.publish(&qos1("to/victim", b"again"));
        moved.expect_and_ack("to/victim", b"again");
        let jobs = (0..JOBS).map(|_| member.receive_and_ack().as_publish().payload.to_vec());
        assert_eq!(jobs.collect::<BTreeSet<_>>().len(), usize::from(JOBS));

        sim.heal(crash);
        sim.wait_healthy();
        member.expect_nothing_pending();
        watcher.expect_nothing_pending();
    });
    traffic.assert_undisturbed();
}
