//! Tests that new cores discover each other and form exactly one cluster, or join an existing one.
//! The founder is always the first machine.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::ids::ClusterId;
use tokio::sync::watch;

use super::support::*;
use crate::{BootstrapDiscovery, FaultPoint, InitError, MembershipState, Phase, ProbeOutcome};

/// A discovery backend with a fixed address list and optional claim storage.
struct FakeDiscovery {
    addresses: watch::Sender<Option<Vec<String>>>,
    expected_cores: Option<u16>,
    /// The first cluster that was claimed. The outer `None` means that claims are not stored.
    claim_store: Option<Arc<watch::Sender<Option<ClusterId>>>>,
    /// Makes the next claim take effect but report an error.
    loses_response: AtomicBool,
}

impl BootstrapDiscovery for FakeDiscovery {
    fn addresses(&self) -> watch::Receiver<Option<Vec<String>>> {
        self.addresses.subscribe()
    }

    fn expected_cores(&self) -> Option<u16> {
        self.expected_cores
    }

    fn empty_result_problem(&self) -> Option<String> {
        Some(String::from("no records"))
    }

    fn stores_claims(&self) -> bool {
        self.claim_store.is_some()
    }

    fn claim(&self, cluster: ClusterId) -> BoxFuture<'_, Result<(), String>> {
        // The first claim wins, and may be repeated. Without a store, every claim succeeds.
        let is_winner = self.claim_store.as_ref().is_none_or(|claim_store| {
            claim_store
                .send_if_modified(|winner| winner.is_none() && winner.replace(cluster).is_none());
            *claim_store.borrow() == Some(cluster)
        });
        let result = if self.loses_response.swap(false, Relaxed) {
            Err("no response")
        } else {
            is_winner.then_some(()).ok_or("another cluster was formed")
        };
        std::future::ready(result.map_err(String::from)).boxed()
    }
}

fn fake_discovery(machines: &[Arc<TestMachine>], expected_cores: Option<u16>) -> FakeDiscovery {
    let addresses = machines.iter().map(|machine| machine.address()).collect();
    FakeDiscovery {
        addresses: watch::Sender::new(Some(addresses)),
        expected_cores,
        claim_store: None,
        loses_response: AtomicBool::new(false),
    }
}

fn create_machines(count: usize) -> Vec<Arc<TestMachine>> {
    let machines: Vec<_> = (1..=count)
        .map(|index| TestMachine::new(&format!("c{index}")))
        .collect();
    for machine in &machines {
        machine.set_cluster_name("shared");
        machine.use_shared_cookie();
    }
    machines
}

fn cluster_ids(nodes: &[Node]) -> BTreeSet<Option<ClusterId>> {
    let cluster_id = |node: &Node| Some(node.identity().membership()?.cluster);
    nodes.iter().map(cluster_id).collect()
}

async fn wait_for_one_cluster(nodes: &[Node]) {
    let voter_count = |node: &Node| node.core().map_or(0, |core| core.metrics().voters.len());
    let node_count = nodes.len();
    let is_full_member =
        |node: &Node| node.phase() == Phase::Member && voter_count(node) == node_count;
    let is_one_cluster = || cluster_ids(nodes).len() == 1 && nodes.iter().all(is_full_member);
    wait_until("the cores form one cluster", is_one_cluster).await;
}

async fn wait_for_reason(node: &Node, expected: &str) {
    wait_until(&format!("bootstrap waits for {expected}"), || {
        let waiting_for = node.bootstrap_status().waiting_for;
        waiting_for.is_some_and(|reason| reason == expected)
    })
    .await;
}

async fn start_all(machines: &[Arc<TestMachine>]) -> Vec<Node> {
    let mut nodes = Vec::new();
    for machine in machines {
        nodes.push(machine.start().await);
    }
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn lone_core_forms_a_cluster_only_once_the_lookup_works() {
    let machines = create_machines(1);
    let discovery = Arc::new(fake_discovery(&[], Some(1)));
    machines[0].set_discovery(Arc::clone(&discovery) as _);
    let nodes = start_all(&machines).await;
    wait_for_reason(&nodes[0], "no records").await;

    let own_record = vec![machines[0].address()];
    discovery.addresses.send_replace(Some(own_record));
    wait_for_one_cluster(&nodes).await;
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run by .ci/full slow-tests"]
async fn expected_number_of_cores_form_one_cluster() {
    let machines = create_machines(3);
    for machine in &machines {
        machine.set_discovery(Arc::new(fake_discovery(&machines, Some(3))));
    }
    let first_two = start_all(&machines[..2]).await;
    wait_until("the cores are waiting for the third", || {
        let waiting_for = first_two[0].bootstrap_status().waiting_for;
        waiting_for.is_some_and(|reason| reason.contains(&machines[2].address()))
    })
    .await;
    let third = machines[2].start().await;
    let nodes = [first_two, vec![third]].concat();
    wait_for_one_cluster(&nodes).await;
    wait_until("the probes show the others as members", || {
        let probes = nodes[0].bootstrap_status().probes;
        let is_member = |(_, result): &ProbeOutcome| {
            result
                .as_ref()
                .is_ok_and(|response| response.cluster.is_some())
        };
        probes.len() == 2 && probes.iter().all(is_member)
    })
    .await;
    stop_all(nodes).await;
    // After a restart, the cores resume their membership without bootstrapping.
    let nodes = start_all(&machines).await;
    wait_for_one_cluster(&nodes).await;
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn core_without_expected_count_joins_discovered_cluster() {
    let machines = create_machines(2);
    // A machine without discovery forms a single-node cluster when it starts.
    let first = machines[0].start().await;
    machines[1].set_discovery(Arc::new(fake_discovery(&machines, None)));
    let second = machines[1].start().await;
    let nodes = vec![first, second];
    wait_for_one_cluster(&nodes).await;
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_is_not_formed_while_another_is_claimed() {
    let machines = create_machines(2);
    let claim_store = Arc::new(watch::Sender::new(Some(ClusterId::new(7))));
    for machine in &machines {
        machine.set_discovery(Arc::new(FakeDiscovery {
            claim_store: Some(Arc::clone(&claim_store)),
            ..fake_discovery(&machines, Some(2))
        }));
    }
    let nodes = start_all(&machines).await;
    wait_for_reason(&nodes[0], "another cluster was formed").await;
    assert_eq!(cluster_ids(&nodes), BTreeSet::from([None]));
    // The second core is bound by its promise, so it cannot form a cluster of its own either.
    let result = nodes[1].init().await;
    assert!(
        matches!(&result, Err(InitError::Promised { founder }) if *founder == machines[0].name()),
        "{result:?}"
    );
    claim_store.send_replace(None);
    wait_for_one_cluster(&nodes).await;
    stop_all(nodes).await;
}

/// The backend may have recorded a claim whose response was lost. No other cluster could then be
/// formed, so the founder must finish this one.
#[tokio::test(flavor = "multi_thread")]
async fn founder_completes_claimed_cluster_when_discovery_is_empty() {
    let machines = create_machines(2);
    let founder_discovery = Arc::new(FakeDiscovery {
        claim_store: Some(Arc::default()),
        loses_response: AtomicBool::new(true),
        ..fake_discovery(&machines, Some(2))
    });
    machines[0].set_discovery(Arc::clone(&founder_discovery) as _);
    machines[1].set_discovery(Arc::new(fake_discovery(&machines, Some(2))));
    let mut nodes = start_all(&machines).await;
    wait_for_reason(&nodes[0], "no response").await;
    // Restart the founder with a discovery backend that no longer lists any core.
    founder_discovery.addresses.send_replace(Some(Vec::new()));
    nodes.remove(0).shutdown().await;
    nodes.insert(0, machines[0].start().await);
    wait_for_one_cluster(&nodes).await;
    stop_all(nodes).await;
}

/// If the retry used a new ID, the backend would keep the first claim for a cluster that never
/// exists, and that claim would block every other cluster.
#[tokio::test(flavor = "multi_thread")]
async fn init_retry_claims_the_same_cluster_id() {
    let machines = create_machines(1);
    let claim_store = Arc::new(watch::Sender::default());
    machines[0].set_discovery(Arc::new(FakeDiscovery {
        claim_store: Some(Arc::clone(&claim_store)),
        loses_response: AtomicBool::new(true),
        ..fake_discovery(&machines, None)
    }));
    let node = machines[0].start().await;
    let result = node.init().await;
    assert!(
        matches!(&result, Err(InitError::ClaimFailed(reason)) if reason == "no response"),
        "{result:?}"
    );
    node.shutdown().await;
    let node = machines[0].start().await;
    node.init().await.unwrap();
    assert_eq!(
        cluster_ids(std::slice::from_ref(&node)),
        BTreeSet::from([*claim_store.borrow()])
    );
    node.shutdown().await;
}

/// After a failed `init`, the node must not rejoin the cluster that it has left.
#[tokio::test(flavor = "multi_thread")]
async fn removed_node_stays_removed_when_init_is_refused() {
    let machines = create_machines(2);
    let first = machines[0].start().await;
    let claim_store = Arc::new(watch::Sender::new(Some(ClusterId::new(7))));
    machines[1].set_discovery(Arc::new(FakeDiscovery {
        claim_store: Some(Arc::clone(&claim_store)),
        ..fake_discovery(&machines, None)
    }));
    let second = machines[1].start().await;
    let nodes = vec![first.clone(), second.clone()];
    wait_for_one_cluster(&nodes).await;
    second.leave().await.unwrap();
    wait_for_phase(&second, Phase::Removed).await;
    let result = second.init().await;
    assert!(
        matches!(result, Err(InitError::ClaimFailed(_))),
        "{result:?}"
    );
    assert_eq!(second.phase(), Phase::Removed);
    claim_store.send_replace(None);
    second.init().await.unwrap();
    let formed_cluster = machines[1].stored_membership().cluster;
    assert_eq!(Some(formed_cluster), *claim_store.borrow());
    stop_all([first, second]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn promise_survives_restart() {
    let machines = create_machines(2);
    for machine in &machines {
        machine.set_discovery(Arc::new(fake_discovery(&machines, Some(2))));
    }
    // Pause the founder once it has collected enough promises.
    let (reached, resume) = machines[0].pause_at(FaultPoint::BootstrapAgreed);
    let nodes = start_all(&machines).await;
    reached.await;
    let stored_promise = |machine: &TestMachine| match machine.stored_identity().state {
        MembershipState::Bootstrapping(candidacy) => candidacy.promise,
        other => panic!("{other:?}"),
    };
    let promise = stored_promise(&machines[1]).expect("no promise stored");
    assert_eq!(Some(&promise), stored_promise(&machines[0]).as_ref());
    assert_eq!(promise.founder_name, machines[0].name());
    nodes[1].shutdown().await;
    let restarted = machines[1].start().await;
    assert_eq!(stored_promise(&machines[1]), Some(promise.clone()));
    resume.send(()).unwrap();
    let nodes = vec![nodes[0].clone(), restarted];
    wait_for_one_cluster(&nodes).await;
    assert_eq!(cluster_ids(&nodes), BTreeSet::from([Some(promise.cluster)]));
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_ignores_foreign_cores_and_waits_for_unreachable_ones() {
    let mut machines = create_machines(3);
    // The third machine forms a cluster of its own under a different name.
    machines[2].set_cluster_name("others");
    machines[2].use_shared_cookie();
    let foreign_machine = machines.pop().unwrap();
    let foreign_node = foreign_machine.start().await;
    let unreachable_address = free_address().to_string();
    let extra_addresses = [foreign_machine.address(), unreachable_address.clone()];
    let discovery = fake_discovery(&machines, Some(2));
    discovery.addresses.send_modify(|addresses| {
        let addresses = addresses.get_or_insert_default();
        addresses.extend(extra_addresses);
    });
    let discovery = Arc::new(discovery);
    for machine in &machines {
        machine.set_discovery(Arc::clone(&discovery) as _);
    }
    let nodes = start_all(&machines).await;
    // The unreachable address may belong to a core that is already in a cluster.
    wait_until("the cores are waiting for the unreachable address", || {
        let status = nodes[0].bootstrap_status();
        let mut errors = status
            .probes
            .iter()
            .filter_map(|(_, result)| result.as_ref().err());
        errors.any(|error| error.to_string().contains("belongs to cluster others"))
            && status
                .waiting_for
                .is_some_and(|reason| reason.contains(&unreachable_address))
    })
    .await;
    assert_eq!(cluster_ids(&nodes), BTreeSet::from([None]));
    discovery.addresses.send_modify(|addresses| {
        let addresses = addresses.get_or_insert_default();
        addresses.retain(|address| *address != unreachable_address);
    });
    wait_for_one_cluster(&nodes).await;
    let foreign_name = foreign_machine.stored_membership().cluster_name;
    assert_eq!(foreign_name.as_str(), "others");
    stop_all(nodes).await;
    foreign_node.shutdown().await;
}
