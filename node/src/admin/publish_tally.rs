//! Decides which publishes over HTTP get an audit entry of their own, and summarises the others.
//! No I/O; the caller ends each period.
//!
//! An actor's first few messages in a period get an entry each. The rest share one entry at the end
//! of the period, and so do all its messages from then on, until it pauses for a whole period. A
//! stream of messages therefore costs one Raft commit per period.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_admin::api::PublishRequest;
use quorate_model::ids::TenantId;

use super::caller::Caller;

pub(super) const PERIOD: Duration = Duration::from_secs(10);
/// The messages of one actor and period that get an entry of their own.
const MAX_SINGLE_ENTRIES: usize = 10;
/// The kinds of message that a summary lists. It only counts the others.
const MAX_LISTED_KINDS: usize = 10;
/// Leaves room for the flags and the size in an audit entry, whose length is limited.
const MAX_TOPIC_CHARS: usize = 200;

/// What the audit log records of a message. It has no payload.
pub(super) struct AuditedMessage {
    kind: Kind,
    bytes: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    topic: String,
    qos: u8,
    is_retained: bool,
    is_confirmed: bool,
}

#[derive(Default)]
struct Total {
    messages: u64,
    bytes: u64,
}

/// Has one row per actor and tenant in which it has published in this period or the last, so the
/// limits on API keys, operators and tenants bound it.
#[derive(Default)]
pub(super) struct PublishTally {
    actors: Mutex<BTreeMap<(TenantId, String), ActorTally>>,
}

struct ActorTally {
    /// The sender of the latest message.
    caller: Caller,
    single_entries_left: usize,
    summary: Summary,
}

/// The messages that have no audit entry yet.
#[derive(Default)]
struct Summary {
    total: Total,
    retained: u64,
    listed: BTreeMap<Kind, Total>,
    unlisted: u64,
}

impl AuditedMessage {
    /// `size` is that of the decoded payload.
    pub(super) fn new(request: &PublishRequest, size: usize, is_confirmed: bool) -> Self {
        let mut topic: String = request.topic.chars().take(MAX_TOPIC_CHARS).collect();
        if topic.len() < request.topic.len() {
            topic.push('…');
        }
        let kind = Kind {
            topic,
            qos: request.qos,
            is_retained: request.retain,
            is_confirmed,
        };
        Self {
            kind,
            bytes: size as u64,
        }
    }
}

impl PublishTally {
    /// Returns the target of the message's own audit entry, or `None` if it joins a summary.
    pub(super) fn add(&self, caller: &Caller, message: AuditedMessage) -> Option<String> {
        let mut actors = self.actors.lock();
        let entry = actors.entry((caller.tenant, caller.identity.actor.clone()));
        let tally = entry.or_insert_with(|| ActorTally {
            caller: caller.clone(),
            single_entries_left: MAX_SINGLE_ENTRIES,
            summary: Summary::default(),
        });
        // A summary could hide which retained message was deleted.
        let is_deletion = message.kind.is_retained && message.bytes == 0;
        if is_deletion || tally.single_entries_left > 0 {
            tally.single_entries_left = tally.single_entries_left.saturating_sub(1);
            return Some(format!("{}, {} bytes", message.kind, message.bytes));
        }
        tally.caller = caller.clone();
        tally.summary.add(message);
        None
    }

    /// Returns the caller and the target of each summary's audit entry.
    pub(super) fn end_period(&self) -> Vec<(Caller, String)> {
        let mut actors = self.actors.lock();
        actors.retain(|_, tally| tally.summary.total.messages > 0);
        let mut summaries = Vec::new();
        for tally in actors.values_mut() {
            let summary = std::mem::take(&mut tally.summary);
            summaries.push((tally.caller.clone(), summary.to_string()));
        }
        summaries
    }
}

impl Summary {
    fn add(&mut self, message: AuditedMessage) {
        self.total.add(message.bytes);
        self.retained += u64::from(message.kind.is_retained);
        if self.listed.len() < MAX_LISTED_KINDS || self.listed.contains_key(&message.kind) {
            let total = self.listed.entry(message.kind).or_default();
            total.add(message.bytes);
        } else {
            self.unlisted += 1;
        }
    }
}

impl Total {
    const fn add(&mut self, bytes: u64) {
        self.messages += 1;
        self.bytes += bytes;
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: QoS {}", self.topic, self.qos)?;
        if self.is_retained {
            f.write_str(", retained")?;
        }
        if !self.is_confirmed {
            f.write_str(", unconfirmed")?;
        }
        Ok(())
    }
}

impl fmt::Display for Total {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} messages, {} bytes", self.messages, self.bytes)
    }
}

/// The totals come first, so that they survive if the entry is truncated.
impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {} retained", self.total, self.retained)?;
        for (kind, total) in &self.listed {
            write!(f, "; {kind}, {total}")?;
        }
        if self.unlisted > 0 {
            write!(f, "; {} more messages", self.unlisted)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn publish(tally: &PublishTally, actor: &str, topic: &str) -> Option<String> {
        let request = PublishRequest {
            topic: topic.to_owned(),
            qos: 1,
            retain: true,
            ..PublishRequest::default()
        };
        let message = AuditedMessage::new(&request, 4, true);
        tally.add(&Caller::local(actor), message)
    }

    fn end_period(tally: &PublishTally) -> Vec<String> {
        let summaries = tally.end_period().into_iter();
        summaries.map(|(_, target)| target).collect()
    }

    #[test]
    fn stream_of_publishes_costs_one_audit_entry_per_period() {
        let tally = PublishTally::default();
        let entries = (0..MAX_SINGLE_ENTRIES + 100).filter_map(|_| publish(&tally, "app", "a"));
        assert_eq!(entries.count(), MAX_SINGLE_ENTRIES);
        let entry = publish(&tally, "alice", "b");
        assert_eq!(entry.unwrap(), "b: QoS 1, retained, 4 bytes");
        assert_eq!(
            end_period(&tally),
            ["100 messages, 400 bytes, 100 retained; a: QoS 1, retained, 100 messages, 400 bytes"]
        );

        for number in 0..MAX_LISTED_KINDS + 3 {
            assert_eq!(publish(&tally, "app", &number.to_string()), None);
        }
        assert!(end_period(&tally)[0].ends_with("; 3 more messages"));

        assert!(end_period(&tally).is_empty());
        assert!(publish(&tally, "app", "a").is_some());
    }
}
