//! Shares the reads of streams between the readers that are behind.
//!
//! A read whose messages reach the client is a *replay*, and the client's own speed limits those.
//! One that passes over most of what it reads is a *scan*, and costs its client nothing. Each kind
//! has its own slots, and a principal's scans are paced. A core bounds the bytes that one read
//! scans, so equal turns are equal shares of those.
//!
//! With equal turns alone, a fleet's readers would all finish last, or never if the stream grows.
//! So each *lends* every other turn to the oldest, which takes along those that it reaches.
//! Both happen within a *cohort*: a bounded number of one principal's scanning readers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_mqtt::time::MonotonicTime;

use super::outlet::OutletId;
use crate::util::{Debts, FairQueue, Requester, Slots, Ticket};

/// One read can fill a client's queue, so a second would be wasted.
const REPLAY_SLOTS: Slots = Slots {
    total: 4,
    per_principal: 4,
    per_contending_principal: 1,
    per_client: 1,
};
const SCAN_SLOTS: Slots = Slots {
    total: 2,
    per_principal: 1,
    per_contending_principal: 1,
    per_client: 1,
};
/// A scan passes over more than this many messages for each that it delivers.
const SCAN_RATIO: u64 = 8;
/// A scan adds this multiple of its duration to its principal's debt on this node.
const DEBT_FACTOR: u32 = 7;
/// The same while no other principal reads, unless the client has `MANY_SCANS`. The pauses that
/// remain leave the core time for publishers.
const UNCONTENDED_DEBT_FACTOR: u32 = 2;
/// A read that takes longer has waited for the network or for others.
const MAX_SCAN_TIME: Duration = Duration::from_millis(25);
/// The debt that causes no pause: two seconds of scanning, or twelve without contention.
const CREDIT_MS: u64 = 12_000;
/// A principal with this many scans waiting on a reactor has no credit.
const MANY_SCANS: usize = 16;
/// The most messages that a core examines for one read.
pub(super) const FULL_READ_MESSAGES: u64 = 8_192;
/// Bounds the work of sharing a scan.
const MAX_COHORT_READERS: usize = 1_024;
/// With fewer other readers, separate reads cost less than one that no core filters.
const MIN_COMPANIONS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadKind {
    Replay,
    Scan,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loan {
    /// The reader is to lend this turn, if an older one waits.
    Due,
    /// It has lent its previous turn, and keeps this one.
    Made,
    /// The turn is that of `requester`, which has lent it to the reader.
    Received,
}

/// The right to send one read. It must be passed to [`ReadQueue::finish`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Permit {
    pub(super) reader: OutletId,
    pub(super) requester: Requester,
    pub(super) kind: ReadKind,
    loan: Loan,
}

/// What a read has cost.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadCost {
    pub(super) duration: Duration,
    /// The messages that the core has examined.
    pub(super) examined: u64,
    pub(super) is_at_end: bool,
    /// Another principal has recently read a stream on this node.
    pub(super) is_contended: bool,
}

/// Holds each reader at most once.
#[derive(Debug)]
pub(super) struct ReadQueue {
    replays: FairQueue<Permit>,
    scans: FairQueue<Permit>,
    waiting: BTreeMap<OutletId, (Permit, Ticket)>,
    cohorts: Cohorts,
}

/// A principal, and a number among its cohorts.
type CohortId = (u64, u32);

/// A reader stays in its cohort between its scans, so those that have met keep moving together.
#[derive(Debug, Default)]
struct Cohorts {
    /// No cohort is empty.
    members: BTreeMap<CohortId, BTreeSet<OutletId>>,
    by_reader: BTreeMap<OutletId, CohortId>,
}

impl Cohorts {
    /// Adds the reader to the principal's first cohort with room, unless it has one.
    fn join(&mut self, reader: OutletId, principal: u64) {
        if self.by_reader.contains_key(&reader) {
            return;
        }
        for number in 0..u32::MAX {
            let cohort = (principal, number);
            let members = self.members.entry(cohort).or_default();
            if members.len() < MAX_COHORT_READERS {
                members.insert(reader);
                self.by_reader.insert(reader, cohort);
                return;
            }
        }
    }

    fn leave(&mut self, reader: OutletId) {
        if let Some(cohort) = self.by_reader.remove(&reader)
            && let Some(members) = self.members.get_mut(&cohort)
        {
            members.remove(&reader);
            if members.is_empty() {
                self.members.remove(&cohort);
            }
        }
    }

    /// The members of the reader's cohort, including itself.
    fn members_with(&self, reader: OutletId) -> Option<&BTreeSet<OutletId>> {
        self.members.get(self.by_reader.get(&reader)?)
    }
}

impl ReadKind {
    /// The kind of a read that has moved its reader by `passed` messages.
    pub(super) const fn of(passed: u64, delivered: u64) -> Self {
        if passed > delivered * SCAN_RATIO {
            Self::Scan
        } else {
            Self::Replay
        }
    }
}

impl ReadCost {
    fn debt(self, factor: u32) -> Duration {
        let debt = self.duration.min(MAX_SCAN_TIME) * factor;
        if !self.is_at_end {
            return debt;
        }
        // Most of a short read's duration is its round trip.
        debt * self.examined.min(FULL_READ_MESSAGES) as u32 / FULL_READ_MESSAGES as u32
    }
}

impl ReadQueue {
    pub(super) fn new() -> Self {
        Self {
            replays: FairQueue::new(REPLAY_SLOTS),
            scans: FairQueue::new(SCAN_SLOTS),
            waiting: BTreeMap::new(),
            cohorts: Cohorts::default(),
        }
    }

    const fn queue(&mut self, kind: ReadKind) -> &mut FairQueue<Permit> {
        match kind {
            ReadKind::Replay => &mut self.replays,
            ReadKind::Scan => &mut self.scans,
        }
    }

    pub(super) fn push(&mut self, reader: OutletId, requester: Requester, kind: ReadKind) {
        let permit = Permit {
            reader,
            requester,
            kind,
            loan: Loan::Due,
        };
        self.insert(permit);
        if self.may_share(permit) {
            self.cohorts.join(reader, requester.principal);
        } else {
            self.cohorts.leave(reader);
        }
    }

    fn may_share(&self, permit: Permit) -> bool {
        permit.kind == ReadKind::Scan && self.scans.waiting_of_client(permit.requester) < MANY_SCANS
    }

    fn insert(&mut self, permit: Permit) {
        let reader = permit.reader;
        let ticket = self.queue(permit.kind).push(permit.requester, permit);
        let previous = self.waiting.insert(reader, (permit, ticket));
        assert!(previous.is_none(), "{reader:?} waits for two reads");
    }

    /// Must be called when a reader needs no further read for now, even if it does not wait.
    pub(super) fn remove(&mut self, reader: OutletId) {
        self.stop_waiting(reader);
        self.cohorts.leave(reader);
    }

    fn stop_waiting(&mut self, reader: OutletId) {
        if let Some((permit, ticket)) = self.waiting.remove(&reader) {
            self.queue(permit.kind).remove(ticket);
        }
    }

    pub(super) fn pop(&mut self, now: MonotonicTime) -> Option<Permit> {
        let permit = self.replays.pop(now).or_else(|| self.scans.pop(now))?;
        self.waiting.remove(&permit.reader);
        Some(self.lend(permit).unwrap_or(permit))
    }

    /// Returns the permit of the reader that gets this turn instead. The lender then waits again.
    fn lend(&mut self, turn: Permit) -> Option<Permit> {
        if turn.loan != Loan::Due {
            return None;
        }
        let oldest = self.companions(turn).next()?;
        if oldest > turn.reader {
            return None;
        }
        self.stop_waiting(oldest);
        self.insert(Permit {
            loan: Loan::Made,
            ..turn
        });
        Some(Permit {
            reader: oldest,
            loan: Loan::Received,
            ..turn
        })
    }

    /// How many companions make it worth sharing the read. Among many readers, the oldest takes
    /// along even a single one, because more will join them.
    pub(super) fn min_companions(&self, permit: Permit) -> usize {
        let has_many = self.scans.waiting(permit.requester.principal) >= MANY_SCANS;
        if has_many && permit.loan == Loan::Received {
            1
        } else {
            MIN_COMPANIONS
        }
    }

    /// The waiting readers that may share the read, the oldest first. None of them starts its own
    /// before that has finished, because their principal has one slot for scans.
    ///
    /// This is lazy because one turn of the reactor may pop every reader, if none has room.
    pub(super) fn companions(&self, permit: Permit) -> impl Iterator<Item = OutletId> {
        let has_enough = self.scans.waiting(permit.requester.principal) >= MIN_COMPANIONS;
        let is_shared = has_enough && self.may_share(permit);
        let cohort = self.cohorts.members_with(permit.reader);
        let members = cohort.filter(|_| is_shared).into_iter().flatten();
        members.copied().filter(move |id| {
            let waiting = self.waiting.get(id);
            waiting.is_some_and(|(other, _)| self.may_share(*other))
        })
    }

    pub(super) fn finish(&mut self, permit: Permit) {
        self.queue(permit.kind).finish(permit.requester);
    }

    /// Charges a read that has turned out to be a scan. Each reactor waits for the debt as it was
    /// after its own scan, so the reactors take turns. Returns whether the principal must pause.
    pub(super) fn charge_scan(
        &mut self,
        requester: Requester,
        cost: ReadCost,
        debts: &Debts,
        now: MonotonicTime,
    ) -> bool {
        let client_has_many = self.scans.waiting_of_client(requester) >= MANY_SCANS;
        let factor = if cost.is_contended || client_has_many {
            DEBT_FACTOR
        } else {
            UNCONTENDED_DEBT_FACTOR
        };
        let debt = cost.debt(factor);
        let principal_has_many = self.scans.waiting(requester.principal) >= MANY_SCANS;
        let credit_ms = if principal_has_many { 0 } else { CREDIT_MS };
        let until = debts.charge(requester.principal, debt, credit_ms, now);
        self.scans.pause(requester.principal, until);
        debts.charge(requester.client, debt, 0, now);
        until > now
    }

    /// Returns when to call `pop` again, unless an earlier result covers that.
    pub(super) fn take_deadline(&mut self, now: MonotonicTime) -> Option<MonotonicTime> {
        self.scans.take_deadline(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The scans of 1 ms that one login completes in a second. Each reactor has `readers`, which
    /// are spread over `clients`.
    fn scans_per_second(reactors: usize, readers: u64, clients: u64, is_contended: bool) -> usize {
        let debts = Debts::default();
        let mut queues: Vec<ReadQueue> = (0..reactors).map(|_| ReadQueue::new()).collect();
        let requester_of = |number: u64| device(number % clients);
        for queue in &mut queues {
            for number in 0..readers {
                queue.push(OutletId(number), requester_of(number), ReadKind::Scan);
            }
        }
        let cost = ReadCost {
            duration: Duration::from_millis(1),
            examined: FULL_READ_MESSAGES,
            is_at_end: false,
            is_contended,
        };
        let mut scans = 0;
        for now in (0..1_000).map(MonotonicTime::from_millis) {
            for queue in &mut queues {
                let Some(permit) = queue.pop(now) else {
                    continue;
                };
                assert!(queue.pop(now).is_none());
                queue.finish(permit);
                queue.charge_scan(permit.requester, cost, &debts, now);
                queue.push(permit.reader, requester_of(permit.reader.0), ReadKind::Scan);
                scans += 1;
            }
        }
        scans
    }

    #[test]
    fn many_scans_of_one_login_take_a_seventh_of_the_time_on_any_number_of_reactors() {
        assert_eq!(scans_per_second(1, 1, 1, true), 1_000);
        for reactors in [1, 8] {
            let scans = scans_per_second(reactors, 100, 100, true);
            assert!((140..=152).contains(&scans), "{scans}");
        }
    }

    #[test]
    fn fleet_scans_half_of_the_time_while_no_other_login_reads() {
        for reactors in [1, 8] {
            let scans = scans_per_second(reactors, 100, 100, false);
            assert!((495..=512).contains(&scans), "{scans}");
        }
        let scans_of_one_client = scans_per_second(1, 100, 1, false);
        assert!((140..=152).contains(&scans_of_one_client));
    }

    fn device(number: u64) -> Requester {
        Requester::new(7, Some("fleet"), &number.to_string())
    }

    fn scanning_fleet(readers: u64) -> ReadQueue {
        let mut queue = ReadQueue::new();
        for number in 0..readers {
            queue.push(OutletId(number), device(number), ReadKind::Scan);
        }
        queue
    }

    #[test]
    fn fleet_that_shares_no_scan_catches_up_with_a_growing_stream() {
        let now = MonotonicTime::from_millis(1_000);
        let mut queue = scanning_fleet(30);
        // In reads.
        let mut end = 50;
        let mut positions = [0; 30];
        let mut reads = 0;
        while let Some(permit) = queue.pop(now) {
            queue.finish(permit);
            let number = permit.reader.0;
            positions[number as usize] += 1;
            if positions[number as usize] < end {
                queue.push(permit.reader, device(number), ReadKind::Scan);
            }
            reads += 1;
            end += u32::from(reads % 20 == 0);
            assert!(reads < 50_000, "{positions:?} of {end}");
        }
        assert!(positions.iter().all(|position| *position >= 50));
    }

    #[test]
    fn reader_that_never_catches_up_leaves_the_others_half_of_their_turns() {
        let now = MonotonicTime::from_millis(1_000);
        let mut queue = scanning_fleet(30);
        let mut reads = [0; 30];
        for _ in 0..10 * 30 {
            let permit = queue.pop(now).unwrap();
            queue.finish(permit);
            let number = permit.reader.0;
            reads[number as usize] += 1;
            queue.push(permit.reader, device(number), ReadKind::Scan);
        }
        assert!(reads.iter().all(|count| *count >= 5), "{reads:?}");
    }

    #[test]
    fn readers_share_scans_however_many_subscriptions_were_made_between_them() {
        let mut queue = ReadQueue::new();
        for number in 0..30 {
            queue.push(OutletId(number * 5_000), device(number), ReadKind::Scan);
        }
        let permit = queue.pop(MonotonicTime::from_millis(1_000)).unwrap();
        assert_eq!(queue.companions(permit).count(), 29);
    }

    #[test]
    fn cohorts_are_bounded_and_end_with_their_readers() {
        let mut queue = scanning_fleet(2_048);
        let permit = queue.pop(MonotonicTime::from_millis(1_000)).unwrap();
        assert_eq!(queue.companions(permit).count(), MAX_COHORT_READERS - 1);
        for number in 0..2_048 {
            queue.remove(OutletId(number));
        }
        assert!(queue.cohorts.members.is_empty() && queue.cohorts.by_reader.is_empty());
    }

    #[test]
    fn replay_starts_while_scans_fill_their_slots() {
        let now = MonotonicTime::from_millis(1_000);
        let mut queue = ReadQueue::new();
        for number in 0..10 {
            let scanner = Requester::new(7, None, &number.to_string());
            queue.push(OutletId(number), scanner, ReadKind::Scan);
        }
        let started = std::iter::from_fn(|| queue.pop(now)).count();
        assert_eq!(started, SCAN_SLOTS.total);
        let backend = Requester::new(7, Some("backend"), "backend");
        queue.push(OutletId(10), backend, ReadKind::Replay);
        assert_eq!(queue.pop(now).unwrap().reader, OutletId(10));
    }
}
