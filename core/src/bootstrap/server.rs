//! The bootstrap server: responds to probes from other cores (Raft nodes) while this core is not in
//! a cluster.
//!
//! A *probe* is a request for a core's name and state, sent by a core that is looking for a cluster
//! to join or form. Probes are authenticated with the *cookie*, a secret shared by all nodes.
//!
//! The *founder* is the core that proposes a new cluster and creates it once enough cores have
//! given it their *promise* to take part. A probe may also ask for this core's promise. The core
//! holds at most one promise at a time and persists it before responding. It gives none while it is
//! *joining* (an attempt to join an existing cluster is in progress). A *join-only* core, one that
//! has been in a cluster before, never gives another core its promise.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::cluster::probe::{BootstrapPromise, ProbeResponse};
use quorate_model::cluster::rules::may_promise;
use quorate_model::ids::ClusterId;
use quorate_transport::admission::{
    AdmissionRefusal, AdmissionRequest, AdmissionResponse, ProbeRefusal, ProbeReply, ProbeRequest,
};
use quorate_transport::{
    Caller, Credentials, Hello, Serve, Service, SessionBinding, Transport, TransportParts,
};

use crate::bootstrap::startup::founding_membership;
use crate::node::active_member::SHUTDOWN_TIMEOUT;
use crate::node::core_node::{NodeContext, NodeInner};
use crate::node::error::NodeError;
use crate::node::identity::{Candidacy, MembershipState};
use crate::node::platform::{DiskError, FaultPoint};

/// Serves probes for a node. `NodeInner` is the node's mutable state, including its persisted
/// identity, in which a `Candidacy` holds the promise. `NodeInner::context` holds the settings.
struct BootstrapServer(Arc<NodeInner>);

impl NodeInner {
    /// Starts the bootstrap server if this node is bootstrapping and the server is not running yet.
    /// Once the node is in a cluster, the service that admits new members responds to probes
    /// instead.
    pub(crate) async fn start_bootstrap_server(self: &Arc<Self>) -> Result<(), NodeError> {
        let _membership_guard = self.membership_lock.lock().await;
        if self.bootstrap_transport.lock().await.is_some() || *self.is_stopping.borrow() {
            return Ok(());
        }
        let identity = self.identity();
        let MembershipState::Bootstrapping(candidacy) = &identity.state else {
            return Ok(());
        };
        let context = &self.context;
        let settings = &context.settings;
        // A node certificate names a cluster and the node's roles (core, replicant or both).
        // Probing cores check only the roles, so a throwaway cluster ID will do.
        let cluster = ClusterId::new(context.platform.random());
        // Use the operator's certificate if there is one, and otherwise one from a throwaway CA.
        let credentials: Credentials = match &settings.pki {
            Some(external_credentials) => external_credentials.clone(),
            None => {
                // Generates a CA and a node certificate, as a founder does for a new cluster.
                let placeholder = founding_membership(context, candidacy.node, cluster)?;
                placeholder.credentials.load()?
            }
        };
        let transport = Transport::start(TransportParts {
            config: settings.transport.clone(),
            environment: settings.environment.clone(),
            socket: self.bind().await?,
            credentials,
            hello: Hello {
                protocols: settings.transport.protocols,
                cluster,
                node: candidacy.node,
                // Counts this node's restarts and rejoins.
                incarnation: identity.incarnation,
                name: settings.name.clone(),
                roles: settings.roles,
                addresses: settings.advertise.clone(),
                version: settings.version.clone(),
            },
            // An empty address book: there are no members yet.
            directory: Arc::default(),
            handler: Arc::new(BootstrapServer(Arc::clone(self))),
            // Counts and logs refused connections.
            refusals: Arc::clone(&context.refusals),
        })?;
        *self.bootstrap_transport.lock().await = Some(transport);
        Ok(())
    }

    pub(crate) async fn stop_bootstrap_server(&self) {
        let transport = self.bootstrap_transport.lock().await.take();
        if let Some(transport) = transport {
            transport.shutdown(SHUTDOWN_TIMEOUT).await;
        }
    }

    /// Describes this node to a probing core.
    fn probe_response(&self, candidacy: Candidacy, is_joining: bool) -> ProbeResponse {
        let settings = &self.context.settings;
        ProbeResponse {
            node: candidacy.node,
            name: settings.name.clone(),
            roles: settings.roles,
            cluster: None,
            is_joining,
            expected_cores: self
                .context
                .expected_cores()
                .filter(|_| !candidacy.is_join_only),
            // An operator can still tell a join-only node to form a cluster alone (`init`), which
            // is the only way for it to hold a promise. Other cores must not wait for that cluster.
            promise: candidacy.promise.filter(|_| !candidacy.is_join_only),
        }
    }

    /// Makes this node a founder by promising to form a new cluster itself, unless it already has a
    /// promise or is joining.
    pub(crate) async fn promise_to_self(self: &Arc<Self>) -> Result<(), DiskError> {
        let cluster = ClusterId::new(self.context.platform.random());
        let founder_name = self.context.settings.name.clone();
        let update = self.update_identity(move |identity| {
            if let MembershipState::Bootstrapping(candidacy) = &mut identity.state
                && candidacy.promise.is_none()
                && identity.pending_join.is_none()
            {
                candidacy.promise = Some(BootstrapPromise {
                    founder: candidacy.node,
                    founder_name,
                    cluster,
                });
            }
        });
        update.await?;
        // At a fault point, a test may crash or pause the node.
        self.context
            .platform
            .fault_point(FaultPoint::BootstrapProposed);
        Ok(())
    }

    /// Persists the requested promise, unless this node has given another one, is joining, is
    /// join-only or expects a different number of cores than the founder.
    async fn try_promise(
        self: &Arc<Self>,
        requested_promise: BootstrapPromise,
        founder_expected_cores: Option<u16>,
    ) -> Result<(), DiskError> {
        let own_expected_cores = self.context.expected_cores();
        let update = self.update_identity(move |identity| {
            let is_eligible =
                identity.pending_join.is_none() && founder_expected_cores == own_expected_cores;
            if let MembershipState::Bootstrapping(candidacy) = &mut identity.state
                && is_eligible
                && !candidacy.is_join_only
                && may_promise(candidacy.promise.as_ref(), &requested_promise)
            {
                candidacy.promise = Some(requested_promise);
            }
        });
        update.await
    }
}

impl BootstrapServer {
    /// Responds to a probe. Each side proves that it knows the cookie, and `session` makes those
    /// proofs valid only for this TLS session.
    async fn handle(&self, session: &SessionBinding, request: &[u8]) -> Bytes {
        let Ok(probe) = ProbeRequest::decode(request) else {
            return AdmissionResponse::Refused(refusal_for(request)).encode();
        };
        let inner = &self.0;
        let cookie_proof = match inner.context.authenticate_probe(&probe, session) {
            Ok(cookie_proof) => cookie_proof,
            Err(refusal) => return ProbeReply::Refused(refusal).encode(),
        };
        if let Some(requested_promise) = probe.requested_promise {
            if let Err(error) = inner
                .try_promise(requested_promise, probe.expected_cores)
                .await
            {
                // The promise could not be persisted. The node stops, leaving the probe unanswered.
                inner.report_fatal_error(error.to_string());
                return std::future::pending().await;
            }
            inner
                .context
                .platform
                .fault_point(FaultPoint::BootstrapPromised);
        }
        let identity = inner.identity();
        let is_joining = identity.pending_join.is_some();
        match identity.state {
            MembershipState::Bootstrapping(candidacy) => {
                let response = inner.probe_response(candidacy, is_joining);
                ProbeReply::Accepted {
                    response,
                    cookie_proof,
                }
                .encode()
            }
            // The node has just entered a cluster. Leave the probe unanswered, because this server
            // is about to stop.
            _ => std::future::pending().await,
        }
    }
}

/// The refusal for a request that is not a probe, such as a request to join. A core gets
/// `NotInCluster` so that it abandons its attempt to join. A joining core gives no promise, so if
/// it kept retrying, the cluster might never form. Any other node gets `Unavailable` and may retry.
fn refusal_for(request: &[u8]) -> AdmissionRefusal {
    match AdmissionRequest::decode(request) {
        Ok(request) if request.application().candidate.roles.is_core() => {
            AdmissionRefusal::NotInCluster
        }
        _ => AdmissionRefusal::Unavailable {
            detail: String::from("the contacted core is still waiting for a cluster to form"),
        },
    }
}

impl NodeContext {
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

impl Serve for BootstrapServer {
    fn serve(&self, caller: Caller, _: Service, request: Bytes) -> BoxFuture<'static, Bytes> {
        let server = Self(Arc::clone(&self.0));
        async move {
            match caller {
                Caller::Unauthenticated(session) => server.handle(&session, &request).await,
                // Only a member of the same cluster can authenticate as a node, and no peer has the
                // throwaway cluster ID.
                Caller::Node(_) => std::future::pending().await,
            }
        }
        .boxed()
    }
}
