//! Keeps bridged messages from looping.
//!
//! A message carries a *trail*: a mark for each connector that it has passed, and for each *place*
//! that it has been at. A place is a topic of one system. No connector passes a message twice, or
//! takes it to a place where it has been. A reply that copies the properties of its request has
//! another topic, and so is not mistaken for an echo.

use std::fmt::Write;

use quorate_model::stable_hash::stable_hash;

use crate::settings::{Context, OptionSpec};

/// The name of the user property or Kafka header.
pub(crate) const TRAIL: &str = "quorate-trail";
pub(crate) const LOOP_GUARD: OptionSpec = OptionSpec::new(
    "loop_guard",
    "Mark messages, and skip those that would return to where they have been",
)
.switch("true");

const MARK_DIGITS: usize = 12;
/// Enough for a ring of 20 bridges.
const MAX_MARKS: usize = 60;

/// A hash that is written as `MARK_DIGITS` hexadecimal digits.
type Mark = u64;

pub(crate) struct LoopGuard {
    connector: Mark,
    /// Hashes that identify the two systems.
    local: u64,
    remote: u64,
}

impl LoopGuard {
    /// Another Quorate cluster is known by its ID. Any other system is known by its `address`, which
    /// may mean another system to another cluster.
    pub(crate) fn new(context: &Context, address: &str, remote_cluster_id: Option<&str>) -> Self {
        let local = stable_hash(0, context.cluster_id.as_bytes());
        let remote = match remote_cluster_id {
            Some(id) => stable_hash(0, id.as_bytes()),
            None => stable_hash(local, address.as_bytes()),
        };
        Self {
            connector: mark(context.fingerprint, ""),
            local,
            remote,
        }
    }

    /// Returns the new trail, or `None` if the message must not be sent.
    pub(crate) fn outbound(&self, trail: &str, from_topic: &str, to_topic: &str) -> Option<String> {
        self.extend(
            trail,
            mark(self.local, from_topic),
            mark(self.remote, to_topic),
        )
    }

    /// Returns the new trail, or `None` if the message must not be published.
    pub(crate) fn inbound(&self, trail: &str, from_topic: &str, to_topic: &str) -> Option<String> {
        self.extend(
            trail,
            mark(self.remote, from_topic),
            mark(self.local, to_topic),
        )
    }

    fn extend(&self, trail: &str, from: Mark, to: Mark) -> Option<String> {
        let added = [to, self.connector, from];
        let mut extended = String::with_capacity(added.len() * (MARK_DIGITS + 1));
        for mark in added {
            append_mark(&mut extended, mark);
        }
        for mark in trail.split(',').filter_map(parse_mark).take(MAX_MARKS) {
            if mark == to || mark == self.connector {
                return None;
            }
            if mark != from {
                append_mark(&mut extended, mark);
            }
        }
        Some(extended)
    }
}

fn mark(system: u64, topic: &str) -> Mark {
    stable_hash(system, topic.as_bytes()) >> (64 - 4 * MARK_DIGITS)
}

fn parse_mark(text: &str) -> Option<Mark> {
    if text.len() != MARK_DIGITS {
        return None;
    }
    Mark::from_str_radix(text, 16).ok()
}

fn append_mark(trail: &mut String, mark: Mark) {
    if !trail.is_empty() {
        trail.push(',');
    }
    // Writing to a string cannot fail.
    let _ = write!(trail, "{mark:0MARK_DIGITS$x}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sockets::Sockets;

    fn guard(cluster: &str, remote_cluster: Option<&str>) -> LoopGuard {
        let mut context = Context::for_connection_test(Sockets::new(0));
        context.cluster_id = cluster.into();
        LoopGuard::new(&context, "localhost:1883", remote_cluster)
    }

    #[test]
    fn two_way_bridge_drops_echoes_but_not_replies() {
        let sink = guard("a", None);
        let source = guard("a", None);
        let sent = sink.outbound("", "t", "site/t").unwrap();
        assert_eq!(source.inbound(&sent, "site/t", "t"), None);
        assert!(source.inbound(&sent, "site/reply", "reply").is_some());
        let received = source.inbound("", "site/t", "t").unwrap();
        assert_eq!(sink.outbound(&received, "t", "site/t"), None);
        // Another cluster's localhost is another broker.
        assert!(
            guard("b", None)
                .outbound(&received, "t", "site/t")
                .is_some()
        );
    }

    #[test]
    fn ring_ends_before_its_origin_and_a_growing_prefix_ends_too() {
        let first = guard("a", Some("b"));
        let at_b = first.outbound("", "t", "t").unwrap();
        let at_c = guard("b", Some("c")).outbound(&at_b, "t", "t").unwrap();
        assert_eq!(guard("c", Some("a")).outbound(&at_c, "t", "t"), None);
        assert_eq!(first.outbound(&at_c, "x/t", "x/x/t"), None);
    }
}
