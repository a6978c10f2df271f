//! Relays a one-way stream through a core (a node that runs Raft), for two nodes that cannot reach
//! each other directly.
//!
//! ```text
//! a ── Service::Relay, "to b" ──> core ── Service::Relayed, "from a" ──> b
//! ```
//!
//! The first frame of each hop names the destination or the origin; all other frames pass through
//! unchanged. When either hop ends, the core ends the other.

use std::time::Duration;

use bytes::Bytes;
use quorate_model::ids::{Incarnation, NodeId, Origin};

use crate::endpoint::Transport;
use crate::rpc::link::LinkError;
use crate::rpc::service::{KnownPeer, Service};
use crate::stream::one_way::{OneWayReceiver, OneWaySender};

/// Timeout for opening the second hop, from the core to the destination.
const SECOND_HOP_TIMEOUT: Duration = Duration::from_secs(1);

impl Transport {
    /// Opens a one-way stream to `to` through the core `via`. Success does not mean that the core
    /// can reach `to`; if it cannot, the stream closes shortly afterwards.
    pub async fn open_relayed(
        &self,
        via: NodeId,
        to: NodeId,
        timeout: Duration,
    ) -> Result<OneWaySender, LinkError> {
        let mut stream = self.open_one_way(via, Service::Relay, timeout).await?;
        let destination = Bytes::copy_from_slice(&to.get().to_le_bytes());
        stream.send(&[destination]).await?;
        Ok(stream)
    }

    /// Runs on a core: copies the frames of `incoming` to the destination named in its first frame,
    /// until either hop ends.
    pub async fn relay(self, from: KnownPeer, mut incoming: OneWayReceiver) {
        let Ok(Some(destination)) = incoming.receive_one().await else {
            return;
        };
        let Ok(to) = destination[..].try_into().map(u64::from_le_bytes) else {
            return tracing::debug!(node = %from.node, "relay request has a malformed destination");
        };
        let to = NodeId::new(to);
        let mut outgoing = match self
            .open_one_way(to, Service::Relayed, SECOND_HOP_TIMEOUT)
            .await
        {
            Ok(outgoing) => outgoing,
            Err(error) => return tracing::debug!(%error, "cannot reach the relay destination"),
        };
        // The first frame of the second hop tells the destination which node the stream is from.
        let mut frames = vec![encode_origin(&from)];
        let mut outgoing_closed = std::pin::pin!(outgoing.closed());
        while outgoing.send(&frames).await.is_ok() {
            frames.clear();
            let received = tokio::select! {
                received = incoming.receive(&mut frames) => received,
                () = &mut outgoing_closed => return,
            };
            // `received` holds the number of frames read; 0 means that the stream has ended.
            if !matches!(received, Ok(1..)) {
                return;
            }
        }
    }
}

/// Encodes the sender's node ID and incarnation. The incarnation is a counter that increases
/// whenever the node restarts or rejoins.
fn encode_origin(from: &KnownPeer) -> Bytes {
    let (node, incarnation) = (from.node.get(), from.incarnation.get());
    let bytes = [node.to_le_bytes(), incarnation.to_le_bytes()];
    Bytes::copy_from_slice(bytes.as_flattened())
}

/// Reads the first frame of a relayed stream, which identifies the original sender.
pub(crate) async fn read_origin(stream: &mut OneWayReceiver) -> Option<Origin> {
    let frame = stream.receive_one().await.ok()??;
    let (node, incarnation) = frame.split_at_checked(size_of::<u64>())?;
    Some(Origin {
        node: NodeId::new(u64::from_le_bytes(node.try_into().ok()?)),
        incarnation: Incarnation::new(u64::from_le_bytes(incarnation.try_into().ok()?)),
    })
}
