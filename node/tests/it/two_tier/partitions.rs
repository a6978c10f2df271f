//! Tests of network partitions: relaying between replicants, and what clients see when their
//! replicant loses contact with the cores.
//!
//! To *redirect* a client is to disconnect it with the reason code Use Another Server.

use std::time::{Duration, Instant};

use quorate_model::retained::QoS;
use quorate_model::timing::Timing;
use quorate_mqtt::reason::ReasonCode;

use super::faults::{replicant_metrics, under_traffic, wait_fenced};
use super::udp_proxy::UdpProxy;
use crate::support::client::{connect_v5, message};
use crate::support::cluster::Cluster;
use crate::support::load::exclusive_cpu_if_full;
use crate::support::mqtt::subscribed;
use crate::support::node::Node;
use crate::support::wait::{ensure, holds_for, wait_for_value, wait_until};

/// Two replicants can reach the cores but not each other, so a core relays their messages.
#[test]
fn core_relays_messages_between_partitioned_replicants() {
    let _cpu_guard = exclusive_cpu_if_full();
    let base_dir = tempfile::tempdir().unwrap();
    let dir = base_dir.path();
    let mut cluster = Cluster::start(dir, 3, 1);
    let mut pair = [
        cluster.new_replicant(dir, "east"),
        cluster.new_replicant(dir, "west"),
    ];
    let proxies = pair
        .each_ref()
        .map(|replicant| UdpProxy::start(replicant.transport_port));
    // `transport.dial` overrides the address at which a node reaches the named node.
    for (from, to) in [(0, 1), (1, 0)] {
        let name = pair[to].name.clone();
        let proxy_address = proxies[to].address;
        let dial_setting = format!("transport.dial.\"{name}\"={proxy_address}");
        pair[from].settings.push(dial_setting);
    }
    for replicant in pair {
        cluster.add_replicant(replicant);
    }
    // For the proxy in front of each replicant: whether requests pass, and whether responses pass.
    let symmetric = [(false, false), (false, false)];
    let asymmetric = [(true, false), (false, true)];
    for partition in [symmetric, asymmetric] {
        // The partitioned pair are replicants 1 and 2.
        let max_waits = under_traffic(&mut cluster, &[0, 1, 2], |cluster| {
            for (proxy, (pass_requests, pass_responses)) in proxies.iter().zip(partition) {
                proxy.set_passing(pass_requests, pass_responses);
            }
            for (from, to) in [(1, 2), (2, 1)] {
                let mut subscriber = subscribed(cluster.address(to), "subscriber", "across");
                let mut publisher = connect_v5(cluster.address(from), "publisher");
                publisher.publish(&message("across", QoS::AtLeastOnce, b"!"));
                assert_eq!(subscriber.receive().as_publish().payload, b"!");
            }
            wait_until("a core relays the messages", || {
                ensure(relayed_peer_count(cluster) > 0, "no relayed peers")
            });
            for proxy in &proxies {
                proxy.set_passing(true, true);
            }
        });
        println!("link partitioned ({partition:?}): {max_waits:?}");
        // The next partition needs a direct connection to break.
        wait_for_value("the relayed peer count", 0, || relayed_peer_count(&cluster));
    }
}

/// The number of peers that are reached through a core, summed over all replicants.
fn relayed_peer_count(cluster: &Cluster) -> u64 {
    let counts = replicant_metrics(cluster, "quorate_relayed_peers");
    counts.iter().sum()
}

#[track_caller]
fn wait_lease_expired(node: &Node) {
    wait_for_value("readiness", 0, || node.metric("quorate_replicant_ready"));
}

/// With all cores down, a replicant keeps its clients, because no other node could serve them
/// better. Once it cannot reach any other replicant either, it redirects them.
#[test]
fn replicant_redirects_clients_only_when_fully_isolated() {
    let base_dir = tempfile::tempdir().unwrap();
    let dir = base_dir.path();
    let mut cluster = Cluster::start(dir, 3, 0);
    for name in ["north", "south", "isolated"] {
        let replicant = cluster.new_replicant(dir, name);
        cluster.add_replicant(replicant.with(["cluster.isolation_grace=1s"]));
    }
    let mut local_client = connect_v5(cluster.address(2), "stays");
    cluster.cores.iter_mut().for_each(Node::kill);
    wait_fenced(&cluster);
    // The client must stay connected well beyond the grace period.
    holds_for(Duration::from_secs(4), || {
        local_client.expect_nothing_pending();
    });
    cluster.replicants[..2].iter_mut().for_each(Node::kill);
    local_client.expect_disconnect(ReasonCode::UseAnotherServer);
    // Shutdown must succeed although no core is left to record the client's disconnect.
    assert!(cluster.replicants[2].terminate().success());
}

/// With `cluster.isolation=serve`, a replicant keeps serving after its lease has expired.
#[test]
fn replicant_keeps_serving_with_fencing_disabled() {
    let base_dir = tempfile::tempdir().unwrap();
    let dir = base_dir.path();
    let mut cluster = Cluster::start(dir, 1, 0);
    let replicant = cluster.new_replicant(dir, "rep1");
    cluster.add_replicant(replicant.with(["cluster.isolation=serve"]));
    let [mut subscriber, mut publisher] =
        ["subscriber", "publisher"].map(|id| connect_v5(cluster.address(0), id));
    subscriber.subscribe_to("news", QoS::AtLeastOnce);
    cluster.cores[0].kill();
    wait_lease_expired(&cluster.replicants[0]);
    holds_for(Duration::from_secs(1), || {
        publisher.publish(&message("news", QoS::AtLeastOnce, b"still there"));
        subscriber.expect_and_ack("news", b"still there");
    });
}

/// The nodes that a partitioned replicant cannot reach.
#[derive(PartialEq)]
enum Partition {
    FromAllNodes,
    FromCores,
}

/// A partitioned replicant fences itself before other nodes take over its clients, and then
/// redirects the clients. It redirects them even if it still reaches other replicants, because
/// those replicants can serve them.
fn check_fencing(partition: Partition) {
    let base_dir = tempfile::tempdir().unwrap();
    let dir = base_dir.path();
    let mut cluster = Cluster::start(dir, 1, 1);
    let isolated = cluster.new_replicant(dir, "isolated");
    let [core, other] = [&cluster.cores[0], &cluster.replicants[0]];
    // The first proxy carries connections to the isolated replicant. The other two carry its
    // connections to the core and to the other replicant.
    let proxies = [&isolated, core, other].map(|node| UdpProxy::start(node.transport_port));
    let settings = [
        format!("transport.advertise={}", proxies[0].address),
        format!("transport.dial.\"{}\"={}", core.name, proxies[1].address),
        format!("transport.dial.\"{}\"={}", other.name, proxies[2].address),
        "cluster.isolation_grace=1s".to_owned(),
    ];
    cluster.add_replicant(isolated.with(settings));
    let [mut local_client, mut old_connection] =
        ["stays", "moves"].map(|id| connect_v5(cluster.address(1), id));
    let start = Instant::now();
    proxies[..2]
        .iter()
        .for_each(|proxy| proxy.set_passing(false, false));
    let reaches_replicant = partition == Partition::FromCores;
    proxies[2].set_passing(reaches_replicant, reaches_replicant);
    // One client reconnects to the healthy replicant, leaving its old connection open.
    let mut new_connection = subscribed(cluster.address(0), "moves", "news");
    let elapsed = start.elapsed();
    println!("a client of the partitioned node moved to another node within {elapsed:?}");
    wait_lease_expired(&cluster.replicants[1]);
    let elapsed = start.elapsed();
    println!("the replicant was fenced after {elapsed:?}");
    local_client.expect_disconnect(ReasonCode::UseAnotherServer);
    old_connection.expect_disconnect(ReasonCode::UseAnotherServer);
    let elapsed = start.elapsed();
    println!("the replicant redirected its clients after {elapsed:?}");
    proxies
        .iter()
        .for_each(|proxy| proxy.set_passing(true, true));
    cluster.replicants[1].wait_ready();
    // After healing, messages still reach the moved client on its new node.
    let mut publisher = connect_v5(cluster.address(1), "stays");
    publisher.publish(&message("news", QoS::AtLeastOnce, b"healed"));
    assert_eq!(new_connection.receive().as_publish().payload, b"healed");
}

#[test]
fn isolated_replicant_is_fenced_and_redirects_its_clients() {
    check_fencing(Partition::FromAllNodes);
}

#[test]
fn replicant_cut_off_from_cores_is_fenced_and_redirects_its_clients() {
    check_fencing(Partition::FromCores);
}

#[test]
fn last_node_with_both_roles_keeps_its_clients_and_delivers_qos_0() {
    let dir = tempfile::tempdir().unwrap();
    let start = |name: &str| {
        let settings = vec!["cluster.isolation_grace=1s".to_owned()];
        Node::start_serving(dir.path(), name, settings)
    };
    let mut cluster = Cluster::new(vec![start("node1")]);
    for name in ["node2", "node3"] {
        cluster.add(start(name));
    }
    let mut client = subscribed(cluster.cores[0].mqtt_address(), "client", "t");
    cluster.cores[1..].iter_mut().for_each(Node::kill);
    // Outlasts the lease and the grace period.
    holds_for(Timing::DEFAULT.lease + Duration::from_secs(3), || {
        client.publish(&message("t", QoS::AtMostOnce, b"flows"));
        client.expect_message("t", b"flows");
    });
}
