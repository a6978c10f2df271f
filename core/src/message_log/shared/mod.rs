//! The durable consumer, which serves logged groups, queues and delayed messages. Each is a *group*
//! here. The leader of a shard assigns a group's messages to the nodes that host its members.
//!
//! - `fetch`: serves the nodes' requests, and runs the leader's scans and checkpoints.
//! - `dispatcher`: matches the shard's messages against all groups, for one leader term.
//! - `delivery_state`: tracks which consumer holds which message of one group.
//! - `progress`: how a group records its acks, which is one of the next two.
//! - `cursor`: counts the acks of a logged group, and finds the messages that hold it back.
//! - `schedule`: adds retries, dead letters, order and delays to the group of an object.
//! - `publishers`: each publisher's backlog in a queue, and how much of it is passed over for now.
//! - `turns`: lets the messages of light publishers overtake those backlogs.
//! - `due_order`: shares a consumer among the senders of delayed messages.
//! - `consumers`: the fetch sessions, and what each has yet to be sent.

mod consumers;
mod cursor;
mod delivery_state;
mod dispatcher;
mod due_order;
pub(crate) mod fetch;
mod progress;
mod publishers;
mod schedule;
#[cfg(test)]
mod tests;
mod turns;
