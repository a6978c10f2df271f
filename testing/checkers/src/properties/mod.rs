//! The properties that the cluster guarantees to its clients, and the types in which checkers
//! report violations.
//!
//! [`ALL`] lists the properties. Each has its own module with a `check` function over an
//! [`IndexedHistory`]: the recorded client operations and injected faults of one test run. The
//! modules `missing_deliveries` and `contradiction` hold logic that several checkers share. A
//! [`Tolerance`] decides which anomalies the faults of a run excuse.

mod acknowledged_delivery;
mod admin_commands;
mod availability;
mod contradiction;
mod equal_views;
mod in_order;
mod message_integrity;
mod missing_deliveries;
mod no_crash;
mod no_duplicates;
mod no_stale_entries;
mod one_owner;
mod recovery;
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

pub use self::shared_delivery::{Group, GroupExpectation};
use self::tolerance::BlackBox;
pub use self::tolerance::{Delivery, Tolerance};
use crate::history::Micros;
use crate::indexed::IndexedHistory;

pub const SECOND: Micros = 1_000_000;
/// How long after a fault a node may take to notice that it missed messages and to disconnect its
/// clients. Checkers treat the node as disrupted until then.
const DISCONNECT_GRACE: Micros = 15 * SECOND;

type Checker = fn(&IndexedHistory, &dyn Tolerance) -> CheckResult;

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

impl Property {
    /// Checks the property on a cluster that was observed only from outside.
    pub fn check(&self, history: &IndexedHistory) -> CheckResult {
        self.check_with(history, &BlackBox(history))
    }

    /// Violations are sorted by the time at which they became certain.
    pub fn check_with(&self, history: &IndexedHistory, tolerance: &dyn Tolerance) -> CheckResult {
        let mut result = (self.checker)(history, tolerance);
        result
            .violations
            .sort_by_key(|violation| violation.span.end);
        result
    }
}

impl CheckResult {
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
        description: "While no fault is active, a message published on any node after a SUBACK \
                      reaches the subscriber, at any QoS.",
        checker: visible_after_suback::check,
    },
    Property {
        name: "no duplicates",
        description: "A QoS 2 message is delivered once; a QoS 1 message is redelivered only \
                      with the DUP flag.",
        checker: no_duplicates::check,
    },
    Property {
        name: "in order",
        description: "Messages that one client publishes to one topic with one QoS arrive in order.",
        checker: in_order::check,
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
        description: "All nodes end up with the same retained messages, and an older message never \
                      replaces an acknowledged one.",
        checker: retained_convergence::check,
    },
    Property {
        name: "shared delivery",
        description: "A message reaches exactly one member of each matching shared subscription.",
        checker: shared_delivery::check,
    },
    Property {
        name: "will delivery",
        description: "A will is published once if the connection ends without DISCONNECT, and \
                      never after a DISCONNECT.",
        checker: will_delivery::check,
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
        description: "No client is disconnected or waits over 15 s for an acknowledgement unless \
                      a fault affects its own node or a majority of cores.",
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
        checker(&history, &BlackBox(&history))
    }

    fn violations(&self, checker: Checker) -> usize {
        self.check(checker).violations.len()
    }
}
