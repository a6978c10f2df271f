//! Retained messages: `command` builds the commands that store them, and `replay` sends them to new
//! subscriptions.

mod command;
mod replay;

pub(crate) use command::{exceeds_quota, owner, retain_command};
pub(crate) use replay::{ReplayHandler, Replays};
