//! Fixtures for the node lifecycle tests: `TestMachine`, whose disk, address and clock survive node
//! restarts, and helpers that form and join clusters.
//!
//! By convention, `member` runs on the machine `seed`, and `node` joins it from the machine
//! `joiner`. A machine's configured cluster name defaults to its own name.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use quinn::{AsyncUdpSocket, Runtime};
use quorate_conf::{ByteSize, SessionsConfig};
use quorate_faults::ports::free_port;
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::candidate::Candidate;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::token::TokenRole;
use quorate_model::ids::{ClusterId, Incarnation, NodeId, Timestamp};
use quorate_model::state::ClusterState;
use quorate_model::state::reply::Applied;
use quorate_model::timing::Timing;
use quorate_raft_store::{Engine, MemoryEngine, StoreError};
use quorate_transport::admission::{
    AdmissionClient, AdmissionError, AdmissionGrant, Applicant, CoreTarget,
};
use quorate_transport::{
    CookieKey, Credentials, Environment, Hello, JoinToken, NoForwarding, NodeKey, PROTOCOLS,
    PeerDirectory, ProtocolRange, Serve, Transport, TransportConfig, TransportParts,
};
use rustls::time_provider::TimeProvider;
use rustls_pki_types::UnixTime;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock::{SystemClock, TimeSource};
use crate::config::CoreConfig;
use crate::raft::io_mode::IoMode;
use crate::state::observer::ApplyObserver;
use crate::{
    BootstrapDiscovery, BootstrapMode, CoreNode, DiskError, FaultPoint, JoinOptions, MemberStage,
    Membership, MembershipOperation, NodeError, NodeIdentity, NodeSettings, OperationError, Phase,
    Platform,
};

pub(super) type Node = CoreNode;

pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

/// A machine on which a node can be started repeatedly: an in-memory disk, a port and a clock.
pub(super) struct TestMachine {
    name: NodeName,
    roles: Roles,
    cluster_name: Mutex<ClusterName>,
    cookie: Mutex<Option<CookieKey>>,
    replicant_secret: Mutex<Option<CookieKey>>,
    address: Mutex<SocketAddr>,
    disk: Mutex<Disk>,
    fault_hook: Mutex<Option<FaultHook>>,
    clock: Arc<OffsetClock>,
    discovery: Mutex<Option<Arc<dyn BootstrapDiscovery>>>,
    broker: Arc<StubBroker>,
    protocols: Mutex<ProtocolRange>,
}

#[derive(Default)]
struct StubBroker {
    is_hung: AtomicBool,
}

impl ApplyObserver for StubBroker {
    fn applied(&self, _: &ClusterState, _: Option<&Applied>) {}

    fn restored(&self, _: &ClusterState) {}

    fn is_broker_hung(&self) -> bool {
        self.is_hung.load(Ordering::Relaxed)
    }
}

/// The system clock, shifted by a number of days.
#[derive(Debug, Default)]
struct OffsetClock {
    offset_days: AtomicI64,
}

impl TimeSource for OffsetClock {
    fn now(&self) -> Timestamp {
        let offset_ms = self.offset_days.load(Ordering::Relaxed) * 24 * 3_600 * 1_000;
        Timestamp::new(SystemClock.now().get().saturating_add_signed(offset_ms))
    }
}

impl TimeProvider for OffsetClock {
    fn current_time(&self) -> Option<UnixTime> {
        let now = Duration::from_millis(self.now().get());
        Some(UnixTime::since_unix_epoch(now))
    }
}

type FaultHook = Arc<dyn Fn(FaultPoint) + Send + Sync>;

#[derive(Default)]
struct Disk {
    identity: Option<NodeIdentity>,
    /// The identity whose write last failed.
    failed_write: Option<NodeIdentity>,
    /// Whether to fail the write of the identity that a node receives on admission.
    fails_join_write: bool,
    clock_skew_ms: u64,
    /// The Raft store of the cluster state, for each node ID that the machine has had.
    stores: BTreeMap<NodeId, Arc<MemoryEngine>>,
    shards: BTreeMap<(NodeId, u8), Arc<MemoryEngine>>,
    blocks_shard_open: bool,
    free_bytes: Option<u64>,
    max_log_bytes: Option<ByteSize>,
    trims_message_log: bool,
    /// Syncs wait while this is true.
    is_hung: Option<watch::Receiver<bool>>,
}

pub(super) fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}

impl TestMachine {
    pub(super) fn new(name: &str) -> Arc<Self> {
        Self::with_roles(name, Roles::Core)
    }

    pub(super) fn with_roles(name: &str, roles: Roles) -> Arc<Self> {
        Arc::new(Self {
            roles,
            name: NodeName::new(format!("{name}@127.0.0.1")).unwrap(),
            cluster_name: Mutex::new(ClusterName::new(name).unwrap()),
            cookie: Mutex::default(),
            replicant_secret: Mutex::default(),
            address: Mutex::new(free_address()),
            disk: Mutex::default(),
            fault_hook: Mutex::default(),
            clock: Arc::default(),
            discovery: Mutex::default(),
            broker: Arc::default(),
            protocols: Mutex::new(PROTOCOLS),
        })
    }

    /// Makes the node bootstrap through `discovery`. Call this before its first start.
    pub(super) fn set_discovery(&self, discovery: Arc<dyn BootstrapDiscovery>) {
        *self.discovery.lock() = Some(discovery);
    }

    fn bootstrap_mode(&self) -> BootstrapMode {
        match self.discovery.lock().clone() {
            Some(discovery) => BootstrapMode::Discovery(discovery),
            None if self.roles.is_core() => BootstrapMode::SingleNode,
            None => BootstrapMode::Manual,
        }
    }

    pub(super) fn address(&self) -> String {
        self.address.lock().to_string()
    }

    pub(super) fn advance_days(&self, days: i64) {
        self.clock.offset_days.fetch_add(days, Ordering::Relaxed);
    }

    pub(super) fn name(&self) -> NodeName {
        self.name.clone()
    }

    /// Uses a new address from the next start on.
    pub(super) fn change_address(&self) {
        *self.address.lock() = free_address();
    }

    /// Uses the address of `other` from the next start on.
    pub(super) fn take_address_of(&self, other: &Self) {
        *self.address.lock() = *other.address.lock();
    }

    /// Configures a cookie that is the same on all machines with the same cluster name.
    pub(super) fn use_shared_cookie(&self) {
        let cookie =
            CookieKey::derive("a cookie for many nodes", self.cluster_name.lock().as_str());
        *self.cookie.lock() = Some(cookie);
    }

    /// Configures a replicant secret, and returns its key.
    pub(super) fn use_replicant_secret(&self) -> CookieKey {
        let key = CookieKey::derive_for_replicants("a secret", self.cluster_name.lock().as_str());
        *self.replicant_secret.lock() = Some(key.clone());
        key
    }

    /// Lets the failed identity write take effect after all, as if the write had succeeded and the
    /// node had then crashed.
    pub(super) fn apply_failed_write(&self) {
        let mut disk = self.disk.lock();
        disk.identity = Some(disk.failed_write.take().expect("no write has failed"));
    }

    /// Overwrites the identity, as restoring a backup would.
    pub(super) fn restore_identity(&self, identity: NodeIdentity) {
        self.disk.lock().identity = Some(identity);
    }

    pub(super) fn lose_stores(&self) {
        self.disk.lock().stores.clear();
    }

    pub(super) fn stored_membership(&self) -> Membership {
        self.stored_identity().membership().unwrap().clone()
    }

    pub(super) fn set_stored_skew_ms(&self, skew_ms: u64) {
        self.disk.lock().clock_skew_ms = skew_ms;
    }

    pub(super) fn stored_skew_ms(&self) -> u64 {
        self.disk.lock().clock_skew_ms
    }

    pub(super) fn stored_identity(&self) -> NodeIdentity {
        self.disk
            .lock()
            .identity
            .clone()
            .expect("no identity stored")
    }

    /// Pauses the node at a fault point. The returned future completes when the node gets there,
    /// and a send on the channel resumes it.
    pub(super) fn pause_at(
        &self,
        pause_point: FaultPoint,
    ) -> (impl Future<Output = ()> + use<>, mpsc::SyncSender<()>) {
        let (reached_tx, reached_rx) = mpsc::sync_channel(1);
        let (resume_tx, resume_rx) = mpsc::sync_channel(1);
        let resume_rx = Mutex::new(resume_rx);
        *self.fault_hook.lock() = Some(Arc::new(move |point| {
            if point == pause_point && reached_tx.try_send(()).is_ok() {
                resume_rx.lock().recv().unwrap();
            }
        }));
        let was_reached = async move {
            let wait = tokio::task::spawn_blocking(move || reached_rx.recv_timeout(WAIT_TIMEOUT));
            assert!(
                wait.await.unwrap().is_ok(),
                "{pause_point:?} was not reached"
            );
        };
        (was_reached, resume_tx)
    }

    /// While this is set, the node blocks when it opens the message log's shards.
    pub(super) fn set_block_shard_open(&self, blocks: bool) {
        self.disk.lock().blocks_shard_open = blocks;
    }

    /// Makes syncs wait while `is_hung` is true. Call this before the node starts.
    pub(super) fn hang_disk_while(&self, is_hung: watch::Receiver<bool>) {
        self.disk.lock().is_hung = Some(is_hung);
    }

    pub(super) fn hang_broker(&self) {
        self.broker.is_hung.store(true, Ordering::Relaxed);
    }

    pub(super) fn set_free_bytes(&self, bytes: u64) {
        self.disk.lock().free_bytes = Some(bytes);
    }

    /// Sets `sessions.max_log_bytes` for the next start of the node.
    pub(super) fn set_max_log_bytes(&self, bytes: u64) {
        self.disk.lock().max_log_bytes = Some(ByteSize::new(bytes));
    }

    /// From its next start on, the node enforces the limits of the message log, and trims it.
    pub(super) fn enable_retention(&self) {
        self.disk.lock().trims_message_log = true;
    }

    /// From its next start on, the node supports cluster version `newest` and the one before.
    pub(super) fn install_release(&self, newest: u16) {
        *self.protocols.lock() = ProtocolRange {
            min: newest - 1,
            max: newest,
        };
    }

    pub(super) fn set_cluster_name(&self, name: &str) {
        *self.cluster_name.lock() = ClusterName::new(name).unwrap();
    }

    pub(super) async fn start(self: &Arc<Self>) -> Node {
        self.try_start().await.unwrap()
    }

    pub(super) async fn try_start(self: &Arc<Self>) -> Result<Node, NodeError> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            match self.start_once().await {
                // QUIC releases the socket shortly after the previous node has stopped.
                Err(NodeError::Socket(_)) if Instant::now() < deadline => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                result => return result,
            }
        }
    }

    async fn start_once(self: &Arc<Self>) -> Result<Node, NodeError> {
        let defaults = SessionsConfig::default();
        let max_log_bytes = self.disk.lock().max_log_bytes;
        let trims_message_log = self.disk.lock().trims_message_log;
        let sessions = SessionsConfig {
            min_free_disk: ByteSize::new(100),
            max_log_bytes: max_log_bytes.unwrap_or(defaults.max_log_bytes),
            ..defaults
        };
        let settings = NodeSettings {
            name: self.name.clone(),
            roles: self.roles,
            cluster_name: self.cluster_name.lock().clone(),
            advertise: vec![self.address()],
            version: String::from("test"),
            memory_limit: None,
            cookie: self.cookie.lock().clone(),
            replicant_secret: self.replicant_secret.lock().clone(),
            pki: None,
            bootstrap_mode: self.bootstrap_mode(),
            shards: 2,
            shard_replicas: Some(3),
            zone: None,
            timing: Timing::FAST,
            transport: TransportConfig {
                protocols: *self.protocols.lock(),
                ..TransportConfig::default()
            },
            environment: Environment {
                time: self.clock.clone(),
                ..Environment::system(7)
            },
            forward_handler: Arc::new(NoForwarding),
            broker_problems: Arc::new(Vec::new),
            client_count: Arc::new(|| None),
            declarations: None,
            // No session reads the message log in these tests, so by default it is not trimmed.
            adjust_config: Box::new(move |config| CoreConfig {
                trims_message_log,
                storage: Arc::new(parking_lot::RwLock::new(crate::StorageLimits {
                    sessions: sessions.clone(),
                    ..Default::default()
                })),
                hash_seed: 7,
                ..config
            }),
        };
        let platform = Arc::new(TestPlatform(Arc::clone(self)));
        let clock = self.clock.clone();
        let observer = self.broker.clone();
        CoreNode::start(settings, platform, clock, observer).await
    }
}

/// Gives a node access to the disk and sockets of its `TestMachine`.
struct TestPlatform(Arc<TestMachine>);

impl Platform for TestPlatform {
    fn load_identity(&self) -> Result<Option<NodeIdentity>, DiskError> {
        Ok(self.0.disk.lock().identity.clone())
    }

    fn save_identity(&self, identity: &NodeIdentity) -> Result<(), DiskError> {
        let mut disk = self.0.disk.lock();
        let stage = identity.membership().map(|membership| &membership.stage);
        if disk.fails_join_write && stage == Some(&MemberStage::Joining) {
            disk.failed_write = Some(identity.clone());
            return Err(DiskError {
                operation: "write",
                target: String::from("the identity"),
                cause: String::from("the disk is full"),
            });
        }
        disk.identity = Some(identity.clone());
        Ok(())
    }

    fn load_clock_skew(&self) -> Result<u64, DiskError> {
        Ok(self.0.stored_skew_ms())
    }

    fn save_clock_skew(&self, skew_ms: u64) -> Result<(), DiskError> {
        self.0.set_stored_skew_ms(skew_ms);
        Ok(())
    }

    fn open_store(&self, node: NodeId) -> Result<Arc<dyn Engine>, StoreError> {
        let mut disk = self.0.disk.lock();
        Ok(disk.stores.entry(node).or_default().clone())
    }

    fn open_shard(
        &self,
        node: NodeId,
        shard: u8,
        may_create: bool,
    ) -> Result<Option<Arc<dyn Engine>>, StoreError> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while self.0.disk.lock().blocks_shard_open && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        let mut disk = self.0.disk.lock();
        if may_create {
            disk.shards.entry((node, shard)).or_default();
        }
        Ok(disk
            .shards
            .get(&(node, shard))
            .map(|engine| engine.clone() as _))
    }

    fn delete_shard(&self, node: NodeId, shard: u8) -> Result<(), StoreError> {
        self.0.disk.lock().shards.remove(&(node, shard));
        Ok(())
    }

    fn has_store(&self, node: NodeId) -> bool {
        self.0.disk.lock().stores.contains_key(&node)
    }

    fn swap_stores(&self, node: NodeId, other: NodeId) -> Result<(), DiskError> {
        let swap = |owner| match owner {
            _ if owner == node => other,
            _ if owner == other => node,
            _ => owner,
        };
        let mut disk = self.0.disk.lock();
        for (owner, store) in std::mem::take(&mut disk.stores) {
            disk.stores.insert(swap(owner), store);
        }
        for ((owner, shard), store) in std::mem::take(&mut disk.shards) {
            disk.shards.insert((swap(owner), shard), store);
        }
        Ok(())
    }

    fn discard_stores_except(&self, node: Option<NodeId>) -> Result<(), DiskError> {
        self.0.disk.lock().stores.retain(|id, _| Some(*id) == node);
        Ok(())
    }

    fn bind(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        socket(*self.0.address.lock())
    }

    fn bind_for_join(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        socket((Ipv4Addr::LOCALHOST, 0).into())
    }

    fn io_mode(&self) -> IoMode {
        let is_hung = self.0.disk.lock().is_hung.clone();
        let Some(is_hung) = is_hung else {
            return IoMode::Thread;
        };
        IoMode::Paced(Box::new(move || -> BoxFuture<'static, ()> {
            let mut is_hung = is_hung.clone();
            Box::pin(async move {
                let _ = is_hung.wait_for(|is_hung| !*is_hung).await;
            })
        }))
    }

    fn disk_space(&self) -> Option<crate::DiskSpace> {
        let free = self.0.disk.lock().free_bytes?;
        Some(crate::DiskSpace { size: 1_000, free })
    }

    fn random(&self) -> u128 {
        // A token ID is a convenient source of random bits.
        let token = JoinToken::generate(
            TokenRole::Core,
            quorate_transport::CaFingerprint::new([0; 32]),
        );
        u128::from(token.unwrap().id.get())
    }

    fn fault_point(&self, point: FaultPoint) {
        let fault_hook = self.0.fault_hook.lock().clone();
        if let Some(fault_hook) = fault_hook {
            fault_hook(point);
        }
    }
}

pub(super) fn socket(address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    quinn::TokioRuntime.wrap_udp_socket(UdpSocket::bind(address)?)
}

pub(super) async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !condition() {
        assert!(
            Instant::now() < deadline,
            "timed out waiting until {description}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Starts a node and waits until it has formed a single-node cluster.
pub(super) async fn start_single_node(machine: &Arc<TestMachine>) -> Node {
    let node = machine.start().await;
    wait_until("the node has formed a cluster", || {
        node.phase() == Phase::Member && node.is_up()
    })
    .await;
    node
}

pub(super) async fn create_core_token(node: &Node) -> JoinToken {
    node.create_token(TokenRole::Core, HOUR, None)
        .await
        .unwrap()
        .0
}

pub(super) fn join_options(seed: &TestMachine, token: JoinToken) -> JoinOptions {
    JoinOptions {
        core: seed.address(),
        token: Some(token),
        may_wipe: false,
    }
}

/// Waits for the running join or leave to finish and returns its outcome.
pub(super) async fn wait_for_outcome(node: &Node) -> Result<String, OperationError> {
    let mut operation = node.watch_operation();
    let outcome = |operation: &Option<MembershipOperation>| operation.as_ref()?.outcome.clone();
    let finished = operation.wait_for(|operation| outcome(operation).is_some());
    let finished = tokio::time::timeout(WAIT_TIMEOUT, finished).await;
    outcome(&finished.expect("the operation should finish").unwrap()).unwrap()
}

/// Starts a node on `machine` and joins it to the cluster of `member`, which runs on `seed`.
pub(super) async fn start_and_join(
    machine: &Arc<TestMachine>,
    seed: &TestMachine,
    member: &Node,
) -> Node {
    let node = start_single_node(machine).await;
    let token = create_core_token(member).await;
    node.join(join_options(seed, token)).await.unwrap();
    wait_for_outcome(&node).await.unwrap();
    node
}

/// Gets a node on `machine` admitted, then fails its disk before it can persist its new identity.
/// Leaves the node stopped with the join pending, and returns the join token.
pub(super) async fn admit_then_fail_disk(
    machine: &Arc<TestMachine>,
    seed: &TestMachine,
    member: &Node,
) -> JoinToken {
    machine.disk.lock().fails_join_write = true;
    let node = start_single_node(machine).await;
    let token = create_core_token(member).await;
    let mut options = join_options(seed, token.clone());
    // A machine with a cookie joins with that instead of the token.
    if machine.cookie.lock().is_some() {
        options.token = None;
    }
    node.join(options).await.unwrap();
    let failure = node.failed().await;
    assert!(failure.contains("the disk is full"), "{failure}");
    node.shutdown().await;
    machine.disk.lock().fails_join_write = false;
    // On disk, the node is still in its own single-node cluster, and its pending join records that
    // it may already have been admitted.
    let stored_identity = machine.stored_identity();
    assert!(stored_identity.membership().is_some());
    let pending = stored_identity.pending_join.unwrap();
    assert!(pending.may_have_been_admitted());
    let names = member_names(member);
    assert!(names.contains(&machine.name()), "{names:?}");
    token
}

pub(super) fn member_names(node: &Node) -> Vec<NodeName> {
    let core = node.core().expect("the node should be in a cluster");
    core.read_local(|state| {
        let members = state.view().members();
        members.map(|member| member.name.clone()).collect()
    })
}

/// Starts a single-node cluster on `seed`. Returns that machine, an unused one, and the node.
pub(super) async fn start_seed() -> (Arc<TestMachine>, Arc<TestMachine>, Node) {
    let seed = TestMachine::new("seed");
    let joiner = TestMachine::new("joiner");
    let member = start_single_node(&seed).await;
    (seed, joiner, member)
}

/// Starts a cluster of three cores, founded by the first.
pub(super) async fn start_three_nodes() -> ([Arc<TestMachine>; 3], [Node; 3]) {
    let machines = ["one", "two", "three"].map(TestMachine::new);
    let nodes = start_cluster_on(&machines).await;
    (machines, nodes)
}

pub(super) async fn start_cluster_on(machines: &[Arc<TestMachine>; 3]) -> [Node; 3] {
    let first = start_single_node(&machines[0]).await;
    let second = start_and_join(&machines[1], &machines[0], &first).await;
    let third = start_and_join(&machines[2], &machines[0], &first).await;
    [first, second, third]
}

/// Waits until `node` votes in every Raft group under an ID other than `old_id`.
pub(super) async fn wait_until_rebuilt(node: &Node, old_id: NodeId) {
    wait_until("the core has been rebuilt", || {
        node.core().is_some_and(|core| core.node() != old_id) && node.phase() == Phase::Member
    })
    .await;
}

pub(super) async fn stop_all(nodes: impl IntoIterator<Item = Node>) {
    for node in nodes {
        node.shutdown().await;
    }
}

pub(super) async fn wait_for_phase(node: &Node, phase: Phase) {
    wait_until(&format!("the phase is {phase:?}"), || node.phase() == phase).await;
}

#[track_caller]
pub(super) fn assert_contains(message: impl ToString, expected: &str) {
    let message = message.to_string();
    assert!(message.contains(expected), "{message}");
}

/// Starts a bare transport that presents itself as `member` of `cluster`.
pub(super) fn start_fake_transport(
    cluster: ClusterId,
    member: Candidate,
    credentials: Credentials,
    directory: Arc<PeerDirectory>,
    handler: Arc<dyn Serve>,
) -> Transport {
    let transport = Transport::start(TransportParts {
        config: TransportConfig::default(),
        environment: Environment::system(1),
        socket: socket(member.addresses[0].parse().unwrap()).unwrap(),
        credentials,
        hello: Hello {
            protocols: PROTOCOLS,
            cluster,
            node: member.id,
            incarnation: Incarnation::new(1),
            name: member.name,
            roles: member.roles,
            addresses: member.addresses,
            version: member.version,
        },
        directory,
        handler,
        refusals: Arc::default(),
    });
    transport.unwrap()
}

/// Describes a node that a test plays itself, at a free address.
pub(super) fn fake_candidate(id: NodeId, roles: Roles, key: &NodeKey) -> Candidate {
    Candidate {
        id,
        name: NodeName::new("fake@127.0.0.1").unwrap(),
        roles,
        key: *key.public().bytes(),
        addresses: vec![free_address().to_string()],
        version: String::from("test"),
    }
}

/// The proof that a fake candidate presents.
#[derive(Clone, Copy)]
pub(super) enum Presented<'a> {
    Token(&'a JoinToken),
    AsCookie(&'a CookieKey),
    AsReplicantSecret(&'a CookieKey),
    AsFormerCore(&'a Credentials),
}

/// Asks `seed` to admit `candidate`.
pub(super) async fn request_admission(
    seed: &TestMachine,
    candidate: &Candidate,
    key: &NodeKey,
    presented: Presented<'_>,
) -> Result<AdmissionGrant, AdmissionError> {
    let (token, cookie, replicant_secret) = match presented {
        Presented::Token(token) => (Some(token), None, None),
        Presented::AsCookie(secret) => (None, Some(secret), None),
        Presented::AsReplicantSecret(secret) => (None, None, Some(secret)),
        Presented::AsFormerCore(_) => (None, None, None),
    };
    let former_credentials = match presented {
        Presented::AsFormerCore(credentials) => Some(credentials),
        _ => None,
    };
    let environment = Environment::system(1);
    let config = TransportConfig::default();
    let key = SecretKey::new(key.bytes().to_vec());
    let applicant = Applicant {
        environment: &environment,
        transport: &config,
        cookie,
        replicant_secret,
        external_credentials: None,
        token,
        former_credentials,
        candidate,
        key: &key,
        own_id: None,
        expected_cluster: None,
        now: SystemClock.now(),
    };
    let target = CoreTarget {
        name: seed.address(),
        addresses: vec![seed.address()],
    };
    let client = AdmissionClient::connect(applicant, target, socket(free_address()).unwrap());
    let client = client.await.unwrap();
    let grant = client.request_admission().await?;
    if token.is_none() {
        // This verifies the core's proof of the shared secret.
        client.list_cores().await.unwrap();
    }
    Ok(grant)
}
