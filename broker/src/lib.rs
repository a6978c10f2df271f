//! The data plane: listeners, connections, sessions of this node's clients, routing.

mod arrivals;
mod authentication;
mod banned;
mod broker;
mod carrier;
mod config;
mod connection;
mod control_plane;
mod deadlines;
mod filter_set;
mod kept_session;
mod listener;
mod mailbox;
mod message_log;
mod metrics;
mod neighbours;
mod places;
mod proposals;
pub mod proxy_protocol;
mod quic;
mod reactor;
mod remark;
mod replay;
mod returning;
mod routing;
mod seat;
mod session_table;
mod shared;
mod tls;
mod token_bucket;
mod turns;
mod undecided;
mod unfinished;
pub mod websocket;

pub use authentication::{LineFault, TextFault, UserFileError, UserLineError, user_line};
pub use broker::{Broker, StartError};
pub use carrier::{ListenerTransport, WebSocketConfig};
pub use config::{AuthenticationConfig, BrokerConfig, ListenerConfig, SharedStrategy};
pub use control_plane::{
    AssignmentCallback, Committed, ControlPlane, ProposalCallback, ReadCallback, Unavailable,
    VisibilityWait,
};
pub use listener::ListenerError;
pub use metrics::Metrics;
pub use neighbours::{Peers, ServingLease};
pub use tls::{CertificateError, ClientCertificates, TlsConfig, TlsVersion};
pub use turns::SteppedBroker;
