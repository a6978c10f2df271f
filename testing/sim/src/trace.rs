//! Hashes all events of a run into one value. Equal seeds must produce equal hashes, which is how
//! tests check that the simulation is deterministic.

use std::fmt;
use std::hash::{Hash, Hasher};

use xxhash_rust::xxh3::Xxh3;

use crate::event::Event;

/// Running hash of all events so far, including their timestamps.
#[derive(Clone, Default)]
pub struct Trace {
    hasher: Xxh3,
    event_count: u64,
}

impl Trace {
    pub fn record(&mut self, event: &Event) {
        event.hash(&mut self.hasher);
        self.event_count += 1;
    }

    pub fn hash(&self) -> u64 {
        self.hasher.finish()
    }

    pub fn event_count(&self) -> u64 {
        self.event_count
    }
}

impl fmt::Debug for Trace {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{:016x} over {} events",
            self.hash(),
            self.event_count
        )
    }
}
