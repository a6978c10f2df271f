//! *Connectors*: the sinks that deliver messages to other systems, and the sources that fetch them.
//! `docs/design/connectors.md` describes the protocol.
//!
//! To add a kind, write one file in `kinds` that implements `Sink` or `Source` and declares its
//! options, and list it in [`KINDS`]. The command line, the API and the console follow that list.
//!
//! - `worker`: runs this node's connectors, with their retries and checkpoints.
//! - `definition`: validates what operators write, and separates the secrets from it.
//! - `kinds`: HTTP, PostgreSQL, Kafka and MQTT.
//! - `contract`: the traits that a kind implements.
//! - `loop_guard`: keeps a message from returning to where it has been.
//! - `settings`: typed access to a connector's URL and options.
//! - `message`: the fields that rules and templates see.
//! - `sockets`: the node's budget of connections.

mod contract;
pub mod definition;
mod kinds;
mod loop_guard;
mod message;
mod settings;
mod sockets;
mod worker;

pub use contract::{
    Attempt, Delivery, Incoming, IncomingMessage, Kind, OpenedSink, OpenedSource, Opener, Outcome,
    Sink, Source, Unavailable,
};
pub use kinds::{KINDS, NetworkOpener};
pub use message::{Message, RuleOutcome, Sample, captured_filters, test_rule};
pub use settings::{Input, InvalidSetting, OptionSpec, Settings};
pub use worker::{Host, State, Status, Workers, assigned_node};
