//! *Connectors*: the sinks that deliver messages to other systems, and the sources that fetch them.
//! `docs/design/connectors.md` describes the protocol.
//!
//! To add a kind, write one file in `kinds` that implements `Sink` or `Source` and declares its
//! options, and list it in [`KINDS`]. The command line, the API and the console follow that list.
//!
//! - `worker`: runs this node's connectors, with their retries and checkpoints.
//! - `definition`: validates what operators write, and separates the secrets from it.
//! - `edit`: what an edit of a connector means for its waiting messages.
//! - `rule_test`: tries a rule on a sample.
//! - `kinds`: HTTP, PostgreSQL, Kafka, MQTT and this cluster.
//! - `schemas`: binds rules to Protobuf schemas.
//! - `payload_decoder`: shows binary payloads as JSON.
//! - `publisher`, `local_broker`: publish into this cluster.
//! - `contract`: the traits that a kind implements.
//! - `loop_guard`: keeps a message from returning to where it has been.
//! - `settings`: typed access to a connector's URL and options.
//! - `message`: the fields that rules and templates see.
//! - `sparkplug`: the topics and the standard rule for Sparkplug B.
//! - `message_id`: a message's stable ID, and how it crosses bridges.
//! - `tenancy`: a connector's tenant, and the addresses that it may reach.
//! - `sockets`: the node's budget of connections and receive buffers.

mod contract;
pub mod definition;
pub mod edit;
mod kinds;
mod local_broker;
mod loop_guard;
mod message;
mod message_id;
mod payload_decoder;
mod publisher;
mod rule_test;
pub mod schemas;
mod settings;
mod sockets;
pub mod sparkplug;
mod tenancy;
mod worker;

pub use contract::{
    Attempt, Delivery, Fault, Incoming, IncomingMessage, Kind, Limits, OpenedSink, OpenedSource,
    Opener, Order, Outcome, PresenceRow, PresenceTable, SendError, Sending, Sink, Source,
    Unavailable,
};
pub use kinds::{KINDS, NetworkOpener, REPUBLISH_URL, SPARKPLUG_CERTIFICATES, original_client};
pub use local_broker::LocalBroker;
pub use message::{Message, captured_filters};
pub use payload_decoder::PayloadDecoder;
pub use rule_test::{RuleOutcome, Sample, test_rule};
pub use settings::{Input, InvalidSetting, OptionSpec, Settings, escaping};
pub use worker::{
    BirthStore, ClientDirectory, ClientEpochs, ClientPage, ConnectedClient, Host, State, Status,
    UNPUBLISHABLE, Workers,
};
