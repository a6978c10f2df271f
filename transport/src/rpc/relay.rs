//! Relays a one-way stream through a core, for two nodes that cannot reach each other directly.
//!
//! ```text
//! a ── Service::Relay, "to b" ──> core ── Service::Relayed, "from a" ──> b
//! ```
//!
//! The first frame of each hop names the destination or the origin; all other frames pass through
//! unchanged. When either hop ends, the core ends the other.

use bytes::Bytes;
use quorate_model::ids::{Incarnation, NodeId, Origin};

use crate::rpc::one_way::{OneWayReceiver, OneWaySender};
use crate::rpc::service::KnownPeer;

pub(crate) fn encode_destination(to: NodeId) -> Bytes {
    Bytes::copy_from_slice(&to.get().to_le_bytes())
}

/// Reads the first frame of the first hop.
pub(crate) async fn read_destination(
    from: &KnownPeer,
    stream: &mut OneWayReceiver,
) -> Option<NodeId> {
    let frame = stream.receive_one().await.ok()??;
    let Ok(to) = frame[..].try_into().map(u64::from_le_bytes) else {
        tracing::debug!(node = %from.node, "relay request has a malformed destination");
        return None;
    };
    Some(NodeId::new(to))
}

/// Copies the frames of the first hop to the second until either ends.
pub(crate) async fn copy_frames(
    from: &KnownPeer,
    mut incoming: OneWayReceiver,
    mut outgoing: OneWaySender,
) {
    // The first frame of the second hop tells the destination which node the stream is from.
    let mut frames = vec![encode_origin(from)];
    let mut outgoing_closed = std::pin::pin!(outgoing.closed());
    while outgoing.send(&frames).await.is_ok() {
        frames.clear();
        let received = tokio::select! {
            received = incoming.receive(&mut frames) => received,
            () = &mut outgoing_closed => return,
        };
        if !matches!(received, Ok(1..)) {
            return;
        }
    }
}

fn encode_origin(from: &KnownPeer) -> Bytes {
    let node = from.node.get();
    let incarnation = from.incarnation.get();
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
