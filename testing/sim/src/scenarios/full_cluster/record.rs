//! Records the client history of a run, and the node failures that clients cannot observe.

use std::collections::BTreeMap;

use quorate_checkers::history::{self, Action, Entry, Micros, Response};

use crate::engine::coverage::Coverage;
use crate::engine::event::HostEvent;
use crate::scenarios::full_cluster::event::{Event, MemberStatus, Observation, node_name};

/// MQTT 5 DISCONNECT reason code "Session taken over".
const SESSION_TAKEN_OVER: u8 = 0x8e;
/// MQTT 5 DISCONNECT reason code "Use another server".
const USE_ANOTHER_SERVER: u8 = 0x9c;

#[derive(Debug, Default)]
pub struct Record {
    pub entries: Vec<Entry>,
    pub failures: Failures,
    /// When each core that has joined first became a voter.
    pub promotions: BTreeMap<String, Micros>,
}

/// A node *fails* when it crashes, is suspended or marked down, or gets a new incarnation.
#[derive(Debug, Default)]
pub struct Failures {
    /// By node name.
    pub times: BTreeMap<String, Vec<Micros>>,
    /// The latest incarnation of each machine's node.
    incarnations: BTreeMap<u64, u64>,
}

impl Record {
    pub(super) fn observe(&mut self, event: &Event, coverage: &mut Coverage) {
        let at = event.at;
        let event = match &event.observation {
            Observation::Host(HostEvent::Crashed) => return self.failures.add(event.machine, at),
            Observation::Host(HostEvent::FaultPointReached { point })
                if point == "JoinPromoted" =>
            {
                let core = node_name(event.machine);
                self.promotions.entry(core).or_insert(at);
                return;
            }
            Observation::Applied(state) => return self.failures.update(&state.members, at),
            Observation::Ready => history::Event::Ready {
                node: node_name(event.machine),
            },
            Observation::Phase(phase) => history::Event::Phase(*phase),
            Observation::Operator(event) => event.clone(),
            Observation::Sink(delivery) => history::Event::SinkDelivery(delivery.clone()),
            Observation::Wiped => {
                coverage.count("restores");
                return self.failures.incarnations.clear();
            }
            Observation::Client { event, .. } => {
                count(event, coverage);
                event.clone()
            }
            Observation::ClosedByBroker { connection, reason } => {
                coverage.count("closed by a broker");
                coverage.add("redirects", u64::from(*reason == Some(USE_ANOTHER_SERVER)));
                coverage.add("takeovers", u64::from(*reason == Some(SESSION_TAKEN_OVER)));
                history::Event::ConnectionLost {
                    connection: *connection,
                    reason: format!("reason code {reason:x?}"),
                }
            }
            _ => return,
        };
        self.entries.push(Entry { at, event });
    }
}

fn count(event: &history::Event, coverage: &mut Coverage) {
    coverage.count(match event {
        history::Event::Ok {
            response: Response::Connected { .. },
            ..
        } => "connections",
        // Only SUBSCRIBE and UNSUBSCRIBE have operation IDs beyond the range of message IDs.
        history::Event::Ok { operation, .. } if u32::try_from(*operation).is_ok() => "acknowledged",
        history::Event::Invoke {
            action: Action::Subscribe { .. },
            ..
        } => "subscriptions",
        history::Event::Invoke {
            action: Action::Publish { .. },
            ..
        } => "published",
        history::Event::Fail { .. } => "refused",
        history::Event::Received(_) => "received",
        history::Event::ReceivedFromObject { .. } => "received from objects",
        _ => return,
    });
}

impl Failures {
    fn add(&mut self, machine: u64, at: Micros) {
        self.times.entry(node_name(machine)).or_default().push(at);
    }

    fn update(&mut self, members: &[MemberStatus], at: Micros) {
        for member in members {
            let latest = self.incarnations.entry(member.machine).or_default();
            let is_superseded = *latest < member.incarnation;
            let is_fenced = *latest == member.incarnation && (!member.is_up || member.is_suspended);
            // Incarnation 0 is a member that was admitted but has not come up yet.
            let has_failed = *latest > 0 && (is_superseded || is_fenced);
            *latest = member.incarnation.max(*latest);
            if has_failed {
                self.add(member.machine, at);
            }
        }
    }
}
