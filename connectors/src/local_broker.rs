//! How a connector publishes into its own cluster.

use futures::future::BoxFuture;
use quorate_mqtt::message::Attribution;
use quorate_mqtt::packet::Publication;
use quorate_mqtt::reason::ReasonCode;

pub trait LocalBroker: Send + Sync {
    /// Completes when Quorate has acknowledged the messages, or fails with the index of the first that
    /// it has not. `principal` and the topics are stored names of one tenant.
    ///
    /// `attributions` is empty, or has one for each message.
    fn publish<'a>(
        &'a self,
        principal: &'a str,
        messages: &'a [Publication<'a>],
        attributions: &'a [Attribution],
    ) -> BoxFuture<'a, Result<(), (usize, ReasonCode)>>;
}
