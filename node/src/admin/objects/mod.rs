//! The handlers for streams, queues, sinks, sources and delayed messages. See
//! `docs/design/streams-and-queues.md` and `docs/design/connectors.md`.
//!
//! - `streams`, `queues`, `sinks`, `sources`, `schemas`, `rules`, `delayed`, `apply`: the endpoints.
//! - `catalog`: lists, creates, updates and deletes objects of any kind.
//! - `stream_sinks`: starts and rewinds the sinks that read a stream.
//! - `bulk`: retries or purges the messages of one publisher, or those with one reason.
//! - `retry`: retries only as many dead letters as fit.
//! - `placement`: moves a sink or source to a node that can reach its server.
//! - `tour`: decides when one whose requests fail tries other nodes.
//! - `workers`: runs this node's sinks and sources, and asks other nodes about theirs.
//! - `roll_call`: tells a sink's worker which clients are connected.
//! - `births`: stores the Sparkplug births that a sink's worker has read.
//! - `held_back`: counts the delayed messages that a change of rights holds back.
//! - `edits`: lets a sink's waiting messages keep their rule, and previews an edit on them.
//! - `loss`: counts the messages that a change would discard.
//! - `consumers`: finds those that new topics would cut off from their queue.
//! - `messages`: reads and changes the object shards.
//! - `audience`: which objects a caller sees, and how it names their publishers.
//! - `publishers`: describes an object's largest publishers, and the commands that stop them.
//! - `declarations`, `settings`: convert what operators write, without I/O.
//! - `schedule`: orders the changes of a file, and checks that there is room for them.
//! - `v3`: cancels delayed messages in cluster version 3.

pub(super) mod apply;
pub(super) mod audience;
pub(super) mod births;
mod bulk;
mod catalog;
pub(super) mod consumers;
pub(super) mod declarations;
pub(super) mod delayed;
mod edits;
pub(super) mod held_back;
mod loss;
pub(super) mod messages;
pub(super) mod placement;
pub(super) mod publishers;
mod queues;
pub(super) mod retry;
pub(super) mod roll_call;
pub(super) mod rules;
mod schedule;
mod schemas;
mod settings;
mod sinks;
mod sources;
mod stream_sinks;
mod streams;
mod tour;
mod v3;
pub(super) mod workers;

pub(super) use self::loss::{held_by_tenant, total_delayed, total_held};
use super::local_node::Router;

pub(super) fn router() -> Router {
    Router::new()
        .merge(apply::router())
        .merge(delayed::router())
        .merge(queues::router())
        .merge(rules::router())
        .merge(schemas::router())
        .merge(sinks::router())
        .merge(sources::router())
        .merge(streams::router())
}
