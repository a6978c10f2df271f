//! Typed RPC client for one Raft peer: encodes requests, and decodes and validates responses.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{NetworkError, RPCError, StreamingError, Unreachable};
use quorate_model::ids::NodeId;
use quorate_transport::{Link, LinkError};

use crate::raft::types::TypeConfig;
use crate::raft::wire::check;
use crate::raft::wire::message::{PeerRequest, PeerResponse, Refusal};

/// Client for one peer. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) node: NodeId,
    link: Arc<dyn Link>,
    max_message_bytes: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PeerError {
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The peer refused the request, or its response failed validation.
    #[error("node {node} refused the request: {refusal}")]
    Refused { node: NodeId, refusal: Refusal },
    #[error("node {node} sent an unexpected response")]
    UnexpectedResponse { node: NodeId },
}

impl Peer {
    pub(crate) fn new(node: NodeId, link: Arc<dyn Link>, max_message_bytes: usize) -> Self {
        Self {
            node,
            link,
            max_message_bytes,
        }
    }

    pub(crate) async fn call(
        &self,
        request: &PeerRequest,
        timeout: Duration,
    ) -> Result<PeerResponse, PeerError> {
        self.call_encoded(request.encode(), timeout).await
    }

    pub(crate) async fn call_encoded(
        &self,
        request: Bytes,
        timeout: Duration,
    ) -> Result<PeerResponse, PeerError> {
        if request.len() > self.max_message_bytes {
            return Err(PeerError::Link(LinkError::TooLarge {
                to: self.node,
                bytes: request.len(),
                limit: self.max_message_bytes,
            }));
        }
        let encoded_response = self.link.call(self.node, request, timeout).await?;
        let node = self.node;
        let refused = |refusal| PeerError::Refused { node, refusal };
        match PeerResponse::decode(&encoded_response, self.max_message_bytes) {
            Ok(PeerResponse::Refused(refusal)) | Err(refusal) => Err(refused(refusal)),
            Ok(response) => {
                check::check_response(&response).map_err(refused)?;
                Ok(response)
            }
        }
    }

    pub(crate) fn unexpected_response(&self) -> PeerError {
        PeerError::UnexpectedResponse { node: self.node }
    }
}

/// openraft backs off after one `Unreachable` error, but only after repeated `Network` errors. A
/// call that timed out has already waited; all other errors need the backoff to avoid a busy loop.
impl From<PeerError> for RPCError<TypeConfig> {
    fn from(error: PeerError) -> Self {
        match error {
            PeerError::Link(LinkError::Timeout { .. }) => Self::Network(NetworkError::new(&error)),
            PeerError::Link(_)
            | PeerError::Refused { .. }
            | PeerError::UnexpectedResponse { .. } => Self::Unreachable(Unreachable::new(&error)),
        }
    }
}

impl From<PeerError> for StreamingError<TypeConfig> {
    fn from(error: PeerError) -> Self {
        Self::Unreachable(Unreachable::new(&error))
    }
}
