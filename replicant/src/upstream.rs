//! The replicant's connection to the cluster: its transport, and the core that it replicates from
//! and sends its requests to.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_model::ids::NodeId;
use quorate_model::protocol::control::{ControlRequest, ControlResponse};
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::protocol::wire;
use quorate_model::session::ReactorCursor;
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Replies, RequestRejection};
use quorate_transport::{Backoff, Service, Transport};
use tokio::sync::watch;

/// Long enough for the core to wait out a leader election.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("the node is shutting down; the outcome is unknown")]
    Stopped,
    #[error("the cluster refused this node's request: {0}")]
    Rejected(RequestRejection),
    #[error("a core refused this node's request: {0}")]
    Refused(FeedRefusal),
}

#[derive(Default)]
pub(crate) struct Upstream {
    /// `None` while the node is not a member.
    transport: Mutex<Option<Transport>>,
    current: watch::Sender<Option<(NodeId, Transport)>>,
    /// The latest cursor of each reactor, which every heartbeat repeats.
    cursors: Mutex<BTreeMap<u8, ReactorCursor>>,
}

impl Upstream {
    pub(crate) fn current(&self) -> Option<(NodeId, Transport)> {
        self.current.borrow().clone()
    }

    pub(crate) fn set_transport(&self, transport: &Transport) {
        *self.transport.lock() = Some(transport.clone());
    }

    pub(crate) fn switch_to(&self, core: NodeId, transport: &Transport) {
        self.current.send_replace(Some((core, transport.clone())));
    }

    /// Returns the transport, for the caller to shut down.
    pub(crate) fn disconnect(&self) -> Option<Transport> {
        self.current.send_replace(None);
        self.cursors.lock().clear();
        self.transport.lock().take()
    }

    pub(crate) async fn wait_until_disconnected(&self) {
        // `self` holds the sender, so the channel cannot close.
        let _ = self.current.subscribe().wait_for(Option::is_none).await;
    }

    pub(crate) fn set_cursor(&self, cursor: ReactorCursor) {
        self.cursors.lock().insert(cursor.reactor, cursor);
    }

    pub(crate) fn cursors(&self) -> Vec<ReactorCursor> {
        self.cursors.lock().values().cloned().collect()
    }

    /// Sends one control request to any other member and decodes the response.
    pub(crate) async fn call_control(
        &self,
        node: NodeId,
        request: ControlRequest,
        timeout: Duration,
    ) -> Result<ControlResponse, String> {
        let transport = self.transport.lock().clone();
        let transport = transport.ok_or("this node is not in a cluster")?;
        let call = transport.call(node, Service::Control, request.encode().into(), timeout);
        let response = call.await.map_err(|error| error.to_string())?;
        ControlResponse::decode(&response).map_err(|error| error.to_string())
    }

    /// Sends `message` to the current upstream until it gets an outcome or a permanent refusal.
    /// Duplicates are harmless, as the sequence number is unchanged. `decode` extracts the encoded
    /// outcome or the refusal from a response.
    pub(crate) async fn submit(
        &self,
        service: Service,
        message: Bytes,
        decode: impl Fn(&[u8]) -> Result<Result<Vec<u8>, FeedRefusal>, String>,
    ) -> Result<Replies, ProposeError> {
        let mut upstream = self.current.subscribe();
        let mut backoff = Backoff::default();
        loop {
            let target = upstream.borrow_and_update().clone();
            let Some((core, transport)) = target else {
                if upstream.changed().await.is_err() {
                    return Err(ProposeError::Stopped);
                }
                continue;
            };
            let call = transport.call(core, service, message.clone(), CALL_TIMEOUT);
            let response = tokio::select! {
                biased;
                response = call => response,
                // Retry on the new upstream at once instead of waiting for the old one to time out.
                _ = upstream.changed() => continue,
            };
            // The three nested results say, from the outside in, whether the call succeeded,
            // whether the response could be decoded, and whether the core accepted the request.
            match response.map(|response| decode(&response)) {
                Ok(Ok(Ok(outcome))) => match wire::decode_outcome::<Command>(&outcome) {
                    Ok(outcome) => return outcome.map_err(ProposeError::Rejected),
                    Err(error) => {
                        tracing::warn!(%core, %error, "failed to decode a proposal outcome; retrying");
                    }
                },
                Ok(Ok(Err(
                    refusal @ (FeedRefusal::Malformed { .. }
                    | FeedRefusal::NotAllowed { .. }
                    | FeedRefusal::TooLarge { .. }),
                ))) => return Err(ProposeError::Refused(refusal)),
                other => tracing::debug!(%core, result = ?other, "proposal failed; retrying"),
            }
            tokio::select! {
                biased;
                Ok(()) = upstream.changed() => backoff.reset(),
                () = backoff.wait() => {}
            }
        }
    }
}
