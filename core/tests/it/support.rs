//! Helpers for running a cluster of cores in one process, on a `MemoryNetwork`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_core::{
    Core, CoreConfig, IoMode, Link, LinkError, MemoryNetwork, NoObserver, Role, SystemClock,
};
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::lease::Lease;
use quorate_model::cluster::member::{Liveness, Member, Roles};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, Incarnation, NodeId};
use quorate_model::session::client_id::ClientId;
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_raft_store::{Engine, MemoryEngine};

/// Generous enough for a loaded machine; passing tests never wait this long.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn node(id: u64) -> NodeId {
    NodeId::new(id)
}

pub(crate) fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId::new).collect()
}

/// The configuration of node `id`. IDs and incarnations start at 1.
pub(crate) fn config(id: u64, incarnation: u64) -> CoreConfig {
    let mut config = CoreConfig::new(node(id), Incarnation::new(incarnation));
    config.hash_seed = id;
    // Election timeouts scale with the heartbeat interval. Keep it long, so that a scheduling stall
    // does not depose the leader.
    config.timing.heartbeat_interval = Duration::from_millis(250);
    config.propose_timeout = TEST_TIMEOUT;
    config.read_timeout = TEST_TIMEOUT;
    config.membership_timeout = TEST_TIMEOUT;
    config
}

pub(crate) async fn start(
    config: CoreConfig,
    engine: Arc<dyn Engine>,
    network: &MemoryNetwork,
) -> Core {
    let link = network.link(config.node);
    start_with_link(config, engine, network, link).await
}

async fn start_with_link(
    config: CoreConfig,
    engine: Arc<dyn Engine>,
    network: &MemoryNetwork,
    link: Arc<dyn Link>,
) -> Core {
    let clock = Arc::new(SystemClock);
    let observer = Arc::new(NoObserver);
    let core = Core::start(config, engine, IoMode::Thread, link, clock, observer);
    let core = core.await.unwrap();
    core.attach_to(network);
    core
}

/// Starts a core that loses the responses to the requests for which `should_drop_response` holds.
pub(crate) async fn start_lossy(
    config: CoreConfig,
    engine: Arc<dyn Engine>,
    network: &MemoryNetwork,
    should_drop_response: impl Fn(&Bytes) -> bool + Send + Sync + 'static,
) -> Core {
    let link = LossyLink {
        inner: network.link(config.node),
        should_drop_response: Box::new(should_drop_response),
    };
    start_with_link(config, engine, network, Arc::new(link)).await
}

/// Starts cores 1 to `count` with empty in-memory stores.
pub(crate) async fn start_cores(
    count: u64,
    adjust: fn(&mut CoreConfig),
) -> (MemoryNetwork, Vec<Core>) {
    let network = MemoryNetwork::default();
    let mut cores = Vec::new();
    for id in 1..=count {
        let mut config = config(id, 1);
        adjust(&mut config);
        cores.push(start(config, Arc::new(MemoryEngine::new()), &network).await);
    }
    (network, cores)
}

/// Starts three cores and forms a cluster of them.
pub(crate) async fn start_cluster(adjust: fn(&mut CoreConfig)) -> (MemoryNetwork, Vec<Core>) {
    let (network, cores) = start_cores(3, adjust).await;
    form_cluster(&cores[0], &[1, 2, 3]).await;
    (network, cores)
}

pub(crate) async fn stop_all(cores: Vec<Core>, network: &MemoryNetwork) {
    for core in cores {
        stop(core, network).await;
    }
}

pub(crate) async fn stop(core: Core, network: &MemoryNetwork) {
    network.detach(core.node());
    core.shutdown().await;
}

fn member(id: u64) -> Member {
    Member {
        id: node(id),
        name: NodeName::new(format!("core{id}@127.0.0.1")).unwrap(),
        roles: Roles::Core,
        key: [0; 32],
        addresses: vec![format!("127.0.0.1:{}", 4370 + id)],
        max_version: 1,
        memory_limit: None,
        version: "0.1.0".to_owned(),
        incarnation: Incarnation::new(1),
        liveness: Liveness::Up,
        lease: Lease::default(),
        retiring: false,
    }
}

/// Initialises the Raft group, then creates the cluster with `ids` as its first members.
pub(crate) async fn form_cluster(first: &Core, ids: &[u64]) {
    first.form(nodes(ids)).await.unwrap();
    let command = Command::Form {
        id: ClusterId::new(1),
        name: ClusterName::new("test").unwrap(),
        founders: ids.iter().map(|id| member(*id)).collect(),
    };
    first.propose(command).await.unwrap();
}

pub(crate) fn set_setting(key: &str, value: &str) -> Command {
    Command::SetSetting {
        key: key.to_owned(),
        value: value.to_owned(),
    }
}

/// Returns `count` pseudo-random letters, which compress poorly.
pub(crate) fn random_letters(count: usize, seed: usize) -> String {
    let mut state = seed as u64;
    let next_letter = || {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (state ^ (state >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        char::from(b'a' + ((mixed >> 40) % 26) as u8)
    };
    std::iter::repeat_with(next_letter).take(count).collect()
}

/// Claims a client ID that has no owner. A second claim is rejected, which reveals a duplicate.
pub(crate) fn claim(client: &str) -> Command {
    Command::Claim {
        client: ClientId::new(client).unwrap(),
        expected_epoch: None,
    }
}

pub(crate) fn member_up(incarnation: u64) -> Command {
    Command::MemberUp {
        incarnation: Incarnation::new(incarnation),
        addresses: vec!["127.0.0.1:4371".to_owned()],
        max_version: 1,
        memory_limit: None,
        version: "0.1.0".to_owned(),
    }
}

pub(crate) async fn write_setting(core: &Core, key: &str, value: &str) {
    core.propose(set_setting(key, value)).await.unwrap();
}

/// Reads a setting that must exist, linearizably.
pub(crate) async fn read_setting(core: &Core, key: &str) -> String {
    let read = core.read(|state| state.view().setting(key).map(str::to_owned));
    read.await.unwrap().value.expect("the setting should exist")
}

/// Checks that both cores have the same tables and have applied the same entries.
pub(crate) async fn assert_same_state(first: &Core, second: &Core) {
    let hashes = |state: &ClusterState| (state.digest(), state.chain_hash());
    let expected = first.read(hashes).await.unwrap().value;
    assert_eq!(second.read(hashes).await.unwrap().value, expected);
}

pub(crate) fn all_except(cores: &[Core], excluded: &Core) -> Vec<Core> {
    let others = cores.iter().filter(|core| core.node() != excluded.node());
    others.cloned().collect()
}

pub(crate) fn find_leader(cores: &[Core]) -> Option<Core> {
    let is_leader = |core: &&Core| core.metrics().role == Role::Leader;
    cores.iter().find(is_leader).cloned()
}

/// Polls `check` until it returns a value. Panics after `TEST_TIMEOUT`.
pub(crate) async fn wait_until<T>(description: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let polling = async {
        loop {
            if let Some(value) = check() {
                return value;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    match tokio::time::timeout(TEST_TIMEOUT, polling).await {
        Ok(value) => value,
        Err(_) => panic!("timed out after {TEST_TIMEOUT:?} waiting for {description}"),
    }
}

/// A link that can drop responses after the peer has handled the request.
struct LossyLink {
    inner: Arc<dyn Link>,
    should_drop_response: Box<dyn Fn(&Bytes) -> bool + Send + Sync>,
}

impl Link for LossyLink {
    fn call(
        &self,
        to: NodeId,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LinkError>> {
        let drop_response = (self.should_drop_response)(&request);
        let call = self.inner.call(to, request, timeout);
        Box::pin(async move {
            let response = call.await;
            if drop_response {
                return Err(LinkError::Timeout { to, timeout_ms: 0 });
            }
            response
        })
    }
}
