//! Network partition scenarios for a cluster of cores (Raft members) and replicants (which serve
//! the clients): relaying between replicants, and what clients see when their replicant loses
//! contact with the cores.
//!
//! A replicant serves clients under a lease, which it renews through the cores. Once the lease may
//! have expired, the replicant is *fenced*: it stops acknowledging messages.
//! To *redirect* a client is to disconnect it with the reason code Use Another Server.
//!
//! `Cluster::start` takes the number of cores, then the number of replicants.
//! `cluster.address(n)` is the MQTT address of replicant `n`. A `UdpProxy` forwards cluster traffic
//! to a node; `set_passing` sets whether it passes requests, and whether it passes responses.

use std::path::Path;
use std::time::{Duration, Instant};

use quorate_model::retained::QoS;
use quorate_mqtt::reason::ReasonCode;

use super::faults::{under_traffic, wait_fenced};
use super::udp_proxy::UdpProxy;
use crate::support::client::{connect_v5, message};
use crate::support::cluster::Cluster;
use crate::support::wait::{holds_for, wait_until};

/// Two replicants can reach the cores but not each other, so a core relays their messages.
pub(crate) fn core_relays_across_broken_link(dir: &Path) {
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
        let (name, proxy_address) = (pair[to].name.clone(), proxies[to].address);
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
        // `under_traffic` publishes between all three replicants while it runs the closure, and
        // checks that every message arrives once and in order. It returns the longest delays that
        // its clients saw. The partitioned pair are replicants 1 and 2.
        let max_waits = under_traffic(&mut cluster, &[0, 1, 2], |cluster| {
            for (proxy, (pass_requests, pass_responses)) in proxies.iter().zip(partition) {
                proxy.set_passing(pass_requests, pass_responses);
            }
            for (from, to) in [(1, 2), (2, 1)] {
                let mut subscriber = connect_v5(cluster.address(to), "subscriber");
                subscriber.subscribe_to("across", QoS::AtLeastOnce);
                let mut publisher = connect_v5(cluster.address(from), "publisher");
                publisher.publish(&message("across", QoS::AtLeastOnce, b"!"));
                assert_eq!(subscriber.receive().as_publish().payload, b"!");
            }
            wait_until("a core relays the messages", || {
                let relayed_peers = relayed_peer_count(cluster);
                (relayed_peers > 0)
                    .then_some(())
                    .ok_or("no relayed peers".to_owned())
            });
            for proxy in &proxies {
                proxy.set_passing(true, true);
            }
        });
        println!("link partitioned ({partition:?}): {max_waits:?}");
        // The next partition needs a direct connection to break.
        wait_until("the direct connection is restored", || {
            let relayed_peers = relayed_peer_count(&cluster);
            (relayed_peers == 0)
                .then_some(())
                .ok_or(relayed_peers.to_string())
        });
    }
}

/// The number of peers that are reached through a core, summed over all replicants.
fn relayed_peer_count(cluster: &Cluster) -> u64 {
    let replicants = cluster.replicants.iter();
    replicants
        .map(|replicant| replicant.metric("quorate_relayed_peers"))
        .sum()
}

/// With all cores down, a replicant keeps its clients, because no other node could serve them
/// better. Once it cannot reach any other replicant either, it redirects them.
pub(crate) fn replicant_redirects_only_when_fully_isolated(dir: &Path) {
    let mut cluster = Cluster::start(dir, 3, 0);
    for name in ["north", "south", "isolated"] {
        let mut replicant = cluster.new_replicant(dir, name);
        // How long a fenced replicant keeps its clients before it may redirect them.
        let grace_setting = "cluster.isolation_grace=1s".to_owned();
        replicant.settings.push(grace_setting);
        cluster.add_replicant(replicant);
    }
    let mut local_client = connect_v5(cluster.address(2), "stays");
    for core in &mut cluster.cores {
        core.kill();
    }
    wait_fenced(&cluster);
    // The client must stay connected well beyond the grace period.
    holds_for(Duration::from_secs(4), || {
        local_client.expect_nothing_pending();
    });
    for other in &mut cluster.replicants[..2] {
        other.kill();
    }
    local_client.expect_disconnect(ReasonCode::UseAnotherServer);
    // Shutdown must succeed although no core is left to record the client's disconnect.
    assert!(cluster.replicants[2].terminate().success());
}

/// With `cluster.isolation=serve`, a replicant keeps serving after its lease has expired.
pub(crate) fn replicant_serves_without_lease(dir: &Path) {
    let mut cluster = Cluster::start(dir, 1, 0);
    let mut replicant = cluster.new_replicant(dir, "rep1");
    let serve_setting = "cluster.isolation=serve".to_owned();
    replicant.settings.push(serve_setting);
    cluster.add_replicant(replicant);
    let [mut subscriber, mut publisher] =
        ["subscriber", "publisher"].map(|id| connect_v5(cluster.address(0), id));
    subscriber.subscribe_to("news", QoS::AtLeastOnce);
    cluster.cores[0].kill();
    wait_until("the lease expires", || {
        let ready = cluster.replicants[0].metric("quorate_replicant_ready");
        (ready == 0)
            .then_some(())
            .ok_or("the lease is still valid".to_owned())
    });
    holds_for(Duration::from_secs(1), || {
        publisher.publish(&message("news", QoS::AtLeastOnce, b"still there"));
        subscriber.expect_and_ack("news", b"still there");
    });
}

/// The nodes that a partitioned replicant cannot reach.
#[derive(PartialEq)]
pub(crate) enum Partition {
    FromAllNodes,
    FromCores,
}

/// A partitioned replicant fences itself before other nodes take over its clients, and then
/// redirects the clients. It redirects them even if it still reaches other replicants, because
/// those replicants can serve them.
pub(crate) fn partitioned_replicant_is_fenced(dir: &Path, partition: Partition) {
    let mut cluster = Cluster::start(dir, 1, 1);
    let mut isolated = cluster.new_replicant(dir, "isolated");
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
    isolated.settings.extend(settings);
    cluster.add_replicant(isolated);
    let [mut local_client, mut old_connection] =
        ["stays", "moves"].map(|id| connect_v5(cluster.address(1), id));
    let start = Instant::now();
    proxies[..2]
        .iter()
        .for_each(|proxy| proxy.set_passing(false, false));
    let reaches_replicant = partition == Partition::FromCores;
    proxies[2].set_passing(reaches_replicant, reaches_replicant);
    // One client reconnects to the healthy replicant, leaving its old connection open.
    let mut new_connection = connect_v5(cluster.address(0), "moves");
    new_connection.subscribe_to("news", QoS::AtLeastOnce);
    println!(
        "a client of the partitioned node moved to another node within {:?}",
        start.elapsed()
    );
    wait_until("the replicant is fenced", || {
        let ready = cluster.replicants[1].metric("quorate_replicant_ready");
        (ready == 0).then_some(()).ok_or("still ready".to_owned())
    });
    let elapsed = start.elapsed();
    println!("the replicant was fenced after {elapsed:?}");
    local_client.expect_disconnect(ReasonCode::UseAnotherServer);
    old_connection.expect_disconnect(ReasonCode::UseAnotherServer);
    println!(
        "the replicant redirected its clients after {:?}",
        start.elapsed()
    );
    proxies
        .iter()
        .for_each(|proxy| proxy.set_passing(true, true));
    cluster.replicants[1].wait_ready();
    // After healing, messages still reach the moved client on its new node.
    let mut publisher = connect_v5(cluster.address(1), "stays");
    publisher.publish(&message("news", QoS::AtLeastOnce, b"healed"));
    assert_eq!(new_connection.receive().as_publish().payload, b"healed");
}
