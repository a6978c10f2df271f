//! The MQTT broker of one Quorate node: client connections, sessions and message routing.
//!
//! Start one with [`Broker::start`] and a [`BrokerConfig`]. The crate does no consensus itself. It
//! reaches the cluster state and the message log through [`ControlPlane`] and [`LogDriver`], and
//! forwards messages to other nodes through [`Peers`]. [`SteppedBroker`] runs the same code without
//! threads, for the simulator. TLS, WebSocket, QUIC and the PROXY protocol are in
//! [`quorate_listener`].
//!
//! Clients are served by *reactors*: event-loop threads that each own a share of the connections
//! and sessions. A reactor is made of *components*, which own their state. A component's *handler*
//! borrows it together with the lower components that it calls, and asks for anything else with an
//! *effect*, which the event loop runs before the next packet.
//!
//! A subject imports only the subjects below it in this table, and its `mod.rs` lists its parts. To
//! read the crate, start at `Reactor::run_turn` in `runtime/reactor.rs` and go down.
//!
//! | Subject | Contents |
//! | --- | --- |
//! | `runtime` | The threads: the event loop, and the handles that start and stop a broker |
//! | `clients` | A client's lifecycle: accepting, CONNECT, ownership and disconnecting |
//! | `messaging` | SUBSCRIBE, PUBLISH and the delivery of messages |
//! | `shared` | One struct that connects the parts that all reactors share |
//! | `cluster` | The node-wide drivers that talk to cores and peers; the lease and the policy |
//! | `state` | Connections, sessions, the router, mailboxes, timers and effects |
//! | `internode` | The protocols between nodes, without I/O |
//! | `telemetry` | Metrics, health and traces |
//! | `config` | The settings that the broker reads |
//! | `util` | Identifiers, clocks and containers |

mod clients;
mod cluster;
mod config;
mod internode;
mod messaging;
mod runtime;
mod shared;
mod state;
mod telemetry;
mod util;

pub use cluster::{Peers, ServingLease};
pub use config::{BrokerConfig, Slices};
pub use internode::control_plane::{
    Committed, ControlPlane, MAX_VISIBILITY_WAIT, ProposalCallback, Unavailable, UnavailableCause,
};
pub use internode::log_driver::{LogCall, LogCallback, LogDriver};
pub use internode::peers::LinkFault;
pub use quorate_listener::{
    CertificateError, Expiry, ListenerError, MemoryStream, authority_key_hashes,
};
pub use runtime::{
    Broker, BrokerAdmin, ClientLoad, ClientReport, Configurator, Consequences, ConsumerCheck,
    Examination, GroupLoad, ListenerReport, Monitor, Obstacle, StartError, SteppedBroker,
    SteppedHandle, SteppedReactor, SubscriptionReport,
};
pub use state::tenant_traffic::TenantRates;
pub use telemetry::descriptors::Descriptors;
pub use telemetry::disconnects::Disconnect;
pub use telemetry::health::{Condition, Health, MemoryUsage, Pressure, ShardSuccesses};
pub use telemetry::incidents::{DeliveryFailure, Incident, IncidentKind, RequestFailure};
pub use telemetry::metrics::Metrics;
pub use telemetry::reader_lag::ReaderLag;
pub use telemetry::refusals::{RefusalCause, Refusals, RefusedConnection};
pub use telemetry::scanners::Scanner;
pub use telemetry::trace::{TraceEvent, TraceEvents, TraceFilter, TraceKind, Tracer};
pub use telemetry::traffic::{
    BranchReport, MAX_REPORTED_BRANCHES, MessagePreview, Rate, TreeKey, TreeReport, Watched,
};
