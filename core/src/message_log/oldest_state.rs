//! A shard's state at its purge point, which is built only when it is needed.
//!
//! One entry can move the purge point past any number of rows. Building the state in `apply` would
//! hold up every group and request on that thread, so the thread that writes the snapshot does it.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_model::ids::ShardIndex;
use quorate_model::message_log::{ShardDelta, ShardState};
use quorate_model::protocol::compression;
use quorate_model::protocol::frame::{self, Format};
use quorate_raft_store::MachineError;

const DELTA_FORMAT: Format = Format::new(*b"QDLT", 1);
/// Far above the size of any point's summary.
pub(super) const MAX_SUMMARY_BYTES: usize = 1 << 30;

#[derive(Clone, Default)]
pub(super) struct OldestState {
    /// The state at the purge point, or at an earlier one.
    base: ShardState,
    /// Each later point up to the purge point, with the compressed [`ShardDelta`] that leads to it.
    deltas: VecDeque<(ShardIndex, Arc<[u8]>)>,
    /// What a clone has built since the latest [`Self::adopt_built`].
    built: Arc<Mutex<Option<ShardState>>>,
}

impl OldestState {
    pub(super) fn new(base: ShardState) -> Self {
        Self {
            base,
            ..Self::default()
        }
    }

    pub(super) fn index(&self) -> ShardIndex {
        let newest = self.deltas.back().map(|(index, _)| *index);
        newest.unwrap_or_else(|| self.base.last_applied())
    }

    /// `delta` is from [`encode_delta`].
    pub(super) fn advance(&mut self, index: ShardIndex, delta: Vec<u8>) {
        self.deltas.push_back((index, delta.into()));
    }

    /// Forgets the deltas that a clone has applied.
    pub(super) fn adopt_built(&mut self) {
        let built = self.built.lock().take();
        if let Some(state) = built.filter(|state| state.last_applied() > self.base.last_applied()) {
            self.deltas
                .retain(|(index, _)| *index > state.last_applied());
            self.base = state;
        }
    }

    /// Takes time in proportion to the rows that have changed.
    pub(super) fn build(&self) -> ShardState {
        let mut state = self.base.clone();
        for (index, delta) in &self.deltas {
            state = match apply_delta(delta, &state) {
                Ok(state) => state,
                Err(error) => panic!("cannot advance the purge point to {index}: {error}"),
            };
        }
        *self.built.lock() = Some(state.clone());
        state
    }
}

pub(super) fn encode_delta(delta: &ShardDelta) -> Vec<u8> {
    let mut encoded = compression::compress(frame::encode(DELTA_FORMAT, delta));
    encoded.shrink_to_fit();
    encoded
}

fn apply_delta(encoded: &[u8], earlier: &ShardState) -> Result<ShardState, MachineError> {
    let bytes = compression::decompress(encoded, MAX_SUMMARY_BYTES).map_err(MachineError::new)?;
    let delta: ShardDelta = frame::decode(DELTA_FORMAT, &bytes).map_err(MachineError::new)?;
    delta.apply_to(earlier).map_err(MachineError::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purge_point_advances_while_a_clone_builds_an_earlier_one() {
        let mut oldest = OldestState::default();
        let mut state = ShardState::default();
        let mut advance = |oldest: &mut OldestState, index: u64| {
            let earlier = state.clone();
            state.skip(ShardIndex::new(index));
            let delta = encode_delta(&ShardDelta::between(&earlier, &state));
            oldest.advance(ShardIndex::new(index), delta);
        };
        advance(&mut oldest, 1);
        let captured = oldest.clone();
        advance(&mut oldest, 2);
        assert_eq!(captured.build().last_applied(), ShardIndex::new(1));
        oldest.adopt_built();
        assert_eq!(oldest.deltas.len(), 1);
        assert_eq!(oldest.index(), ShardIndex::new(2));
        assert_eq!(oldest.build().last_applied(), ShardIndex::new(2));
        oldest.adopt_built();
        assert!(oldest.deltas.is_empty());
    }
}
