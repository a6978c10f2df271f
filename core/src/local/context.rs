//! The settings and dependencies that a core is started with.

use std::fmt;
use std::sync::{Arc, OnceLock};

use quinn::AsyncUdpSocket;
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::zone::Zone;
use quorate_model::ids::{ClusterId, Incarnation, NodeId};
use quorate_model::timing::Timing;
use quorate_transport::admission::{ProbeRefusal, ProbeRequest};
use quorate_transport::{
    ClusterClock, CookieKey, Credentials, Environment, ForwardHandler, Hello, PeerDirectory,
    RefusalLog, Serve, SessionBinding, Transport, TransportConfig, TransportParts,
};
use tokio::sync::SetOnce;

use crate::clock::TimeSource;
use crate::config::CoreConfig;
use crate::local::bootstrap_mode::BootstrapMode;
use crate::local::declarations::Declarations;
use crate::local::error::NodeError;
use crate::local::identity::Membership;
use crate::local::platform::{FaultPoint, Platform};
use crate::state::observer::ApplyObserver;

/// A core's startup configuration, shared by all its incarnations.
pub struct NodeSettings {
    pub name: NodeName,
    pub roles: Roles,
    /// The name to give the cluster if this node forms one.
    pub cluster_name: ClusterName,
    pub advertise: Vec<String>,
    pub version: String,
    /// The memory that the node may use, if it is known. It bounds the default quotas.
    pub memory_limit: Option<u64>,
    /// Key derived from the shared secret that admits nodes without a join token.
    pub cookie: Option<CookieKey>,
    /// Key derived from the shared secret that admits only replicants.
    pub replicant_secret: Option<CookieKey>,
    /// Credentials from an external CA, used instead of those from the cluster's own CA.
    pub pki: Option<Credentials>,
    pub bootstrap_mode: BootstrapMode,
    /// Number of message log shards; used only if this node forms the cluster.
    pub shards: u8,
    /// The number of cores that are to store each shard. `None` follows the size of the cluster.
    pub shard_replicas: Option<u8>,
    pub zone: Option<Zone>,
    pub timing: Timing,
    pub transport: TransportConfig,
    pub environment: Environment,
    pub forward_handler: Arc<dyn ForwardHandler>,
    /// Describes what keeps this node's broker from serving its clients.
    pub broker_problems: Arc<dyn Fn() -> Vec<String> + Send + Sync>,
    /// Returns the number of connected MQTT clients, or `None` if this node has no broker.
    pub client_count: Arc<dyn Fn() -> Option<u64> + Send + Sync>,
    /// As of startup, when a pending join resumes.
    pub declarations: Option<Arc<dyn Declarations>>,
    /// Adjusts the default `CoreConfig` before each incarnation starts.
    pub adjust_config: Box<dyn Fn(CoreConfig) -> CoreConfig + Send + Sync>,
}

/// The part of a node that outlives its incarnations and never changes.
pub(crate) struct NodeContext {
    pub(crate) settings: NodeSettings,
    pub(crate) platform: Arc<dyn Platform>,
    /// The machine's wall clock, for certificates. Deadlines use `cluster_clock`.
    pub(crate) wall_clock: Arc<dyn TimeSource>,
    pub(crate) cluster_clock: ClusterClock,
    pub(crate) observer: Arc<dyn ApplyObserver>,
    pub(crate) refusals: Arc<RefusalLog>,
    pub(crate) admin_handler: OnceLock<Arc<dyn Serve>>,
    failure: SetOnce<String>,
}

impl NodeContext {
    pub(crate) fn new(
        settings: NodeSettings,
        platform: Arc<dyn Platform>,
        clock: Arc<dyn TimeSource>,
        observer: Arc<dyn ApplyObserver>,
    ) -> Self {
        Self {
            settings,
            platform,
            cluster_clock: ClusterClock::new(clock.now()),
            wall_clock: clock,
            observer,
            refusals: Arc::default(),
            admin_handler: OnceLock::new(),
            failure: SetOnce::new(),
        }
    }

    /// Records a fatal error, which `CoreNode::failed` returns so that its caller stops the node.
    /// Only the first error is kept.
    pub(crate) fn fail(&self, reason: impl fmt::Display) {
        let _ = self.failure.set(reason.to_string());
    }

    pub(crate) async fn failed(&self) -> String {
        self.failure.wait().await.clone()
    }

    pub(crate) fn fault_point(&self, point: FaultPoint) {
        self.platform.fault_point(point);
    }

    pub(crate) fn new_node_id(&self) -> NodeId {
        NodeId::from_random(self.platform.random() as u64)
    }

    pub(crate) fn new_cluster_id(&self) -> ClusterId {
        ClusterId::new(self.platform.random())
    }

    /// Starts a transport that presents this node as the member described by `membership`.
    pub(crate) fn start_transport(
        &self,
        membership: &Membership,
        incarnation: Incarnation,
        socket: Arc<dyn AsyncUdpSocket>,
        directory: Arc<PeerDirectory>,
        handler: Arc<dyn Serve>,
    ) -> Result<Transport, NodeError> {
        let settings = &self.settings;
        Ok(Transport::start(TransportParts {
            config: settings.transport.clone(),
            environment: settings.environment.clone(),
            socket,
            credentials: match &settings.pki {
                Some(external_credentials) => external_credentials.clone(),
                None => membership.credentials.load()?,
            },
            hello: Hello {
                protocols: settings.transport.protocols,
                cluster: membership.cluster,
                node: membership.node,
                incarnation,
                name: settings.name.clone(),
                roles: membership.roles,
                addresses: settings.advertise.clone(),
                version: settings.version.clone(),
            },
            directory,
            handler,
            refusals: Arc::clone(&self.refusals),
        })?)
    }

    /// How many cores are needed to form a cluster. `None` if this node does not form one through
    /// discovery.
    pub(crate) fn expected_cores(&self) -> Option<u16> {
        let discovery = self.settings.bootstrap_mode.discovery();
        discovery.and_then(|discovery| discovery.expected_cores())
    }

    /// Checks a probe's protocol version, cluster name and cookie. On success, returns this node's
    /// own proof that it knows the cookie.
    pub(crate) fn authenticate_probe(
        &self,
        probe: &ProbeRequest,
        session: &SessionBinding,
    ) -> Result<Vec<u8>, ProbeRefusal> {
        let settings = &self.settings;
        probe.authenticate(
            settings.transport.protocols,
            &settings.cluster_name,
            settings.cookie.as_ref(),
            session,
        )
    }
}
