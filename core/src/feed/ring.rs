//! The last entries, as replicants are told of them.

use std::collections::VecDeque;

use quorate_model::ids::{Digest, NodeId, Revision};
use quorate_model::protocol::feed::ResyncReason;
use quorate_model::state::notice::Notice;
use tokio::time::Instant;

use super::pins::Pins;

/// Where a view can be in the history of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FeedPosition {
    pub(crate) revision: Revision,
    pub(crate) chain: Digest,
    /// Of the view there.
    pub(crate) digest: Digest,
}

/// One entry.
#[derive(Debug, Clone)]
pub(crate) struct RingEntry {
    pub(crate) mark: FeedPosition,
    /// Encoded; empty if nothing changed.
    pub(crate) changes: Vec<u8>,
    pub(crate) notices: Vec<(NodeId, Notice)>,
}

/// All that a follower gets at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RingRange {
    pub(crate) end: FeedPosition,
    pub(crate) changes: Vec<Vec<u8>>,
    /// A page of the entry after `end`, if that is too large for one response.
    pub(crate) partial: Vec<u8>,
    pub(crate) notices: Vec<Notice>,
}

/// Pinned entries may grow the ring to this multiple of its limit.
const PINNED_GROWTH: usize = 8;
/// What an entry takes besides its changes, about.
const STEP_BYTES: usize = 128;

/// Holds entries without a gap, and lets the oldest go when they are too much.
#[derive(Debug)]
pub(crate) struct Ring {
    /// What lies right before the first step.
    base: FeedPosition,
    steps: VecDeque<RingEntry>,
    bytes: usize,
    limit: usize,
    pins: Pins,
}

impl RingEntry {
    fn weight(&self) -> usize {
        let notices = self.notices.iter().map(|(_, notice)| notice.weight());
        STEP_BYTES + self.changes.len() + notices.sum::<usize>()
    }
}

impl Ring {
    pub(crate) fn new(base: FeedPosition, limit: usize) -> Self {
        Self {
            base,
            steps: VecDeque::new(),
            bytes: 0,
            limit,
            pins: Pins::default(),
        }
    }

    pub(crate) fn end(&self) -> FeedPosition {
        self.steps.back().map_or(self.base, |step| step.mark)
    }

    /// # Panics
    /// If entries are missing in between.
    pub(crate) fn push(&mut self, step: RingEntry) {
        let expected = self.end().revision.next();
        assert_eq!(step.mark.revision, expected, "a gap in the feed");
        self.bytes += step.weight();
        self.steps.push_back(step);
        self.evict();
    }

    /// Retains the entries after `revision` for `node`, replacing its previous pin.
    pub(crate) fn pin(&mut self, node: NodeId, revision: Revision) {
        self.pins.set(node, revision, Instant::now());
        self.evict();
    }

    pub(crate) fn renew_pin(&mut self, node: NodeId) {
        self.pins.renew(node, Instant::now());
    }

    /// Evicts the oldest entries, but never the newest one, whatever its size.
    fn evict(&mut self) {
        let now = Instant::now();
        while self.steps.len() > 1 {
            let base = self.base.revision;
            let limit = match self.pins.lowest(base, now) == Some(base) {
                true => self.limit.saturating_mul(PINNED_GROWTH),
                false => self.limit,
            };
            if self.bytes <= limit {
                break;
            }
            if let Some(oldest) = self.steps.pop_front() {
                self.bytes -= oldest.weight();
                self.base = oldest.mark;
            }
        }
    }

    /// What that node has to know after it has come to that revision with that chain, as
    /// much as goes into one answer; none if there is nothing. Skips `offset` bytes of the first
    /// entry's changes.
    pub(crate) fn after(
        &self,
        node: NodeId,
        revision: Revision,
        chain: Digest,
        mut offset: usize,
        most_bytes: usize,
    ) -> Result<Option<RingRange>, ResyncReason> {
        let first = self.place_after(revision, chain)?;
        let mut stretch = RingRange {
            end: first
                .checked_sub(1)
                .map_or(self.base, |before| self.steps[before].mark),
            changes: Vec::new(),
            partial: Vec::new(),
            notices: Vec::new(),
        };
        let mut bytes = 0;
        let mut is_empty = true;
        for step in self.steps.range(first..) {
            let changes = step.changes.get(std::mem::take(&mut offset)..);
            let changes = changes.ok_or(ResyncReason::OtherHistory)?;
            if is_empty && changes.len() > most_bytes {
                stretch.partial = changes[..most_bytes].to_vec();
                return Ok(Some(stretch));
            }
            let own = step.notices.iter().filter(|(to, _)| *to == node);
            let own = own.map(|(_, notice)| notice);
            bytes += changes.len() + own.clone().map(Notice::weight).sum::<usize>();
            if !is_empty && bytes > most_bytes {
                break;
            }
            is_empty = false;
            stretch.end = step.mark;
            if !changes.is_empty() {
                stretch.changes.push(changes.to_vec());
            }
            stretch.notices.extend(own.cloned());
        }
        Ok((!is_empty).then_some(stretch))
    }

    /// The place of the first step that follows there.
    fn place_after(&self, revision: Revision, chain: Digest) -> Result<usize, ResyncReason> {
        let Some(place) = revision.get().checked_sub(self.base.revision.get()) else {
            return Err(ResyncReason::TooFarBehind);
        };
        let place = usize::try_from(place).unwrap_or(usize::MAX);
        let known = match place.checked_sub(1) {
            None => Some(self.base),
            Some(before) => self.steps.get(before).map(|step| step.mark),
        };
        match known {
            Some(known) if known.chain == chain => Ok(place),
            Some(_) => Err(ResyncReason::OtherHistory),
            // A core that is behind has to catch up first.
            None => Ok(self.steps.len()),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Epoch;
    use quorate_model::retained::{Message, QoS};
    use quorate_model::session::client_id::ClientId;
    use quorate_model::session::will::Will;
    use quorate_model::topic::name::TopicName;

    use super::*;
    use crate::feed::transfers::ABANDONED;

    const NODE: NodeId = NodeId::new(1);
    const ALL: usize = usize::MAX;

    fn mark(revision: u64) -> FeedPosition {
        FeedPosition {
            revision: Revision::new(revision),
            chain: Digest::new(u128::from(revision) + 1_000),
            digest: Digest::new(u128::from(revision) + 2_000),
        }
    }

    /// Entries 11 to `end`, of which each second one changed something.
    fn ring(end: u64, limit: usize) -> Ring {
        let mut ring = Ring::new(mark(10), limit);
        for revision in 11..=end {
            let changes = if revision % 2 == 0 { 10 } else { 0 };
            ring.push(RingEntry {
                mark: mark(revision),
                changes: vec![revision as u8; changes],
                notices: Vec::new(),
            });
        }
        ring
    }

    fn after(ring: &Ring, revision: u64, most: usize) -> Result<Option<RingRange>, ResyncReason> {
        ring.after(NODE, Revision::new(revision), mark(revision).chain, 0, most)
    }

    #[test]
    fn a_follower_gets_all_that_it_does_not_have() {
        let ring = ring(20, ALL);
        let stretch = after(&ring, 10, ALL).unwrap().unwrap();
        assert_eq!(stretch.end, mark(20));
        let first: Vec<u8> = stretch.changes.iter().map(|changes| changes[0]).collect();
        assert_eq!(first, [12, 14, 16, 18, 20]);
        let rest = after(&ring, 18, ALL).unwrap().unwrap();
        assert_eq!((rest.end, rest.changes.len()), (mark(20), 1));
        assert_eq!(after(&ring, 20, ALL), Ok(None));
        // Another core told it more than this one has.
        assert_eq!(after(&ring, 25, ALL), Ok(None));
    }

    #[test]
    fn a_little_at_a_time_comes_to_the_same() {
        let ring = ring(20, ALL);
        let (mut at, mut changes) = (10, Vec::new());
        while let Some(stretch) = after(&ring, at, 15).unwrap() {
            assert!(stretch.changes.len() <= 1);
            changes.extend(stretch.changes);
            at = stretch.end.revision.get();
        }
        assert_eq!(after(&ring, 10, ALL).unwrap().unwrap().changes, changes);
    }

    #[test]
    fn who_is_too_late_or_of_another_history_begins_anew() {
        let ring = ring(60, 20 * STEP_BYTES);
        assert!(ring.bytes <= ring.limit && ring.steps.len() >= 15);
        let oldest = ring.base.revision.get();
        assert!(after(&ring, oldest, ALL).is_ok());
        assert_eq!(
            after(&ring, oldest - 1, ALL),
            Err(ResyncReason::TooFarBehind)
        );
        for revision in [oldest, oldest + 1, 60] {
            let other = ring.after(NODE, Revision::new(revision), Digest::new(1), 0, ALL);
            assert_eq!(other, Err(ResyncReason::OtherHistory));
        }
    }

    #[test]
    fn large_entry_does_not_reset_the_ring() {
        let mut ring = ring(20, ALL);
        ring.push(RingEntry {
            mark: mark(21),
            changes: vec![0; 32 << 20],
            notices: Vec::new(),
        });
        assert_eq!(after(&ring, 10, ALL).unwrap().unwrap().end, mark(21));
        assert_eq!(after(&ring, 21, ALL), Ok(None));
        assert_eq!(ring.end(), mark(21));
    }

    #[test]
    fn notices_are_for_one_node() {
        let notice = |client: &str| Notice::Taken {
            client: ClientId::new(client).unwrap(),
            epoch: Epoch::new(Revision::new(11)),
        };
        let mut ring = Ring::new(mark(10), ALL);
        ring.push(RingEntry {
            mark: mark(11),
            changes: Vec::new(),
            notices: vec![(NODE, notice("a")), (NodeId::new(2), notice("b"))],
        });
        let stretch = after(&ring, 10, ALL).unwrap().unwrap();
        assert_eq!(stretch.notices, [notice("a")]);
    }

    #[test]
    fn wills_count_as_much_as_they_take() {
        let message = Message {
            qos: QoS::AtMostOnce,
            payload: vec![0; 1_000],
            properties: Vec::new(),
            expires: None,
        };
        let mut ring = Ring::new(mark(10), ALL);
        for revision in 11..=20 {
            let will = Notice::WillDue {
                client: ClientId::new("c").unwrap(),
                will: Will {
                    topic: TopicName::new("t").unwrap(),
                    message: message.clone(),
                    retain: false,
                    delay_s: 0,
                    expiry_s: None,
                },
                epoch: Epoch::new(Revision::new(1)),
            };
            ring.push(RingEntry {
                mark: mark(revision),
                changes: Vec::new(),
                notices: vec![(NODE, will)],
            });
        }
        assert!(ring.bytes > 10_000);
        let stretch = after(&ring, 10, 3_500).unwrap().unwrap();
        assert_eq!(stretch.notices.len(), 3);
    }

    #[test]
    #[should_panic(expected = "a gap in the feed")]
    fn nothing_is_left_out() {
        ring(12, ALL).push(RingEntry {
            mark: mark(14),
            changes: Vec::new(),
            notices: Vec::new(),
        });
    }

    fn append(ring: &mut Ring, entries: usize, changes: &[u8]) {
        for _ in 0..entries {
            ring.push(RingEntry {
                mark: mark(ring.end().revision.get() + 1),
                changes: changes.to_vec(),
                notices: Vec::new(),
            });
        }
    }

    #[test]
    fn entry_larger_than_the_ring_is_served_in_pages() {
        let mut ring = ring(12, 10);
        let changes: Vec<u8> = (0..250).collect();
        append(&mut ring, 1, &changes);
        let read = |offset| ring.after(NODE, Revision::new(12), mark(12).chain, offset, 100);
        for offset in [0, 100] {
            let page = read(offset).unwrap().unwrap();
            assert_eq!((page.end, page.changes.len()), (mark(12), 0));
            assert_eq!(page.partial, changes[offset..offset + 100]);
        }
        let last = read(200).unwrap().unwrap();
        assert_eq!((last.end, last.partial.len()), (mark(13), 0));
        assert_eq!(last.changes, [&changes[200..]]);
        assert_eq!(read(251), Err(ResyncReason::OtherHistory));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_snapshot_continues_into_streaming_after_the_ring_wraps() {
        let mut ring = ring(10, 10 * STEP_BYTES);
        ring.pin(NODE, Revision::new(10));
        for _ in 0..5 {
            tokio::time::advance(ABANDONED / 2).await;
            append(&mut ring, 10, &[]);
            ring.renew_pin(NODE);
        }
        assert_eq!(after(&ring, 10, ALL).unwrap().unwrap().end, mark(60));
        ring.pin(NODE, Revision::new(60));
        assert_eq!(ring.bytes, ring.limit);
    }

    #[tokio::test(start_paused = true)]
    async fn pins_are_bounded_in_size_and_time() {
        let mut ring = ring(10, 10 * STEP_BYTES);
        ring.pin(NODE, Revision::new(10));
        ring.pin(NodeId::new(2), Revision::new(30));
        append(&mut ring, 10 * PINNED_GROWTH + 1, &[]);
        assert_eq!(ring.base, mark(30));
        tokio::time::advance(ABANDONED).await;
        append(&mut ring, 1, &[]);
        assert_eq!(ring.bytes, ring.limit);
    }
}
