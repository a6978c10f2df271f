//! Once the faults are over, all nodes serve again, and every client is connected and has
//! what it wants, within a bound.

use std::time::Duration;

use super::{Invariant, Record};
use crate::mesh::history::History;

/// A lease takes 6 s to end, and a new leader gives everybody a whole one; a client is held
/// for as long as its broker waits for another node.
pub const BOUND: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Converges;

impl Invariant for Converges {
    fn name(&self) -> &'static str {
        "everything settles"
    }

    fn conclude(&mut self, _: &History, record: &Record) -> Result<(), String> {
        match record.settled {
            Some(_) => Ok(()),
            None => Err(format!(
                "{BOUND:?} were not enough: {}",
                record.unsettled.join("; ")
            )),
        }
    }
}
