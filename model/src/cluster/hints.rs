//! Records which nodes hold *hints* for another node: messages that have been acknowledged to their
//! publishers although that node has not received them yet. If a holder fails, the record tells the
//! other node that its subscribers have missed messages. See `docs/design/forwarding.md`.

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::{NodeId, Revision};
use crate::table::Schema;

/// The hints for the current incarnation of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Hints {
    /// In ascending order.
    pub holders: Vec<NodeId>,
    /// The latest revision at which hints were lost.
    pub lost_at: Option<Revision>,
}

/// What a node reports about its hints for a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum HintStatus {
    /// The node may acknowledge messages without waiting for the peer.
    Held,
    /// Like `Held`, but the node has had to discard some hints.
    Overflowed,
    /// The peer has received all remaining hints.
    Delivered,
}

impl Hints {
    pub(crate) fn set_holder(&mut self, node: NodeId, is_holder: bool) {
        match (self.holders.binary_search(&node), is_holder) {
            (Err(index), true) => self.holders.insert(index, node),
            (Ok(index), false) => drop(self.holders.remove(index)),
            _ => {}
        }
    }
}

/// Keyed by the node that the hints are for. Empty rows are not stored.
pub(crate) struct HintsByNode;

impl Schema for HintsByNode {
    const TAG: u8 = 25;
    type Key = NodeId;
    type Value = Hints;

    fn hash(node: &NodeId, hints: &Hints, hasher: &mut RowHasher) {
        hasher.write_u64(node.get());
        hasher.write_option(hints.lost_at.map(Revision::get));
        for holder in &hints.holders {
            hasher.write_u64(holder.get());
        }
    }

    fn row_bytes(_: &NodeId, hints: &Hints) -> usize {
        32 + 8 * hints.holders.len()
    }
}
