//! The broker's threads, and the handles by which a node controls them.
//!
//! - `stepped` runs a broker without threads, for the simulator and for benchmarks.
//! - `handle` starts and stops a broker.
//! - `configurator` opens and closes its listeners, and changes its settings.
//! - `admin` serves the admin API's requests about this node's clients.
//! - `examination` finds what holds up one client.
//! - `monitor` watches the broker's health and memory.
//! - `quic_host` passes QUIC connections to the reactors.
//! - `reactor` is the event loop, which calls the handlers of all other subjects.
//! - `inbox` decides in which order a reactor handles its mailbox's events.
//! - `fixture` is a reactor's state without a loop, for the unit tests of all subjects.

mod admin;
mod configurator;
mod examination;
#[cfg(test)]
pub(crate) mod fixture;
mod handle;
mod inbox;
mod monitor;
mod quic_host;
mod reactor;
mod stepped;

pub use admin::{
    BrokerAdmin, ClientLoad, ClientReport, ConsumerCheck, GroupLoad, ListenerReport,
    SubscriptionReport,
};
pub use configurator::{Configurator, Consequences, StartError};
pub use examination::{Examination, Obstacle};
pub use handle::Broker;
pub use monitor::Monitor;
pub use stepped::{SteppedBroker, SteppedHandle, SteppedReactor};
