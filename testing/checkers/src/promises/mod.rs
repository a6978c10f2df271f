//! What the cluster promises to its clients, a file each.

mod acknowledged_arrives;
mod availability;
mod contradiction;
mod genuine;
mod ghosts;
mod in_order;
mod no_crash;
mod once;
mod one_of_a_group;
mod one_owner;
mod operators;
mod owed;
mod recovery;
mod register;
mod retained_converge;
mod sessions_last;
mod views;
mod visible;
mod wills_once;

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::history::Micros;
use crate::story::IndexedHistory;

pub const SECOND: Micros = 1_000_000;
/// When it is back, it learns by then what it has missed, and sends its clients away.
const SENT_AWAY: Micros = 15 * SECOND;

#[derive(Debug)]
pub struct Property {
    pub name: &'static str,
    pub text: &'static str,
    check: fn(&IndexedHistory) -> CheckResult,
}

/// How one promise was kept.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub struct CheckResult {
    /// How many things there were that could have broken it.
    pub checked: u64,
    pub violations: Vec<Violation>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Violation {
    /// In a sentence.
    pub what: String,
    /// When it began and when it was certain.
    pub span: Range<Micros>,
    /// Messages, clients and topics whose entries tell the story.
    pub about: Vec<String>,
}

impl Property {
    pub fn judge(&self, story: &IndexedHistory) -> CheckResult {
        let mut judgement = (self.check)(story);
        judgement.violations.sort_by_key(|it| it.span.end);
        judgement
    }
}

impl CheckResult {
    fn fault(&mut self, span: Range<Micros>, about: &[&str], what: String) {
        self.violations.push(Violation {
            what,
            span,
            about: about.iter().map(|it| (*it).to_owned()).collect(),
        });
    }
}

pub const ALL: &[Property] = &[
    Property {
        name: "acknowledged arrives",
        text: "A message of QoS 1 or 2 that was acknowledged reaches every subscriber that was \
               there before it and stays.",
        check: acknowledged_arrives::check,
    },
    Property {
        name: "visible after SUBACK",
        text: "What is published on any node after a SUBACK reaches the subscriber, whatever its \
               QoS, while nothing fails.",
        check: visible::check,
    },
    Property {
        name: "once",
        text: "A message of QoS 2 comes once; one of QoS 1 comes again only where it says so.",
        check: once::check,
    },
    Property {
        name: "in order",
        text: "What one client publishes to a topic with one QoS comes in that order.",
        check: in_order::check,
    },
    Property {
        name: "genuine",
        text: "Clients get what others have sent, as it was sent, and what they have asked for.",
        check: genuine::check,
    },
    Property {
        name: "one owner",
        text: "When a client has come in somewhere, its older connection is granted nothing more.",
        check: one_owner::check,
    },
    Property {
        name: "register",
        text: "Who subscribes gets the retained message that was acknowledged last: retained \
               messages are linearizable.",
        check: register::check,
    },
    Property {
        name: "retained converge",
        text: "In the end, all nodes retain the same messages, and no acknowledged one is \
               lost to an older one.",
        check: retained_converge::check,
    },
    Property {
        name: "one of a group",
        text: "A message for shared subscribers reaches one member of each group.",
        check: one_of_a_group::check,
    },
    Property {
        name: "wills once",
        text: "The will of a client that is gone without a goodbye is published once, and that \
               of one that said goodbye is not.",
        check: wills_once::check,
    },
    Property {
        name: "equal views",
        text: "Two nodes that have applied the same revision have the same state.",
        check: views::check,
    },
    Property {
        name: "no ghosts",
        text: "In the end, all nodes know the routes and clients that there are, and no others.",
        check: ghosts::check,
    },
    Property {
        name: "sessions last",
        text: "Who comes back finds its session, at whatever node, and whatever has failed.",
        check: sessions_last::check,
    },
    Property {
        name: "operators",
        text: "Nodes join, leave and are removed as operators say, and tell what they know.",
        check: operators::check,
    },
    Property {
        name: "no crash",
        text: "No node ends by itself unless its disk fails, and each stops when it is told to.",
        check: no_crash::check,
    },
    Property {
        name: "recovery",
        text: "When nothing fails any more, all nodes serve and know the same within 30 s, and \
               take what is asked of them.",
        check: recovery::check,
    },
    Property {
        name: "availability",
        text: "No client is disconnected or left without an acknowledgement for 15 s unless its \
               own node is struck, or most cores are.",
        check: availability::check,
    },
];

/// For people.
fn seconds(at: Micros) -> String {
    format!("{:.3} s", at as f64 / SECOND as f64)
}
