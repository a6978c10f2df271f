//! Where a core is found that is in no cluster yet: it says what it is, and gives its promise to
//! one founder.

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
use crate::node::active_member::GOODBYE;
use crate::node::core_node::{Inner, NodeContext};
use crate::node::error::NodeError;
use crate::node::identity::{Candidacy, MembershipState};
use crate::node::platform::{DiskError, FaultPoint};

struct Lobby(Arc<Inner>);

impl Inner {
    /// Until the node is in a cluster, which has a door of its own. Nothing is done if it is open.
    pub(crate) async fn open_lobby(self: &Arc<Self>) -> Result<(), NodeError> {
        let _changing = self.changing.lock().await;
        if self.lobby.lock().await.is_some() || *self.is_stopping.borrow() {
            return Ok(());
        }
        let identity = self.identity();
        let MembershipState::Waiting(candidacy) = &identity.standing else {
            return Ok(());
        };
        let world = &self.world;
        let settings = &world.settings;
        // Of a cluster that never is: others look at the roles alone.
        let cluster = ClusterId::new(world.surroundings.random());
        let credentials: Credentials = match &settings.pki {
            Some(own) => own.clone(),
            None => {
                let made = founding_membership(world, candidacy.node, cluster)?;
                made.credentials.load()?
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
                incarnation: identity.incarnation,
                name: settings.name.clone(),
                roles: settings.roles,
                addresses: settings.advertise.clone(),
                version: settings.version.clone(),
            },
            directory: Arc::default(),
            serve: Arc::new(Lobby(Arc::clone(self))),
            refusals: Arc::clone(&world.refusals),
        })?;
        *self.lobby.lock().await = Some(transport);
        Ok(())
    }

    pub(crate) async fn close_lobby(&self) {
        let transport = self.lobby.lock().await.take();
        if let Some(transport) = transport {
            transport.shutdown(GOODBYE).await;
        }
    }

    /// How this node looks to others while it waits.
    fn sighting(&self, candidacy: Candidacy, is_joining: bool) -> ProbeResponse {
        let settings = &self.world.settings;
        ProbeResponse {
            node: candidacy.node,
            name: settings.name.clone(),
            roles: settings.roles,
            cluster: None,
            is_joining,
            expects: self.world.expects().filter(|_| !candidacy.only_joins),
            // Nobody is to wait for what a person has begun here.
            promise: candidacy.promise.filter(|_| !candidacy.only_joins),
        }
    }

    /// Promises to form a cluster itself, unless it has promised something already.
    pub(crate) async fn propose(self: &Arc<Self>) -> Result<(), DiskError> {
        let cluster = ClusterId::new(self.world.surroundings.random());
        let founder_name = self.world.settings.name.clone();
        let proposed = self.change(move |identity| {
            if let MembershipState::Waiting(candidacy) = &mut identity.standing
                && candidacy.promise.is_none()
                && identity.joining.is_none()
            {
                candidacy.promise = Some(BootstrapPromise {
                    founder: candidacy.node,
                    founder_name,
                    cluster,
                });
            }
        });
        proposed.await?;
        self.world.surroundings.reach(FaultPoint::FormingProposed);
        Ok(())
    }

    /// Promises it unless this node has promised something else, or finds its own way.
    async fn promise(
        self: &Arc<Self>,
        asked: BootstrapPromise,
        expects: Option<u16>,
    ) -> Result<(), DiskError> {
        let ours = self.world.expects();
        let planted = self.world.settings.planted;
        let given = self.change(move |identity| {
            let is_free = identity.joining.is_none() && expects == ours;
            if let MembershipState::Waiting(candidacy) = &mut identity.standing
                && is_free
                && !candidacy.only_joins
                && may_promise(candidacy.promise.as_ref(), &asked, planted)
            {
                candidacy.promise = Some(asked);
            }
        });
        given.await
    }
}

impl Lobby {
    async fn answer(&self, session: &SessionBinding, request: &[u8]) -> Bytes {
        let Ok(question) = ProbeRequest::decode(request) else {
            return AdmissionResponse::Refused(refusal_for(request)).encode();
        };
        let inner = &self.0;
        let tag = match inner.world.check_question(&question, session) {
            Ok(tag) => tag,
            Err(refusal) => return ProbeReply::Refused(refusal).encode(),
        };
        if let Some(asked) = question.asked {
            if let Err(error) = inner.promise(asked, question.expects).await {
                inner.fail(error.to_string());
                return std::future::pending().await;
            }
            inner.world.surroundings.reach(FaultPoint::FormingPromised);
        }
        let identity = inner.identity();
        let is_joining = identity.joining.is_some();
        match identity.standing {
            MembershipState::Waiting(candidacy) => {
                let sighting = inner.sighting(candidacy, is_joining);
                ProbeReply::Met { sighting, tag }.encode()
            }
            // The lobby is about to close, and the door to open.
            _ => std::future::pending().await,
        }
    }
}

/// A core that went on asking would keep others from forming a cluster.
fn refusal_for(request: &[u8]) -> AdmissionRefusal {
    match AdmissionRequest::decode(request) {
        Ok(request) if request.application().candidate.roles.is_core() => {
            AdmissionRefusal::InNoCluster
        }
        _ => AdmissionRefusal::Undecided {
            detail: String::from("it waits for a cluster to be formed"),
        },
    }
}

impl NodeContext {
    /// With how many others this node forms a cluster.
    pub(crate) fn expects(&self) -> Option<u16> {
        let lookout = self.settings.beginning.lookout();
        lookout.and_then(|lookout| lookout.expects())
    }

    /// Whether somebody who asks what this node is may know; if so, the proof for it.
    pub(crate) fn check_question(
        &self,
        question: &ProbeRequest,
        session: &SessionBinding,
    ) -> Result<Vec<u8>, ProbeRefusal> {
        let settings = &self.settings;
        question.check(
            settings.transport.protocols,
            &settings.cluster_name,
            settings.cookie.as_ref(),
            session,
        )
    }
}

impl Serve for Lobby {
    fn serve(&self, caller: Caller, _: Service, request: Bytes) -> BoxFuture<'static, Bytes> {
        let lobby = Self(Arc::clone(&self.0));
        async move {
            match caller {
                Caller::Stranger(session) => lobby.answer(&session, &request).await,
                // Nobody has a certificate of a cluster that is none.
                Caller::Node(_) => std::future::pending().await,
            }
        }
        .boxed()
    }
}
