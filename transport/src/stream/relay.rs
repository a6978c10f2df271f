//! A way between two nodes that do not reach each other: a core that reaches both carries
//! what one has for the other.
//!
//! ```text
//! a ── Detour: "for b" ──> core ── Carried: "from a" ──> b
//! ```
//!
//! The first frame of each flow says that, and all others pass as they are. Whoever ends one
//! half ends the other.

use std::time::Duration;

use bytes::Bytes;
use quorate_model::ids::{Incarnation, NodeId, Origin};

use crate::endpoint::Transport;
use crate::rpc::link::LinkError;
use crate::rpc::service::{KnownPeer, Service};
use crate::stream::one_way::{OneWayReceiver, OneWaySender};

/// How long the other half may take to come about.
const ONWARD: Duration = Duration::from_secs(1);

impl Transport {
    /// A flow to `to` by way of the core `by`. It may be lost at once: nobody knows yet
    /// whether the core reaches the node.
    pub async fn open_detour(
        &self,
        by: NodeId,
        to: NodeId,
        timeout: Duration,
    ) -> Result<OneWaySender, LinkError> {
        let mut flow = self.open_flow(by, Service::Detour, timeout).await?;
        let address = Bytes::copy_from_slice(&to.get().to_le_bytes());
        flow.send(&[address]).await?;
        Ok(flow)
    }

    /// A core's part: carries what a node has for another one, until either has enough.
    pub async fn carry(self, from: KnownPeer, mut flow: OneWayReceiver) {
        let Ok(Some(address)) = flow.receive_one().await else {
            return;
        };
        let Ok(to) = address[..].try_into().map(u64::from_le_bytes) else {
            return tracing::debug!(node = %from.node, "a detour leads nowhere");
        };
        let to = NodeId::new(to);
        let mut onward = match self.open_flow(to, Service::Carried, ONWARD).await {
            Ok(onward) => onward,
            Err(error) => return tracing::debug!(%error, "a detour ends here"),
        };
        let mut frames = vec![sender(&from)];
        let mut lost = std::pin::pin!(onward.lost());
        while onward.send(&frames).await.is_ok() {
            frames.clear();
            let received = tokio::select! {
                received = flow.receive(&mut frames) => received,
                () = &mut lost => return,
            };
            if !matches!(received, Ok(1..)) {
                return;
            }
        }
    }
}

fn sender(from: &KnownPeer) -> Bytes {
    let (node, incarnation) = (from.node.get(), from.incarnation.get());
    let bytes = [node.to_le_bytes(), incarnation.to_le_bytes()];
    Bytes::copy_from_slice(bytes.as_flattened())
}

/// Whose flow it is that a core has carried here.
pub(crate) async fn carried_from(flow: &mut OneWayReceiver) -> Option<Origin> {
    let frame = flow.receive_one().await.ok()??;
    let (node, incarnation) = frame.split_at_checked(size_of::<u64>())?;
    Some(Origin {
        node: NodeId::new(u64::from_le_bytes(node.try_into().ok()?)),
        incarnation: Incarnation::new(u64::from_le_bytes(incarnation.try_into().ok()?)),
    })
}
