//! What nodes ask of each other, and who may ask what.

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{Incarnation, NodeId, Origin};

use crate::admission::token::SessionBinding;
use crate::stream::one_way::OneWayReceiver;

/// A kind of stream. The number is on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Service {
    /// A stranger asks to be let in.
    Admission = 1,
    /// The Raft group: among cores alone.
    Raft = 2,
    /// Joining, leaving, status.
    Control = 3,
    /// Replicants follow the cores.
    Feed = 4,
    /// What clients publish, between the nodes that serve them.
    Messages = 5,
    /// The same for a node that the sender does not reach: to a core that may.
    Detour = 6,
    /// The same from the core to that node.
    Carried = 7,
    /// The Raft groups of the message log: among cores alone.
    Shard = 8,
    /// Nodes have messages kept, and read them.
    Log = 9,
}

/// Who is on the other side, as its certificate says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// Nobody knows; a proof has to be bound to this session.
    Stranger(SessionBinding),
    Node(KnownPeer),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownPeer {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub name: NodeName,
    pub roles: Roles,
}

impl KnownPeer {
    pub const fn life(&self) -> Origin {
        Origin {
            node: self.node,
            incarnation: self.incarnation,
        }
    }
}

/// Answers what others ask.
pub trait Serve: Send + Sync + 'static {
    /// Returns the response to a request, even to a malformed one. The future must be cancel-safe:
    /// it is dropped when the caller abandons the call or the connection closes.
    fn serve(&self, caller: Caller, service: Service, request: Bytes) -> BoxFuture<'static, Bytes>;

    /// Takes in what a node sends one way. Who drops the flow before its end tells
    /// the sender so; that is also what those do who expect none.
    fn receive(&self, _: KnownPeer, _: Service, _: OneWayReceiver) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}

impl Service {
    pub(crate) const ALL: [Self; 9] = [
        Self::Admission,
        Self::Raft,
        Self::Control,
        Self::Feed,
        Self::Messages,
        Self::Detour,
        Self::Carried,
        Self::Shard,
        Self::Log,
    ];

    pub(crate) fn of_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|it| *it as u8 == number)
    }

    /// A replicant's certificate opens no Raft stream, and no certificate opens
    /// nothing but the door.
    pub(crate) const fn is_open_to(self, caller: &Caller) -> bool {
        match (self, caller) {
            (Self::Admission, Caller::Stranger(_)) => true,
            (Self::Admission, Caller::Node(_)) | (_, Caller::Stranger(_)) => false,
            // Who carries is believed whose messages it carries.
            (Self::Raft | Self::Carried | Self::Shard, Caller::Node(peer)) => peer.roles.is_core(),
            (
                Self::Control | Self::Feed | Self::Messages | Self::Detour | Self::Log,
                Caller::Node(_),
            ) => true,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn who_may_open_what() {
        let stranger = Caller::Stranger(SessionBinding([0; 32]));
        let node = |roles| {
            Caller::Node(KnownPeer {
                node: NodeId::new(1),
                incarnation: Incarnation::new(1),
                name: NodeName::new("n@h").unwrap(),
                roles,
            })
        };
        let open = |caller: &Caller| Service::ALL.map(|service| service.is_open_to(caller));
        let but = |closed: &[Service]| Service::ALL.map(|service| !closed.contains(&service));
        assert_eq!(open(&stranger), but(&Service::ALL[1..]));
        let to_replicants = but(&[
            Service::Admission,
            Service::Raft,
            Service::Carried,
            Service::Shard,
        ]);
        assert_eq!(open(&node(Roles::Replicant)), to_replicants);
        assert_eq!(open(&node(Roles::Core)), but(&[Service::Admission]));
        assert_eq!(open(&node(Roles::Both)), but(&[Service::Admission]));
    }
}
