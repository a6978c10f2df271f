//! Serves the RPCs and streams that other nodes send to a replicant.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::protocol::control::{
    ControlRefusal, ControlRequest, ControlResponse, NodeReport, Role,
};
use quorate_transport::{Caller, KnownPeer, OneWayReceiver, Serve, Service, dispatch_forwarded};
use tokio::time::Instant;

use crate::identity_store::IdentityStore;
use crate::readiness::Readiness;
use crate::settings::ReplicantSettings;
use crate::status::Status;
use crate::view::View;

pub(crate) struct Services {
    pub(crate) admin_handler: OnceLock<Arc<dyn Serve>>,
    pub(crate) settings: Arc<ReplicantSettings>,
    pub(crate) identity: Arc<IdentityStore>,
    pub(crate) view: Arc<View>,
    pub(crate) status: Arc<Status>,
}

impl Services {
    /// This node's status report. A replicant has no Raft term, leader or log, so it reports its
    /// upstream's revision as `last_log`. `authority` and `trusted` are the serials of the CA that
    /// signed its certificate and of the newest CA that it trusts.
    pub(crate) fn report(&self) -> NodeReport {
        let identity = self.identity.get();
        let credentials = identity.membership.map(|membership| membership.credentials);
        let credentials = credentials.as_ref();
        let deadline = self.status.lease().deadline();
        let lease_left = deadline
            .filter(|_| self.status.readiness() == Readiness::Ready)
            .map(|deadline| deadline.saturating_duration_since(Instant::now()));
        NodeReport {
            node: identity.node,
            name: identity.name,
            role: match self.status.readiness() {
                Readiness::NotJoined | Readiness::Stopping | Readiness::CatchingUp => {
                    Role::CatchingUp
                }
                Readiness::Ready => Role::Ready,
                Readiness::Fenced => Role::Fenced,
            },
            term: 0,
            leader: None,
            applied: self.view.applied().get(),
            last_log: self.view.upstream_revision(),
            version: self.settings.version.clone(),
            authority: credentials.map_or(0, |credentials| credentials.issuer_serial()),
            trusted: credentials.map_or(0, |credentials| credentials.newest_ca_serial()),
            clients: (self.settings.client_count)(),
            lease_left_ms: lease_left.unwrap_or_default().as_millis() as u64,
            may_be_cut_off: false,
            disk: None,
            broker_problems: (self.settings.broker_problems)(),
        }
    }

    /// The only management request that a replicant serves is its status report.
    pub(crate) fn handle_control(&self, request: &ControlRequest) -> ControlResponse {
        match request {
            ControlRequest::Report => ControlResponse::Report(self.report()),
            _ => cores_only(),
        }
    }
}

fn cores_only() -> ControlResponse {
    ControlResponse::Refused(ControlRefusal::NotAllowed {
        detail: String::from("only cores serve this request"),
    })
}

impl Serve for Services {
    fn serve(&self, caller: Caller, service: Service, request: Bytes) -> BoxFuture<'static, Bytes> {
        let response = match service {
            Service::Admin => match self.admin_handler.get() {
                Some(handler) => return handler.serve(caller, service, request),
                None => Vec::new(),
            },
            Service::Control => match ControlRequest::decode(&request) {
                Ok(request) => self.handle_control(&request).encode(),
                Err(error) => {
                    let detail = error.to_string();
                    ControlResponse::Refused(ControlRefusal::Malformed { detail }).encode()
                }
            },
            _ => cores_only().encode(),
        };
        std::future::ready(Bytes::from(response)).boxed()
    }

    fn receive(
        &self,
        peer: KnownPeer,
        service: Service,
        stream: OneWayReceiver,
    ) -> BoxFuture<'static, ()> {
        let handler = Arc::clone(&self.settings.forward_handler);
        dispatch_forwarded(handler, peer, service, stream).boxed()
    }
}
