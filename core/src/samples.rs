//! Commands that the tests of several modules use.

use quorate_model::ids::{Epoch, Revision};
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
