//! Commands that the tests of several modules use.

use quorate_model::cluster::ClusterName;
use quorate_model::cluster::lease::Lease;
use quorate_model::cluster::member::{Liveness, Member, Roles};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, Epoch, Origin, Revision};
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::{Subscription, SubscriptionParams, SubscriptionRequest};
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;

/// Subscribes a session to `filter` at QoS 1.
pub(crate) fn subscribe(client: &ClientId, epoch: Epoch, filter: &str) -> Command {
    let subscription = Subscription {
        filter: TopicFilter::new(filter).unwrap(),
        since: Revision::default(),
        params: SubscriptionParams {
            qos: QoS::AtLeastOnce,
            no_local: false,
            retain_as_published: false,
            was_logged: false,
            id: 0,
        },
    };
    Command::Subscribe {
        client: client.clone(),
        request: SubscriptionRequest {
            epoch,
            subscription,
            wants_retained: false,
        },
    }
}

/// Forms a cluster of one node with both roles.
pub(crate) fn form(origin: Origin) -> Command {
    let founder = Member {
        id: origin.node,
        name: NodeName::new("one@localhost").unwrap(),
        roles: Roles::Both,
        key: [0; 32],
        addresses: Vec::new(),
        max_version: quorate_model::version::NEWEST,
        memory_limit: None,
        version: String::from("test"),
        incarnation: origin.incarnation,
        liveness: Liveness::Up,
        lease: Lease::default(),
        retiring: false,
    };
    Command::Form {
        id: ClusterId::new(1),
        name: ClusterName::new("test").unwrap(),
        founders: vec![founder],
    }
}
