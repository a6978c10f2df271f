//! A buffer of the view changes and notices of the most recent Raft entries, limited by size and
//! age. A replicant that cannot continue from the ring gets a `ResyncReason` and must load a
//! snapshot.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_model::ids::{Digest, NodeId, Revision};
use quorate_model::protocol::feed::ResyncReason;
use quorate_model::state::notice::Notice;
use tokio::time::Instant;

use super::pins::Pins;

/// A point in the cluster's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FeedPosition {
    pub(crate) revision: Revision,
    /// Hash chained over all entries up to `revision`. Tells diverged histories apart.
    pub(crate) chain_hash: Digest,
    /// Hash of the view's contents at `revision`, against which a replicant checks its copy.
    pub(crate) digest: Digest,
}

/// The effects of one Raft entry.
#[derive(Debug, Clone)]
pub(crate) struct RingEntry {
    pub(crate) position: FeedPosition,
    pub(crate) applied_at: Instant,
    /// The encoded view changes; empty if there are none. A vector's spare capacity would escape
    /// the ring's limit.
    pub(crate) changes: Box<[u8]>,
    pub(crate) notices: Vec<(NodeId, Notice)>,
}

/// The consecutive entries that go into one update.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RingRange {
    /// The replicant's position once it has applied `changes`.
    pub(crate) end: FeedPosition,
    pub(crate) changes: Vec<Vec<u8>>,
    /// The next page of changes from the entry after `end`, if that entry is too large for one
    /// response.
    pub(crate) partial: Vec<u8>,
    pub(crate) notices: Vec<Notice>,
}

/// Entries that a replicant still needs (see `Ring::pin`) may grow the ring to this multiple of its
/// limit.
const PINNED_GROWTH: usize = 8;
/// Entries older than this are evicted, unless a replicant has pinned them. That keeps the ring
/// small in a cluster with few changes.
const MAX_AGE: Duration = Duration::from_secs(300);

/// Approximate memory used by an entry, excluding its changes and notices.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// Holds consecutive entries and evicts the oldest when they exceed `max_bytes` or `MAX_AGE`.
#[derive(Debug)]
pub(crate) struct Ring {
    /// The position immediately before the oldest entry.
    base: FeedPosition,
    entries: VecDeque<RingEntry>,
    bytes: usize,
    max_bytes: usize,
    pins: Pins,
}

impl RingEntry {
    fn size_bytes(&self) -> usize {
        let notices = self.notices.iter().map(|(_, notice)| notice.size_bytes());
        ENTRY_OVERHEAD_BYTES + self.changes.len() + notices.sum::<usize>()
    }
}

impl Ring {
    pub(crate) fn new(base: FeedPosition, max_bytes: usize) -> Self {
        Self {
            base,
            entries: VecDeque::new(),
            bytes: 0,
            max_bytes,
            pins: Pins::default(),
        }
    }

    pub(crate) fn end(&self) -> FeedPosition {
        self.entries
            .back()
            .map_or(self.base, |entry| entry.position)
    }

    /// Appends an entry.
    ///
    /// # Panics
    /// If the entry does not directly follow the newest one.
    pub(crate) fn push(&mut self, entry: RingEntry) {
        let expected = self.end().revision.next();
        assert_eq!(entry.position.revision, expected, "a gap in the feed");
        self.bytes += entry.size_bytes();
        self.entries.push_back(entry);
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
        while self.entries.len() > 1 {
            let base = self.base.revision;
            // A pin at `base` means that a replicant still needs the oldest entry.
            let is_pinned = self.pins.lowest(base, now) == Some(base);
            let limit = if is_pinned {
                self.max_bytes.saturating_mul(PINNED_GROWTH)
            } else if now - self.entries[0].applied_at > MAX_AGE {
                0
            } else {
                self.max_bytes
            };
            if self.bytes <= limit {
                break;
            }
            if let Some(oldest) = self.entries.pop_front() {
                self.bytes -= oldest.size_bytes();
                self.base = oldest.position;
            }
        }
    }

    /// Returns about `max_bytes` of the changes and notices for `node` that follow `revision`, or
    /// `None` if there are no newer entries. Skips `offset` bytes of the first entry's changes,
    /// which the replicant has already received as `partial` pages.
    pub(crate) fn read_after(
        &self,
        node: NodeId,
        revision: Revision,
        chain_hash: Digest,
        mut offset: usize,
        max_bytes: usize,
    ) -> Result<Option<RingRange>, ResyncReason> {
        let first_index = self.index_after(revision, chain_hash)?;
        let mut range = RingRange {
            end: first_index
                .checked_sub(1)
                .map_or(self.base, |previous| self.entries[previous].position),
            changes: Vec::new(),
            partial: Vec::new(),
            notices: Vec::new(),
        };
        let mut bytes = 0;
        let mut is_empty = true;
        for entry in self.entries.range(first_index..) {
            let changes = entry.changes.get(std::mem::take(&mut offset)..);
            let changes = changes.ok_or(ResyncReason::HistoryMismatch)?;
            if is_empty && changes.len() > max_bytes {
                range.partial = changes[..max_bytes].to_vec();
                return Ok(Some(range));
            }
            let node_notices = entry
                .notices
                .iter()
                .filter(|(recipient, _)| *recipient == node);
            let node_notices = node_notices.map(|(_, notice)| notice);
            bytes += changes.len() + node_notices.clone().map(Notice::size_bytes).sum::<usize>();
            if !is_empty && bytes > max_bytes {
                break;
            }
            is_empty = false;
            range.end = entry.position;
            if !changes.is_empty() {
                range.changes.push(changes.to_vec());
            }
            range.notices.extend(node_notices.cloned());
        }
        Ok((!is_empty).then_some(range))
    }

    /// Returns the index of the entry after `revision`, provided that `chain_hash` matches this
    /// core's history.
    fn index_after(&self, revision: Revision, chain_hash: Digest) -> Result<usize, ResyncReason> {
        let Some(index) = revision.get().checked_sub(self.base.revision.get()) else {
            return Err(ResyncReason::TooFarBehind);
        };
        let index = usize::try_from(index).unwrap_or(usize::MAX);
        let position = match index.checked_sub(1) {
            None => Some(self.base),
            Some(previous) => self.entries.get(previous).map(|entry| entry.position),
        };
        match position {
            Some(position) if position.chain_hash == chain_hash => Ok(index),
            Some(_) => Err(ResyncReason::HistoryMismatch),
            // The replicant is ahead of this core, which has nothing to send until it catches up.
            None => Ok(self.entries.len()),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Epoch;
    use quorate_model::retained::{Message, QoS};
    use quorate_model::session::client_id::ClientId;
    use quorate_model::session::will::{Will, WillId};
    use quorate_model::topic::name::TopicName;

    use super::*;
    use crate::feed::transfers::ABANDON_TIMEOUT;

    const NODE: NodeId = NodeId::new(1);
    const UNLIMITED: usize = usize::MAX;

    fn position(revision: u64) -> FeedPosition {
        FeedPosition {
            revision: Revision::new(revision),
            chain_hash: Digest::new(u128::from(revision) + 1_000),
            digest: Digest::new(u128::from(revision) + 2_000),
        }
    }

    /// A ring with entries 11 to `end`. Only even revisions have changes.
    fn ring(end: u64, limit: usize) -> Ring {
        let mut ring = Ring::new(position(10), limit);
        for revision in 11..=end {
            let change_bytes = if revision % 2 == 0 { 10 } else { 0 };
            append(&mut ring, 1, &vec![revision as u8; change_bytes]);
        }
        ring
    }

    fn entry(revision: u64, changes: &[u8], notices: Vec<(NodeId, Notice)>) -> RingEntry {
        RingEntry {
            position: position(revision),
            applied_at: Instant::now(),
            changes: changes.into(),
            notices,
        }
    }

    fn read_all(ring: &Ring, revision: u64) -> RingRange {
        read_after(ring, revision, UNLIMITED).unwrap().unwrap()
    }

    fn read_after(
        ring: &Ring,
        revision: u64,
        max_bytes: usize,
    ) -> Result<Option<RingRange>, ResyncReason> {
        let from = position(revision);
        ring.read_after(NODE, from.revision, from.chain_hash, 0, max_bytes)
    }

    #[test]
    fn read_returns_all_entries_after_the_position() {
        let ring = ring(20, UNLIMITED);
        let range = read_all(&ring, 10);
        assert_eq!(range.end, position(20));
        let first_bytes: Vec<u8> = range.changes.iter().map(|changes| changes[0]).collect();
        assert_eq!(first_bytes, [12, 14, 16, 18, 20]);
        let rest = read_all(&ring, 18);
        assert_eq!((rest.end, rest.changes.len()), (position(20), 1));
        assert_eq!(read_after(&ring, 20, UNLIMITED), Ok(None));
        // A replicant that comes from another core may be ahead of this one.
        assert_eq!(read_after(&ring, 25, UNLIMITED), Ok(None));
    }

    #[test]
    fn small_reads_add_up_to_one_large_read() {
        let ring = ring(20, UNLIMITED);
        let mut revision = 10;
        let mut changes = Vec::new();
        while let Some(range) = read_after(&ring, revision, 15).unwrap() {
            assert!(range.changes.len() <= 1);
            changes.extend(range.changes);
            revision = range.end.revision.get();
        }
        assert_eq!(read_all(&ring, 10).changes, changes);
    }

    #[test]
    fn evicted_position_or_chain_mismatch_requires_a_snapshot() {
        let ring = ring(60, 20 * ENTRY_OVERHEAD_BYTES);
        assert!(ring.bytes <= ring.max_bytes && ring.entries.len() >= 15);
        let oldest = ring.base.revision.get();
        assert!(read_after(&ring, oldest, UNLIMITED).is_ok());
        assert_eq!(
            read_after(&ring, oldest - 1, UNLIMITED),
            Err(ResyncReason::TooFarBehind)
        );
        for revision in [oldest, oldest + 1, 60] {
            let result =
                ring.read_after(NODE, Revision::new(revision), Digest::new(1), 0, UNLIMITED);
            assert_eq!(result, Err(ResyncReason::HistoryMismatch));
        }
    }

    #[test]
    fn large_entry_does_not_reset_the_ring() {
        let mut ring = ring(20, UNLIMITED);
        append(&mut ring, 1, &vec![0; 32 << 20]);
        assert_eq!(read_all(&ring, 10).end, position(21));
        assert_eq!(read_after(&ring, 21, UNLIMITED), Ok(None));
        assert_eq!(ring.end(), position(21));
    }

    #[test]
    fn notices_go_only_to_their_recipient() {
        let notice = |client: &str| Notice::TakenOver {
            client: ClientId::new(client).unwrap(),
            epoch: Epoch::new(Revision::new(11)),
        };
        let mut ring = Ring::new(position(10), UNLIMITED);
        let notices = vec![(NODE, notice("a")), (NodeId::new(2), notice("b"))];
        ring.push(entry(11, &[], notices));
        let range = read_all(&ring, 10);
        assert_eq!(range.notices, [notice("a")]);
    }

    #[test]
    fn will_payloads_count_towards_size_limits() {
        let message = Message {
            qos: QoS::AtMostOnce,
            payload: vec![0; 1_000],
            properties: Vec::new(),
            expires: None,
        };
        let mut ring = Ring::new(position(10), UNLIMITED);
        for revision in 11..=20 {
            let will = Notice::WillDue {
                id: WillId::of_client(ClientId::new("c").unwrap(), Epoch::new(Revision::new(1))),
                will: Will {
                    author: None,
                    topic: TopicName::new("t").unwrap(),
                    message: message.clone(),
                    retain: false,
                    delay_s: 0,
                    expiry_s: None,
                    is_persistent: false,
                },
            };
            ring.push(entry(revision, &[], vec![(NODE, will)]));
        }
        assert!(ring.bytes > 10_000);
        let range = read_after(&ring, 10, 3_500).unwrap().unwrap();
        assert_eq!(range.notices.len(), 3);
    }

    #[test]
    #[should_panic(expected = "a gap in the feed")]
    fn push_panics_on_a_revision_gap() {
        ring(12, UNLIMITED).push(entry(14, &[], Vec::new()));
    }

    fn append(ring: &mut Ring, entries: usize, changes: &[u8]) {
        for _ in 0..entries {
            ring.push(entry(ring.end().revision.get() + 1, changes, Vec::new()));
        }
    }

    #[test]
    fn entry_larger_than_the_ring_is_served_in_pages() {
        let mut ring = ring(12, 10);
        let changes: Vec<u8> = (0..250).collect();
        append(&mut ring, 1, &changes);
        let from = position(12);
        let read = |offset| ring.read_after(NODE, from.revision, from.chain_hash, offset, 100);
        for offset in [0, 100] {
            let page = read(offset).unwrap().unwrap();
            assert_eq!((page.end, page.changes.len()), (position(12), 0));
            assert_eq!(page.partial, changes[offset..offset + 100]);
        }
        let last = read(200).unwrap().unwrap();
        assert_eq!((last.end, last.partial.len()), (position(13), 0));
        assert_eq!(last.changes, [&changes[200..]]);
        assert_eq!(read(251), Err(ResyncReason::HistoryMismatch));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_snapshot_continues_into_streaming_after_the_ring_wraps() {
        let mut ring = ring(10, 10 * ENTRY_OVERHEAD_BYTES);
        ring.pin(NODE, Revision::new(10));
        for _ in 0..5 {
            tokio::time::advance(ABANDON_TIMEOUT / 2).await;
            append(&mut ring, 10, &[]);
            ring.renew_pin(NODE);
        }
        assert_eq!(read_all(&ring, 10).end, position(60));
        ring.pin(NODE, Revision::new(60));
        assert_eq!(ring.bytes, ring.max_bytes);
    }

    #[tokio::test(start_paused = true)]
    async fn old_entries_are_evicted_unless_pinned() {
        let mut ring = ring(20, UNLIMITED);
        tokio::time::advance(MAX_AGE * 2).await;
        ring.pin(NODE, Revision::new(15));
        append(&mut ring, 2, &[]);
        assert_eq!(ring.base, position(15));
        ring.pin(NODE, Revision::new(22));
        assert_eq!(ring.base, position(20));
    }

    #[tokio::test(start_paused = true)]
    async fn pins_are_bounded_in_size_and_time() {
        let mut ring = ring(10, 10 * ENTRY_OVERHEAD_BYTES);
        ring.pin(NODE, Revision::new(10));
        ring.pin(NodeId::new(2), Revision::new(30));
        append(&mut ring, 10 * PINNED_GROWTH + 1, &[]);
        assert_eq!(ring.base, position(30));
        tokio::time::advance(ABANDON_TIMEOUT).await;
        append(&mut ring, 1, &[]);
        assert_eq!(ring.bytes, ring.max_bytes);
    }
}
