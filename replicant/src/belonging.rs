//! From being let in to being removed, again and again.
//!
//! ```text
//! enter ── transport ── follow ── herald: up, announced ── serve
//!   ^                                ^                       |
//!   `── removed                      `── given up: ──────────'
//!                                        another life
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
    TransportError, TransportParts, hand_over,
};
use tokio::time::Instant;

use crate::identity::Membership;
use crate::inner::{Inner, locked};
use crate::{certificate, entering, follower, herald, node};

const GOODBYE: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(100);
/// QUIC holds a socket for some round trips after its end.
const REBIND: Duration = Duration::from_secs(60);
/// How often it is looked whether the lease still holds.
const LOOK: Duration = Duration::from_millis(100);
const KEEP_CORES: Duration = Duration::from_secs(2);

/// How a membership ends.
enum End {
    Removed,
    /// The node cannot go on; why was told.
    Failed,
}

/// Runs until the node stops, or cannot go on.
pub(crate) async fn run(inner: Arc<Inner>) {
    let mut stopping = inner.is_stopping.subscribe();
    tokio::select! {
        biased;
        _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
        () = enter_and_belong(&inner) => {}
    }
    let_go(&inner).await;
    inner.is_over.send_replace(true);
}

async fn enter_and_belong(inner: &Arc<Inner>) {
    loop {
        let membership = match inner.identity().membership {
            Some(membership) => membership,
            None => {
                let membership = entering::enter(inner).await;
                let entered = Some(membership.clone());
                if !inner.change(|identity| identity.membership = entered) {
                    return;
                }
                tracing::info!(cluster = %membership.cluster_name, "entered a cluster");
                membership
            }
        };
        *locked(&inner.obstacle) = None;
        match belong(inner, &membership).await {
            End::Failed => return,
            End::Removed => {
                tracing::warn!("this replicant was removed from its cluster; it asks again");
                inner.forget_view();
                let name = inner.settings.name.clone();
                // Its lives are counted on: others tell its connections apart by them.
                let lives = inner.identity().incarnation;
                let newborn = match node::newborn(name, lives, &*inner.surroundings) {
                    Ok(newborn) => newborn,
                    Err(error) => return inner.fail(error.to_string()),
                };
                if !inner.change(|identity| *identity = newborn) {
                    return;
                }
            }
        }
    }
}

/// Takes part for as long as the cluster wants it.
async fn belong(inner: &Arc<Inner>, membership: &Membership) -> End {
    let transport = match start_transport(inner, membership).await {
        Ok(transport) => transport,
        Err(error) => {
            inner.fail(error.to_string());
            return End::Failed;
        }
    };
    *locked(&inner.transport) = Some(transport.clone());
    inner.settings.courier.begin(&transport);
    let end = tokio::select! {
        biased;
        end = judged(inner, &transport) => end,
        () = follower::run(inner, &transport) => End::Failed,
        () = herald::run(inner, &transport) => End::Failed,
        () = look_at_lease(inner) => End::Failed,
        () = keep_cores(inner) => End::Failed,
        () = certificate::keep(inner, &transport) => End::Failed,
    };
    let_go(inner).await;
    end
}

async fn let_go(inner: &Inner) {
    inner.is_announced.send_replace(false);
    inner.is_settled.send_replace(false);
    inner.followed.send_replace(None);
    inner.judge();
    let transport = locked(&inner.transport).take();
    if let Some(transport) = transport {
        transport.shutdown(GOODBYE).await;
    }
}

async fn start_transport(
    inner: &Arc<Inner>,
    membership: &Membership,
) -> Result<Transport, TransportError> {
    let settings = &inner.settings;
    for core in membership.cores.clone() {
        let directory = &inner.directory;
        directory.set_member(core.node, core.name, core.addresses, core.incarnation);
    }
    let credentials: Credentials = match &settings.pki {
        Some(own) => own.clone(),
        None => membership.credentials.load()?,
    };
    let until = Instant::now() + REBIND;
    let socket = loop {
        match inner.surroundings.bind() {
            Ok(socket) => break socket,
            Err(error) if Instant::now() >= until => return Err(error.into()),
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    };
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
        serve: Arc::new(Services(Arc::clone(inner))),
        refusals: Arc::clone(&inner.refusals),
    })
}

/// Waits until a core says that this node is none of the cluster any more.
async fn judged(inner: &Inner, transport: &Transport) -> End {
    let mut verdict = transport.watch_verdict();
    let judged = verdict.wait_for(Option::is_some).await;
    match judged.ok().and_then(|verdict| verdict.clone()) {
        Some(Refusal::Removed { .. }) => End::Removed,
        Some(refusal) => {
            inner.fail(format!(
                "another life of this node has begun: {refusal}; its data directory was copied, \
                 or set back to an older state"
            ));
            End::Failed
        }
        // The transport has ended, and this membership with it.
        None => std::future::pending().await,
    }
}

async fn look_at_lease(inner: &Inner) {
    loop {
        inner.judge();
        tokio::time::sleep(LOOK).await;
    }
}

/// So that a later start finds the cores though all of them have moved since the first.
async fn keep_cores(inner: &Inner) {
    loop {
        tokio::time::sleep(KEEP_CORES).await;
        let identity = inner.identity();
        let kept = identity.membership.map(|membership| membership.cores);
        let cores = inner.core_hints().filter(|cores| !cores.is_empty());
        let cores = cores.filter(|_| !inner.lacks_view());
        if cores.is_some() && cores != kept {
            let cores = cores.unwrap_or_default();
            let is_kept = inner.change(|identity| {
                if let Some(membership) = &mut identity.membership {
                    membership.cores = cores;
                }
            });
            if !is_kept {
                return;
            }
        }
    }
}

impl Inner {
    pub(crate) async fn answer(&self, request: ControlRequest) -> ControlResponse {
        match request {
            ControlRequest::Report => ControlResponse::Report(self.report()),
            ControlRequest::Describe { clients } => {
                ControlResponse::Described(self.settings.courier.describe(clients).await)
            }
            _ => for_cores(),
        }
    }
}

fn for_cores() -> ControlResponse {
    ControlResponse::Refused(ControlRefusal::NotAllowed {
        detail: String::from("it is for cores to answer that"),
    })
}

/// What others ask of this node.
struct Services(Arc<Inner>);

impl Serve for Services {
    fn serve(&self, _: Caller, service: Service, request: Bytes) -> BoxFuture<'static, Bytes> {
        let inner = Arc::clone(&self.0);
        async move {
            let answer = match (service, ControlRequest::decode(&request)) {
                (Service::Control, Ok(request)) => inner.answer(request).await,
                (Service::Control, Err(error)) => {
                    ControlResponse::Refused(ControlRefusal::Malformed {
                        detail: error.to_string(),
                    })
                }
                _ => for_cores(),
            };
            Bytes::from(answer.encode())
        }
        .boxed()
    }

    fn receive(
        &self,
        peer: KnownPeer,
        service: Service,
        flow: OneWayReceiver,
    ) -> BoxFuture<'static, ()> {
        let courier = Arc::clone(&self.0.settings.courier);
        hand_over(courier, peer, service, flow).boxed()
    }
}
