//! Records whether each message of a `fleet` worker was acknowledged and received in order, and
//! sums up the results of all workers.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::{Context, Result};

use crate::load::histogram::Histogram;
use crate::load::payload_header::PayloadHeader;
use crate::load::report::{MAX, P50, P99, Report};

/// The messages of one worker, by sequence number. Devices are numbered from 0 within the worker.
/// Its size is bounded by the run's rate times its duration.
#[derive(Debug)]
pub(super) struct Ledger {
    /// Tells this run's messages from those that an earlier run left in the sessions.
    run_id: u32,
    /// Devices with a lower number stay connected.
    connected: usize,
    /// Messages on this topic must not be delivered.
    denied_topic: Option<usize>,
    messages: Vec<Message>,
    /// The highest sequence number received on each route.
    latest_received: HashMap<Route, u32>,
    /// For each device, the number of messages that it has yet to receive.
    outstanding: Vec<u32>,
    acknowledged: usize,
    received: usize,
    denied: usize,
    pub(super) totals: Totals,
}

/// Where a message comes from and goes to. MQTT orders the messages of one route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Route {
    pub(super) publisher: usize,
    pub(super) device: usize,
    pub(super) topic: usize,
}

#[derive(Clone, Copy, Debug)]
struct Message {
    route: Route,
    sent_ns: u64,
    is_denied: bool,
    is_retransmitted: bool,
    is_acknowledged: bool,
    is_received: bool,
}

/// Results that can be summed over workers.
#[derive(Debug, Default)]
pub(super) struct Totals {
    /// By report key.
    counts: BTreeMap<String, u64>,
    /// Why connections closed or failed, and how often.
    pub(super) close_causes: BTreeMap<String, u64>,
    puback_latency: Histogram,
    /// Only of messages to devices that stay connected.
    delivery_latency: Histogram,
}

/// The fields of `Totals`, in the form that a worker sends as JSON.
type EncodedTotals = ([BTreeMap<String, u64>; 2], [Vec<(u64, u64)>; 2]);

impl Ledger {
    pub(super) fn new(
        run_id: u32,
        devices: usize,
        connected: usize,
        denied_topic: Option<usize>,
    ) -> Self {
        Self {
            run_id,
            connected,
            denied_topic,
            messages: Vec::new(),
            latest_received: HashMap::new(),
            outstanding: vec![0; devices],
            acknowledged: 0,
            received: 0,
            denied: 0,
            totals: Totals::default(),
        }
    }

    /// Records a new message and returns its sequence number.
    pub(super) fn add(&mut self, route: Route, sent_ns: u64) -> u32 {
        let is_denied = self.denied_topic == Some(route.topic);
        if is_denied {
            self.denied += 1;
        } else {
            self.outstanding[route.device] += 1;
        }
        self.messages.push(Message {
            route,
            sent_ns,
            is_denied,
            is_retransmitted: false,
            is_acknowledged: false,
            is_received: false,
        });
        self.messages.len() as u32 - 1
    }

    /// Returns a message's route and its payload header.
    pub(super) fn message(&self, sequence: u32) -> (Route, PayloadHeader) {
        let message = self.messages[sequence as usize];
        let header = PayloadHeader {
            publisher: self.run_id,
            sequence,
            sent_ns: message.sent_ns,
        };
        (message.route, header)
    }

    /// Exempts a message from the order check, because its publisher's connection has ended.
    pub(super) fn on_retransmit(&mut self, sequence: u32) {
        self.messages[sequence as usize].is_retransmitted = true;
    }

    /// Call at most once per message.
    pub(super) fn on_acknowledged(&mut self, sequence: u32, now_ns: u64) {
        let message = &mut self.messages[sequence as usize];
        message.is_acknowledged = true;
        self.acknowledged += 1;
        let latency_ns = now_ns.saturating_sub(message.sent_ns);
        self.totals.puback_latency.record(latency_ns);
    }

    pub(super) fn on_received(&mut self, device: usize, payload: &[u8], now_ns: u64) {
        let header = PayloadHeader::from_payload(payload);
        let Some(header) = header.filter(|header| header.publisher == self.run_id) else {
            return self.totals.add("stale", 1);
        };
        let message = self.messages.get_mut(header.sequence as usize);
        let Some(message) = message.filter(|message| message.route.device == device) else {
            return self.totals.add("misdelivered", 1);
        };
        if message.is_denied {
            return self.totals.add("denied_but_delivered", 1);
        }
        if message.is_received {
            return self.totals.add("duplicates", 1);
        }
        let latest = self.latest_received.entry(message.route).or_default();
        if header.sequence < *latest && !message.is_retransmitted {
            self.totals.add("reordered", 1);
        }
        *latest = header.sequence.max(*latest);
        message.is_received = true;
        self.received += 1;
        self.outstanding[device] -= 1;
        if device < self.connected {
            let latency_ns = now_ns.saturating_sub(message.sent_ns);
            self.totals.delivery_latency.record(latency_ns);
        }
    }

    pub(super) fn acknowledged(&self) -> usize {
        self.acknowledged
    }

    pub(super) fn unacknowledged(&self) -> usize {
        self.messages.len() - self.acknowledged
    }

    pub(super) fn undelivered(&self) -> usize {
        self.messages.len() - self.denied - self.received
    }

    pub(super) fn has_outstanding(&self, device: usize) -> bool {
        self.outstanding[device] > 0
    }

    /// Returns the totals so far, and counts every acknowledged message not yet received as lost.
    pub(super) fn finish(&mut self) -> Totals {
        let messages = self.messages.iter().filter(|message| !message.is_denied);
        let lost = messages.filter(|message| message.is_acknowledged && !message.is_received);
        let mut totals = std::mem::take(&mut self.totals);
        totals.add("lost", lost.count() as u64);
        totals.add("published", self.messages.len() as u64);
        totals.add("acknowledged", self.acknowledged as u64);
        totals.add("unacknowledged", self.unacknowledged() as u64);
        totals.add("received", self.received as u64);
        totals
    }
}

impl Totals {
    pub(super) fn add(&mut self, key: &str, count: u64) {
        *self.counts.entry(key.to_owned()).or_default() += count;
    }

    fn count(&self, key: &str) -> u64 {
        self.counts.get(key).copied().unwrap_or(0)
    }

    pub(super) fn to_json(&self) -> Result<String> {
        let maps = [&self.counts, &self.close_causes];
        let latencies = [&self.puback_latency, &self.delivery_latency].map(Histogram::to_buckets);
        Ok(serde_json::to_string(&(maps, latencies))?)
    }

    pub(super) fn merge_json(&mut self, json: &str) -> Result<()> {
        let ([counts, close_causes], [puback, delivery]): EncodedTotals =
            serde_json::from_str(json).context("invalid totals from a worker")?;
        for (key, count) in counts {
            self.add(&key, count);
        }
        for (cause, count) in close_causes {
            *self.close_causes.entry(cause).or_default() += count;
        }
        self.puback_latency.merge(&puback);
        self.delivery_latency.merge(&delivery);
        Ok(())
    }

    pub(super) fn add_to_report(&self, report: &mut Report, ports: &BTreeSet<u16>) {
        for (key, label) in [
            ("published", "published"),
            ("acknowledged", "acknowledged"),
            ("received", "received"),
            ("duplicates", "duplicates"),
            ("stale", "received from earlier runs"),
        ] {
            report.add_count(key, label, self.count(key));
        }
        for (key, label) in [
            ("lost", "lost"),
            ("unacknowledged", "never acknowledged"),
            ("misdelivered", "delivered to the wrong device"),
            ("reordered", "delivered out of order"),
            ("denied_but_delivered", "delivered on the denied topic"),
            ("sessions_lost", "sessions lost"),
            ("credentials_refused", "credentials refused"),
        ] {
            report.add_error_count(key, label, self.count(key));
        }
        let percentiles = [P50, P99, MAX];
        report.add_percentiles("puback", "PUBACK", &self.puback_latency, &percentiles);
        report.add_percentiles("delivery", "delivery", &self.delivery_latency, &percentiles);
        for port in ports {
            for (kind, label) in [
                ("closed", "connections closed"),
                ("failed", "failed attempts"),
            ] {
                let key = format!("{kind}_{port}");
                report.add_count(&key, &format!("port {port}: {label}"), self.count(&key));
            }
        }
        for (cause, count) in &self.close_causes {
            report.add_count(cause, cause, *count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(ledger: &Ledger, sequence: u32) -> [u8; PayloadHeader::BYTES] {
        ledger.message(sequence).1.to_bytes()
    }

    fn route(device: usize, topic: usize) -> Route {
        Route {
            publisher: 0,
            device,
            topic,
        }
    }

    #[test]
    fn order_is_checked_per_topic_except_for_retransmissions() {
        let mut ledger = Ledger::new(1, 1, 1, None);
        let sequences = [0, 0, 1, 0].map(|topic| ledger.add(route(0, topic), 0));
        ledger.on_retransmit(sequences[0]);
        for sequence in sequences.into_iter().rev() {
            ledger.on_received(0, &payload(&ledger, sequence), 9);
        }
        assert_eq!(ledger.finish().count("reordered"), 1);
    }

    #[test]
    fn denied_message_is_not_awaited_and_must_not_arrive() {
        let mut ledger = Ledger::new(1, 1, 1, Some(0));
        let sequence = ledger.add(route(0, 0), 0);
        ledger.on_acknowledged(sequence, 5);
        assert_eq!(ledger.undelivered(), 0);
        assert!(!ledger.has_outstanding(0));
        ledger.on_received(0, &payload(&ledger, sequence), 9);
        let totals = ledger.finish();
        assert_eq!(totals.count("lost"), 0);
        assert_eq!(totals.count("denied_but_delivered"), 1);
    }

    #[test]
    fn only_acknowledged_messages_can_be_lost() {
        let mut ledger = Ledger::new(1, 3, 1, None);
        let [received, lost, _] = [0, 1, 2].map(|device| ledger.add(route(device, 0), 0));
        ledger.on_acknowledged(received, 5);
        ledger.on_acknowledged(lost, 5);
        let bytes = payload(&ledger, received);
        for device in [0, 0, 1] {
            ledger.on_received(device, &bytes, 9);
        }
        assert!(!ledger.has_outstanding(0) && ledger.has_outstanding(1));
        let totals = ledger.finish();
        for key in [
            "received",
            "lost",
            "unacknowledged",
            "duplicates",
            "misdelivered",
        ] {
            assert_eq!(totals.count(key), 1, "{key}");
        }
    }

    #[test]
    fn message_of_earlier_run_is_not_a_delivery() {
        let [mut earlier, mut ledger] = [1, 2].map(|run_id| Ledger::new(run_id, 1, 1, None));
        let sequence = earlier.add(route(0, 0), 0);
        ledger.add(route(0, 0), 0);
        ledger.on_received(0, &payload(&earlier, sequence), 9);
        assert_eq!((ledger.undelivered(), ledger.totals.count("stale")), (1, 1));
    }

    #[test]
    fn totals_of_workers_are_summed() {
        let mut sum = Totals::default();
        for latency_ns in [5_000, 1_234_567] {
            let mut totals = Totals::default();
            totals.add("lost", 2);
            totals.puback_latency.record(latency_ns);
            sum.merge_json(&totals.to_json().unwrap()).unwrap();
        }
        assert_eq!((sum.count("lost"), sum.puback_latency.count()), (4, 2));
        assert_eq!(sum.puback_latency.quantile(1_000), 1_234_567);
    }
}
