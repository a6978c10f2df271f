//! The services that nodes offer each other, the rules for which callers may use them, and the
//! [`Serve`] trait that handles their requests.

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{Incarnation, NodeId, Origin};

use crate::pki::session::SessionBinding;
use crate::rpc::one_way::OneWayReceiver;
use crate::rpc::subscription::ServedSubscription;

/// The service that a stream addresses. The discriminants are part of the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Service {
    /// Requests from nodes that are not members yet and want to join or create a cluster.
    Admission = 1,
    /// Traffic of the Raft group that replicates the cluster state. Cores only.
    Raft = 2,
    /// Cluster management among members, such as status reports, certificate renewal and leaving.
    Control = 3,
    /// The feed of cluster state changes that cores push to replicants.
    Feed = 4,
    /// MQTT messages forwarded directly from one node to another.
    Messages = 5,
    /// First hop of relayed MQTT messages: from a sender that cannot reach the destination to a
    /// core.
    Relay = 6,
    /// Second hop of relayed MQTT messages: from the core to the destination.
    Relayed = 7,
    /// Traffic of the Raft groups of the message log. Cores only.
    Shard = 8,
    /// Appends to and reads from the message log.
    Log = 9,
    /// Admin API requests that a replicant forwards to a core, and queries of a node's own state.
    Admin = 10,
    /// Copies of the Raft groups' data, for backup and recovery. Cores only.
    Export = 11,
    /// Renewals of leases, and withdrawals from them.
    Lease = 12,
}

/// The remote side of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// A caller without a certificate, such as a joining node. Its proof that it holds a join
    /// credential must be bound to this TLS session, so that the proof cannot be replayed.
    Unauthenticated(SessionBinding),
    Node(KnownPeer),
}

/// A node whose identity was verified in the handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownPeer {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub name: NodeName,
    pub roles: Roles,
    /// The protocol version that was negotiated for the connection.
    pub protocol: u16,
}

impl KnownPeer {
    pub const fn origin(&self) -> Origin {
        Origin {
            node: self.node,
            incarnation: self.incarnation,
        }
    }
}

/// Handles incoming requests and one-way streams.
pub trait Serve: Send + Sync + 'static {
    /// Returns the response to a request, even to a malformed one. The future must be cancel-safe:
    /// it is dropped when the caller abandons the call or the connection closes.
    fn serve(&self, caller: Caller, service: Service, request: Bytes) -> BoxFuture<'static, Bytes>;

    /// Starts serving a subscription. The default implementation sends no response.
    fn subscribe(&self, _: Caller, _: Service, _request: Bytes) -> ServedSubscription {
        ServedSubscription::new(futures::stream::empty())
    }

    /// Consumes a one-way stream. Dropping the receiver before the stream ends notifies the sender;
    /// the default implementation does so immediately.
    fn receive(&self, _: KnownPeer, _: Service, _: OneWayReceiver) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}

impl Service {
    pub(crate) const ALL: [Self; 12] = [
        Self::Admission,
        Self::Raft,
        Self::Control,
        Self::Feed,
        Self::Messages,
        Self::Relay,
        Self::Relayed,
        Self::Shard,
        Self::Log,
        Self::Admin,
        Self::Export,
        Self::Lease,
    ];

    pub(crate) fn from_u8(number: u8) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|service| *service as u8 == number)
    }

    /// Whether `caller` may use this service. Unauthenticated callers may use only `Admission`, and
    /// the Raft services, `Export` and `Relayed` require a core's certificate.
    pub(crate) const fn is_allowed_for(self, caller: &Caller) -> bool {
        match (self, caller) {
            (Self::Admission, Caller::Unauthenticated(_)) => true,
            (Self::Admission, Caller::Node(_)) | (_, Caller::Unauthenticated(_)) => false,
            // `Relayed` needs a core because the receiver trusts the origin that the relay states.
            (Self::Raft | Self::Relayed | Self::Shard | Self::Export, Caller::Node(peer)) => {
                peer.roles.is_core()
            }
            (
                Self::Control
                | Self::Feed
                | Self::Messages
                | Self::Relay
                | Self::Log
                | Self::Admin
                | Self::Lease,
                Caller::Node(_),
            ) => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_access_depends_on_caller_role() {
        let unauthenticated = Caller::Unauthenticated(SessionBinding([0; 32]));
        let node = |roles| {
            Caller::Node(KnownPeer {
                protocol: 1,
                node: NodeId::new(1),
                incarnation: Incarnation::new(1),
                name: NodeName::new("n@h").unwrap(),
                roles,
            })
        };
        let allowed = |caller: &Caller| Service::ALL.map(|service| service.is_allowed_for(caller));
        let all_except =
            |denied: &[Service]| Service::ALL.map(|service| !denied.contains(&service));
        assert_eq!(allowed(&unauthenticated), all_except(&Service::ALL[1..]));
        let allowed_for_replicants = all_except(&[
            Service::Admission,
            Service::Raft,
            Service::Relayed,
            Service::Shard,
            Service::Export,
        ]);
        assert_eq!(allowed(&node(Roles::Replicant)), allowed_for_replicants);
        for roles in [Roles::Core, Roles::Both] {
            assert_eq!(allowed(&node(roles)), all_except(&[Service::Admission]));
        }
    }
}
