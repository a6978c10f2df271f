//! Cores crash, pause or lose their disk while clients with clean sessions exchange messages.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use quorate_sim::engine::fault::FaultKind;
use quorate_sim::scenarios::full_cluster::plan::{ClientPlan, FullClusterPlan, PublishPlan};
use quorate_test_support::client::message;
use quorate_wiring::ClusterHandle;

use super::{ELECTION_MS, PUBACK, SUBACK, qos1, with_clean_traffic};
use crate::script::{Script, cluster, run, run_with_traffic};

const CORES: [u64; 3] = [1, 2, 3];
const REPLICANTS: [u64; 2] = [4, 5];

fn plan() -> FullClusterPlan {
    with_clean_traffic(cluster(3, 2), &REPLICANTS)
}

fn next_core(core: u64) -> u64 {
    core % 3 + 1
}

fn installed_snapshots(sim: &Script) -> [u64; 2] {
    REPLICANTS.map(|machine| match sim.node(machine) {
        ClusterHandle::Replicant(node) => node.snapshots(),
        ClusterHandle::Core(_) => unreachable!(),
    })
}

/// Connects and subscribes on each replicant, which needs a leader and a working feed.
#[track_caller]
fn expect_new_clients_are_served(sim: &Script) {
    for replicant in REPLICANTS {
        let id = format!("new{replicant}");
        let mut client = sim.within(ELECTION_MS, || sim.connect(replicant, &id));
        sim.within(ELECTION_MS, || client.subscribe_to(&id, QoS::AtLeastOnce));
        client.disconnect();
    }
}

/// Cores fail together, as in a zone. The replicant's second choice is among them.
#[test]
fn replicant_passes_over_cores_that_have_failed_with_its_own() {
    const REPLICANT: u64 = 6;
    run(cluster(5, 1), |sim| {
        let first_choice = sim.upstream(REPLICANT);
        let crash = sim.kill(&[first_choice]);
        sim.connect(REPLICANT, "one core");
        let second_choice = sim.upstream(REPLICANT);
        sim.heal(crash);
        // The replicant forgets its failures when it restarts.
        sim.wait_healthy();
        sim.restart(&[REPLICANT]);
        assert_eq!(sim.upstream(REPLICANT), first_choice);

        sim.kill(&[first_choice, second_choice]);
        sim.wait_until("the replicant leaves its core", || {
            sim.upstream(REPLICANT) != first_choice
        });
        assert_ne!(sim.upstream(REPLICANT), second_choice);
        sim.within(ELECTION_MS, || sim.connect(REPLICANT, "two cores"));
    });
}

/// The replicants switch to another core without needing a snapshot.
#[test]
fn traffic_survives_a_core_crash() {
    let follower = |sim: &Script| next_core(sim.leader());
    let upstream = |sim: &Script| sim.upstream(REPLICANTS[0]);
    let choices: [fn(&Script) -> u64; 3] = [follower, Script::leader, upstream];
    let traffic = run_with_traffic(plan(), |sim| {
        let snapshots = installed_snapshots(sim);
        for choose in choices {
            let crash = sim.kill(&[choose(sim)]);
            expect_new_clients_are_served(sim);
            sim.heal(crash);
            sim.wait_healthy();
        }
        assert_eq!(installed_snapshots(sim), snapshots);
    });
    traffic.assert_undisturbed();
}

/// The replicants' connections all lead to processes that are gone, and must be replaced before the
/// leases expire. Only a fresh lease outlasts the election; nodes renew theirs at the same times.
#[test]
fn traffic_survives_a_restart_of_all_cores() {
    let traffic = run_with_traffic(plan(), |sim| {
        let snapshots = installed_snapshots(sim);
        let deadline = || sim.node(REPLICANTS[0]).lease_deadline();
        let previous = deadline();
        sim.wait_until("the lease is renewed", || deadline() != previous);
        let crash = sim.kill(&CORES);
        sim.heal(crash);
        // Outlasts the old leases.
        for _ in 0..60 {
            sim.sleep(100);
            for replicant in REPLICANTS {
                assert!(sim.machine(replicant).is_serving(), "{replicant} is fenced");
            }
        }
        expect_new_clients_are_served(sim);
        assert_eq!(installed_snapshots(sim), snapshots);
    });
    traffic.assert_undisturbed();
}

#[test]
fn traffic_survives_a_disk_failure() {
    let traffic = run_with_traffic(plan(), |sim| {
        let node = next_core(sim.leader());
        sim.inject(FaultKind::BrokenDisk { node });
        // These clients also make the core write to its disk.
        expect_new_clients_are_served(sim);
        sim.wait_until("the core has exited", || sim.machine(node).node().is_none());
        expect_new_clients_are_served(sim);
    });
    traffic.assert_undisturbed();
}

/// Once their leases have expired, the replicants withhold acknowledgements and refuse new clients
/// until the quorum returns, but keep delivering QoS 0 messages.
#[test]
fn traffic_survives_quorum_loss() {
    let traffic = run_with_traffic(plan(), |sim| {
        let mut subscriber = sim.subscribed(5, "subscriber", "talk");
        let mut client = sim.connect(4, "client");
        let leader = sim.leader();
        let crash = sim.kill(&[leader, next_core(leader)]);
        for replicant in REPLICANTS {
            sim.wait_until("it is fenced", || !sim.machine(replicant).is_serving());
        }

        client.send_publish(&qos1("held", b"!"));
        let mut newcomer = sim.open(4, Version::V5);
        newcomer.send(&Packet::Connect(Connect::new(Version::V5, "newcomer")));
        newcomer.expect_refusal(ReasonCode::ServerUnavailable);
        client.publish(&message("talk", QoS::AtMostOnce, b"still"));
        subscriber.expect_message("talk", b"still");
        // Subscribe last, because a pending SUBSCRIBE would delay the client's later publishes.
        let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
        client.send_subscribe(2, &[("later", options)]);
        sim.sleep(500);
        client.expect_nothing_pending();

        sim.heal(crash);
        let mut responses = [(); 2].map(|()| client.receive().first_byte);
        responses.sort_unstable();
        assert_eq!(responses, [PUBACK, SUBACK]);
    });
    traffic.assert_undisturbed();
}

/// The core rejoins within its process, while it still serves feeds for its previous incarnation.
#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn traffic_survives_a_core_that_is_marked_down_and_rejoins() {
    let mut plan = plan();
    // Only a core that serves clients has a lease.
    plan.cores_serve = true;
    let traffic = run_with_traffic(plan, |sim| {
        let core = sim.upstream(REPLICANTS[0]);
        let observer = next_core(core);
        let incarnation = sim.member_seen_by(observer, core).incarnation;
        let pause = sim.pause(core);
        sim.wait_until("the core is marked down", || {
            !sim.member_seen_by(observer, core).is_up
        });
        sim.heal(pause);
        sim.wait_healthy();
        assert!(sim.member_seen_by(observer, core).incarnation > incarnation);
        expect_new_clients_are_served(sim);
    });
    traffic.assert_undisturbed();
}

/// Runs `script` while a client writes retained messages to the metadata group. With this many
/// topics, most writes are never overwritten, so the invariants notice if one is lost.
fn run_under_writes(script: impl FnOnce(&Script)) {
    let mut plan = cluster(3, 1);
    plan.clients.push(ClientPlan {
        publishing: Some(PublishPlan {
            topics: (0..100).map(|number| format!("r/{number}")).collect(),
            interval_ms: 100,
            is_retained: true,
        }),
        ..ClientPlan::new(1, 4)
    });
    run_with_traffic(plan, script).assert_checked("retained convergence", 10);
}

#[track_caller]
fn wait_for_failover(sim: &Script, old_leader: u64) {
    sim.wait_until("another core leads", || {
        let leader = sim.leader_seen_by(next_core(old_leader));
        leader.is_some_and(|leader| leader != old_leader)
    });
    wait_for_writes(sim);
}

#[track_caller]
fn wait_for_writes(sim: &Script) {
    let acknowledged = sim.count("acknowledged");
    sim.wait_until("writes resume", || sim.count("acknowledged") > acknowledged);
}

#[test]
fn writes_survive_leader_kills() {
    run_under_writes(|sim| {
        for _ in 0..3 {
            let leader = sim.leader();
            let incarnation = sim.member_seen_by(leader, leader).incarnation;
            let crash = sim.kill(&[leader]);
            wait_for_failover(sim, leader);
            sim.heal(crash);
            sim.wait_healthy();
            let member = sim.member_seen_by(leader, leader);
            assert_eq!(member.incarnation, incarnation + 1);
        }
    });
}

#[test]
fn writes_survive_a_paused_leader() {
    run_under_writes(|sim| {
        let leader = sim.leader();
        let pause = sim.pause(leader);
        wait_for_failover(sim, leader);
        sim.heal(pause);
        assert_ne!(sim.leader(), leader);
    });
}

#[test]
fn writes_survive_a_power_loss_on_all_cores() {
    run_under_writes(|sim| {
        sim.sleep(1_000);
        let power_loss = sim.inject(FaultKind::PowerLoss(CORES.to_vec()));
        sim.heal(power_loss);
        wait_for_writes(sim);
    });
}
