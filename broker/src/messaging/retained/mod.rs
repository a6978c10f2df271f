//! Retained messages: `command` builds the commands that store them, `replay` sends them to new
//! subscriptions, and `repeats` to subscribers whose copies have crossed.

mod command;
mod repeats;
mod replay;

pub(crate) use command::{
    exceeds_quota, into_once, into_update, may_linger, owner, retain_command,
};
pub(crate) use repeats::{RepeatHandler, Repeats};
pub(crate) use replay::{ReplayHandler, Replays};
