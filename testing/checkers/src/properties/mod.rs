//! The properties that the cluster guarantees to its clients, and the types in which checkers
//! report violations.
//!
//! [`ALL`] lists the properties. Each has its own module with a `check` function over an
//! [`IndexedHistory`]: the recorded client operations and injected faults of one test run. The
//! modules `missing_deliveries`, `backlogs` and `contradiction` hold logic that several checkers
//! share. A [`Tolerance`] tells when each node was faulty. `limits` holds the availability targets
//! of `docs/guarantees.md`, and `requests` lists the operations that are measured against them.

mod acknowledged_delivery;
mod acknowledgement_order;
mod admin_commands;
mod availability;
mod backlogs;
mod contradiction;
mod equal_views;
mod in_order;
mod largest_holder_pays;
mod limits;
mod message_integrity;
mod missing_deliveries;
mod no_crash;
mod no_duplicates;
mod no_stale_entries;
mod noise;
mod objects;
mod one_owner;
mod recovery;
mod requests;
mod retained_convergence;
mod retained_linearizability;
mod revocation;
mod session_persistence;
mod shared_delivery;
mod tolerance;
mod visible_after_suback;
mod will_delivery;

use std::ops::Range;

use serde::{Deserialize, Serialize};

pub use self::availability::{Stall, stalls};
pub use self::limits::{FAILOVER, Operation};
pub use self::tolerance::Tolerance;
use crate::history::{Micros, ReceivedMessage};
use crate::indexed::{IndexedHistory, SentMessage, Session};

pub const SECOND: Micros = 1_000_000;

type Checker = fn(&IndexedHistory, &Tolerance) -> CheckResult;

/// A guarantee and the function that checks it.
#[derive(Debug)]
pub struct Property {
    pub name: &'static str,
    pub description: &'static str,
    checker: Checker,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub struct CheckResult {
    /// Number of cases examined that could have violated the property.
    pub checked: u64,
    /// Number of further cases in which a fault would have excused a violation, whether or not one
    /// occurred.
    #[serde(default)]
    pub excused: u64,
    pub violations: Vec<Violation>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Violation {
    /// A one-sentence explanation.
    pub description: String,
    /// From the start of the violation to the time at which it became certain.
    pub span: Range<Micros>,
    /// The message IDs, clients, topics and nodes involved. Reports use them to select the relevant
    /// history entries.
    pub subjects: Vec<String>,
}

/// A message as one session received it.
#[derive(Debug, Clone, Copy)]
struct Delivery<'a> {
    session: &'a Session,
    sent: &'a SentMessage,
    received: &'a ReceivedMessage,
    received_at: Micros,
}

impl Delivery<'_> {
    /// A QoS 0 message may travel through both the old and the new node of a reconnecting client.
    fn may_be_rerouted(&self, history: &IndexedHistory, tolerance: &Tolerance) -> bool {
        let connection = &history.connections[&self.received.connection];
        let Some(resumed_at) = connection.connected_at else {
            return false;
        };
        if self.received.qos > 0 || !connection.session_present {
            return false;
        }
        let (_, publisher_node) = history.client_and_node(self.sent.first_connection);
        let mut nodes = vec![publisher_node, &connection.node];
        nodes.extend(
            history
                .earlier_attempts(connection)
                .map(|old| old.node.as_str()),
        );
        self.sent.sent_at < tolerance.committed_by(&nodes, resumed_at)
    }

    /// Whether a fault may have made the cluster forget this delivery: the publisher's node failed
    /// while the message was on its way, or the subscriber's before it could commit the ack.
    fn may_be_forgotten(&self, history: &IndexedHistory, tolerance: &Tolerance) -> bool {
        let (_, publisher_node) = history.client_and_node(self.sent.first_connection);
        let (_, subscriber_node) = history.client_and_node(self.received.connection);
        tolerance.is_faulty(publisher_node, self.sent.sent_at, self.received_at)
            || tolerance.may_not_commit(subscriber_node, self.received_at)
    }
}

impl Property {
    /// Violations are sorted by the time at which they became certain.
    pub fn check(&self, history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
        let mut result = (self.checker)(history, tolerance);
        result
            .violations
            .sort_by_key(|violation| violation.span.end);
        result
    }
}

impl CheckResult {
    /// Whether the run contained nothing that could have violated the property.
    pub const fn is_untested(&self) -> bool {
        self.checked == 0 && self.violations.is_empty()
    }

    /// The share of all cases that faults excused.
    pub fn excused_percent(&self) -> f64 {
        100.0 * self.excused as f64 / (self.checked + self.excused).max(1) as f64
    }

    const fn count(&mut self, is_excused: bool) {
        if is_excused {
            self.excused += 1;
        } else {
            self.checked += 1;
        }
    }

    fn add_violation(&mut self, span: Range<Micros>, subjects: &[&str], description: String) {
        self.violations.push(Violation {
            description,
            span,
            subjects: subjects.iter().copied().map(String::from).collect(),
        });
    }
}

pub const ALL: &[Property] = &[
    Property {
        name: "acknowledged delivery",
        description: "An acknowledged QoS 1 or 2 message reaches every subscriber that \
                      subscribed before it was published and stays connected.",
        checker: acknowledged_delivery::check,
    },
    Property {
        name: "visible after SUBACK",
        description: "A subscription is in effect on every node from its SUBACK on, under any \
                      fault, and QoS 0 messages flow between healthy nodes.",
        checker: visible_after_suback::check,
    },
    Property {
        name: "no duplicates",
        description: "A QoS 2 message is delivered once; a QoS 1 message is repeated only with \
                      the DUP flag, or if it was retransmitted or a node on its way failed.",
        checker: no_duplicates::check,
    },
    Property {
        name: "in order",
        description: "Messages that one client publishes to one topic with one QoS arrive in order.",
        checker: in_order::check,
    },
    Property {
        name: "acknowledgement order",
        description: "A connection's PUBACKs, and its PUBRECs, follow the order of its publishes.",
        checker: acknowledgement_order::check,
    },
    Property {
        name: "message integrity",
        description: "Clients receive only messages that were published, unmodified and matching \
                      their subscriptions.",
        checker: message_integrity::check,
    },
    Property {
        name: "one owner",
        description: "Once a client has connected again, its older connection is no longer served.",
        checker: one_owner::check,
    },
    Property {
        name: "retained linearizability",
        description: "Retained messages are linearizable: a new subscriber receives the most \
                      recently acknowledged one.",
        checker: retained_linearizability::check,
    },
    Property {
        name: "retained convergence",
        description: "All nodes end up with the same retained messages, and so do subscribers that \
                      miss none. An older message never replaces an acknowledged one.",
        checker: retained_convergence::check,
    },
    Property {
        name: "shared delivery",
        description: "An acknowledged message reaches one member of each shared subscription in \
                      which a member stays connected or has a persistent session.",
        checker: shared_delivery::check,
    },
    Property {
        name: "largest holder pays",
        description: "A full message log drops only the oldest messages of the consumers that hold \
                      the most. A flooded stream or queue drops or refuses only the flood.",
        checker: largest_holder_pays::check,
    },
    Property {
        name: "will delivery",
        description: "A due will is published at least once, and exactly once if no node fails. \
                      A DISCONNECT never publishes it.",
        checker: will_delivery::check,
    },
    Property {
        name: "stream offsets",
        description: "Every reader of a stream sees the same message at the same offset, also \
                      across a restore.",
        checker: objects::streams::check_offsets,
    },
    Property {
        name: "stream continuity",
        description: "A reader gets every matching message from its start on, in order, and a \
                      persistent session resumes where it stopped.",
        checker: objects::streams::check_continuity,
    },
    Property {
        name: "stream capture",
        description: "A stream has every acknowledged message in its publisher's order, and a \
                      QoS 2 message once.",
        checker: objects::streams::check_capture,
    },
    Property {
        name: "queue delivery",
        description: "A queue delivers every acknowledged message with a stable ID, until a worker \
                      acknowledges it or all its attempts have failed.",
        checker: objects::queues::check_delivery,
    },
    Property {
        name: "queue order",
        description: "An ordered queue first delivers a message once its publisher's previous one \
                      is acknowledged or a dead letter.",
        checker: objects::queues::check_order,
    },
    Property {
        name: "sink delivery",
        description: "A sink sends every acknowledged message with a stable ID, until its target \
                      accepts it, or rejects it and so makes it a dead letter.",
        checker: objects::sinks::check_delivery,
    },
    Property {
        name: "sink order",
        description: "A sink's target first accepts each publisher's messages in order.",
        checker: objects::sinks::check_order,
    },
    Property {
        name: "delayed delivery",
        description: "An acknowledged delayed message is published at least once, and never early.",
        checker: objects::delayed::check,
    },
    Property {
        name: "revocation",
        description: "A message published after a revocation has returned is not delivered \
                      against it, whether the publisher or the subscriber lost its right.",
        checker: revocation::check,
    },
    Property {
        name: "equal views",
        description: "Two nodes that have applied the same revision have the same state.",
        checker: equal_views::check,
    },
    Property {
        name: "no stale entries",
        description: "At the end of the run, every node lists exactly the routes and clients that \
                      exist.",
        checker: no_stale_entries::check,
    },
    Property {
        name: "session persistence",
        description: "A reconnecting client finds its persistent session, on any node and after \
                      any fault.",
        checker: session_persistence::check,
    },
    Property {
        name: "admin commands",
        description: "Admin commands to join, leave, remove and inspect nodes succeed.",
        checker: admin_commands::check,
    },
    Property {
        name: "no crash",
        description: "No node exits unexpectedly unless its disk fails, and every node stops on \
                      request.",
        checker: no_crash::check,
    },
    Property {
        name: "recovery",
        description: "Within 30 s of the last fault, all nodes are serving with the same state and \
                      accept connections and messages.",
        checker: recovery::check,
    },
    Property {
        name: "availability",
        description: "Clients of healthy nodes stay connected, and are answered within the limits \
                      of the availability table.",
        checker: availability::check,
    },
];

fn format_seconds(time: Micros) -> String {
    format!("{:.3} s", time as f64 / SECOND as f64)
}

#[cfg(test)]
impl crate::script::Script {
    fn check(&self, checker: Checker) -> CheckResult {
        let history = self.to_history();
        let cores = ["core1", "core2", "core3"].map(String::from);
        checker(&history, &Tolerance::exact(&history, &cores))
    }

    fn violations(&self, checker: Checker) -> usize {
        self.check(checker).violations.len()
    }
}
