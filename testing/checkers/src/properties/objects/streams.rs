//! Checks streams against their *contents*: the message that any reader first saw at each offset.
//!
//! A run has a reader that replays the whole stream after the faults, so the contents are complete
//! unless the stream has a size limit.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{
    check_integrity, count_rolled_back, is_subscribed_at_end, may_be_stored_twice, must_be_stored,
    order_key, published_to, subscribers,
};
use crate::history::Micros;
use crate::indexed::{IndexedHistory, SentMessage, Session};
use crate::objects::{Kind, Object, ObjectFilter, Source};
use crate::properties::{CheckResult, Tolerance, format_seconds};
use crate::topics;

/// An upper bound on what a message counts towards a size limit, besides its padding.
const MAX_OVERHEAD_BYTES: u64 = 256;

struct Stream<'a> {
    history: &'a IndexedHistory,
    tolerance: &'a Tolerance,
    object: &'a Object,
    max_bytes: Option<u64>,
    contents: BTreeMap<u64, Stored<'a>>,
}

struct Stored<'a> {
    sent: &'a SentMessage,
    first_read_at: Micros,
    last_read_at: Micros,
}

#[derive(Clone, Copy)]
struct Read<'a> {
    at: Micros,
    connection: u32,
    offset: u64,
    sent: &'a SentMessage,
}

/// Ordered by connection, and then by time.
fn reads<'a>(history: &'a IndexedHistory, session: &Session) -> Vec<Read<'a>> {
    let mut reads = Vec::new();
    for delivery in &session.from_object {
        if let Source::Stream { offset } = delivery.source
            && let Some(sent) = history.messages.get(&delivery.message.id)
        {
            reads.push(Read {
                at: delivery.at,
                connection: delivery.message.connection,
                offset,
                sent,
            });
        }
    }
    reads.sort_by_key(|read| read.connection);
    reads
}

fn streams<'a>(history: &'a IndexedHistory, tolerance: &'a Tolerance) -> Vec<Stream<'a>> {
    let mut streams = Vec::new();
    for object in &history.objects {
        let Kind::Stream { max_bytes } = object.kind else {
            continue;
        };
        let readers = subscribers(history, object);
        let mut all: Vec<_> = readers
            .flat_map(|(session, _)| reads(history, session))
            .collect();
        all.sort_by_key(|read| read.at);
        let mut contents = BTreeMap::new();
        for read in all {
            let stored = contents.entry(read.offset).or_insert(Stored {
                sent: read.sent,
                first_read_at: read.at,
                last_read_at: read.at,
            });
            stored.last_read_at = read.at;
        }
        streams.push(Stream {
            history,
            tolerance,
            object,
            max_bytes,
            contents,
        });
    }
    streams
}

pub(crate) fn check_offsets(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    for stream in streams(history, tolerance) {
        check_integrity(&mut result, history, stream.object);
        for (session, _) in subscribers(history, stream.object) {
            for read in reads(history, session) {
                result.checked += 1;
                let stored = &stream.contents[&read.offset];
                let expected = &stored.sent.message.id;
                let id = &read.sent.message.id;
                if id != expected {
                    let description = format!(
                        "{} read {id} at offset {} of {}, where {expected} was read before.",
                        session.client, read.offset, stream.object.name
                    );
                    result.add_violation(
                        stored.first_read_at..read.at,
                        &[id, expected],
                        description,
                    );
                }
            }
        }
    }
    result
}

pub(crate) fn check_continuity(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    for stream in streams(history, tolerance) {
        for (session, filter) in subscribers(history, stream.object) {
            let reader = Reader {
                stream: &stream,
                session,
                filter,
            };
            reader.check(&mut result);
        }
    }
    result
}

pub(crate) fn check_capture(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    for stream in streams(history, tolerance) {
        if stream.is_replayed() {
            result.excused += count_rolled_back(published_to(history, stream.object), tolerance);
            stream.check_contents(&mut result);
        }
    }
    result
}

impl Stream<'_> {
    /// Whether some reader must have read everything that the stream has captured.
    fn is_replayed(&self) -> bool {
        let has_full_reader = subscribers(self.history, self.object).any(|(session, filter)| {
            let reads_all = filter.start == Some(0) && filter.topics == "#";
            reads_all && is_subscribed_at_end(self.history, session)
        });
        has_full_reader && self.max_bytes.is_none() && self.object.flood.is_none()
    }

    /// Whether the message was read only between a backup and its restore, which preceded `at`.
    fn is_rolled_back(&self, stored: &Stored<'_>, at: Micros) -> bool {
        self.tolerance.rollbacks.iter().any(|span| {
            span.start <= stored.first_read_at && stored.last_read_at < span.end && span.end <= at
        })
    }

    fn publisher(&self, sent: &SentMessage) -> &str {
        &self.history.connections[&sent.first_connection].client
    }

    /// Whether the size limit can have removed the message by `at`: as the oldest of all, or as the
    /// oldest of a largest holder.
    fn may_be_removed(&self, stored: &Stored<'_>, at: Micros) -> bool {
        let Some(max_bytes) = self.max_bytes else {
            return false;
        };
        let mut held = BTreeMap::<&str, u64>::new();
        // Both count from the message on.
        let mut later_bytes = 0;
        let mut level = 0;
        for sent in published_to(self.history, self.object).filter(|sent| sent.sent_at <= at) {
            let copies = 1 + u64::from(sent.retransmitted_at.is_some());
            let bytes = copies * (u64::from(sent.message.padding) + MAX_OVERHEAD_BYTES);
            *held.entry(self.publisher(sent)).or_default() += bytes;
            let is_earlier = sent
                .acknowledged_at
                .is_some_and(|at| at < stored.sent.sent_at);
            if is_earlier {
                continue;
            }
            later_bytes += bytes;
            if self.publisher(sent) == self.publisher(stored.sent) {
                level += bytes;
            }
        }
        let bytes_at_level: u64 = held.values().map(|&bytes| bytes.min(level)).sum();
        later_bytes.max(bytes_at_level) >= max_bytes
    }

    fn check_contents(&self, result: &mut CheckResult) {
        let name = &self.object.name;
        let end = self.history.end;
        let mut captured = BTreeSet::new();
        let mut latest = BTreeMap::new();
        let mut next_offset = 0;
        let mut jumps = 0;
        for (&offset, stored) in &self.contents {
            let sent = stored.sent;
            let id = &sent.message.id;
            let mut report = |problem: &str| {
                let description = format!("{name} has {id} at offset {offset}, {problem}.");
                result.add_violation(sent.sent_at..stored.first_read_at, &[id], description);
            };
            if self.is_rolled_back(stored, end) {
                continue;
            }
            if offset != next_offset {
                jumps += 1;
                if jumps > self.tolerance.rollbacks.len() {
                    report(&format!("but nothing at {next_offset}"));
                }
            }
            next_offset = offset + 1;
            if !captured.insert(id) {
                if !may_be_stored_twice(sent, self.tolerance) {
                    report("and also at an earlier one");
                }
            } else if latest.insert(order_key(sent), sent.sequence) > Some(sent.sequence) {
                report("after a later message of its publisher");
            }
        }
        for sent in published_to(self.history, self.object) {
            if !must_be_stored(sent, self.tolerance) {
                continue;
            }
            result.checked += 1;
            let id = &sent.message.id;
            if !captured.contains(id) {
                let description = format!("{name} lacks the acknowledged message {id}.");
                result.add_violation(sent.sent_at..end, &[id], description);
            }
        }
    }
}

struct Reader<'a> {
    stream: &'a Stream<'a>,
    session: &'a Session,
    filter: ObjectFilter<'a>,
}

impl Reader<'_> {
    fn check(&self, result: &mut CheckResult) {
        let history = self.stream.history;
        // The latest read of each offset.
        let mut seen = BTreeMap::<u64, Read<'_>>::new();
        let mut previous: Option<Read<'_>> = None;
        let mut unread_from = self.first_required();
        let tolerance = self.stream.tolerance;
        let fault_free = tolerance.without_faults();
        for read in reads(history, self.session) {
            let may_repeat = !self.is_checkpointed(read, tolerance);
            result.count(may_repeat && self.is_checkpointed(read, &fault_free));
            let on_connection = previous.filter(|previous| previous.connection == read.connection);
            let expected = on_connection.map_or(unread_from, |previous| previous.offset + 1);
            self.check_skipped(result, expected..read.offset, read.at);
            let earlier = seen.insert(read.offset, read);
            if on_connection.is_some() && read.offset < expected {
                self.report(result, read.offset, read.at, "went back to");
            } else if self.is_before_start(read) {
                self.report(result, read.offset, read.at, "started too early, with");
            } else if earlier.is_some_and(|earlier| self.is_checkpointed(earlier, tolerance)) {
                self.report(
                    result,
                    read.offset,
                    read.at,
                    "resumed without a fault before",
                );
            }
            if previous.is_none() || unread_from <= read.offset {
                unread_from = read.offset + 1;
            }
            previous = Some(read);
        }
        if is_subscribed_at_end(history, self.session) {
            self.check_skipped(result, unread_from..u64::MAX, history.end);
        }
    }

    /// A reader from `latest` must get the messages that were sent after its SUBACK.
    fn first_required(&self) -> u64 {
        if let Some(start) = self.filter.start {
            return start;
        }
        let subscription = self.session.subscriptions.first();
        let since = subscription.map_or(Micros::MAX, |subscription| subscription.since);
        let mut contents = self.stream.contents.iter();
        let first = contents.find(|(_, stored)| stored.sent.sent_at > since);
        first.map_or(u64::MAX, |(offset, _)| *offset)
    }

    fn is_before_start(&self, read: Read<'_>) -> bool {
        let requested_at = self.session.requested_filters[0].since;
        match self.filter.start {
            Some(start) => read.offset < start,
            None => self.stream.contents[&read.offset].first_read_at < requested_at,
        }
    }

    /// Whether the session must have stored the acknowledgement of `read` before its connection
    /// ended. A clean session has nothing to store, and is never resumed.
    fn is_checkpointed(&self, read: Read<'_>, tolerance: &Tolerance) -> bool {
        let connection = &self.stream.history.connections[&read.connection];
        !connection.is_persistent
            || tolerance.committed_by(&[&connection.node], read.at) < connection.ended_at()
    }

    fn check_skipped(&self, result: &mut CheckResult, offsets: Range<u64>, at: Micros) {
        if offsets.is_empty() {
            return;
        }
        let mut publishers = BTreeSet::new();
        for (offset, stored) in self.stream.contents.range(offsets).rev() {
            let topic = &stored.sent.message.topic;
            let is_required = topics::matches(self.filter.topics, topic)
                && !self.stream.object.may_drop(topic)
                && !self.stream.is_rolled_back(stored, at);
            // A publisher loses its oldest messages, so its newest skipped one decides.
            let decides = is_required && publishers.insert(self.stream.publisher(stored.sent));
            if decides && !self.stream.may_be_removed(stored, at) {
                self.report(result, *offset, at, "had skipped");
                return;
            }
        }
    }

    fn report(&self, result: &mut CheckResult, offset: u64, at: Micros, problem: &str) {
        let sent = self.stream.contents[&offset].sent;
        let id = &sent.message.id;
        let client = &self.session.client;
        let description = format!(
            "At {}, {client} {problem} offset {offset} of {}, which is {id}.",
            format_seconds(at),
            self.filter.name
        );
        result.add_violation(sent.sent_at.min(at)..at, &[id, client], description);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::FaultEffect;
    use crate::properties::SECOND;
    use crate::script::Script;

    /// Connection 1 has published `a`, `b` and `c`. Connection 2 reads from the start.
    fn published() -> Script {
        let mut script = Script::new()
            .create(Object::streams())
            .connect(1, "publisher", "rep1")
            .connect(2, "reader", "rep1")
            .subscribe(2, "$stream/events@earliest", 1);
        for id in ["a", "b", "c"] {
            script = script
                .publish(1, id, &format!("events/{id}"), 2)
                .acknowledge(id);
        }
        script
    }

    /// `reads` are message IDs with their offsets, such as `a0 b1`.
    fn read(script: Script, connection: u32, reads: &str) -> Script {
        reads.split_whitespace().fold(script, |script, read| {
            let (id, offset) = read.split_at(1);
            let offset = offset.parse().unwrap();
            script.receive_from(connection, id, Source::Stream { offset })
        })
    }

    fn second_reader(start: &str, reads: &str) -> Script {
        let script = read(published(), 2, "a0 b1 c2")
            .connect_persistent(3, "second", "rep1")
            .subscribe(3, &format!("$stream/events@{start}"), 1);
        read(script, 3, reads)
    }

    #[test]
    fn stream_has_each_message_once_and_in_order() {
        let violations = |reads| {
            read(published(), 2, reads)
                .finish()
                .violations(check_capture)
        };
        assert_eq!(violations("a0 b1 c2"), 0);
        for reads in ["a0 c1", "a0 c1 b2", "a0 b1 b2 c3", "a0 b1 c3"] {
            assert_eq!(violations(reads), 1, "{reads}");
        }
    }

    #[test]
    fn reader_gets_exactly_what_follows_its_start() {
        for (start, reads, expected) in [
            ("1", "b1 c2", 0),
            ("earliest/events/b", "b1", 0),
            ("latest", "", 0),
            ("latest", "c2", 1),
            ("earliest", "b1 c2", 1),
            ("earliest", "a0 c2", 1),
            ("earliest", "a0 b1", 1),
            ("earliest", "a0 b1 c2 c2", 1),
        ] {
            let script = second_reader(start, reads).finish();
            assert_eq!(
                script.violations(check_continuity),
                expected,
                "{start} {reads}"
            );
        }
    }

    #[test]
    fn full_stream_may_remove_newer_messages_only_of_its_largest_holder() {
        // The stream has room for five. One publisher has sent `a` and `b`, another the rest.
        let violations = |reads| {
            let mut streams = Object::streams();
            streams[0].kind = Kind::Stream {
                max_bytes: Some(6 * MAX_OVERHEAD_BYTES - 1),
            };
            let mut script = Script::new()
                .create(streams)
                .connect(1, "small", "rep1")
                .connect(2, "large", "rep1")
                .connect(3, "reader", "rep1")
                .subscribe(3, "$stream/events@earliest", 1);
            for (publisher, id) in [(1, "a"), (1, "b"), (2, "c"), (2, "d"), (2, "e"), (2, "f")] {
                script = script.publish(publisher, id, "events/0", 1).acknowledge(id);
            }
            let script = read(script, 3, "a0 b1 c2 d3 e4 f5")
                .connect(4, "late", "rep1")
                .subscribe(4, "$stream/events@earliest", 1);
            read(script, 4, reads).finish().violations(check_continuity)
        };
        assert_eq!(violations("b1 c2 d3 e4 f5"), 0);
        assert_eq!(violations("a0 b1 d3 e4 f5"), 0);
        assert_eq!(violations("a0 b1 e4 f5"), 1);
        assert_eq!(violations("a0 d3 e4 f5"), 1);
    }

    #[test]
    fn session_resumes_at_its_first_unacknowledged_message() {
        for (idle, reads, expected) in [(0, "a0 b1", 0), (5, "b1", 0), (5, "a0", 1), (0, "c2", 1)] {
            let script = second_reader("earliest", "a0")
                .wait(idle * SECOND)
                .resume(4, "second", "rep2");
            assert_eq!(
                read(script, 4, reads).violations(check_continuity),
                expected
            );
        }
    }

    #[test]
    fn restore_may_lose_a_message_but_not_reuse_its_offset() {
        let script = read(published(), 2, "a0 b1 c2")
            .inject_fault("restore", &["rep1"], FaultEffect::Rollback)
            .publish(1, "d", "events/d", 1)
            .acknowledge("d");
        let script = read(script, 2, "d3")
            .heal()
            .connect(3, "reader", "rep1")
            .subscribe(3, "$stream/events@earliest", 1)
            .publish(3, "e", "events/e", 1);
        let jumped = read(script.clone(), 3, "a0 b1 c2 e900").finish();
        for check in [check_offsets, check_continuity, check_capture] {
            assert_eq!(jumped.violations(check), 0);
        }
        assert_eq!(read(script, 3, "a0 b1 c2 e3").violations(check_offsets), 1);
    }

    #[test]
    fn fault_long_after_a_read_does_not_excuse_repeating_it() {
        let source = Source::Stream { offset: 0 };
        for (age, expected) in [(0, 0), (5_000_000, 1)] {
            let script = Script::new()
                .create(Object::streams())
                .connect_persistent(1, "reader", "rep1")
                .subscribe(1, "$stream/events@earliest", 1)
                .publish(1, "a", "events/0", 1)
                .receive_from(1, "a", source)
                .wait(age)
                .inject_fault("killed", &["rep1"], FaultEffect::Crash)
                .resume(2, "reader", "rep2")
                .receive_from(2, "a", source);
            assert_eq!(script.finish().violations(check_continuity), expected);
        }
    }
}
