//! The messages that the members of a group have here, out of one shard of the log.
//!
//! ```text
//! wish ──> the shard's leader ──> dealt: held, each lent to a member
//!  ^                                       |
//!  `── room ── settled, or returned <──────'
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::ids::{Offset, Revision};
use quorate_model::message_log::{Assignment, GroupFetch};
use quorate_model::routing::affinity::Affinity;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::session::{AckLedger, DeliveryLease};

/// How many a node has at a time.
const MOST_HELD: usize = 1_024;
/// How many it asks for beyond that, or an eighth of what it has, as long as nothing waits for some
/// member.
const FEW: usize = 32;
/// And never has more.
const MOST_OF_ALL: usize = 8 * MOST_HELD;
/// With so many done since, whoever has a message keeps it for too long. The next one may get it, which
/// may be another member here.
const TOO_MANY: usize = 250_000;

/// How the members are that a group has here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberStatus {
    Away,
    /// Messages wait for all of them.
    Busy,
    /// Nothing waits for some of them.
    Free,
}

#[derive(Debug)]
pub(crate) struct GroupConsumer {
    /// Who has answered last; 0 for nobody.
    dealer: u64,
    is_asked: bool,
    held: BTreeSet<Offset>,
    /// Those of which the cluster may not know that they are done.
    done: BTreeSet<Offset>,
    /// Of them, those that the dealer was not told of.
    untold: Vec<Offset>,
    has_returned: bool,
    /// When so many are done, those that were not half-way are given to others.
    recalls_at: usize,
    /// How many members here may have at a time, as far as they let go of none.
    window: usize,
    ledger: Arc<AckLedger>,
}

impl Default for GroupConsumer {
    fn default() -> Self {
        Self {
            dealer: 0,
            is_asked: false,
            held: BTreeSet::new(),
            done: BTreeSet::new(),
            untold: Vec::new(),
            has_returned: false,
            recalls_at: TOO_MANY,
            window: MOST_HELD,
            ledger: Arc::default(),
        }
    }
}

impl GroupConsumer {
    /// Notes what members have settled and returned. Says whether something was returned: nobody
    /// here may have room for it.
    pub(crate) fn sweep(&mut self) -> bool {
        let ended = self.ledger.take();
        if !ended.returned.is_empty() {
            self.window = (self.window / 2).max(1);
        } else if !ended.settled.is_empty() {
            self.window = (self.window * 2).min(MOST_HELD);
        }
        for number in ended.settled {
            self.held.remove(&number);
            self.done.insert(number);
            self.untold.push(number);
        }
        let has_returned = !ended.returned.is_empty();
        for number in ended.returned {
            self.held.remove(&number);
        }
        self.has_returned |= has_returned;
        self.recall();
        has_returned
    }

    fn recall(&mut self) {
        if self.done.len() < self.recalls_at {
            return;
        }
        self.recalls_at += TOO_MANY;
        if let Some(half_way) = self.done.iter().nth(self.done.len() / 2).copied() {
            self.held = self.held.split_off(&half_way);
            self.has_returned = true;
        }
    }

    /// What to ask now, if anything.
    pub(crate) fn wish(
        &mut self,
        shard: u8,
        group: &TopicFilter,
        known: Revision,
        members: MemberStatus,
        affinity: Option<Affinity>,
    ) -> Option<GroupFetch> {
        let room = self.window.saturating_sub(self.held.len());
        let room = match members {
            MemberStatus::Away => 0,
            // What was returned is for other nodes first.
            MemberStatus::Busy if self.has_returned && self.window < MOST_HELD => 0,
            // Another member may take something, though one keeps all that there is room for.
            MemberStatus::Busy if self.held.len() < MOST_HELD => room.max(1),
            MemberStatus::Busy => 0,
            MemberStatus::Free if self.held.len() < MOST_OF_ALL => {
                room.max(FEW).max(self.held.len() / 8)
            }
            MemberStatus::Free => 0,
        };
        let has_news = !self.untold.is_empty() || self.has_returned;
        if self.is_asked || room == 0 && !has_news {
            return None;
        }
        self.is_asked = true;
        self.has_returned = false;
        Some(GroupFetch {
            shard,
            group: group.clone(),
            known,
            dealer: self.dealer,
            done: std::mem::take(&mut self.untold),
            held: self.held.iter().copied().collect(),
            room: room as u32,
            affinity: affinity.filter(|_| members != MemberStatus::Away),
            number: 0,
        })
    }

    /// None stands for no answer.
    pub(crate) fn on_answer(&mut self, dealt: Option<&Assignment>) {
        self.is_asked = false;
        let Some(dealt) = dealt else {
            // Nobody knows what has arrived.
            return self.tell_all(0);
        };
        self.done = self.done.split_off(&dealt.noted);
        if self.done.len() < TOO_MANY {
            self.recalls_at = TOO_MANY;
        }
        if dealt.dealer != self.dealer {
            self.tell_all(dealt.dealer);
        }
    }

    /// The log has nothing for the group, so nobody wants to know anything.
    pub(crate) fn forget(&mut self) {
        *self = Self::default();
    }

    fn tell_all(&mut self, dealer: u64) {
        self.dealer = dealer;
        self.untold = self.done.iter().copied().collect();
        self.has_returned = true;
    }

    /// None for one that is here, or was.
    pub(crate) fn lend(&mut self, number: Offset, is_again: bool) -> Option<Arc<DeliveryLease>> {
        if self.done.contains(&number) {
            self.untold.push(number);
            return None;
        }
        let is_new = self.held.insert(number);
        is_new.then(|| self.ledger.lend(number, is_again))
    }

    /// It may be that the cluster knows by now what is done.
    pub(crate) fn wonder(&mut self) {
        self.has_returned |= !self.done.is_empty();
    }

    /// Whether the next leader has nothing to learn here.
    pub(crate) fn is_idle(&self) -> bool {
        let is_empty = self.held.is_empty() && self.done.is_empty();
        !self.is_asked && is_empty && !self.has_returned
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::message_log::MessageBatch;

    use super::*;

    fn number(number: u64) -> Offset {
        Offset::new(number)
    }

    fn ask(
        pull: &mut GroupConsumer,
        members: MemberStatus,
    ) -> Option<(u64, Vec<u64>, Vec<u64>, u32)> {
        let group = TopicFilter::new("$share/g/t").unwrap();
        let wish = pull.wish(0, &group, Revision::default(), members, None)?;
        let numbers = |all: Vec<Offset>| all.into_iter().map(Offset::get).collect();
        let (done, held) = (numbers(wish.done), numbers(wish.held));
        Some((wish.dealer, done, held, wish.room))
    }

    fn answer(pull: &mut GroupConsumer, dealer: u64, noted: u64) {
        pull.on_answer(Some(&Assignment {
            dealer,
            noted: number(noted),
            is_again: false,
            portion: MessageBatch::nothing(number(noted)),
        }));
    }

    #[test]
    fn the_dealer_learns_what_became_of_each_message() {
        let mut pull = GroupConsumer::default();
        assert_eq!(
            ask(&mut pull, MemberStatus::Busy),
            Some((0, vec![], vec![], 1_024))
        );
        assert_eq!(ask(&mut pull, MemberStatus::Busy), None);
        answer(&mut pull, 1, 0);
        let loans: Vec<_> = (0..3).map(|it| pull.lend(number(it), false)).collect();
        assert!(pull.lend(number(1), false).is_none());
        let [first, second, third] = loans.try_into().unwrap();
        first.unwrap().settle();
        drop(second);
        assert!(pull.sweep());
        assert_eq!(
            ask(&mut pull, MemberStatus::Busy),
            Some((1, vec![0], vec![2], 0))
        );
        answer(&mut pull, 1, 0);
        assert_eq!(
            ask(&mut pull, MemberStatus::Busy),
            Some((1, vec![], vec![2], 511))
        );
        third.unwrap().settle();
        assert!(!pull.sweep());
        answer(&mut pull, 1, 0);
        // Another one is told of all that the cluster may not know.
        assert_eq!(
            ask(&mut pull, MemberStatus::Away),
            Some((1, vec![2], vec![], 0))
        );
        answer(&mut pull, 2, 1);
        assert_eq!(
            ask(&mut pull, MemberStatus::Away),
            Some((2, vec![2], vec![], 0))
        );
        answer(&mut pull, 2, 3);
        assert_eq!(ask(&mut pull, MemberStatus::Away), None);
        assert!(pull.is_idle());
    }

    /// One that keeps what it has must not starve the others.
    #[test]
    fn who_has_nothing_to_do_is_asked_for_whatever_others_have() {
        let mut pull = GroupConsumer::default();
        let loans: Vec<_> = (0..1_024).map(|it| pull.lend(number(it), false)).collect();
        assert_eq!(ask(&mut pull, MemberStatus::Busy), None);
        let (_, _, held, room) = ask(&mut pull, MemberStatus::Free).unwrap();
        assert_eq!((held.len(), room), (loans.len(), 128));
    }

    /// Where the strategy says who gets a message, others may have room for theirs.
    #[test]
    fn who_keeps_a_message_does_not_stop_a_group_that_has_returned_some() {
        let mut pull = GroupConsumer::default();
        let _kept = pull.lend(number(0), false);
        for it in 1..=20 {
            drop(pull.lend(number(it), false));
            assert!(pull.sweep());
        }
        // Other nodes may have them first.
        for room in [0, 1] {
            let asked = ask(&mut pull, MemberStatus::Busy);
            assert_eq!(asked, Some((0, vec![], vec![0], room)));
            answer(&mut pull, 0, 0);
        }
    }

    #[test]
    fn what_is_kept_for_too_long_may_go_to_another_member() {
        let mut pull = GroupConsumer::default();
        answer(&mut pull, 1, 0);
        let kept = pull.lend(number(0), false).unwrap();
        let many = TOO_MANY as u64;
        for it in 1..=many {
            pull.lend(number(it), false).unwrap().settle();
        }
        let last = pull.lend(number(many + 1), false);
        assert!(!pull.sweep());
        assert_eq!(ask(&mut pull, MemberStatus::Busy).unwrap().2, [many + 1]);
        answer(&mut pull, 1, 0);
        let again = pull.lend(number(0), true);
        assert!(again.is_some() && !pull.sweep());
        // Whoever is done first is done for both.
        kept.settle();
        drop((kept, last));
        pull.sweep();
        assert_eq!(ask(&mut pull, MemberStatus::Busy).unwrap().1, [0]);
    }

    #[test]
    fn what_was_said_in_vain_is_said_again() {
        let mut pull = GroupConsumer::default();
        answer(&mut pull, 1, 0);
        pull.lend(number(4), false).unwrap().settle();
        pull.sweep();
        assert_eq!(ask(&mut pull, MemberStatus::Busy).unwrap().1, [4]);
        pull.on_answer(None);
        assert_eq!(
            ask(&mut pull, MemberStatus::Away),
            Some((0, vec![4], vec![], 0))
        );
        answer(&mut pull, 1, 0);
        assert_eq!(
            ask(&mut pull, MemberStatus::Busy),
            Some((1, vec![4], vec![], 1_024))
        );
    }
}
