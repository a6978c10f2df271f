//! Applies a sink's rule to the messages of a request, and sends their outputs.
//!
//! A `FOREACH` rule makes many outputs of one message. They go to the target in consecutive *chunks*
//! that obey its limits, and a message is evaluated only once a chunk has room for it. A message
//! remembers which of its outputs the target has accepted, so that its retries make progress.
//! It also continues there if an attempt has used up its *turn*, and returns it to the scheduler.
//! Only the sink knows the encoded size of a chunk. It *postpones* what does not fit to the next.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_model::access::Tenants;
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::Timestamp;
use quorate_model::message_log::FetchedMessage;
use quorate_rules::{Context, Output, Rule, element_name, memory_bytes};
use tokio::time::{Instant, sleep_until, timeout};

use super::births::Births;
use super::effort::{Effort, RequestWork};
use super::outcomes::publisher;
use super::reader::SinkReader;
use super::scheduler::{OutputPlan, Refusal, Response};
use super::window::{LaneKey, Loaded, Unaccepted};
use crate::contract::{Delivery, Fault, Outcome, Postponement, SendError, Sink};
use crate::kinds::passes_clears;
use crate::message::Message;
use crate::settings::{EditionId, Settings};
use crate::worker::retry::timed_out;

/// Each output counts with what it can repeat of its message.
const MAX_CHUNK_BYTES: usize = 8 << 20;
/// A chunk takes no further message once the outputs of its messages occupy this much. Decoding can
/// make them a thousand times as large as the messages, which are all that the scheduler counts.
const MAX_OUTPUT_BYTES: usize = 8 << 20;
/// If a target rejects this many chunks of a message and accepts none, it gets no further ones.
const MAX_FRUITLESS_CHUNKS: usize = 32;
/// A turn ends once its chunks have taken this long. The next one has to apply the rule again, which
/// can take a tenth of that.
const TURN: Duration = Duration::from_secs(1);

/// Evaluates rules as of one moment.
pub(super) struct Evaluator<'a> {
    settings: &'a Settings,
    births: &'a Births,
    effort: &'a Effort,
    node: &'a str,
    tenants: Tenants,
    clock: ClockOffset,
    now: Timestamp,
}

impl<'a> Evaluator<'a> {
    pub(super) fn new(reader: SinkReader<'a>) -> Self {
        let mut clock = ClockOffset::default();
        let mut tenants = None;
        reader.host.view(&mut |view| {
            clock = view.clock_offset();
            tenants = Some(view.policy().tenants().clone());
        });
        Self {
            tenants: tenants.unwrap_or_default(),
            settings: reader.settings,
            births: reader.births,
            effort: reader.effort,
            node: reader.host.node_name(),
            clock,
            now: reader.host.cluster_time(),
        }
    }

    /// The outcome of a message that need not wait for the target, as far as its topic shows that.
    pub(super) fn screen_topic(
        &self,
        stored: &FetchedMessage<'_>,
        edition: EditionId,
        is_retry: bool,
    ) -> Option<Outcome> {
        let settings = self.settings.edition(edition);
        if let Err(reason) = settings.check_topic(stored.topic, is_retry) {
            return Some(Outcome::Invalid(reason.to_owned()));
        }
        if !settings.selects(stored.topic) {
            return Some(Outcome::Skipped);
        }
        None
    }

    /// The same, as far as the rule shows that.
    pub(super) fn screen_by_rule(
        &self,
        stored: &FetchedMessage<'_>,
        edition: EditionId,
    ) -> Option<Outcome> {
        let message = Message::decode(stored, self.clock, &self.tenants)?;
        match self.prepare(&message, stored, edition) {
            Ok(deliveries) => deliveries.is_empty().then_some(Outcome::Skipped),
            Err(outcome) => Some(outcome),
        }
    }

    /// Applies the rule, and returns a delivery for each output.
    fn prepare<'m>(
        &'m self,
        message: &'m Message<'m>,
        stored: &FetchedMessage<'_>,
        edition: EditionId,
    ) -> Result<VecDeque<Delivery<'m>>, Outcome> {
        let to_instant =
            |time: Timestamp| Instant::now() + Duration::from_millis(time.millis_since(self.now));
        let settings = self.settings.edition(edition);
        let fields = Arc::new(message.fields(self.node, settings.spans_tenants));
        let is_clear = message.is_clear() && passes_clears(settings);
        let delivery = |element: Option<u32>, selected| Delivery {
            message,
            offset: stored.offset,
            element,
            edition,
            rule: settings.rule.as_ref(),
            fields: Arc::clone(&fields),
            selected,
            is_clear,
            expires: message.record.expires.map(to_instant),
            outcome: OnceLock::new(),
            postponement: OnceLock::new(),
        };
        let Some(rule) = &settings.rule else {
            return Ok(VecDeque::from([delivery(None, None)]));
        };
        let now = self.clock.to_wall(self.now);
        if is_clear {
            let output = message.evaluate_clear(rule, &fields, now);
            let outputs = output.map_err(Outcome::RuleFailed)?.into_iter();
            return Ok(outputs.map(|value| delivery(None, Some(value))).collect());
        }
        let mut aliases = None;
        if rule.decodes_sparkplug() {
            aliases = self.births.aliases_for(stored);
        }
        let work = Cell::new(0);
        let context = Context {
            aliases: aliases.as_deref(),
            work: Some(&work),
            ..Context::default()
        };
        let outputs = message.evaluate(rule, &fields, now, &settings.schemas, context);
        self.effort.charge(work.get());
        if outputs.is_err() {
            self.effort.blame(publisher(stored), work.get());
        }
        let mut outputs = outputs.map_err(Outcome::RuleFailed)?;
        if settings.adds_tenant() {
            message.add_tenant(&mut outputs);
        }
        let deliveries = outputs.into_iter().map(|Output { index, value }| {
            delivery(rule.is_foreach().then_some(index), Some(value))
        });
        Ok(deliveries.collect())
    }
}

pub(super) fn has_filter(settings: &Settings) -> bool {
    settings.rule.as_ref().is_some_and(Rule::has_filter)
}

/// What has become of the outputs of one message.
#[derive(Default)]
struct Tally {
    /// See [`Loaded::accepted`].
    accepted: Vec<bool>,
    /// See [`Unaccepted::elements`].
    unaccepted: BTreeSet<u32>,
    /// The memory that the rule's outputs occupied when it was applied.
    output_bytes: usize,
    /// How much of the message each output can repeat.
    repeated_bytes: usize,
    /// Whether `accepted` has grown, or the only output of a `SELECT` has been accepted.
    has_progressed: bool,
    /// `None` until the rule has been applied.
    unsettled: Option<usize>,
    /// The first outcome that makes the message a dead letter.
    failure: Option<Outcome>,
}

impl Tally {
    fn resume(loaded: &mut Loaded) -> Self {
        let unaccepted = loaded.unaccepted.take().map(|boxed| *boxed);
        let Unaccepted { elements, failure } = unaccepted.unwrap_or_default();
        Self {
            accepted: std::mem::take(&mut loaded.accepted),
            unaccepted: elements,
            failure,
            ..Self::default()
        }
    }

    /// A target that has accepted nothing may reject everything, so a retry then starts afresh. So
    /// does that of a message whose outcome the scheduler does not believe.
    fn suspend(self, loaded: &mut Loaded, has_failed: bool) {
        let continues = self.unsettled != Some(0) && (!has_failed || !self.accepted.is_empty());
        if continues && !self.unaccepted.is_empty() {
            loaded.unaccepted = Some(Box::new(Unaccepted {
                elements: self.unaccepted,
                failure: self.failure,
            }));
        }
        loaded.accepted = self.accepted;
    }

    fn has_settled(&self, element: Option<u32>) -> bool {
        element.is_some_and(|index| {
            self.accepted.get(index as usize) == Some(&true) || self.unaccepted.contains(&index)
        })
    }

    fn record(&mut self, element: Option<u32>, mut outcome: Outcome) {
        self.unsettled = self.unsettled.map(|count| count - 1);
        if outcome != Outcome::Delivered {
            self.unaccepted.extend(element);
        }
        match &mut outcome {
            Outcome::Skipped => {}
            Outcome::RuleFailed(_) => unreachable!("a rule that fails has no outputs"),
            Outcome::Delivered => {
                self.has_progressed = true;
                if let Some(index) = element.map(|index| index as usize) {
                    self.accepted
                        .resize(self.accepted.len().max(index + 1), false);
                    self.accepted[index] = true;
                }
            }
            Outcome::Invalid(reason) | Outcome::Rejected(reason) => {
                if let Some(index) = element {
                    *reason = name_element(index, reason);
                }
                self.failure.get_or_insert(outcome);
            }
        }
    }

    /// `None` while any output is unsettled.
    fn outcome(&self) -> Option<Outcome> {
        if self.unsettled != Some(0) {
            return None;
        }
        if self.failure.is_some() {
            return self.failure.clone();
        }
        if self.has_progressed || !self.accepted.is_empty() {
            return Some(Outcome::Delivered);
        }
        Some(Outcome::Skipped)
    }
}

fn name_element(index: u32, reason: &str) -> String {
    format!("{}: {reason}", element_name(index))
}

/// Deliveries that are sent together, each with the index of its message.
type Chunk<'m> = Vec<(usize, Delivery<'m>)>;

/// The most outputs in a chunk.
#[derive(Clone, Copy)]
struct ChunkLimits {
    outputs: usize,
    per_publisher: usize,
    bytes: usize,
}

struct Attempt<'m> {
    evaluator: &'m Evaluator<'m>,
    messages: &'m [Loaded],
    decoded: &'m [Option<Message<'m>>],
    tallies: Vec<Tally>,
    /// The unsent outputs of each message that has been evaluated.
    queues: Vec<VecDeque<Delivery<'m>>>,
    /// How many outputs have gone to the target, including repeated ones.
    sent: usize,
    /// The lanes for which the target has had no room. They send nothing more.
    refused: BTreeSet<LaneKey>,
    /// Why the latest of them was refused, unless that has become the attempt's error.
    refusal: Option<SendError>,
    work: RequestWork,
    /// The lanes whose further messages are left to a later request, and so get no outcome.
    suspended: BTreeSet<LaneKey>,
    /// Those of them whose next message needs requests of its own. See [`Response::set_aside`].
    set_aside: BTreeSet<LaneKey>,
}

impl<'m> Attempt<'m> {
    fn fans_out(&self) -> bool {
        let edition = self.evaluator.settings.edition(self.messages[0].edition);
        edition.rule.as_ref().is_some_and(Rule::is_foreach)
    }

    /// Stops at the first error, so that no output overtakes one that has failed. [`Fault::Full`]
    /// stops only the refused lanes. A turn ends only after progress, and without an error.
    async fn run(
        &mut self,
        sink: &dyn Sink,
        limit: Duration,
        plan: &OutputPlan,
    ) -> Option<SendError> {
        let fans_out = self.fans_out();
        let mut max_outputs = usize::MAX;
        // Otherwise each turn in a run of bad outputs would bisect a whole chunk.
        let follows_bad_output = self.tallies[0].failure.is_some();
        if follows_bad_output || plan.seeks_failing_output {
            max_outputs = 1;
        }
        let mut rejected_chunks = 0;
        let mut elapsed = Duration::ZERO;
        let mut may_end_turn = false;
        let mut takes_turns = fans_out;
        loop {
            let is_turn_over = elapsed >= TURN || self.sent >= plan.per_turn;
            if takes_turns && may_end_turn && is_turn_over && self.has_unsent() {
                return None;
            }
            // Otherwise the scheduler has applied the limits.
            let mut limits = ChunkLimits {
                outputs: usize::MAX,
                per_publisher: usize::MAX,
                bytes: usize::MAX,
            };
            if fans_out {
                // A sink does not wait for its target if it can encode no output of a chunk.
                self.evaluator.effort.proceed().await;
                let of_sink = sink.limits();
                limits.outputs = of_sink.messages.min(max_outputs).min(plan.per_turn);
                limits.per_publisher = of_sink.messages_per_publisher;
                limits.bytes = MAX_CHUNK_BYTES;
            }
            let mut chunk = self.next_chunk(limits, plan.per_turn).await;
            if chunk.is_empty() {
                // An error would also make the suspended lanes back off.
                if !self.suspended.is_subset(&self.refused) {
                    return None;
                }
                return self.refusal.take();
            }
            if fans_out {
                let sizes = chunk
                    .iter()
                    .map(|(index, _)| self.tallies[*index].repeated_bytes);
                self.evaluator.effort.charge(sizes.sum());
            }
            let size = chunk.len();
            self.sent += size;
            let started = Instant::now();
            if fans_out && let Some(rate) = &plan.rate {
                let due = rate.reserve(size, started);
                if due > started {
                    sleep_until(due).await;
                }
            }
            let error = exchange(sink, &chunk, limit).await;
            elapsed += started.elapsed();
            may_end_turn = error.is_none();
            let postponed = chunk.iter().filter(|(_, delivery)| delivery.is_postponed());
            let postponed = postponed.count();
            if postponed > 0 {
                assert!(postponed < size, "the sink has postponed a whole request");
                takes_turns = true;
                self.sent -= postponed;
                // Otherwise each chunk would reserve the rate for outputs that it does not send.
                max_outputs = size - postponed;
            }
            let Some(mut error) = error else {
                if postponed > 0 {
                    self.set_aside_postponed(&mut chunk);
                }
                self.settle(chunk);
                if !plan.seeks_failing_output || self.tallies[0].has_progressed {
                    max_outputs = max_outputs.saturating_mul(2);
                }
                continue;
            };
            if error.fault == Fault::Full {
                for (index, delivery) in &chunk {
                    if !delivery.is_settled() && !delivery.is_postponed() {
                        self.refused.insert(self.messages[*index].lane);
                    }
                }
                self.settle(chunk);
                self.refusal = Some(error);
                continue;
            }
            // The scheduler finds the bad message, and this the bad outputs, so the others get through.
            rejected_chunks += 1;
            let has_accepted = !self.tallies[0].accepted.is_empty();
            let may_isolate = fans_out
                && self.messages.len() == 1
                && (has_accepted || rejected_chunks < MAX_FRUITLESS_CHUNKS);
            if !error.fault.blames_messages() || !may_isolate {
                if plan.seeks_failing_output
                    && matches!(error.fault, Fault::Ambiguous | Fault::Stalled)
                    && let [(_, delivery)] = &chunk[..]
                    && let Some(index) = delivery.element
                {
                    error.reason = name_element(index, &error.reason);
                }
                self.settle(chunk);
                return Some(error);
            }
            if let [(_, delivery)] = &chunk[..]
                && !delivery.is_settled()
            {
                delivery.settle(match error.fault {
                    Fault::Invalid => Outcome::Invalid(error.reason),
                    _ => Outcome::Rejected(error.reason),
                });
            }
            self.settle(chunk);
            max_outputs = size.div_ceil(2);
            may_end_turn = size == 1 && has_accepted;
        }
    }

    /// A lane that may need a request for each output must not keep the other lanes waiting.
    fn set_aside_postponed(&mut self, chunk: &mut Chunk<'m>) {
        let messages = self.messages;
        if messages[0].lane == messages[messages.len() - 1].lane {
            return;
        }
        let mut lanes = BTreeSet::new();
        for (index, delivery) in &*chunk {
            if delivery.postponement.get() == Some(&Postponement::EndsRequest) {
                lanes.insert(messages[*index].lane);
            }
        }
        chunk.retain(|(index, delivery)| {
            delivery.is_settled() || !lanes.contains(&messages[*index].lane)
        });
        for (queue, loaded) in self.queues.iter_mut().zip(messages) {
            if lanes.contains(&loaded.lane) {
                *queue = VecDeque::new();
            }
        }
        self.suspended.extend(&lanes);
        self.set_aside.extend(lanes);
    }

    /// Whether a lane that the target has not refused may have further outputs.
    fn has_unsent(&self) -> bool {
        self.messages.iter().enumerate().any(|(index, loaded)| {
            let is_sent = self.queues.get(index).is_some_and(VecDeque::is_empty);
            !is_sent && !self.refused.contains(&loaded.lane)
        })
    }

    /// Empty once every output has been sent. Bounds how many are in memory, too.
    async fn next_chunk(&mut self, limits: ChunkLimits, per_turn: usize) -> Chunk<'m> {
        let messages = self.messages;
        let mut chunk = Chunk::new();
        let mut bytes = 0;
        let mut passed = 0;
        let mut output_bytes = 0;
        let mut by_publisher = HashMap::<u64, usize>::new();
        for (index, loaded) in messages.iter().enumerate() {
            let is_full = chunk.len() + passed >= limits.outputs || bytes >= limits.bytes;
            if is_full || output_bytes >= MAX_OUTPUT_BYTES {
                break;
            }
            if self.refused.contains(&loaded.lane) {
                match self.queues.get_mut(index) {
                    Some(queue) => *queue = VecDeque::new(),
                    None => self.queues.push(VecDeque::new()),
                }
                continue;
            }
            if index == self.queues.len() {
                if !self.work.has_room(loaded) {
                    self.suspended.insert(loaded.lane);
                }
                if self.suspended.contains(&loaded.lane) {
                    self.queues.push(VecDeque::new());
                    continue;
                }
                self.evaluator.effort.proceed().await;
                self.evaluate(index);
                let precedes_other_lane = loaded.lane != messages[messages.len() - 1].lane;
                if precedes_other_lane && self.queues[index].len() > per_turn {
                    self.queues[index] = VecDeque::new();
                    self.suspended.insert(loaded.lane);
                    self.set_aside.insert(loaded.lane);
                }
            }
            let queue = &mut self.queues[index];
            if queue.is_empty() {
                continue;
            }
            output_bytes += self.tallies[index].output_bytes;
            let count = by_publisher.entry(loaded.lane).or_default();
            while *count < limits.per_publisher
                && chunk.len() < limits.outputs
                && bytes < limits.bytes
                && let Some(delivery) = queue.pop_front()
            {
                *count += 1;
                bytes += self.tallies[index].repeated_bytes;
                chunk.push((index, delivery));
            }
            passed += queue.len();
        }
        chunk
    }

    fn evaluate(&mut self, index: usize) {
        let loaded = &self.messages[index];
        let decoded: &'m [Option<Message<'m>>] = self.decoded;
        let message: Option<&'m Message<'m>> = decoded[index].as_ref();
        let evaluator: &'m Evaluator<'m> = self.evaluator;
        let (prepared, work) = evaluator.effort.measure(move || match message {
            Some(message) => evaluator.prepare(message, &loaded.stored(), loaded.edition),
            None => Err(Outcome::Invalid("the stored message is malformed".into())),
        });
        self.work.charge(loaded, work);
        if matches!(prepared, Err(Outcome::RuleFailed(_)))
            && evaluator.effort.is_suspended(loaded.lane)
        {
            self.suspended.insert(loaded.lane);
        }
        let tally = &mut self.tallies[index];
        let mut queue = VecDeque::new();
        match prepared {
            Ok(deliveries) => queue = deliveries,
            Err(outcome) => tally.failure = Some(outcome),
        }
        queue.retain(|delivery| !tally.has_settled(delivery.element));
        tally.unsettled = Some(queue.len());
        let outputs = queue.iter().filter_map(|each| each.selected.as_ref());
        tally.output_bytes = outputs.map(memory_bytes).sum();
        if let Some(message) = message {
            tally.repeated_bytes = loaded.size().min(message.max_repeated_bytes());
        }
        self.queues.push(queue);
    }

    /// Counts the chunk's outcomes, and returns its other deliveries to their queues.
    fn settle(&mut self, mut chunk: Chunk<'m>) {
        for (index, delivery) in &chunk {
            if let Some(outcome) = delivery.outcome.get() {
                self.tallies[*index].record(delivery.element, outcome.clone());
            }
        }
        while let Some((index, mut delivery)) = chunk.pop() {
            let queue = &mut self.queues[index];
            if !delivery.is_settled() {
                delivery.postponement.take();
                queue.push_front(delivery);
            } else if queue.is_empty() {
                queue.shrink_to_fit();
            }
        }
    }
}

/// Settles every delivery that the sink has not postponed, unless it returns an error.
async fn exchange(sink: &dyn Sink, chunk: &Chunk<'_>, limit: Duration) -> Option<SendError> {
    let request: Vec<&Delivery<'_>> = chunk.iter().map(|(_, delivery)| delivery).collect();
    let error = match timeout(limit, sink.send(&request)).await {
        Ok(result) => result.err(),
        Err(_) => Some(SendError::new(
            sink.limits().timeout_fault,
            timed_out(limit).reason,
        )),
    };
    let of_request = error.is_none().then_some(Outcome::Delivered);
    for delivery in request {
        if let Some(outcome) = &of_request
            && !delivery.is_settled()
            && !delivery.is_postponed()
        {
            delivery.settle(outcome.clone());
        }
    }
    error
}

/// `limit` is the timeout of each chunk.
pub(super) async fn send(
    sink: &dyn Sink,
    evaluator: Evaluator<'_>,
    messages: &mut [Loaded],
    limit: Duration,
    plan: OutputPlan,
) -> Response {
    let mut tallies = Vec::with_capacity(messages.len());
    for loaded in &mut *messages {
        loaded.clock.get_or_insert(evaluator.clock);
        tallies.push(Tally::resume(loaded));
    }
    let mut decoded = Vec::with_capacity(messages.len());
    for loaded in &*messages {
        let stored = loaded.stored();
        let clock = loaded.clock.unwrap_or(evaluator.clock);
        decoded.push(Message::decode(&stored, clock, &evaluator.tenants));
    }
    let mut attempt = Attempt {
        evaluator: &evaluator,
        messages,
        decoded: &decoded,
        tallies,
        queues: Vec::new(),
        sent: 0,
        refused: BTreeSet::new(),
        refusal: None,
        work: RequestWork::new(messages),
        suspended: BTreeSet::new(),
        set_aside: BTreeSet::new(),
    };
    let error = attempt.run(sink, limit, &plan).await;
    let is_rejected = error
        .as_ref()
        .is_some_and(|error| error.fault.blames_messages());
    let tallies = std::mem::take(&mut attempt.tallies);
    let mut rests = BTreeMap::new();
    for (loaded, tally) in messages.iter().zip(&tallies) {
        if matches!(tally.failure, Some(Outcome::RuleFailed(_)))
            && let Some(until) = evaluator.effort.rest_of(loaded.lane)
        {
            rests.insert(loaded.lane, until);
        }
    }
    let lanes = std::mem::take(&mut attempt.refused);
    let refusal = attempt.refusal.take();
    let response = Response {
        rests,
        set_aside: std::mem::take(&mut attempt.set_aside),
        refusal: refusal.map(|error| Refusal { lanes, error }),
        outcomes: tallies.iter().map(Tally::outcome).collect(),
        error,
        has_progressed: tallies.iter().any(|tally| tally.has_progressed),
        needs_isolation: is_rejected && attempt.fans_out() && messages.len() > 1,
    };
    drop(attempt);
    for (loaded, tally) in messages.iter_mut().zip(tallies) {
        let has_failed = response.error.is_some() || response.has_refused(loaded.lane);
        tally.suspend(loaded, has_failed);
    }
    response
}
