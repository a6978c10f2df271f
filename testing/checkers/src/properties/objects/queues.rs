//! Checks what the workers of each queue received against what was published, and against what the
//! queue holds at the end.

use std::collections::BTreeMap;

use super::{
    check_integrity, count_rolled_back, is_subscribed_at_end, may_be_stored_twice, must_be_stored,
    order_key, published_to, subscribers,
};
use crate::history::Micros;
use crate::indexed::{Connection, IndexedHistory, SentMessage};
use crate::objects::{
    ACK_TIMEOUT_MS, Attempt, Kind, MAX_ATTEMPTS, Object, QueueDump, Reaction, Source,
};
use crate::properties::limits::Row;
use crate::properties::{CheckResult, Tolerance};

const ACK_TIMEOUT: Micros = ACK_TIMEOUT_MS * 1_000;

struct Queue<'a> {
    tolerance: &'a Tolerance,
    object: &'a Object,
    /// In the order in which they were sent.
    jobs: Vec<Job<'a>>,
    /// When each connection of a worker ended.
    disconnects: Vec<Micros>,
    dump: Option<&'a QueueDump>,
}

/// A published message, and what became of it.
struct Job<'a> {
    sent: &'a SentMessage,
    /// Ordered by time.
    deliveries: Vec<Delivery<'a>>,
    is_dead_letter: bool,
}

struct Delivery<'a> {
    at: Micros,
    connection: &'a Connection,
    attempt: Attempt,
}

pub(crate) fn check_delivery(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    for object in history.objects.iter().filter(|object| object.is_queue()) {
        let queue = Queue::new(history, tolerance, object);
        check_integrity(&mut result, history, object);
        result.excused += count_rolled_back(published_to(history, object), tolerance);
        queue.check_ids(&mut result);
        for job in &queue.jobs {
            queue.check_attempts(&mut result, job);
        }
        let mut workers = subscribers(history, object);
        if workers.any(|(session, _)| is_subscribed_at_end(history, session)) {
            queue.check_drained(&mut result, history.end);
        }
    }
    result
}

pub(crate) fn check_order(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    for object in &history.objects {
        if object.kind == (Kind::Queue { is_ordered: true }) {
            Queue::new(history, tolerance, object).check_order(&mut result);
        }
    }
    result
}

impl Job<'_> {
    fn acknowledged_at(&self) -> Option<Micros> {
        let mut deliveries = self.deliveries.iter();
        let first = deliveries.find(|delivery| delivery.attempt.reaction == Reaction::Acknowledge);
        first.map(|delivery| delivery.at)
    }
}

impl<'a> Queue<'a> {
    fn new(history: &'a IndexedHistory, tolerance: &'a Tolerance, object: &'a Object) -> Self {
        let mut by_message = BTreeMap::<&str, Vec<Delivery<'_>>>::new();
        let mut disconnects = Vec::new();
        for (session, _) in subscribers(history, object) {
            let connections = session.connections.iter();
            disconnects.extend(connections.map(|id| history.connections[id].ended_at()));
            for delivery in &session.from_object {
                if let Source::Queue(attempt) = delivery.source {
                    let deliveries = by_message.entry(&delivery.message.id).or_default();
                    deliveries.push(Delivery {
                        at: delivery.at,
                        connection: &history.connections[&delivery.message.connection],
                        attempt,
                    });
                }
            }
        }
        let mut dumps = history.queue_dumps.iter();
        let dump = dumps.find(|dump| dump.queue == object.name);
        let mut jobs = Vec::new();
        for sent in published_to(history, object) {
            let id = &sent.message.id;
            let mut deliveries = by_message.remove(id.as_str()).unwrap_or_default();
            deliveries.sort_by_key(|delivery| delivery.at);
            jobs.push(Job {
                sent,
                deliveries,
                is_dead_letter: dump.is_some_and(|dump| dump.dead_letters.contains(id)),
            });
        }
        jobs.sort_by_key(|job| job.sent.sequence);
        Self {
            tolerance,
            object,
            jobs,
            disconnects,
            dump,
        }
    }

    fn check_ids(&self, result: &mut CheckResult) {
        let mut owners = BTreeMap::new();
        for job in &self.jobs {
            let id = &job.sent.message.id;
            for Delivery { at, attempt, .. } in &job.deliveries {
                let owner = *owners.entry(attempt.stable_id).or_insert(id);
                let has_changed = attempt.stable_id != job.deliveries[0].attempt.stable_id;
                if owner != id {
                    self.report(result, job, *at, &format!("has the same ID as {owner}"));
                } else if has_changed && !may_be_stored_twice(job.sent, self.tolerance) {
                    self.report(result, job, *at, "was delivered with two IDs");
                }
            }
        }
    }

    fn check_attempts(&self, result: &mut CheckResult, job: &Job<'_>) {
        let max_attempts = u64::from(MAX_ATTEMPTS);
        for (index, delivery) in job.deliveries.iter().enumerate() {
            let Delivery { at, attempt, .. } = delivery;
            result.count(attempt.reaction == Reaction::Acknowledge && self.may_lose_ack(delivery));
            let earlier = &job.deliveries[..index];
            let failures = self.max_failures(job, earlier, *at);
            if !(1..=max_attempts.min(failures + 1)).contains(&attempt.number) {
                let problem = format!("had attempt {} after {failures} failures", attempt.number);
                self.report(result, job, *at, &problem);
            }
            let is_done = earlier.iter().any(|earlier| {
                earlier.attempt.stable_id == attempt.stable_id
                    && !self.may_have_failed(earlier)
                    && !self.may_lose_ack(earlier)
            });
            if is_done {
                self.report(
                    result,
                    job,
                    *at,
                    "was delivered after its ack, without a fault",
                );
            }
        }
        if job.is_dead_letter
            && let Some(last) = job.deliveries.last()
        {
            let dead_by = self.tolerance.done_by(last.at + max_attempts * ACK_TIMEOUT);
            let failures = self.max_failures(job, &job.deliveries, dead_by);
            if failures < max_attempts {
                let problem = format!("is a dead letter after {failures} failures");
                self.report(result, job, last.at, &problem);
            }
        }
    }

    /// Whether the worker's node or the shard's leader may have failed before the ack was committed.
    fn may_lose_ack(&self, delivery: &Delivery<'_>) -> bool {
        let tolerance = self.tolerance;
        tolerance.may_not_commit(&delivery.connection.node, delivery.at)
            || tolerance.has_failover(Row::Core, delivery.at, tolerance.drained_by(delivery.at))
    }

    /// An ack may be lost with its connection, or reach a stalled node too late.
    fn may_have_failed(&self, delivery: &Delivery<'_>) -> bool {
        let connection = delivery.connection;
        let deadline = delivery.at + ACK_TIMEOUT;
        let noise = &self.tolerance.noise;
        let may_be_late = noise.dominates(delivery.at.saturating_sub(ACK_TIMEOUT), delivery.at)
            || noise.dominates(delivery.at, deadline)
            || self
                .tolerance
                .is_faulty(&connection.node, delivery.at, deadline);
        let may_be_lost = connection.ended_at() < deadline;
        delivery.attempt.reaction != Reaction::Acknowledge || may_be_late || may_be_lost
    }

    /// Each disconnect until `at` may have failed one attempt that the worker never saw.
    fn max_failures(&self, job: &Job<'_>, deliveries: &[Delivery<'_>], at: Micros) -> u64 {
        let seen = deliveries
            .iter()
            .filter(|delivery| self.may_have_failed(delivery));
        let unseen = self.disconnects.iter().filter(|ended_at| {
            **ended_at <= self.tolerance.noise.after(at, 0)
                && job.sent.sent_at <= self.tolerance.done_by(**ended_at)
        });
        (seen.count() + unseen.count()) as u64
    }

    fn check_drained(&self, result: &mut CheckResult, end: Micros) {
        let Some(QueueDump { queue, waiting, .. }) = self.dump else {
            return;
        };
        if *waiting > 0 {
            let description = format!("{queue} still holds {waiting} messages for its workers.");
            return result.add_violation(end..end, &[], description);
        }
        for job in &self.jobs {
            // The disconnects of a whole run would excuse any dead letter that no worker saw.
            let has_failed = job.is_dead_letter && !job.deliveries.is_empty();
            let is_done = has_failed || job.acknowledged_at().is_some();
            let may_be_dropped = self.object.may_drop(&job.sent.message.topic);
            if must_be_stored(job.sent, self.tolerance) && !is_done && !may_be_dropped {
                let problem = "was accepted, but workers neither acknowledged nor exhausted it";
                self.report(result, job, end, problem);
            }
        }
    }

    fn check_order(&self, result: &mut CheckResult) {
        // Only the dump tells which messages are dead letters.
        if self.dump.is_none() {
            return;
        }
        let mut latest = BTreeMap::new();
        for job in &self.jobs {
            if let Some(first) = job.deliveries.first()
                && let Some(previous) = latest.insert(order_key(job.sent), job)
            {
                result.checked += 1;
                if !self.may_be_done(previous, first.at) {
                    let id = &previous.sent.message.id;
                    let problem = format!("was delivered before its publisher's {id} was done");
                    self.report(result, job, first.at, &problem);
                }
            }
        }
    }

    fn may_be_done(&self, job: &Job<'_>, at: Micros) -> bool {
        if job.acknowledged_at().is_some_and(|acked_at| acked_at <= at) {
            return true;
        }
        let earlier = job.deliveries.partition_point(|delivery| delivery.at <= at);
        let failures = self.max_failures(job, &job.deliveries[..earlier], at);
        // A restore may have undone the dead letter, or lost the message.
        let may_be_dead = job.is_dead_letter || self.tolerance.is_rolled_back(at, at);
        let is_exhausted = may_be_dead && failures >= u64::from(MAX_ATTEMPTS);
        is_exhausted
            || self
                .tolerance
                .is_rolled_back(job.sent.sent_at, job.deliveries[0].at)
    }

    fn report(&self, result: &mut CheckResult, job: &Job<'_>, at: Micros, problem: &str) {
        let id = &job.sent.message.id;
        let description = format!("In {}, {id} {problem}.", self.object.name);
        result.add_violation(job.sent.sent_at..at, &[id], description);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::FaultEffect;
    use crate::script::Script;

    /// Publishes `a` and `b` to an ordered queue. A delivery such as `a7+` has the message, its
    /// stable ID, and `+` for an ack or `-` for a rejection.
    fn run(deliveries: &str, waiting: u64, dead_letters: &str) -> Script {
        let mut script = Script::new()
            .create(Object::queues())
            .connect(1, "client", "rep1")
            .subscribe(1, "$queue/steps", 1);
        for id in ["a", "b"] {
            script = script.publish(1, id, "steps/0", 1).acknowledge(id);
        }
        for delivery in deliveries.split_whitespace() {
            let attempt = Attempt {
                stable_id: delivery[1..2].parse().unwrap(),
                number: 1,
                reaction: match &delivery[2..] {
                    "+" => Reaction::Acknowledge,
                    _ => Reaction::Reject,
                },
            };
            script = script.receive_from(1, &delivery[..1], Source::Queue(attempt));
        }
        let dump = QueueDump {
            queue: "steps".to_owned(),
            waiting,
            dead_letters: dead_letters.split_whitespace().map(String::from).collect(),
        };
        script.queue_dump(dump).finish()
    }

    #[test]
    fn each_message_keeps_its_id_until_it_is_acknowledged_or_exhausted() {
        for (deliveries, waiting, dead_letters, expected) in [
            ("a1- a1+ b2+", 0, "", 0),
            ("a1- a1- a1- b2+", 0, "a", 0),
            ("a1- a1- b2+", 0, "a", 1),
            ("b2+", 0, "a", 1),
            ("a1- b2+", 0, "", 1),
            ("a1+ b2+", 1, "", 1),
            ("a1- a3+ b2+", 0, "", 1),
            ("a1+ b1+", 0, "", 1),
            ("a1+ a1+ b2+", 0, "", 1),
        ] {
            let script = run(deliveries, waiting, dead_letters);
            assert_eq!(script.violations(check_delivery), expected, "{deliveries}");
        }
    }

    #[test]
    fn message_waits_until_its_predecessor_is_acknowledged_or_dead() {
        for (deliveries, dead_letters, expected) in [
            ("a1- a1+ b2+", "", 0),
            ("a1- a1- a1- b2+", "a", 0),
            ("a1- b2+ a1+", "", 1),
            ("a1- a1- b2+ a1-", "a", 1),
        ] {
            let script = run(deliveries, 0, dead_letters);
            assert_eq!(script.violations(check_order), expected, "{deliveries}");
        }
    }

    #[test]
    fn core_excuses_a_delivery_after_its_ack_only_until_it_is_replaced() {
        let source = Source::Queue(Attempt {
            stable_id: 1,
            number: 1,
            reaction: Reaction::Acknowledge,
        });
        for (down_for, expected) in [(0, 0), (5_000_000, 1)] {
            let script = Script::new()
                .create(Object::queues())
                .connect(1, "client", "rep1")
                .subscribe(1, "$queue/steps", 1)
                .inject_fault("killed", &["core1"], FaultEffect::Crash)
                .wait(down_for)
                .publish(1, "a", "steps/0", 1)
                .receive_from(1, "a", source)
                .receive_from(1, "a", source);
            assert_eq!(script.finish().violations(check_delivery), expected);
        }
    }
}
