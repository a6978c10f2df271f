//! The main task of a *replicant*, a node that serves MQTT clients from its *view*: a partial copy
//! of the cluster state, replicated from the *cores* (the Raft members). The task joins the
//! cluster, runs the tasks of a member, and joins again under a new identity if the node is
//! removed. This module also serves RPCs from other nodes.
//!
//! The node's *identity* is stored on disk. Once the node has joined, the identity includes a
//! *membership*: the cluster's ID, the node's credentials and the known cores.
//!
//! A replicant may serve clients only while it holds a *lease* from the leader. If the lease
//! expires, the node *registers* (has the cluster mark it up) again as a new *incarnation* (run of
//! the node).
//!
//! ```text
//! join ──> start transport ──> replicate view ──> register ──> serve clients
//!   ^                                                ^              |
//!   |                                                `──────────────┤ lease expired
//!   `───────────────────────────────────────────────────────────────' removed
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::cluster::member::Roles;
use quorate_model::protocol::control::{ControlRefusal, ControlRequest, ControlResponse};
use quorate_transport::{
    Caller, Credentials, Hello, KnownPeer, OneWayReceiver, Refusal, Serve, Service, Transport,
    TransportError, TransportParts, dispatch_forwarded,
};
use tokio::time::Instant;

use crate::identity::Membership;
use crate::inner::{Inner, lock};
use crate::{certificate, join, node, registration, replication};

const TRANSPORT_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
const BIND_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long to retry binding: QUIC keeps the previous socket open for a few round trips after
/// shutdown.
const BIND_TIMEOUT: Duration = Duration::from_secs(60);
/// Readiness is polled because a lease expires without any event.
const READINESS_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const SAVE_CORES_INTERVAL: Duration = Duration::from_secs(2);

/// Why the tasks of a membership stopped.
enum MembershipEnd {
    Removed,
    /// A fatal error, already reported through `Inner::fail`.
    Failed,
}

/// Runs until the node is shut down or fails. `inner` is the state that all tasks of the replicant
/// share.
pub(crate) async fn run(inner: Arc<Inner>) {
    let mut stopping = inner.is_stopping.subscribe();
    tokio::select! {
        biased;
        _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
        () = join_and_serve(&inner) => {}
    }
    disconnect(&inner).await;
    inner.is_stopped.send_replace(true);
}

/// Returns only on shutdown or after a fatal error, which is reported through `Inner::fail`. If
/// `update_identity` cannot save the identity to disk, it reports such an error and returns
/// `false`.
async fn join_and_serve(inner: &Arc<Inner>) {
    loop {
        let membership = match inner.identity().membership {
            Some(membership) => membership,
            None => {
                let membership = join::join(inner).await;
                let joined = Some(membership.clone());
                if !inner.update_identity(|identity| identity.membership = joined) {
                    return;
                }
                tracing::info!(cluster = %membership.cluster_name, "joined the cluster");
                membership
            }
        };
        *lock(&inner.last_join_error) = None;
        match run_member(inner, &membership).await {
            MembershipEnd::Failed => return,
            MembershipEnd::Removed => {
                tracing::warn!("removed from the cluster; trying to join again with a new node ID");
                inner.clear_view();
                let name = inner.settings.name.clone();
                // Keep the incarnation (restart counter): peers use it to tell this node's
                // connections apart.
                let incarnation = inner.identity().incarnation;
                let new_identity = match node::new_identity(name, incarnation, &*inner.platform) {
                    Ok(new_identity) => new_identity,
                    Err(error) => return inner.fail(error.to_string()),
                };
                if !inner.update_identity(|identity| *identity = new_identity) {
                    return;
                }
            }
        }
    }
}

/// Runs all tasks of a member until the node is removed or one of them fails.
async fn run_member(inner: &Arc<Inner>, membership: &Membership) -> MembershipEnd {
    let transport = match start_transport(inner, membership).await {
        Ok(transport) => transport,
        Err(error) => {
            inner.fail(error.to_string());
            return MembershipEnd::Failed;
        }
    };
    *lock(&inner.transport) = Some(transport.clone());
    // The forward handler is the part of the broker that exchanges MQTT messages with other nodes.
    inner.settings.forward_handler.set_transport(&transport);
    // The other tasks return only after a fatal error or when the node is stopping.
    let end = tokio::select! {
        biased;
        end = wait_for_eviction(inner, &transport) => end,
        () = replication::run(inner, &transport) => MembershipEnd::Failed,
        () = registration::run(inner, &transport) => MembershipEnd::Failed,
        () = monitor_readiness(inner) => MembershipEnd::Failed,
        () = persist_cores(inner) => MembershipEnd::Failed,
        () = certificate::run(inner, &transport) => MembershipEnd::Failed,
    };
    disconnect(inner).await;
    end
}

/// Resets the state that depends on the transport, then shuts the transport down. `is_registered`
/// says that the cluster has marked this node up, `is_synced` that the node's clients and
/// subscriptions are registered too, and `upstream` is the core that the node replicates from.
async fn disconnect(inner: &Inner) {
    inner.is_registered.send_replace(false);
    inner.is_synced.send_replace(false);
    inner.upstream.send_replace(None);
    inner.update_readiness();
    let transport = lock(&inner.transport).take();
    if let Some(transport) = transport {
        transport.shutdown(TRANSPORT_SHUTDOWN_TIMEOUT).await;
    }
}

async fn start_transport(
    inner: &Arc<Inner>,
    membership: &Membership,
) -> Result<Transport, TransportError> {
    let settings = &inner.settings;
    // Seed the transport's directory of peer addresses with the cores stored on disk.
    for core in membership.cores.clone() {
        let directory = &inner.directory;
        directory.set_member(core.node, core.name, core.addresses, core.incarnation);
    }
    // Credentials from the operator's own PKI take precedence over those issued by the cluster.
    let credentials: Credentials = match &settings.pki {
        Some(external) => external.clone(),
        None => membership.credentials.load()?,
    };
    let deadline = Instant::now() + BIND_TIMEOUT;
    let socket = loop {
        match inner.platform.bind() {
            Ok(socket) => break socket,
            Err(error) if Instant::now() >= deadline => return Err(error.into()),
            Err(_) => tokio::time::sleep(BIND_RETRY_DELAY).await,
        }
    };
    // This node's ID and current incarnation, for the `Hello` that it sends in handshakes.
    let origin = inner.origin();
    Transport::start(TransportParts {
        config: settings.transport.clone(),
        environment: settings.environment.clone(),
        socket,
        credentials,
        hello: Hello {
            protocols: settings.transport.protocols,
            cluster: membership.cluster,
            node: origin.node,
            incarnation: origin.incarnation,
            name: settings.name.clone(),
            roles: Roles::Replicant,
            addresses: settings.advertise.clone(),
            version: settings.version.clone(),
        },
        directory: Arc::clone(&inner.directory),
        handler: Arc::new(Services(Arc::clone(inner))),
        // Counts and logs refused connections.
        refusals: Arc::clone(&inner.refusals),
    })
}

/// Waits until a core reports that this node was removed or its incarnation superseded.
async fn wait_for_eviction(inner: &Inner, transport: &Transport) -> MembershipEnd {
    let mut eviction = transport.watch_eviction();
    let evicted = eviction.wait_for(Option::is_some).await;
    match evicted.ok().and_then(|eviction| eviction.clone()) {
        Some(Refusal::Removed { .. }) => MembershipEnd::Removed,
        Some(refusal) => {
            inner.fail(format!(
                "a newer incarnation of this node has started: {refusal}; its data directory \
                 was copied, or restored to an older state"
            ));
            MembershipEnd::Failed
        }
        // The transport has shut down, which happens only when the membership is already ending.
        None => std::future::pending().await,
    }
}

/// Periodically recomputes whether the node is ready to serve clients.
async fn monitor_readiness(inner: &Inner) {
    loop {
        inner.update_readiness();
        tokio::time::sleep(READINESS_CHECK_INTERVAL).await;
    }
}

/// Keeps the core addresses on disk up to date, so that a restart finds the cores even if all have
/// moved since the join.
async fn persist_cores(inner: &Inner) {
    loop {
        tokio::time::sleep(SAVE_CORES_INTERVAL).await;
        let identity = inner.identity();
        let stored = identity.membership.map(|membership| membership.cores);
        // The cores, with their addresses, according to this node's copy of the cluster state.
        let cores = inner.core_hints().filter(|cores| !cores.is_empty());
        // That copy cannot be trusted while it is waiting to be replaced by a snapshot.
        let cores = cores.filter(|_| !inner.needs_snapshot());
        if cores.is_some() && cores != stored {
            let cores = cores.unwrap_or_default();
            let is_saved = inner.update_identity(|identity| {
                if let Some(membership) = &mut identity.membership {
                    membership.cores = cores;
                }
            });
            if !is_saved {
                return;
            }
        }
    }
}

impl Inner {
    /// Serves the management requests that a replicant supports: its status report and the details
    /// of its clients.
    pub(crate) async fn handle_control(&self, request: ControlRequest) -> ControlResponse {
        match request {
            ControlRequest::Report => ControlResponse::Report(self.report()),
            ControlRequest::DescribeClients { clients } => ControlResponse::ClientDetails(
                self.settings
                    .forward_handler
                    .describe_clients(clients)
                    .await,
            ),
            _ => cores_only(),
        }
    }
}

fn cores_only() -> ControlResponse {
    ControlResponse::Refused(ControlRefusal::NotAllowed {
        detail: String::from("only cores serve this request"),
    })
}

/// Handles incoming RPCs and streams from other nodes.
struct Services(Arc<Inner>);

impl Serve for Services {
    fn serve(&self, _: Caller, service: Service, request: Bytes) -> BoxFuture<'static, Bytes> {
        let inner = Arc::clone(&self.0);
        async move {
            let response = match (service, ControlRequest::decode(&request)) {
                (Service::Control, Ok(request)) => inner.handle_control(request).await,
                (Service::Control, Err(error)) => {
                    ControlResponse::Refused(ControlRefusal::Malformed {
                        detail: error.to_string(),
                    })
                }
                _ => cores_only(),
            };
            Bytes::from(response.encode())
        }
        .boxed()
    }

    fn receive(
        &self,
        peer: KnownPeer,
        service: Service,
        stream: OneWayReceiver,
    ) -> BoxFuture<'static, ()> {
        let handler = Arc::clone(&self.0.settings.forward_handler);
        dispatch_forwarded(handler, peer, service, stream).boxed()
    }
}
