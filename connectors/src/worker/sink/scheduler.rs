//! Decides which request a sink makes next, and what follows from each response. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::{ObjectId, Offset};
use tokio::time::Instant;

use super::concurrency::{Concurrency, Load, Room};
use super::health::{AttemptId, BypassLimits, Health, History};
use super::pacer::{Admission, LanePacer, Pacer};
use super::rate::{OutputRate, RATE_SLACK};
use super::window::{Demand, HeldAs, LaneKey, Loaded, Pace, Probe, SenderKey, Window};
use crate::contract::{Fault, Limits, Outcome, SendError};
use crate::settings::{BATCH_DELAY, InvalidSetting, MAX_BACKOFF, Settings};
use crate::worker::retry::backoff;

/// A failed request is split into this many, so that its good messages wait few round trips.
const SPLIT_WAYS: usize = 8;
/// However many requests are split, a new one may have this many messages.
const MIN_SHRUNK_MESSAGES: usize = 32;
/// A request is split after this many strikes, even if the target blames itself.
const SPLIT_STRIKES: u32 = 3;
/// Until then, one lane leaves it each time that it has failed this often.
const DETACH_FAILURES: u32 = 5;
/// The longest backoff after a strike, if retries fill the window or follow a dead letter.
const HURRIED_BACKOFF: Duration = Duration::from_millis(250);
/// A sink with a `max_rate` spreads each second's messages over at least this many requests.
const PACED_REQUESTS_PER_SECOND: usize = 4;
/// A target that has been down for this long is given a low concurrency again.
const RESTART_AFTER: Duration = Duration::from_secs(2);
/// A lane whose failed messages are removed rests only while fewer do. It may be empty, and empty
/// lanes must not fill the window.
const MAX_RESTING_LANES: usize = 256;

/// Messages that are sent together. It has the claims on their lanes.
pub(super) struct Request {
    /// Lane by lane, and never empty.
    pub(super) messages: Vec<Loaded>,
    history: History,
    bypass: Option<Bypass>,
}

/// The failed messages that a request with the next one of their lane is passing.
struct Bypass {
    /// At least one, each with its error.
    passed: Vec<(Loaded, SendError)>,
    limits: BypassLimits,
}

/// What the scheduler keeps of a request in flight.
#[derive(Default)]
struct Flight {
    /// That of its first message.
    sender: SenderKey,
    /// Its messages, including those that it passes, are in one of these two.
    held: Vec<Offset>,
    removed: BTreeSet<Offset>,
}

/// How an attempt sends the outputs of `FOREACH`.
pub(super) struct OutputPlan {
    pub(super) per_turn: usize,
    pub(super) rate: Option<Arc<OutputRate>>,
    /// The first chunk has one output, so that those before a failing one get through.
    pub(super) seeks_failing_output: bool,
}

/// What has become of an attempt.
pub(super) struct Response {
    /// For each message of the request. `None` if it has failed with `error`, or, without one, if
    /// the attempt has left it to a later one.
    pub(super) outcomes: Vec<Option<Outcome>>,
    pub(super) error: Option<SendError>,
    /// Matters only without an `error`, when other lanes have used up the turn.
    pub(super) refusal: Option<Refusal>,
    /// The target has accepted an output for the first time, even if its message is not delivered.
    pub(super) has_progressed: bool,
    /// `error` blames outputs of `FOREACH`, which only a request of one message can isolate.
    pub(super) needs_isolation: bool,
    /// Until when the lanes rest that are paced, or whose messages have wasted much work.
    pub(super) rests: BTreeMap<LaneKey, Instant>,
    /// The lanes whose next message would have kept the other lanes waiting, as with more outputs
    /// than a turn. It is sent in requests of its own.
    pub(super) set_aside: BTreeSet<LaneKey>,
}

/// The lanes of a request for which the target has had no room.
pub(super) struct Refusal {
    pub(super) lanes: BTreeSet<LaneKey>,
    pub(super) error: SendError,
}

pub(super) enum Next {
    Send(AttemptId, Request),
    WaitUntil(Instant),
    /// For a response or a message.
    Wait,
}

/// Repeated and new requests take turns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    Repeated,
    New,
}

pub(super) struct Scheduler {
    pub(super) window: Window,
    health: Health,
    concurrency: Concurrency,
    flights: BTreeMap<AttemptId, Flight>,
    pacer: Pacer,
    /// For the backlog that was refused last. Several displace each other, and are left to `pacer`.
    lane_pacer: Option<LanePacer>,
    /// By their due time and latest attempt, each with the end of the pause that the target wants.
    backing_off: BTreeMap<(Instant, AttemptId), (Request, Instant)>,
    /// The parts of split requests. The newest goes first.
    parts: Vec<Request>,
    /// The parked lanes by their due time, each with the end of the pause that the target wants.
    parked: BTreeMap<(Instant, LaneKey), Instant>,
    /// The lanes that stay claimed until their rest ends, each with the pace that it then has.
    resting: BTreeMap<(Instant, LaneKey), Pace>,
    /// These go before everything else.
    bypasses: Vec<Request>,
    /// The messages that have left the window, until the worker takes them.
    settled: Vec<(Loaded, Outcome)>,
    turn: Turn,
    /// Alternates, so that neither many bad messages nor large ones hide a new publisher's.
    probe: Probe,
    /// The most messages in a new request. It settles where about half of them have a bad one.
    max_messages: usize,
    down_since: Option<Instant>,
    /// When `max_rate` and the pacer allow the next request, and `batch_delay` the next that is not
    /// full.
    next_send: Instant,
    next_partial: Instant,
    batch_delay: Duration,
    max_backoff: Duration,
    /// In messages per second.
    max_rate: Option<usize>,
    output_rate: Option<Arc<OutputRate>>,
    /// The latest that is known of the counts of all partitions.
    deliveries: BTreeMap<ObjectId, u64>,
    /// The partition gets no new messages.
    is_closed: bool,
}

impl Request {
    const fn new(messages: Vec<Loaded>, history: History) -> Self {
        Self {
            messages,
            history,
            bypass: None,
        }
    }

    fn lanes(&self) -> impl Iterator<Item = &[Loaded]> {
        self.messages.chunk_by(|one, next| one.lane == next.lane)
    }

    fn offsets(&self) -> Vec<Offset> {
        let passed = self.bypass.iter().flat_map(|bypass| &bypass.passed);
        let messages = passed.map(|(message, _)| message).chain(&self.messages);
        messages.map(|message| message.offset).collect()
    }

    fn only_lane(&self) -> Option<LaneKey> {
        let first = self.messages.first()?.lane;
        let last = self.messages.last()?.lane;
        (first == last).then_some(first)
    }

    /// Parks the heavy lanes of a request that has failed, and returns them. This may empty it.
    fn park_lanes(&mut self, window: &mut Window) -> Vec<LaneKey> {
        let mut history = self.history;
        if self.messages.len() > 1 {
            history = history.first.map(History::of_part).unwrap_or_default();
        }
        let lengths: Vec<usize> = self.lanes().map(<[Loaded]>::len).collect();
        let mut parked = Vec::new();
        let mut start = 0;
        for length in lengths {
            let lane = self.messages[start].lane;
            let range = start..start + length;
            if window.can_park(lane, &self.messages[range.clone()]) {
                window.park_failed(self.messages.drain(range).collect(), history);
                parked.push(lane);
            } else {
                start += length;
            }
        }
        parked
    }
}

impl Response {
    pub(super) fn has_delivered(&self) -> bool {
        self.has_progressed || self.outcomes.contains(&Some(Outcome::Delivered))
    }

    pub(super) fn has_refused(&self, lane: LaneKey) -> bool {
        let refusal = self.refusal.as_ref();
        refusal.is_some_and(|refusal| refusal.lanes.contains(&lane))
    }

    /// How many of the request's messages do not count towards `max_rate`. The outputs of one that
    /// is partly sent have their own reservations.
    fn count_unsent(&self, messages: &[Loaded]) -> usize {
        let results = messages.iter().zip(&self.outcomes);
        let unsent = results.filter(|(message, outcome)| match outcome {
            Some(Outcome::Delivered | Outcome::Rejected(_)) => false,
            Some(_) => true,
            None => self.error.is_none() && !self.has_refused(message.lane),
        });
        unsent.count()
    }

    /// The target's first objection to a single message.
    fn rejection(&self) -> Option<SendError> {
        self.outcomes.iter().find_map(|outcome| match outcome {
            Some(Outcome::Rejected(reason)) => Some(SendError::new(Fault::Rejected, reason)),
            _ => None,
        })
    }

    /// The repeated failures of one request may be its own fault, so only the first counts.
    fn load(&self, history: History) -> Load {
        match self.error.as_ref().map(|error| error.fault) {
            Some(Fault::Overloaded | Fault::Stalled) if history.first.is_none() => Load::TurnedAway,
            None if self.has_delivered() => Load::Served,
            _ => Load::Unknown,
        }
    }

    fn admission(&self) -> Option<Admission> {
        match &self.error {
            Some(error) if error.needs_pacing => Some(Admission::Refused),
            _ if self.has_delivered() => Some(Admission::Accepted),
            _ => None,
        }
    }
}

impl Scheduler {
    pub(super) fn new(settings: &Settings, now: Instant) -> Result<Self, InvalidSetting> {
        let max_rate = settings.max_rate()?;
        Ok(Self {
            window: Window::default(),
            health: Health::new(settings.max_attempts()?),
            concurrency: Concurrency::new(),
            flights: BTreeMap::new(),
            pacer: Pacer::new(),
            lane_pacer: None,
            backing_off: BTreeMap::new(),
            parts: Vec::new(),
            parked: BTreeMap::new(),
            resting: BTreeMap::new(),
            bypasses: Vec::new(),
            settled: Vec::new(),
            turn: Turn::New,
            probe: Probe::Newest,
            max_messages: usize::MAX,
            down_since: None,
            next_send: now,
            next_partial: now,
            batch_delay: settings.duration(BATCH_DELAY)?,
            max_backoff: settings.duration(MAX_BACKOFF)?,
            max_rate,
            output_rate: max_rate.map(|rate| Arc::new(OutputRate::new(rate, now))),
            deliveries: BTreeMap::new(),
            is_closed: settings.context.share.is_closed,
        })
    }

    pub(super) const fn concurrency(&self) -> &Concurrency {
        &self.concurrency
    }

    /// No rejection makes a dead letter until a request has succeeded.
    pub(super) const fn distrust_rejections(&mut self) {
        self.health.distrust_rejections();
    }

    /// For a worker whose predecessors have had no success for `duration`.
    pub(super) fn continue_outage(&mut self, duration: Duration) {
        self.health.continue_outage(duration);
    }

    pub(super) fn output_plan(&self, request: &Request) -> OutputPlan {
        OutputPlan {
            per_turn: self.outputs_per_turn(),
            rate: self.output_rate.clone(),
            seeks_failing_output: self.health.suspects_output(request.history),
        }
    }

    /// How many outputs `max_rate` allows one attempt.
    fn outputs_per_turn(&self) -> usize {
        self.max_rate
            .map_or(usize::MAX, |rate| rate.div_ceil(PACED_REQUESTS_PER_SECOND))
    }

    pub(super) fn retrying(&self) -> usize {
        self.backing_off.len()
    }

    /// Whether nothing has succeeded since a new request failed.
    pub(super) const fn is_failing(&self) -> bool {
        self.health.is_failing()
    }

    /// Whether the lane's latest request is known to have succeeded.
    pub(super) fn is_proven(&self, lane: LaneKey) -> bool {
        self.health.is_proven(lane)
    }

    /// Whether [`Self::on_deliveries`] could lead to a verdict.
    pub(super) fn trusts_other_partitions(&self) -> bool {
        self.health.trusts_other_partitions()
    }

    /// Takes how many messages each partition has delivered. A count starts again on another node.
    pub(super) fn on_deliveries(&mut self, deliveries: BTreeMap<ObjectId, u64>) {
        let has_grown = deliveries.iter().any(|(partition, count)| {
            let earlier = self.deliveries.get(partition);
            earlier.is_some_and(|earlier| earlier < count)
        });
        if has_grown {
            self.health.on_success_elsewhere();
        }
        self.deliveries = deliveries;
    }

    /// Defers lanes of a full window. If that leaves it full of messages that fail, they make way for
    /// those that are yet to be read, which may be the only ones that can show the target to work.
    pub(super) fn make_room(&mut self, now: Instant) {
        // A target that is down gets too few requests to try each lane first.
        let suspects_all = self.health.may_be_misled();
        let mut demand = self.window.demand();
        if suspects_all {
            demand = Demand::Starved;
        }
        self.window.defer_heavy_lanes(demand);
        if demand == Demand::Met || !self.window.is_full() {
            return;
        }
        self.backing_off.retain(|(due, _), (request, allowed)| {
            for lane in request.park_lanes(&mut self.window) {
                self.parked.insert((*due, lane), *allowed);
            }
            !request.messages.is_empty()
        });
        if !suspects_all {
            return;
        }
        let mut lanes = self.window.park_ready(|lane| self.health.is_proven(lane));
        self.parts.retain_mut(|request| {
            lanes.extend(request.park_lanes(&mut self.window));
            !request.messages.is_empty()
        });
        for lane in lanes {
            self.parked.insert((now, lane), now);
        }
    }

    /// Where the next refill starts. Parked lanes return one at a time, once they are due and can be
    /// tried soon.
    pub(super) fn refill_start(&mut self, now: Instant) -> Option<Offset> {
        let has_next_probe = self.health.is_down() && self.window.has_ready_lane();
        if !has_next_probe
            && !self.window.is_full()
            && let Some(first) = self.parked.first_entry()
            && let (due, lane) = *first.key()
            && due <= now
        {
            first.remove();
            self.window.unpark(lane);
        }
        self.window.refill_start()
    }

    pub(super) fn take_settled(&mut self) -> Vec<(Loaded, Outcome)> {
        std::mem::take(&mut self.settled)
    }

    pub(super) fn next(&mut self, mut limits: Limits, now: Instant) -> Next {
        while let Some(first) = self.resting.first_entry()
            && let (until, lane) = *first.key()
            && until <= now
        {
            self.window.release(lane, first.remove());
        }
        if let Some(request) = self.bypasses.pop() {
            return self.start(request, now);
        }
        let room = self.concurrency.room(limits.requests, now);
        if self.window.is_empty() || room == Room::Full {
            return Next::Wait;
        }
        let mut allowed = self.next_send.max(self.health.next_probe().unwrap_or(now));
        if let Some(rate) = &self.output_rate {
            allowed = allowed.max(rate.reserved_until());
        }
        if allowed > now {
            return Next::WaitUntil(allowed);
        }
        limits.messages = limits
            .messages
            .min(self.max_messages)
            .min(self.outputs_per_turn());
        if self.health.is_down() {
            limits.messages = 1;
            if self.window.has_ready(|lane| self.health.is_proven(lane)) {
                self.turn = Turn::New;
            }
        }
        if let Some(until) = self.health.paused_until(now) {
            // The pause may be meant only for the senders that have failed.
            if !self
                .window
                .prefer(|_, sender| self.health.is_bystander(sender))
            {
                return Next::WaitUntil(until);
            }
            let request = self.take(limits);
            return self.start(request, now);
        }
        if room != Room::Free && self.prefer_bystander() {
            // Unproven lanes may hang too, and would then never leave a turn to retries and parts.
            if self.turn == Turn::Repeated
                && !self.window.has_ready(|lane| self.health.is_proven(lane))
                && let Some(request) = self.repeat(now)
            {
                return self.start(request, now);
            }
            if room == Room::Reserved {
                limits.messages = 1;
            }
            let request = self.take(limits);
            return self.start(request, now);
        }
        if room == Room::Reserved {
            return Next::Wait;
        }
        let request = match self.turn {
            Turn::Repeated => self.repeat(now).or_else(|| self.compose(limits, now)),
            Turn::New => self.compose(limits, now).or_else(|| self.repeat(now)),
        };
        if let Some(request) = request {
            return self.start(request, now);
        }
        let next_retry = self.backing_off.keys().next().map(|(due, _)| *due);
        let next_partial = self.window.has_ready_lane().then_some(self.next_partial);
        let next_release = self.resting.keys().next().map(|(until, _)| *until);
        let times = [next_retry, next_partial, next_release];
        let wake = times.into_iter().flatten().min();
        wake.map_or(Next::Wait, Next::WaitUntil)
    }

    /// Gives the next turn to a lane that is unlikely to hang like the requests in flight. Returns
    /// whether there is one.
    fn prefer_bystander(&mut self) -> bool {
        let suspects: BTreeSet<SenderKey> =
            self.flights.values().map(|flight| flight.sender).collect();
        self.window
            .prefer(|lane, sender| self.health.is_proven(lane) || !suspects.contains(&sender))
    }

    fn repeat(&mut self, now: Instant) -> Option<Request> {
        let request = match self.backing_off.first_entry() {
            Some(first) if first.key().0 <= now => first.remove().0,
            _ => self.parts.pop()?,
        };
        self.turn = Turn::New;
        Some(request)
    }

    fn compose(&mut self, limits: Limits, now: Instant) -> Option<Request> {
        if !self.window.has_ready_lane() {
            return None;
        }
        if !self.window.can_fill(limits) {
            if now < self.next_partial && self.concurrency.in_flight() > 0 {
                return None;
            }
            self.next_partial = now + self.batch_delay;
        }
        if self.health.is_down() {
            if !self.window.prefer(|lane, _| self.health.is_proven(lane)) {
                self.window
                    .promote(|sender| self.health.is_bystander(sender), self.probe);
            }
            self.probe = match self.probe {
                Probe::Newest => Probe::Lightest,
                Probe::Lightest => Probe::Newest,
            };
        }
        Some(self.take(limits))
    }

    /// Needs a ready lane.
    fn take(&mut self, limits: Limits) -> Request {
        let messages = self.window.take(limits);
        let history = match self.window.pace(messages[0].lane) {
            Pace::Bisecting { since, .. } => History::of_part(since),
            Pace::Resuming { offset, history } if offset == messages[0].offset => history,
            // A limit or an operator has removed the message that had failed.
            Pace::Resuming { history, .. } => history.of_successor(),
            Pace::Full | Pace::Probation(_) | Pace::Continuing => History::default(),
        };
        self.turn = Turn::Repeated;
        Request::new(messages, history)
    }

    fn start(&mut self, request: Request, now: Instant) -> Next {
        if self.health.is_down() {
            self.down_since.get_or_insert(now);
            self.health.on_probe(now);
        }
        if now > self.next_send + RATE_SLACK {
            self.next_send = now;
        }
        let attempt = self.concurrency.start(now);
        let flight = Flight {
            sender: request.messages[0].sender,
            held: request.offsets(),
            removed: BTreeSet::new(),
        };
        self.flights.insert(attempt, flight);
        let interval = self.pacer.start(attempt, now);
        self.next_send += interval.max(self.time_at_max_rate(request.messages.len()));
        if let Some(pacer) = &mut self.lane_pacer
            && request.only_lane() == Some(pacer.lane)
        {
            pacer.start(attempt, now);
        }
        Next::Send(attempt, request)
    }

    fn time_at_max_rate(&self, messages: usize) -> Duration {
        let seconds = self.max_rate.map(|rate| messages as f64 / rate as f64);
        Duration::from_secs_f64(seconds.unwrap_or_default())
    }

    /// Returns the error for which messages have to be sent again, if any. `random` spreads retries.
    pub(super) fn on_response(
        &mut self,
        attempt: AttemptId,
        mut request: Request,
        mut response: Response,
        random: u64,
        now: Instant,
    ) -> Option<SendError> {
        self.concurrency
            .finish(attempt, response.load(request.history), now);
        let removed = self.flights.remove(&attempt).unwrap_or_default().removed;
        if let Some(admission) = response.admission() {
            self.pacer.finish(attempt, admission, now);
            if let Some(lane) = request.only_lane()
                && let Some(until) = self.pace_lane(lane, attempt, admission, now)
            {
                let rest = response.rests.entry(lane).or_insert(until);
                *rest = until.max(*rest);
            }
        }
        let unsent = response.count_unsent(&request.messages);
        self.next_send -= self.time_at_max_rate(unsent);
        if let Some(bypass) = request.bypass.take() {
            if !response.has_delivered() {
                return self.on_bypass_failed(attempt, request, bypass, &response, &removed, now);
            }
            for (message, error) in bypass.passed {
                self.health.on_dead_letter(message.lane);
                self.settle(message, Outcome::Rejected(error.reason));
            }
            request.history = History::default();
        }
        if response.has_delivered() {
            self.on_success(attempt, &request, now);
            // Whatever is left has failed after this success.
            request.history = History::of_part(attempt.next());
        } else if response.error.is_none() {
            self.review_rejections(attempt, &request, &mut response, now);
        }
        let Some(error) = response.error else {
            let refusal = response.refusal;
            let refused = self.end_turn(
                request,
                response.outcomes,
                &response.rests,
                &response.set_aside,
                refusal.as_ref(),
            );
            if !removed.is_empty() {
                self.window.remove(&removed);
            }
            if refused.messages.is_empty() {
                return None;
            }
            return self.on_failure(attempt, refused, refusal?.error, &removed, random, now);
        };
        request.messages = self.settle_all(request.messages, response.outcomes, &response.rests);
        if request.messages.is_empty() {
            return None;
        }
        if response.needs_isolation && request.messages.len() == 1 {
            // A verdict now would withhold the message's good outputs.
            let since = request.history.first.unwrap_or(attempt);
            let allowed = now + error.retry_after;
            if let Some(request) = self.prune(request, &removed, allowed, allowed) {
                self.split(request, since);
            }
            return None;
        }
        self.on_failure(attempt, request, error, &removed, random, now)
    }

    /// Takes the response to a request of only this lane, and returns until when that must rest.
    fn pace_lane(
        &mut self,
        lane: LaneKey,
        attempt: AttemptId,
        admission: Admission,
        now: Instant,
    ) -> Option<Instant> {
        if !self.window.has_more(lane) {
            return None;
        }
        let has_pacer = self
            .lane_pacer
            .as_ref()
            .is_some_and(|pacer| pacer.lane == lane);
        if !has_pacer {
            if admission == Admission::Accepted {
                return None;
            }
            self.lane_pacer = Some(LanePacer::new(lane, now));
        }
        self.lane_pacer.as_mut()?.finish(attempt, admission, now)
    }

    fn on_success(&mut self, attempt: AttemptId, request: &Request, now: Instant) {
        self.health
            .on_success(attempt, request.history, request.messages[0].lane);
        if request.history.first.is_none() && 2 * request.messages.len() > self.max_messages {
            self.max_messages += self.max_messages / 4;
        }
        let Some(down_since) = self.down_since.take_if(|_| !self.health.is_down()) else {
            return;
        };
        if now >= down_since + RESTART_AFTER {
            self.concurrency.restart();
        }
        for ((_, latest), (request, allowed)) in std::mem::take(&mut self.backing_off) {
            self.backing_off
                .insert((allowed, latest), (request, allowed));
        }
        for ((_, lane), allowed) in std::mem::take(&mut self.parked) {
            self.parked.insert((allowed, lane), allowed);
        }
    }

    /// The target has accepted no message of the request. If it rejects those of all publishers, it
    /// is at fault itself, and the rejections become a failure of the whole request.
    fn review_rejections(
        &mut self,
        attempt: AttemptId,
        request: &Request,
        response: &mut Response,
        now: Instant,
    ) {
        let Some(error) = response.rejection() else {
            return;
        };
        let mut history = request.history;
        let first = self
            .health
            .record_failure(attempt, error.fault, &mut history);
        for (message, outcome) in request.messages.iter().zip(&response.outcomes) {
            if matches!(outcome, Some(Outcome::Rejected(_))) {
                self.doubt(first, message, &error, now);
            }
        }
        if !self.health.blames_message(history, &error) {
            for outcome in &mut response.outcomes {
                outcome.take_if(|outcome| matches!(outcome, Outcome::Rejected(_)));
            }
            response.error = Some(error);
        }
    }

    /// Counts the failure against the target, unless it is a rejection that was to be expected: that
    /// of a former dead letter, or of the message behind one.
    fn doubt(&mut self, first: AttemptId, message: &Loaded, error: &SendError, now: Instant) {
        if error.fault == Fault::Invalid {
            return;
        }
        if error.fault != Fault::Rejected {
            return self
                .health
                .doubt(first, message.lane, message.sender, error, now);
        }
        if message.held_as == HeldAs::Pending {
            return;
        }
        if self.window.pace(message.lane) != Pace::Probation(1) {
            self.health
                .doubt(first, message.lane, message.sender, error, now);
        }
        self.health.count_rejection(message.lane);
    }

    /// Ends an attempt that has not failed. The messages without an outcome return to their lanes,
    /// except for those of refused lanes. These make up the result, which may be empty.
    fn end_turn(
        &mut self,
        request: Request,
        outcomes: Vec<Option<Outcome>>,
        rests: &BTreeMap<LaneKey, Instant>,
        set_aside: &BTreeSet<LaneKey>,
        refusal: Option<&Refusal>,
    ) -> Request {
        let messages = request.messages;
        let history = request.history;
        // A retry can spend its turn on outputs that it has found to be bad before.
        let keeps_history = messages.len() == 1 && history.failures > 0;
        let mut served = set_aside.clone();
        if outcomes.contains(&None) {
            for (message, outcome) in messages.iter().zip(&outcomes) {
                if outcome.is_some() || message.is_partly_sent() {
                    served.insert(message.lane);
                }
            }
        }
        let mut left = self.settle_all(messages, outcomes, rests);
        let mut refused = Vec::new();
        if let Some(refusal) = refusal {
            refused.extend(left.extract_if(.., |message| refusal.lanes.contains(&message.lane)));
        }
        let mut lanes = Vec::new();
        for lane in left.chunk_by(|one, next| one.lane == next.lane) {
            let offset = lane[0].offset;
            let pace = if keeps_history {
                Pace::Resuming { offset, history }
            } else if lane[0].is_partly_sent() || set_aside.contains(&lane[0].lane) {
                Pace::Continuing
            } else {
                Pace::Full
            };
            lanes.push((lane[0].lane, pace));
        }
        self.window.put_back(left);
        for (lane, pace) in lanes.into_iter().rev() {
            match rests.get(&lane) {
                Some(until) => _ = self.resting.insert((*until, lane), pace),
                None if served.contains(&lane) => self.window.release(lane, pace),
                None => self.window.release_unserved(lane),
            }
        }
        Request::new(refused, history)
    }

    /// Returns the messages without an outcome, and releases the lanes that have none of those.
    fn settle_all(
        &mut self,
        messages: Vec<Loaded>,
        outcomes: Vec<Option<Outcome>>,
        rests: &BTreeMap<LaneKey, Instant>,
    ) -> Vec<Loaded> {
        assert_eq!(messages.len(), outcomes.len());
        let mut failed: Vec<Loaded> = Vec::new();
        let mut lanes: Vec<(LaneKey, usize)> = Vec::new();
        for lane in messages.chunk_by(|one, next| one.lane == next.lane) {
            lanes.push((lane[0].lane, lane.len()));
        }
        let mut results = messages.into_iter().zip(outcomes);
        for (lane, count) in lanes {
            let failed_before = failed.len();
            for (message, outcome) in results.by_ref().take(count) {
                match outcome {
                    Some(outcome) => self.settle(message, outcome),
                    None => failed.push(message),
                }
            }
            if failed.len() == failed_before {
                let pace = self.window.pace(lane).after_delivering(count);
                match rests.get(&lane) {
                    Some(until) => _ = self.resting.insert((*until, lane), pace),
                    None => self.window.release(lane, pace),
                }
            }
        }
        failed
    }

    fn settle(&mut self, message: Loaded, outcome: Outcome) {
        self.window.forget(&message);
        self.settled.push((message, outcome));
    }

    fn on_failure(
        &mut self,
        attempt: AttemptId,
        mut request: Request,
        error: SendError,
        removed: &BTreeSet<Offset>,
        random: u64,
        now: Instant,
    ) -> Option<SendError> {
        let lane = request.messages[0].lane;
        let first = self
            .health
            .record_failure(attempt, error.fault, &mut request.history);
        let history = request.history;
        let allowed = now + error.retry_after;
        let is_single = request.messages.len() == 1;
        let may_be_one_message = match error.fault {
            Fault::Rejected | Fault::Invalid | Fault::Ambiguous | Fault::Stalled => true,
            Fault::Overloaded | Fault::Full | Fault::Unavailable => {
                let has_bystanders = error.may_be_partial && request.only_lane().is_none();
                has_bystanders || history.strikes >= SPLIT_STRIKES
            }
        };
        if may_be_one_message && !is_single {
            // A publisher that fails by itself has delayed no other.
            if first == attempt && request.lanes().count() > 1 {
                let size = self.max_messages.min(2 * request.messages.len());
                self.max_messages = MIN_SHRUNK_MESSAGES.max(size - size / 4);
            }
            self.health.delay_bypass(error.fault, now);
            if let Some(request) = self.prune(request, removed, allowed, allowed) {
                self.split(request, first);
            }
            return (!error.fault.blames_messages() || self.health.is_down()).then_some(error);
        }
        self.doubt(first, &request.messages[0], &error, now);
        let has_more = self.window.has_more(lane);
        let is_blamed = self.health.blames_message(history, &error);
        let is_blamed_alone = !has_more && self.health.blames_lone_message(history, &error);
        let is_given_up = self.is_closed && self.health.gives_up(history, &error, has_more, now);
        let is_bad = is_blamed || is_blamed_alone || is_given_up;
        if is_single && is_bad {
            self.settle(request.messages.remove(0), Outcome::Rejected(error.reason));
            self.health.on_dead_letter(lane);
            self.window.release(lane, Pace::Probation(1));
            return None;
        }
        if removed.is_empty()
            && let Some(limits) = self.health.due_bypass(lane, &error, now)
            && let Some(next) = self.window.take_next(lane)
        {
            self.health.on_bypass(now);
            let passed = Vec::new();
            self.pass(request, Bypass { passed, limits }, error.clone(), next);
            return Some(error);
        }
        let due = allowed.max(now + self.pause(&request, &error, random));
        if let Some(mut request) = self.prune(request, removed, due, allowed) {
            // With `Full`, the sink has already tried each lane.
            if error.fault != Fault::Full && history.failures.is_multiple_of(DETACH_FAILURES) {
                self.detach_lane(&mut request, random, allowed);
            }
            self.backing_off.insert((due, attempt), (request, allowed));
        }
        Some(error)
    }

    /// Lets a random one of a failed request's lanes go on alone. If the request has all publishers,
    /// nothing else can show that the target works, and so cause the strikes that split it. Splitting
    /// it without them would multiply the requests to a target that limits their rate.
    fn detach_lane(&mut self, request: &mut Request, random: u64, allowed: Instant) {
        if request.only_lane().is_some() {
            return;
        }
        let lanes: Vec<LaneKey> = request.lanes().map(|lane| lane[0].lane).collect();
        let lane = lanes[random as usize % lanes.len()];
        let messages: Vec<Loaded> = request
            .messages
            .extract_if(.., |message| message.lane == lane)
            .collect();
        // A verdict must rest on the message's own failures.
        let mut history = request.history.of_successor();
        history.first = request.history.first;
        if request.messages.len() == 1 {
            request.history = history;
        }
        let offset = messages[0].offset;
        self.window.put_back(messages);
        self.resting
            .insert((allowed, lane), Pace::Resuming { offset, history });
    }

    /// The backoff starts again with the first strike, so that the verdict takes a bounded time.
    fn pause(&self, request: &Request, error: &SendError, random: u64) -> Duration {
        let history = request.history;
        if error.fault != Fault::Ambiguous || history.strikes == 0 || self.is_failing() {
            return backoff(history.backoff_steps(), self.max_backoff, random);
        }
        let is_congested = self.window.is_full() && self.window.demand() == Demand::Starved;
        let lane = request.messages[0].lane;
        let follows_dead_letter =
            self.window.pace(lane) == Pace::Probation(1) || self.health.is_offender(lane);
        let mut max_backoff = self.max_backoff;
        if is_congested || follows_dead_letter {
            max_backoff = max_backoff.min(HURRIED_BACKOFF);
        }
        backoff(history.strikes, max_backoff, random)
    }

    /// Different lanes can be tried at once. The halves of one lane must follow each other.
    fn split(&mut self, mut request: Request, since: AttemptId) {
        let lengths: Vec<usize> = request.lanes().map(<[Loaded]>::len).collect();
        if let [suspects] = lengths[..] {
            let lane = request.messages[0].lane;
            self.window.put_back(request.messages);
            self.window
                .release(lane, Pace::Bisecting { suspects, since });
            return;
        }
        for part in lengths.rchunks(lengths.len().div_ceil(SPLIT_WAYS)) {
            let start = request.messages.len() - part.iter().sum::<usize>();
            let messages = request.messages.drain(start..).collect();
            self.parts
                .push(Request::new(messages, History::of_part(since)));
        }
    }

    /// Replaces the request's message, which has failed with `error`, with the `next` of its lane.
    fn pass(&mut self, mut request: Request, mut bypass: Bypass, error: SendError, next: Loaded) {
        assert_eq!(request.messages.len(), 1);
        let failed = std::mem::replace(&mut request.messages[0], next);
        bypass.passed.push((failed, error));
        request.bypass = Some(bypass);
        self.bypasses.push(request);
    }

    /// Tries one more message, or goes back to the first.
    fn on_bypass_failed(
        &mut self,
        attempt: AttemptId,
        mut request: Request,
        bypass: Bypass,
        response: &Response,
        removed: &BTreeSet<Offset>,
        now: Instant,
    ) -> Option<SendError> {
        let error = response.error.clone().or_else(|| response.rejection());
        if let Some(error) = &error
            && removed.is_empty()
            && (error.fault.blames_messages() || error.fault == Fault::Ambiguous)
            && error.retry_after.is_zero()
            && (bypass.passed.len() < bypass.limits.messages || now < bypass.limits.until)
            && let Some(next) = self.window.take_next(request.messages[0].lane)
        {
            self.pass(request, bypass, error.clone(), next);
            return Some(error.clone());
        }
        if error.is_none()
            && let Some(outcome) = response.outcomes[0].clone()
        {
            // It was never sent, and would end the next bypass in the same way.
            self.settle(request.messages.remove(0), outcome);
        }
        self.window.put_back(request.messages);
        request.messages = bypass
            .passed
            .into_iter()
            .map(|(message, _)| message)
            .collect();
        self.window.put_back(request.messages.split_off(1));
        let due = now + backoff(request.history.backoff_steps(), self.max_backoff, 0);
        let allowed = now
            + error
                .as_ref()
                .map_or(Duration::ZERO, |error| error.retry_after);
        self.backing_off
            .insert((due.max(allowed), attempt), (request, allowed));
        if !removed.is_empty() {
            self.remove(removed, now);
        }
        error
    }

    /// Without those that are known to be removed.
    pub(super) fn offsets_in_flight(&self) -> Vec<Offset> {
        let offsets = self.flights.values().flat_map(|flight| &flight.held);
        offsets.copied().collect()
    }

    /// The messages that are not in flight, each lane's in order.
    pub(super) fn idle_messages(&self) -> impl Iterator<Item = &Loaded> {
        let retries = self.backing_off.values().map(|(request, _)| request);
        let requests = retries.chain(&self.parts);
        let claimed = requests.flat_map(|request| &request.messages);
        claimed.chain(self.window.waiting())
    }

    /// Forgets these messages. Those in flight are forgotten when their attempt ends.
    pub(super) fn remove(&mut self, offsets: &BTreeSet<Offset>, now: Instant) {
        self.window.remove(offsets);
        for flight in self.flights.values_mut() {
            let removed = flight
                .held
                .extract_if(.., |offset| offsets.contains(offset));
            flight.removed.extend(removed);
        }
        for ((due, latest), (request, allowed)) in std::mem::take(&mut self.backing_off) {
            if let Some(request) = self.prune(request, offsets, due, allowed) {
                self.backing_off.insert((due, latest), (request, allowed));
            }
        }
        for request in std::mem::take(&mut self.parts) {
            if let Some(request) = self.prune(request, offsets, now, now) {
                self.parts.push(request);
            }
        }
    }

    /// Takes the `removed` messages out of a failed request, and returns it unless that empties it.
    ///
    /// A lane that leaves the request rests until the target has `allowed` another. While all
    /// requests fail, it also waits until the retry was `due`, unless probes limit the rate.
    fn prune(
        &mut self,
        mut request: Request,
        removed: &BTreeSet<Offset>,
        due: Instant,
        allowed: Instant,
    ) -> Option<Request> {
        let is_removed = |message: &Loaded| removed.contains(&message.offset);
        if !request.messages.iter().any(is_removed) {
            return Some(request);
        }
        let history = request.history;
        let offset = request.messages[0].offset;
        let emptied = request.lanes().filter(|lane| lane.iter().all(is_removed));
        let emptied: Vec<LaneKey> = emptied.map(|lane| lane[0].lane).collect();
        for message in request
            .messages
            .extract_if(.., |message| is_removed(message))
        {
            self.window.forget(&message);
        }
        let keeps_backoff = self.health.is_failing() && !self.health.is_down();
        let until = if keeps_backoff { due } else { allowed };
        let mut pace = Pace::Full;
        if keeps_backoff && request.messages.is_empty() {
            pace = Pace::Resuming { offset, history };
        }
        for lane in emptied {
            // Only one lane continues the backoff, so that the others can still share requests.
            let pace = std::mem::take(&mut pace);
            if self.resting.len() < MAX_RESTING_LANES {
                self.resting.insert((until, lane), pace);
            } else {
                self.window.release(lane, pace);
            }
        }
        if request.messages.len() == 1 {
            // A verdict must rest on the message's own failures.
            request.history = history.of_successor();
            request.history.first = history.first;
        }
        (!request.messages.is_empty()).then_some(request)
    }
}
