//! The last entries, as replicants are told of them.

use std::collections::VecDeque;

use quorate_model::feed::StartOver;
use quorate_model::ids::{Digest, NodeId, Revision};
use quorate_model::notice::Notice;

/// Where a view can be in the history of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) revision: Revision,
    pub(crate) chain: Digest,
    /// Of the view there.
    pub(crate) digest: Digest,
}

/// One entry.
#[derive(Debug, Clone)]
pub(crate) struct RingStep {
    pub(crate) mark: Mark,
    /// Encoded; empty if nothing changed.
    pub(crate) changes: Vec<u8>,
    pub(crate) notices: Vec<(NodeId, Notice)>,
}

/// All that a follower gets at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stretch {
    pub(crate) end: Mark,
    pub(crate) changes: Vec<Vec<u8>>,
    pub(crate) notices: Vec<Notice>,
}

/// One that changes more goes into no answer: who has to know of it gets a snapshot.
const MOST_BYTES: usize = 16 << 20;
/// What an entry takes besides its changes, about.
const STEP_BYTES: usize = 128;

/// Holds entries without a gap, and lets the oldest go when they are too much.
#[derive(Debug)]
pub(crate) struct Ring {
    /// What lies right before the first step.
    base: Mark,
    steps: VecDeque<RingStep>,
    bytes: usize,
    limit: usize,
}

impl RingStep {
    fn weight(&self) -> usize {
        let notices = self.notices.iter().map(|(_, notice)| notice.weight());
        STEP_BYTES + self.changes.len() + notices.sum::<usize>()
    }
}

impl Ring {
    pub(crate) const fn new(base: Mark, limit: usize) -> Self {
        Self {
            base,
            steps: VecDeque::new(),
            bytes: 0,
            limit,
        }
    }

    pub(crate) fn end(&self) -> Mark {
        self.steps.back().map_or(self.base, |step| step.mark)
    }

    /// # Panics
    /// If entries are missing in between.
    pub(crate) fn push(&mut self, step: RingStep) {
        let expected = self.end().revision.next();
        assert_eq!(step.mark.revision, expected, "a gap in the feed");
        if step.weight() > MOST_BYTES {
            *self = Self::new(step.mark, self.limit);
            return;
        }
        self.bytes += step.weight();
        self.steps.push_back(step);
        while self.bytes > self.limit
            && let Some(oldest) = self.steps.pop_front()
        {
            self.bytes -= oldest.weight();
            self.base = oldest.mark;
        }
    }

    /// What that node has to know after it has come to that revision with that chain, as
    /// much as goes into one answer; none if there is nothing.
    pub(crate) fn after(
        &self,
        node: NodeId,
        revision: Revision,
        chain: Digest,
        most_bytes: usize,
    ) -> Result<Option<Stretch>, StartOver> {
        let first = self.place_after(revision, chain)?;
        let mut stretch = Stretch {
            end: self.base,
            changes: Vec::new(),
            notices: Vec::new(),
        };
        let mut bytes = 0;
        let mut is_empty = true;
        for step in self.steps.range(first..) {
            let own = step.notices.iter().filter(|(to, _)| *to == node);
            let own = own.map(|(_, notice)| notice);
            bytes += step.changes.len() + own.clone().map(Notice::weight).sum::<usize>();
            if !is_empty && bytes > most_bytes {
                break;
            }
            is_empty = false;
            stretch.end = step.mark;
            if !step.changes.is_empty() {
                stretch.changes.push(step.changes.clone());
            }
            stretch.notices.extend(own.cloned());
        }
        Ok((!is_empty).then_some(stretch))
    }

    /// The place of the first step that follows there.
    fn place_after(&self, revision: Revision, chain: Digest) -> Result<usize, StartOver> {
        let Some(place) = revision.get().checked_sub(self.base.revision.get()) else {
            return Err(StartOver::TooFarBehind);
        };
        let place = usize::try_from(place).unwrap_or(usize::MAX);
        let known = match place.checked_sub(1) {
            None => Some(self.base),
            Some(before) => self.steps.get(before).map(|step| step.mark),
        };
        match known {
            Some(known) if known.chain == chain => Ok(place),
            Some(_) => Err(StartOver::OtherHistory),
            // A core that is behind has to catch up first.
            None => Ok(self.steps.len()),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::client_id::ClientId;
    use quorate_model::ids::Epoch;
    use quorate_model::retained::{Message, QoS};
    use quorate_model::topic_name::TopicName;
    use quorate_model::will::Will;

    use super::*;

    const NODE: NodeId = NodeId::new(1);
    const ALL: usize = usize::MAX;

    fn mark(revision: u64) -> Mark {
        Mark {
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
            ring.push(RingStep {
                mark: mark(revision),
                changes: vec![revision as u8; changes],
                notices: Vec::new(),
            });
        }
        ring
    }

    fn after(ring: &Ring, revision: u64, most: usize) -> Result<Option<Stretch>, StartOver> {
        ring.after(NODE, Revision::new(revision), mark(revision).chain, most)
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
        assert_eq!(after(&ring, oldest - 1, ALL), Err(StartOver::TooFarBehind));
        for revision in [oldest, oldest + 1, 60] {
            let other = ring.after(NODE, Revision::new(revision), Digest::new(1), ALL);
            assert_eq!(other, Err(StartOver::OtherHistory));
        }
    }

    #[test]
    fn large_entry_does_not_reset_the_ring() {
        let mut ring = ring(20, ALL);
        ring.push(RingStep {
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
        ring.push(RingStep {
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
            ring.push(RingStep {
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
        ring(12, ALL).push(RingStep {
            mark: mark(14),
            changes: Vec::new(),
            notices: Vec::new(),
        });
    }
}
