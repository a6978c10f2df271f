//! Live traces of clients and topics.
//!
//! A trace buffers events until they are polled, and ends when it is no longer polled. While there
//! is none, recording an event costs one relaxed load. A full buffer skips events instead of
//! slowing down clients.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};
use quorate_model::ids::{TenantId, Timestamp};
use quorate_model::session::client_id::ClientId;
use quorate_model::tenant;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::time::MonotonicTime;

use super::slots::has_free_slot;
use crate::util::Clock;

const MAX_TRACES: usize = 16;
const IDLE_TIMEOUT_MS: u64 = 10_000;
const MAX_BUFFER_BYTES: usize = 512 * 1024;
/// Charged for each event, in addition to its strings.
const EVENT_OVERHEAD_BYTES: usize = 192;
const MAX_PAYLOAD_BYTES: usize = 256;
const MAX_MESSAGE_PAYLOAD_BYTES: usize = 16 * 1024;

/// Selects events. An event must satisfy every condition that is set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceFilter {
    pub tenant: TenantId,
    pub client: Option<ClientId>,
    /// Plain, because the topics and filters of packets are.
    pub topic: Option<TopicFilter>,
    /// Selects only `TraceKind::Message`, which is excluded otherwise.
    pub messages_only: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TraceKind {
    Received,
    Sent,
    Allowed,
    Denied,
    Routed,
    Queued,
    Dropped,
    Connected,
    Refused,
    Disconnected,
    /// A message was published.
    Message,
}

#[derive(Clone, Debug)]
pub struct TraceEvent {
    sequence: u64,
    pub time: Timestamp,
    pub kind: TraceKind,
    pub client: Option<ClientId>,
    /// Plain, as are the names in `detail`.
    pub topic: Option<String>,
    pub detail: String,
    /// The beginning of the payload, and its full size.
    pub payload: Option<(Vec<u8>, usize)>,
}

/// The result of a poll.
#[derive(Debug)]
pub struct TraceEvents {
    pub events: Vec<TraceEvent>,
    pub skipped: u64,
    /// The number of the latest event, to be passed to the next poll.
    pub cursor: u64,
    /// Whether this poll has started the trace.
    pub is_new: bool,
}

/// What an event concerns.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Subject<'a> {
    pub(crate) client: Option<&'a ClientId>,
    /// A topic name or filter. It may be plain only if there is a client.
    pub(crate) topic: Option<&'a str>,
    pub(crate) payload: Option<&'a [u8]>,
}

impl<'a> Subject<'a> {
    pub(crate) const fn client(client: &'a ClientId) -> Self {
        Self {
            client: Some(client),
            topic: None,
            payload: None,
        }
    }

    pub(crate) const fn topic(client: &'a ClientId, topic: &'a str) -> Self {
        Self {
            topic: Some(topic),
            ..Self::client(client)
        }
    }

    pub(crate) const fn message(client: Option<&'a ClientId>, message: &MessageRef<'a>) -> Self {
        Self {
            client,
            topic: Some(message.topic),
            payload: Some(message.payload),
        }
    }

    /// The client decides, because a packet is traced before a forged prefix in it is refused.
    fn tenant(self) -> TenantId {
        match self.client {
            Some(client) => client.tenant(),
            None => TenantId::of(self.topic.unwrap_or_default()),
        }
    }
}

/// The traces of one node.
#[derive(Debug)]
pub struct Tracer {
    /// Whether `traces` is non-empty, readable without its lock.
    is_active: AtomicBool,
    traces: RwLock<Vec<Trace>>,
    clock: Clock,
}

#[derive(Debug)]
struct Trace {
    id: u64,
    filter: TraceFilter,
    polled_at: MonotonicTime,
    buffer: Mutex<Buffer>,
}

#[derive(Debug, Default)]
struct Buffer {
    events: VecDeque<TraceEvent>,
    bytes: usize,
    /// Skipped events are numbered too, so that the gaps reveal them.
    last_sequence: u64,
}

impl Tracer {
    pub(crate) const fn new(clock: Clock) -> Self {
        Self {
            is_active: AtomicBool::new(false),
            traces: RwLock::new(Vec::new()),
            clock,
        }
    }

    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// `detail` is formatted only if a trace keeps the event.
    #[inline]
    pub(crate) fn record(
        &self,
        kind: TraceKind,
        subject: Subject<'_>,
        detail: impl Fn() -> String,
    ) {
        if self.is_active() {
            self.record_active(kind, subject, &detail);
        }
    }

    #[cold]
    fn record_active(&self, kind: TraceKind, subject: Subject<'_>, detail: &dyn Fn() -> String) {
        let tenant = subject.tenant();
        let subject = Subject {
            topic: subject.topic.map(tenant::plain),
            ..subject
        };
        let traces = self.traces.read();
        for trace in traces
            .iter()
            .filter(|trace| trace.filter.tenant == tenant && trace.filter.selects(kind, subject))
        {
            let mut buffer = trace.buffer.lock();
            buffer.last_sequence += 1;
            if buffer.bytes >= MAX_BUFFER_BYTES {
                continue;
            }
            let limit = match kind {
                TraceKind::Message => MAX_MESSAGE_PAYLOAD_BYTES,
                _ => MAX_PAYLOAD_BYTES,
            };
            let prefix =
                |payload: &[u8]| (payload[..payload.len().min(limit)].to_vec(), payload.len());
            let event = TraceEvent {
                sequence: buffer.last_sequence,
                time: self.clock.wall_now(),
                kind,
                client: subject.client.cloned(),
                topic: subject.topic.map(str::to_owned),
                detail: tenant::without_prefixes(&detail()).into_owned(),
                payload: subject.payload.map(prefix),
            };
            buffer.bytes += event.size();
            buffer.events.push_back(event);
        }
    }

    /// Discards the events up to `cursor` and returns the rest, so a poll can be repeated. Starts
    /// the trace if necessary, or returns `None` if there are too many.
    pub fn poll(&self, id: u64, filter: TraceFilter, cursor: u64) -> Option<TraceEvents> {
        let mut traces = self.traces.write();
        let polled_at = self.clock.now();
        let found = traces
            .iter()
            .position(|trace| trace.id == id && trace.filter == filter);
        if found.is_none() {
            let holders = traces.iter().map(|trace| trace.filter.tenant);
            if !has_free_slot(filter.tenant, holders, MAX_TRACES) {
                return None;
            }
            // The cursor is untrusted, so it is clamped to keep increments from overflowing.
            let last_sequence = cursor.min(u64::MAX / 2);
            let buffer = Mutex::new(Buffer {
                last_sequence,
                ..Buffer::default()
            });
            traces.push(Trace {
                id,
                filter,
                polled_at,
                buffer,
            });
            self.is_active.store(true, Ordering::Relaxed);
        }
        let index = found.unwrap_or(traces.len() - 1);
        let trace = &mut traces[index];
        trace.polled_at = polled_at;
        let buffer = trace.buffer.get_mut();
        while buffer
            .events
            .front()
            .is_some_and(|event| event.sequence <= cursor)
        {
            buffer.bytes -= buffer.events.pop_front().map_or(0, |event| event.size());
        }
        Some(TraceEvents {
            events: buffer.events.iter().cloned().collect(),
            skipped: buffer.last_sequence.saturating_sub(cursor) - buffer.events.len() as u64,
            cursor: buffer.last_sequence,
            is_new: found.is_none(),
        })
    }

    pub fn stop(&self, tenant: TenantId, id: u64) {
        self.retain(|trace| trace.id != id || trace.filter.tenant != tenant);
    }

    /// Ends the traces that are no longer polled. Call it periodically.
    pub(crate) fn expire(&self, now: MonotonicTime) {
        if self.is_active() {
            self.retain(|trace| now < trace.polled_at.plus_millis(IDLE_TIMEOUT_MS));
        }
    }

    fn retain(&self, keep: impl Fn(&Trace) -> bool) {
        let mut traces = self.traces.write();
        traces.retain(keep);
        self.is_active.store(!traces.is_empty(), Ordering::Relaxed);
    }
}

impl Default for Tracer {
    fn default() -> Self {
        Self::new(Clock::start())
    }
}

impl TraceFilter {
    fn selects(&self, kind: TraceKind, subject: Subject<'_>) -> bool {
        let overlaps =
            |filter: &TopicFilter| subject.topic.is_some_and(|topic| filter.overlaps(topic));
        self.messages_only == (kind == TraceKind::Message)
            && (self.client.is_none() || self.client.as_ref() == subject.client)
            && self.topic.as_ref().is_none_or(overlaps)
    }
}

impl TraceEvent {
    fn size(&self) -> usize {
        EVENT_OVERHEAD_BYTES
            + self
                .client
                .as_ref()
                .map_or(0, |client| client.as_str().len())
            + self.topic.as_ref().map_or(0, String::len)
            + self.detail.len()
            + self.payload.as_ref().map_or(0, |(prefix, _)| prefix.len())
    }
}

impl fmt::Display for TraceKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&format!("{self:?}").to_lowercase())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(topic: &str) -> TraceFilter {
        let topic = TopicFilter::new(topic).ok();
        TraceFilter {
            tenant: TenantId::DEFAULT,
            client: None,
            topic,
            messages_only: false,
        }
    }

    fn filter_in(tenant: u32) -> TraceFilter {
        TraceFilter {
            tenant: TenantId::new(tenant),
            ..filter("#")
        }
    }

    fn record(tracer: &Tracer, topic: &str) {
        let subject = Subject {
            topic: Some(topic),
            ..Subject::default()
        };
        tracer.record(TraceKind::Sent, subject, String::new);
    }

    #[test]
    fn full_buffer_skips_events_and_a_poll_can_be_repeated() {
        let tracer = Tracer::default();
        assert!(tracer.poll(1, filter("a/#"), 0).unwrap().is_new);
        record(&tracer, "b");
        (0..10_000).for_each(|_| record(&tracer, "a/b"));
        for _ in 0..2 {
            let poll = tracer.poll(1, filter("a/#"), 0).unwrap();
            assert!(poll.skipped > 0 && !poll.is_new);
            assert_eq!(poll.events.len() as u64 + poll.skipped, 10_000);
        }
        assert!(
            tracer
                .poll(1, filter("a/#"), 10_000)
                .unwrap()
                .events
                .is_empty()
        );
        record(&tracer, "a");
        let poll = tracer.poll(1, filter("a/#"), 10_000).unwrap();
        assert_eq!((poll.events.len(), poll.skipped), (1, 0));
    }

    #[test]
    fn traces_are_limited_and_end_when_not_polled() {
        let tracer = Tracer::default();
        let started = (0..20).filter_map(|id| tracer.poll(id, filter("#"), u64::MAX));
        assert_eq!(started.count(), MAX_TRACES);
        record(&tracer, "a");
        tracer.expire(tracer.clock.now().plus_millis(IDLE_TIMEOUT_MS));
        assert!(!tracer.is_active());
    }

    #[test]
    fn trace_sees_only_its_tenant_and_with_plain_names() {
        let tracer = Tracer::default();
        for tenant in 0..3 {
            tracer.poll(1, filter_in(tenant), 0);
        }
        let tenant = TenantId::new(1);
        let client = ClientId::in_tenant(tenant, "meter").unwrap();
        let forged = TenantId::new(2).qualify_topic("forged");
        for topic in ["packet", &*forged] {
            let subject = Subject::topic(&client, topic);
            tracer.record(TraceKind::Received, subject, || format!("of {client}"));
        }
        record(&tracer, &tenant.qualify_topic("message"));
        record(&tracer, &tenant.qualify_topic("$SYS/hidden"));

        let events = |tenant| {
            let events = tracer.poll(1, filter_in(tenant), 0).unwrap().events;
            let describe = |event: TraceEvent| format!("{} {}", event.topic.unwrap(), event.detail);
            events.into_iter().map(describe).collect::<Vec<_>>()
        };
        assert_eq!(
            events(1),
            ["packet of meter", "forged of meter", "message "]
        );
        assert!(events(0).is_empty() && events(2).is_empty());
    }

    #[test]
    fn tenant_can_neither_stop_other_traces_nor_take_all_slots() {
        let tracer = Tracer::default();
        let start_all = |tenant| {
            let started = (0..20).filter_map(|id| tracer.poll(id, filter_in(tenant), 0));
            started.count()
        };
        assert_eq!([1, 2, 0].map(start_all), [8, 4, MAX_TRACES]);
        tracer.stop(TenantId::new(1), 0);
        let is_new = |tenant| tracer.poll(0, filter_in(tenant), 0).unwrap().is_new;
        assert!(!is_new(0) && !is_new(2));
        assert!(tracer.poll(0, filter_in(3), 0).is_some());
    }
}
