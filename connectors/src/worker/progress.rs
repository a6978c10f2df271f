//! Remembers how far a sink has come within its messages, so that an edit or a pause does not make
//! its next worker on this node send the outputs of a `FOREACH` rule again.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::ids::Offset;

/// Beyond this, the oldest is forgotten, which only repeats outputs.
const MAX_MESSAGES: usize = 1_024;

/// The messages of which the target has accepted only some outputs.
#[derive(Clone, Debug, Default)]
pub struct Progress(BTreeMap<Offset, PartlySent>);

#[derive(Clone, Debug)]
pub(super) struct PartlySent {
    /// Changes with whatever makes the outputs at this offset different ones.
    pub(super) fingerprint: u64,
    /// By the index of the output.
    pub(super) accepted: Arc<[bool]>,
}

impl Progress {
    pub(super) fn get(&self, offset: Offset) -> Option<PartlySent> {
        self.0.get(&offset).cloned()
    }

    pub(super) fn insert(&mut self, offset: Offset, message: PartlySent) {
        self.0.insert(offset, message);
        if self.0.len() > MAX_MESSAGES {
            self.0.pop_first();
        }
    }

    pub(super) fn remove(&mut self, offset: Offset) {
        self.0.remove(&offset);
    }
}
