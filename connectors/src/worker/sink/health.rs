//! Tells a bad message from a bad target, by what has become of the other requests.
//!
//! A failure is a *strike* against its request only if the target has worked since that began to
//! fail. While everything fails there are no strikes, so messages wait.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use crate::contract::{Fault, SendError};

/// The target is *down* once this many publishers have failed since its latest success.
const DOWN_PUBLISHERS: usize = 8;
/// Two are enough once it has rejected this many of their messages.
const DOWN_REJECTIONS: usize = 32;
/// A pause that the target asks for applies to the other senders too once this many have failed.
/// Fewer may be over quotas of their own, under any number of client IDs.
const PAUSE_SENDERS: usize = 8;
/// The time between two requests to a target that is down.
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(100);
const MAX_PROBE_INTERVAL: Duration = Duration::from_millis(300);
/// Limits how long one response can pause all publishers.
pub(super) const MAX_REQUESTED_PAUSE: Duration = Duration::from_secs(60);
/// The accepted chance that a target which fails at random makes a message a dead letter.
const FALSE_VERDICT_RATE: f64 = 1e-9;
const MAX_FLAKINESS: f64 = 0.9;
/// The weight of one attempt in the moving average of the flakiness.
const FLAKINESS_WEIGHT: f64 = 1.0 / 32.0;
/// How many times the usual strikes it takes if the target claims to be overloaded.
const OVERLOAD_PATIENCE: u32 = 4;
/// How long everything must have failed before the first bypass: once after a rejection or for a
/// repeat offender, and otherwise for each of `max_attempts`.
const BYPASS_DELAY: Duration = Duration::from_millis(1_500);
/// The delay and the depth of bypasses double this often.
const MAX_BYPASS_DOUBLINGS: u32 = 12;
/// Rejected messages may be bypassed for this part of that delay, however many they are.
const BYPASS_TIME_DIVISOR: u32 = 16;
/// How long everything must have failed before a closed partition gives up on a message.
const GIVE_UP_DELAY: Duration = Duration::from_secs(20);
/// Each sign of an outage multiplies the failures that this takes.
const OUTAGE_PATIENCE: u32 = 4;
/// How many times the usual strikes it takes if only other partitions show that the target works.
const ELSEWHERE_PATIENCE: u32 = 2;
/// The first reports of other partitions may be about successes from before an outage.
const MIN_STRIKES_ELSEWHERE: u32 = 8;
/// The target may fail only this node's requests, so other partitions count only until there have
/// been this many dead letters without a success.
const MAX_VERDICTS_ELSEWHERE: u32 = 8;
/// The failures without progress after which a retry looks for a failing output.
const SEARCH_FAILURES: u32 = 2;
const PROVEN_SLOTS: usize = 2_048;

/// Ascends in the order in which attempts start. The default precedes all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AttemptId(u64);

/// The failures of one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct History {
    /// The first failed attempt that included its messages, perhaps as part of a larger request.
    pub(super) first: Option<AttemptId>,
    latest: Option<AttemptId>,
    /// That of the latest attempt.
    fault: Option<Fault>,
    pub(super) failures: u32,
    /// The failures of removed messages that it follows. They only lengthen its backoff.
    earlier_failures: u32,
    /// `strikes <= failures`.
    pub(super) strikes: u32,
    /// The failures before which only other partitions may have succeeded.
    strikes_elsewhere: u32,
    /// [`Health::successes_elsewhere`] at the latest failure.
    successes_elsewhere: Option<u64>,
}

pub(super) struct Health {
    max_attempts: u32,
    /// Of the attempts that have delivered something, the one that started last.
    newest_success: AttemptId,
    /// How often other partitions have been found to have delivered more.
    successes_elsewhere: u64,
    /// `None` unless a request that started after `newest_success` has failed.
    streak: Option<Streak>,
    /// The share of strikes among the attempts of the requests that succeeded in the end.
    flakiness: f64,
    /// A direct-mapped cache of the publishers whose latest request has succeeded.
    proven: Vec<Option<u64>>,
    /// The publisher of the latest dead letter, until a retry of one of its messages succeeds.
    offender: Option<u64>,
    rejections: Trust,
    /// The bypasses that previous workers have made in this outage. Zero from the first success.
    inherited_bypasses: u32,
}

/// Whether one rejection suffices to blame a message. If it did after a relocation, each move of a
/// sink whose target rejects everything would make new dead letters.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trust {
    Full,
    /// The sink may have moved because of rejections.
    AfterSuccess,
    /// It has inherited an outage. Any other response shows that this is not one of rejections.
    AfterOtherResponse,
}

/// A bypass goes on until it has reached both limits.
#[derive(Clone, Copy)]
pub(super) struct BypassLimits {
    pub(super) messages: usize,
    pub(super) until: Instant,
}

struct Streak {
    started: Instant,
    /// At most `DOWN_PUBLISHERS`.
    publishers: BTreeSet<u64>,
    /// At most `PAUSE_SENDERS`.
    senders: BTreeSet<u64>,
    rejections: usize,
    dead_letters: u32,
    latest_fault: Fault,
    next_probe: Instant,
    probe_interval: Duration,
    /// The end of the longest pause that the target has asked for.
    paused_until: Instant,
    bypasses: u32,
    /// The wait restarts with each bypass, and with each failure that no bypass may follow.
    bypass_wait_started: Instant,
}

impl AttemptId {
    pub(super) const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl History {
    /// That of a part of a request which has been failing since `first`.
    pub(super) fn of_part(first: AttemptId) -> Self {
        Self {
            first: Some(first),
            ..Self::default()
        }
    }

    /// That of a request which follows removed messages. It takes their backoff, but no blame.
    pub(super) fn of_successor(self) -> Self {
        Self {
            earlier_failures: self.backoff_steps(),
            ..Self::default()
        }
    }

    pub(super) const fn backoff_steps(self) -> u32 {
        self.earlier_failures.saturating_add(self.failures)
    }
}

impl Health {
    pub(super) fn new(max_attempts: u32) -> Self {
        Self {
            max_attempts,
            newest_success: AttemptId::default(),
            successes_elsewhere: 0,
            streak: None,
            flakiness: 0.0,
            proven: vec![None; PROVEN_SLOTS],
            offender: None,
            rejections: Trust::Full,
            inherited_bypasses: 0,
        }
    }

    pub(super) const fn distrust_rejections(&mut self) {
        self.rejections = Trust::AfterSuccess;
    }

    /// Takes up an outage that has lasted for `duration`, so that a move blames no more messages
    /// than staying would.
    pub(super) fn continue_outage(&mut self, duration: Duration) {
        if self.rejections == Trust::Full {
            self.rejections = Trust::AfterOtherResponse;
        }
        // The delay doubles, so n bypasses take 2^n - 1 times the first.
        let first_delay = BYPASS_DELAY * self.max_attempts;
        let delays = duration.as_millis() / first_delay.as_millis();
        self.inherited_bypasses = (delays + 1).ilog2();
    }

    pub(super) const fn is_failing(&self) -> bool {
        self.streak.is_some()
    }

    pub(super) fn is_down(&self) -> bool {
        self.next_probe().is_some()
    }

    /// Whether the target is down in a way that bad messages under many client IDs can feign.
    pub(super) fn may_be_misled(&self) -> bool {
        let is_reachable = |streak: &Streak| streak.latest_fault != Fault::Unavailable;
        self.is_down() && self.streak.as_ref().is_some_and(is_reachable)
    }

    /// When the next request may start. `None` unless the target is down.
    pub(super) fn next_probe(&self) -> Option<Instant> {
        let streak = self.streak.as_ref()?;
        let publishers = streak.publishers.len();
        let rejects_all = publishers > 1 && streak.rejections >= DOWN_REJECTIONS;
        (publishers >= DOWN_PUBLISHERS || rejects_all).then_some(streak.next_probe)
    }

    /// The end of the current pause, if a target that is down has asked for one.
    pub(super) fn paused_until(&self, now: Instant) -> Option<Instant> {
        let until = self.streak.as_ref()?.paused_until;
        (self.is_down() && until > now).then_some(until)
    }

    pub(super) fn on_probe(&mut self, now: Instant) {
        if let Some(streak) = &mut self.streak {
            streak.next_probe = now + streak.probe_interval;
            streak.probe_interval = MAX_PROBE_INTERVAL.min(2 * streak.probe_interval);
        }
    }

    /// Whether the publisher's next message is a good test of the target.
    pub(super) fn is_proven(&self, publisher: u64) -> bool {
        self.proven[slot(publisher)] == Some(publisher)
    }

    /// Whether only a few senders have failed since the latest success, and this is none of them.
    pub(super) fn is_bystander(&self, sender: u64) -> bool {
        self.streak.as_ref().is_some_and(|streak| {
            streak.senders.len() < PAUSE_SENDERS && !streak.senders.contains(&sender)
        })
    }

    pub(super) fn on_success(&mut self, attempt: AttemptId, history: History, publisher: u64) {
        self.rejections = Trust::Full;
        self.inherited_bypasses = 0;
        self.proven[slot(publisher)] = Some(publisher);
        if history.failures > 0 && self.is_offender(publisher) {
            self.offender = None;
        }
        for _ in 0..history.strikes {
            self.flakiness += FLAKINESS_WEIGHT * (1.0 - self.flakiness);
        }
        self.flakiness *= 1.0 - FLAKINESS_WEIGHT;
        if attempt > self.newest_success {
            self.newest_success = attempt;
            self.streak = None;
        }
    }

    pub(super) const fn on_success_elsewhere(&mut self) {
        self.successes_elsewhere += 1;
    }

    /// Whether so little has failed here that the successes of other partitions can lead to a verdict.
    pub(super) fn trusts_other_partitions(&self) -> bool {
        let is_short = |streak: &Streak| streak.dead_letters < MAX_VERDICTS_ELSEWHERE;
        !self.is_down() && self.streak.as_ref().is_some_and(is_short)
    }

    /// Adds the failure to `history`, and returns when its messages first failed.
    pub(super) fn record_failure(
        &self,
        attempt: AttemptId,
        fault: Fault,
        history: &mut History,
    ) -> AttemptId {
        let first = *history.first.get_or_insert(attempt);
        let previous = history.latest.replace(attempt).unwrap_or(attempt);
        let has_worked_since = self.newest_success > previous;
        // A quiet sink has no success between every two attempts.
        let seems_to_work = self.newest_success > first && !self.is_failing();
        // What the target has blamed on itself says nothing about another kind of failure.
        if let Some(earlier @ (Fault::Overloaded | Fault::Full | Fault::Unavailable)) =
            history.fault.replace(fault)
            && earlier != fault
        {
            history.strikes = 0;
            history.strikes_elsewhere = 0;
        }
        let seen = history
            .successes_elsewhere
            .replace(self.successes_elsewhere);
        let has_worked_elsewhere = seen.is_some_and(|seen| seen < self.successes_elsewhere);
        history.strikes_elsewhere += u32::from(has_worked_elsewhere);
        history.failures += 1;
        history.strikes += u32::from(has_worked_since || seems_to_work);
        first
    }

    /// Counts a failure of this publisher against the target, unless that has worked since the
    /// `first` one of the same messages.
    pub(super) fn doubt(
        &mut self,
        first: AttemptId,
        publisher: u64,
        sender: u64,
        error: &SendError,
        now: Instant,
    ) {
        self.proven[slot(publisher)].take_if(|proven| *proven == publisher);
        if self.rejections == Trust::AfterOtherResponse && error.fault != Fault::Rejected {
            self.rejections = Trust::Full;
        }
        if first <= self.newest_success {
            return;
        }
        // The previous workers have made no bypass in such an outage.
        if forbids_bypass(error.fault) {
            self.inherited_bypasses = 0;
        }
        let streak = self.streak.get_or_insert_with(|| Streak {
            started: now,
            publishers: BTreeSet::new(),
            senders: BTreeSet::new(),
            rejections: 0,
            dead_letters: 0,
            latest_fault: error.fault,
            next_probe: now + MIN_PROBE_INTERVAL,
            probe_interval: MIN_PROBE_INTERVAL,
            paused_until: now,
            bypasses: self.inherited_bypasses,
            bypass_wait_started: now,
        });
        streak.latest_fault = error.fault;
        if streak.publishers.len() < DOWN_PUBLISHERS {
            streak.publishers.insert(publisher);
        }
        if streak.senders.len() < PAUSE_SENDERS {
            streak.senders.insert(sender);
        }
        let pause = error.retry_after.min(MAX_REQUESTED_PAUSE);
        streak.paused_until = streak.paused_until.max(now + pause);
        self.delay_bypass(error.fault, now);
    }

    /// Restarts the wait for a bypass after a timeout, overload or outage. No bypass may closely
    /// follow those: the target could recover just then, and a good message would become a dead
    /// letter.
    pub(super) fn delay_bypass(&mut self, fault: Fault, now: Instant) {
        if let Some(streak) = &mut self.streak
            && forbids_bypass(fault)
        {
            streak.bypass_wait_started = now;
        }
    }

    /// Counts a rejected message against the target, if its publisher counts.
    pub(super) fn count_rejection(&mut self, publisher: u64) {
        if let Some(streak) = &mut self.streak {
            streak.rejections += usize::from(streak.publishers.contains(&publisher));
        }
    }

    pub(super) const fn on_dead_letter(&mut self, publisher: u64) {
        self.offender = Some(publisher);
        if let Some(streak) = &mut self.streak {
            streak.dead_letters = streak.dead_letters.saturating_add(1);
        }
    }

    /// Whether the publisher's failures get a quick verdict. A gateway can have many bad messages.
    pub(super) fn is_offender(&self, publisher: u64) -> bool {
        self.offender == Some(publisher)
    }

    fn needed_strikes(&self) -> u32 {
        let for_flakiness = FALSE_VERDICT_RATE.log(self.flakiness.min(MAX_FLAKINESS));
        self.max_attempts.max(for_flakiness.ceil() as u32)
    }

    /// Whether one output may cause the failures of a request. This holds before a message has enough
    /// strikes for a verdict.
    pub(super) fn suspects_output(&self, history: History) -> bool {
        let is_ambiguous = matches!(history.fault, Some(Fault::Ambiguous | Fault::Stalled));
        is_ambiguous && history.failures >= SEARCH_FAILURES.min(self.max_attempts - 1)
    }

    /// Whether a message that has failed by itself is to become a dead letter.
    pub(super) fn blames_message(&self, history: History, error: &SendError) -> bool {
        let needed = self.needed_strikes();
        let is_trusted = self.rejections == Trust::Full && !self.is_down();
        match error.fault {
            Fault::Invalid => true,
            Fault::Rejected => history.strikes > 0 || is_trusted,
            _ if !error.retry_after.is_zero() => false,
            Fault::Ambiguous | Fault::Stalled => history.strikes >= needed,
            Fault::Overloaded => history.strikes >= OVERLOAD_PATIENCE * needed,
            Fault::Full | Fault::Unavailable => false,
        }
    }

    /// The verdict on a publisher's last message in a partition that has no success of its own. It
    /// leaves out overload, because a target's limits are often for each address.
    pub(super) fn blames_lone_message(&self, history: History, error: &SendError) -> bool {
        let is_ambiguous = matches!(error.fault, Fault::Ambiguous | Fault::Stalled);
        if !is_ambiguous || !error.retry_after.is_zero() || !self.trusts_other_partitions() {
            return false;
        }
        let needed = ELSEWHERE_PATIENCE * self.needed_strikes();
        history.strikes_elsewhere >= needed.max(MIN_STRIKES_ELSEWHERE)
    }

    /// The verdict in a closed partition, which runs out of messages that could show that the target
    /// works, while the next generation waits. `has_more`: the publisher has later messages here.
    pub(super) fn gives_up(
        &self,
        history: History,
        error: &SendError,
        has_more: bool,
        now: Instant,
    ) -> bool {
        let Some(streak) = &self.streak else {
            return false;
        };
        if matches!(error.fault, Fault::Full | Fault::Unavailable) || !error.retry_after.is_zero() {
            return false;
        }
        let mut needed = self.max_attempts;
        if error.fault == Fault::Overloaded {
            needed *= OUTAGE_PATIENCE;
        }
        if self.is_down() || has_more {
            needed *= OUTAGE_PATIENCE;
        }
        history.failures >= needed && now - streak.started >= GIVE_UP_DELAY
    }

    /// If every publisher's first message is bad, only a *bypass* can show that the target works:
    /// right after a failure, the messages behind it are tried. `None` unless one is due.
    ///
    /// A target that recovers between the two requests makes a good message a dead letter, so
    /// bypasses are rare, and none follows a request that has hung.
    pub(super) fn due_bypass(
        &self,
        publisher: u64,
        error: &SendError,
        now: Instant,
    ) -> Option<BypassLimits> {
        let streak = self.streak.as_ref()?;
        let factor = 1_u32 << streak.bypasses.min(MAX_BYPASS_DOUBLINGS);
        let mut delay = BYPASS_DELAY * factor;
        let mut until = now;
        match error.fault {
            Fault::Rejected => until += delay / BYPASS_TIME_DIVISOR,
            _ if !error.retry_after.is_zero() => return None,
            Fault::Ambiguous if self.is_offender(publisher) => {}
            Fault::Ambiguous => delay *= self.max_attempts,
            _ => return None,
        }
        let messages = factor as usize;
        (now - streak.bypass_wait_started >= delay).then_some(BypassLimits { messages, until })
    }

    pub(super) const fn on_bypass(&mut self, now: Instant) {
        if let Some(streak) = &mut self.streak {
            streak.bypasses += 1;
            streak.bypass_wait_started = now;
        }
    }
}

const fn forbids_bypass(fault: Fault) -> bool {
    matches!(
        fault,
        Fault::Stalled | Fault::Overloaded | Fault::Full | Fault::Unavailable
    )
}

const fn slot(publisher: u64) -> usize {
    publisher as usize % PROVEN_SLOTS
}
