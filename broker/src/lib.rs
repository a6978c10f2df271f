//! The MQTT broker of one Quorate node: listeners, client connections, sessions and message
//! routing.
//!
//! Start one with [`Broker::start`] and a [`BrokerConfig`]. The crate does no consensus itself. It
//! reaches the cluster state and the message log through the [`ControlPlane`] trait, and forwards
//! messages to other nodes through [`Peers`]. [`SteppedBroker`] runs the same code without threads,
//! for the simulator.
//!
//! Clients are served by *reactors*: event-loop threads that each own a share of the connections
//! and sessions. A reactor is made of *components*, which own their state. A component's *handler*
//! borrows it together with the lower components that it calls, and asks for anything else with an
//! *effect*, which the event loop runs before the next packet.
//!
//! A module imports only the modules that follow it in this table. To read the crate, start at
//! `Reactor::run_turn` and go down.
//!
//! | Layer | Modules |
//! | --- | --- |
//! | Threads | `broker`, `reactor`, `quic` |
//! | Input | `revocation`, `shedding`, `ingress`, `connect` |
//! | Operations | `ownership`, `subscribe`, `publish`, `presence` |
//! | Delivery | `persistent`, `retained`, `forwarding`, `delivery`, `authorization` |
//! | Shared by the reactors | `shared`, `cluster`, `mailbox`, `message_log`, `peers`, `routing` |
//! | A reactor's tables | `session`, `connection`, `turn` |
//! | Interface to the cluster | `proposals`, `control_plane` |
//! | Protocols and settings | `config`, `tls`, `websocket`, `proxy_protocol` |
//! | Observability | `trace`, `disconnects`, `statistics` |
//! | Basics | `quotas`, `metrics`, `health`, `backlog`, `ids`, `util` |

mod authorization;
mod backlog;
mod broker;
mod cluster;
mod config;
mod connect;
mod connection;
mod control_plane;
mod delivery;
mod disconnects;
#[cfg(test)]
mod fixture;
mod forwarding;
mod health;
mod ids;
mod ingress;
mod mailbox;
mod message_log;
mod metrics;
mod ownership;
mod peers;
mod persistent;
mod presence;
mod proposals;
pub mod proxy_protocol;
mod publish;
mod quic;
mod quotas;
mod reactor;
mod retained;
mod revocation;
mod routing;
mod session;
mod shared;
mod shedding;
mod statistics;
mod subscribe;
mod tls;
mod trace;
mod turn;
mod util;
pub mod websocket;

pub use broker::{
    Broker, BrokerAdmin, ClientReport, Monitor, StartError, SteppedBroker, SubscriptionReport,
};
pub use cluster::{Peers, ServingLease};
pub use config::BrokerConfig;
pub use connection::ListenerError;
pub use control_plane::{
    AssignmentCallback, BRIEF_VISIBILITY_WAIT, Committed, ControlPlane, ProposalCallback,
    ReadCallback, Unavailable,
};
pub use disconnects::Disconnect;
pub use health::{Condition, Health, MemoryUsage, Pressure};
pub use metrics::Metrics;
pub use peers::LinkFault;
pub use tls::CertificateError;
pub use trace::{TraceEvent, TraceEvents, TraceFilter, TraceKind, Tracer};
