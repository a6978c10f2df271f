//! The message log keeps nothing that all sessions have.

use super::{Invariant, Record};
use crate::mesh::history::History;

#[derive(Debug)]
pub(super) struct SpaceIsFreed;

impl Invariant for SpaceIsFreed {
    fn name(&self) -> &'static str {
        "space is freed"
    }

    fn conclude(&mut self, _: &History, record: &Record) -> Result<(), String> {
        match record.settled.is_none() || record.needless.is_empty() {
            true => Ok(()),
            false => Err(record.needless.join("; ")),
        }
    }
}
