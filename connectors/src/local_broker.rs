//! How a connector publishes into its own cluster.

use futures::future::BoxFuture;
use quorate_model::retained::RetainedOwner;
use quorate_mqtt::packet::Publication;
use quorate_mqtt::reason::ReasonCode;

pub trait LocalBroker: Send + Sync {
    /// Completes when Quorate has acknowledged the messages, or fails with the index of the first that
    /// it has not. `principal` and the topics are stored names of one tenant.
    ///
    /// `owners` is empty, or has for each message the client whose retained quota it counts
    /// against, instead of that of `principal`.
    fn publish<'a>(
        &'a self,
        principal: &'a str,
        messages: &'a [Publication<'a>],
        owners: &'a [RetainedOwner],
    ) -> BoxFuture<'a, Result<(), (usize, ReasonCode)>>;
}
