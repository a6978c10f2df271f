//! The MQTT broker of one Quorate node: listeners, client connections, sessions and message
//! routing.
//!
//! Start one with [`Broker::start`] and a [`BrokerConfig`]. Clients are served by *reactors*:
//! event-loop threads that each own a share of the connections and sessions. The crate does no
//! consensus itself. It reaches the replicated cluster state and the *message log*, which stores
//! messages for persistent sessions, through the [`ControlPlane`] trait, and forwards messages to
//! other nodes through [`Peers`]. [`SteppedBroker`] runs the same reactors without threads, for the
//! simulator.
//!
//! | Subject | Main modules |
//! | --- | --- |
//! | Setup | `broker`, `config`, `metrics` |
//! | Client connections | `listener`, `connection`, `tls`, `quic`, `websocket`, `authentication` |
//! | Event loop | `reactor`, `mailbox`, `deadlines`, `shared` |
//! | Sessions | `session_table`, `persistent_session`, `resume_merge`, `message_log` |
//! | Delivery | `routing`, `peers`, `retained_cursor`, `pending_retained` |
//! | Cluster state | `control_plane`, `proposals` |
//!
//! The modules whose names are less obvious:
//!
//! - `shared`: the state that all reactors share.
//! - `mailbox`, `deadlines`: a reactor's event queue and timer queue.
//! - `session_addr`: the location of a session within the node.
//! - `resume_merge`: orders the stored messages of a persistent session that has just reconnected.
//! - `proposals`: queues the commands that change the cluster state. `in_flight_commands` counts
//!   the commands still awaiting a result.
//! - `filter_set`: the topic filters of one session.
//! - `ban_set`: new bans, used to find the clients that must be disconnected.
//! - `partial_packets`: limits the memory used by partially received packets.

mod authentication;
mod ban_set;
mod broker;
mod config;
mod connection;
mod control_plane;
mod deadlines;
mod filter_set;
mod in_flight_commands;
mod listener;
mod listener_transport;
mod log_throttle;
mod mailbox;
mod message_log;
mod metrics;
mod partial_packets;
mod peers;
mod pending_retained;
mod persistent_session;
mod proposals;
pub mod proxy_protocol;
mod quic;
mod reactor;
mod resume_merge;
mod retained_cursor;
mod routing;
mod session_addr;
mod session_table;
mod shared;
mod slab;
mod stepped_broker;
mod tls;
mod token_bucket;
pub mod websocket;

pub use authentication::{GenerateLineError, ParseLineError, TextError, UserFileError, user_line};
pub use broker::{Broker, StartError};
pub use config::{AuthenticationConfig, BrokerConfig, ListenerConfig, SharedStrategy};
pub use control_plane::{
    AssignmentCallback, Committed, ControlPlane, ProposalCallback, ReadCallback, Unavailable,
    VisibilityWait,
};
pub use listener::ListenerError;
pub use listener_transport::{ListenerTransport, WebSocketConfig};
pub use metrics::Metrics;
pub use peers::{Peers, ServingLease};
pub use stepped_broker::SteppedBroker;
pub use tls::{CertificateError, ClientCertificates, TlsConfig, TlsVersion};
