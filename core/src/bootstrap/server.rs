//! Responds to the probes of other cores while this core is not in a cluster.
//!
//! A probe may ask for this core's promise. The core holds at most one and persists it before
//! responding. It gives none while it is joining a cluster, or if it has been in one before.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::cluster::probe::{BootstrapPromise, ProbeResponse};
use quorate_model::cluster::rules::may_promise;
use quorate_transport::admission::{
    AdmissionRefusal, AdmissionRequest, AdmissionResponse, ProbeReply, ProbeRequest,
};
use quorate_transport::{Caller, Serve, Service, SessionBinding};

use crate::local::context::NodeContext;
use crate::local::identity::{Candidacy, MembershipState};
use crate::local::identity_store::IdentityStore;
use crate::local::platform::{DiskError, FaultPoint};

#[derive(Clone)]
pub(crate) struct BootstrapServer {
    context: Arc<NodeContext>,
    identity: Arc<IdentityStore>,
}

impl BootstrapServer {
    pub(crate) const fn new(context: Arc<NodeContext>, identity: Arc<IdentityStore>) -> Self {
        Self { context, identity }
    }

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

    /// Persists the requested promise, unless this node has given another one, is joining, is
    /// join-only or expects a different number of cores than the founder.
    async fn try_promise(
        &self,
        requested_promise: BootstrapPromise,
        founder_expected_cores: Option<u16>,
    ) -> Result<(), DiskError> {
        let own_expected_cores = self.context.expected_cores();
        let update = self.identity.update(move |identity| {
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

    /// Responds to a probe. Each side proves that it knows the cookie, and `session` makes those
    /// proofs valid only for this TLS session.
    async fn handle(&self, session: &SessionBinding, request: &[u8]) -> Bytes {
        let Ok(probe) = ProbeRequest::decode(request) else {
            return AdmissionResponse::Refused(refusal_for(request)).encode();
        };
        let cookie_proof = match self.context.authenticate_probe(&probe, session) {
            Ok(cookie_proof) => cookie_proof,
            Err(refusal) => return ProbeReply::Refused(refusal).encode(),
        };
        if let Some(requested_promise) = probe.requested_promise {
            if let Err(error) = self
                .try_promise(requested_promise, probe.expected_cores)
                .await
            {
                // The promise could not be persisted. The node stops, leaving the probe unanswered.
                self.context.fail(error);
                return std::future::pending().await;
            }
            self.context.fault_point(FaultPoint::BootstrapPromised);
        }
        let identity = self.identity.get();
        let is_joining = identity.pending_join.is_some();
        match identity.state {
            MembershipState::Bootstrapping(candidacy) => {
                let response = self.probe_response(candidacy, is_joining);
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

impl Serve for BootstrapServer {
    fn serve(&self, caller: Caller, _: Service, request: Bytes) -> BoxFuture<'static, Bytes> {
        let server = self.clone();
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
