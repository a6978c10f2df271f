//! Calls from this core to other nodes.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_model::ids::NodeId;
use quorate_model::protocol::control::{
    ControlRefusal, ControlRequest, ControlResponse, DiskState, NodeReport,
};
use quorate_transport::{Link, LinkError, Service, Transport};

use crate::state::core::Core;

/// Timeout for fetching a node's status report. A core that misses it counts as down in the quorum
/// check for a leave, and has no report in the cluster status.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_millis(700);

/// A transport that is supplied later, because it starts after Raft and the services to which it
/// dispatches. Until then, every node is unreachable.
#[derive(Clone, Default)]
pub(crate) struct DeferredTransport(Arc<OnceLock<Transport>>);

impl DeferredTransport {
    pub(crate) fn set(&self, transport: &Transport) {
        self.0.get_or_init(|| transport.clone());
    }

    pub(crate) fn get(&self) -> Option<&Transport> {
        self.0.get()
    }

    pub(crate) fn link(&self, service: Service) -> Arc<dyn Link> {
        let transport = self.clone();
        Arc::new(DeferredLink { transport, service })
    }

    pub(crate) async fn call(
        &self,
        to: NodeId,
        service: Service,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, LinkError> {
        let Some(transport) = self.get() else {
            let detail = String::from("this node's transport has not started yet");
            return Err(LinkError::Unreachable { to, detail });
        };
        transport.call(to, service, request, timeout).await
    }
}

struct DeferredLink {
    transport: DeferredTransport,
    service: Service,
}

impl Link for DeferredLink {
    fn call(
        &self,
        to: NodeId,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LinkError>> {
        let transport = self.transport.clone();
        let service = self.service;
        Box::pin(async move { transport.call(to, service, request, timeout).await })
    }
}

/// The cluster state and the means to call the nodes that it lists.
#[derive(Clone)]
pub(crate) struct Peers {
    core: Core,
    transport: DeferredTransport,
}

impl Peers {
    pub(crate) const fn new(core: Core, transport: DeferredTransport) -> Self {
        Self { core, transport }
    }

    pub(crate) const fn core(&self) -> &Core {
        &self.core
    }

    pub(crate) const fn transport(&self) -> &DeferredTransport {
        &self.transport
    }

    pub(crate) async fn call(
        &self,
        node: NodeId,
        request: &ControlRequest,
        timeout: Duration,
    ) -> Result<ControlResponse, String> {
        let request = request.encode().into();
        let call = self
            .transport
            .call(node, Service::Control, request, timeout);
        let response = call.await.map_err(|error| error.to_string())?;
        ControlResponse::decode(&response).map_err(|error| error.to_string())
    }

    /// Like [`Self::call`], but reports both a refusal and a failed call as a refusal.
    pub(crate) async fn request(
        &self,
        node: NodeId,
        request: &ControlRequest,
        timeout: Duration,
    ) -> Result<ControlResponse, ControlRefusal> {
        let response = self.call(node, request, timeout).await;
        match response.map_err(unavailable)? {
            ControlResponse::Refused(refusal) => Err(refusal),
            response => Ok(response),
        }
    }

    /// Fetches another node's status report. Returns `None` if it does not respond in time.
    pub(crate) async fn fetch_report(&self, node: NodeId) -> Option<NodeReport> {
        match self
            .call(node, &ControlRequest::Report, REPORT_TIMEOUT)
            .await
        {
            Ok(ControlResponse::Report(report)) => Some(report),
            _ => None,
        }
    }

    /// Whether another core responds, and reports that its disk is neither slow nor nearly full.
    pub(crate) async fn has_good_disk(&self, node: NodeId) -> bool {
        let report = self.fetch_report(node).await;
        report.is_some_and(|report| report.disk == Some(DiskState::Ok))
    }

    /// Whether `node` is this node or answers a request for its status report.
    pub(crate) async fn is_reachable(&self, node: NodeId) -> bool {
        node == self.core.node() || self.fetch_report(node).await.is_some()
    }
}

pub(crate) fn not_allowed(reason: impl ToString) -> ControlRefusal {
    ControlRefusal::NotAllowed {
        detail: reason.to_string(),
    }
}

/// Builds the refusal for a transient failure, such as a missing quorum. The caller may retry.
pub(crate) fn unavailable(reason: impl ToString) -> ControlRefusal {
    ControlRefusal::Unavailable {
        detail: reason.to_string(),
    }
}
