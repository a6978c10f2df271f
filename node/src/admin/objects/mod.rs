//! The handlers for streams, queues and delayed messages. See `docs/design/streams-and-queues.md`.
//!
//! - `streams`, `queues`, `delayed`, `apply`: the endpoints.
//! - `catalog`: lists, creates, updates and deletes objects of either kind.
//! - `messages`: reads and changes the object shard.
//! - `declarations`, `settings`: convert what operators write, without I/O.

pub(super) mod apply;
mod catalog;
pub(super) mod declarations;
mod delayed;
mod messages;
mod queues;
mod settings;
mod streams;

use super::local_node::Router;

pub(super) fn router() -> Router {
    Router::new()
        .merge(apply::router())
        .merge(delayed::router())
        .merge(queues::router())
        .merge(streams::router())
}
