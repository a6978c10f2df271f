//! What the clients did and were told, put together: who was connected where, who wanted
//! what, and what became of each message.

use std::collections::BTreeMap;

use quorate_model::retained::QoS;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;

use crate::mesh::event::{Deed, Event, Leaving, Observation, Publication, Receipt};

/// Microseconds since the simulation began.
pub type Micros = u64;

/// By then a client knows that its node has died.
const NOTICED: Micros = 20_000;

#[derive(Debug, Default)]
pub struct History {
    pub visits: BTreeMap<u32, Visit>,
    pub sessions: BTreeMap<u32, Session>,
    pub messages: BTreeMap<u32, Message>,
    /// When a process or a life of a machine's node ended, by machine.
    endings: BTreeMap<u64, Vec<Micros>>,
    incarnations: BTreeMap<u64, u64>,
    /// When the first fault set in.
    first_fault: Option<Micros>,
    /// Everything had settled, and nothing fails any more.
    pub settled: Option<Micros>,
}

/// One connection of a client.
#[derive(Debug, Clone)]
pub struct Visit {
    pub client: u32,
    pub machine: u64,
    pub entered: Option<Micros>,
    pub left: Option<(Micros, Leaving)>,
}

#[derive(Debug, Clone)]
pub struct Session {
    pub client: u32,
    /// Where it was last.
    pub machine: u64,
    /// It outlives its connection, and its node.
    pub is_kept: bool,
    /// The connections that it had, in their order.
    pub visits: Vec<u32>,
    pub subscriptions: Vec<Subscription>,
    pub receipts: Vec<(Micros, Receipt)>,
}

#[derive(Debug, Clone)]
pub struct Subscription {
    pub filter: TopicFilter,
    pub qos: QoS,
    /// When the SUBACK had come.
    pub since: Micros,
    /// When its client no longer wanted it.
    pub until: Option<Micros>,
}

#[derive(Debug, Clone)]
pub struct Message {
    pub client: u32,
    pub visit: u32,
    pub machine: u64,
    pub topic: TopicName,
    pub qos: QoS,
    pub is_retained: bool,
    pub is_will: bool,
    pub began: Micros,
    /// Its publisher has sent it again.
    pub is_repeated: bool,
    /// When it was acknowledged, and whether it was taken.
    pub answered: Option<(Micros, bool)>,
}

impl History {
    pub fn observe(&mut self, event: &Event) {
        match &event.what {
            Observation::Crashed => self.end(event.machine, event.at),
            Observation::Applied(step) => {
                for life in &step.lives {
                    let known = self.incarnations.entry(life.machine).or_default();
                    let is_over = *known < life.incarnation && *known > 0;
                    // Life 0 is who was let in and has not come yet.
                    let is_down = *known == life.incarnation && !life.is_up && *known > 0;
                    *known = life.incarnation.max(*known);
                    if is_over || is_down {
                        self.end(life.machine, event.at);
                    }
                }
            }
            Observation::Fails { .. } => {
                self.first_fault.get_or_insert(event.at);
            }
            Observation::Client { client, deed } => self.do_deed(event.at, *client, deed),
            _ => {}
        }
    }

    /// The life of the machine's node that the cluster has heard of last, or 0.
    pub fn incarnation(&self, machine: u64) -> u64 {
        self.incarnations.get(&machine).copied().unwrap_or_default()
    }

    fn end(&mut self, machine: u64, at: Micros) {
        self.endings.entry(machine).or_default().push(at);
    }

    /// The machines of which any process or life has ended.
    pub fn lost(&self) -> Vec<u64> {
        self.endings.keys().copied().collect()
    }

    /// Whether the node has been there, and the cluster has not given it up, from then on.
    pub fn lives_since(&self, machine: u64, since: Micros) -> bool {
        let endings = self.endings.get(&machine);
        endings.is_none_or(|endings| endings.iter().all(|at| *at < since))
    }

    /// Whether a node was lost while the message was on its way.
    pub fn lost_somebody_with(&self, message: &Message) -> bool {
        let until = message.answered.map_or(Micros::MAX, |(at, _)| at + NOTICED);
        let mut endings = self.endings.values().flatten();
        endings.any(|end| (message.began..=until).contains(end))
    }

    /// Whether its publisher may have moved from a node that could not hand its session over, and
    /// sent the message again. Who does not get it out of the message log may get it twice.
    pub fn may_be_new_elsewhere(&self, message: &Message) -> bool {
        let is_done = |at: Micros| message.answered.is_some_and(|(answered, _)| answered < at);
        let had_fault = self.first_fault.is_some_and(|at| !is_done(at));
        let is_over = self.settled.is_some_and(|at| at <= message.began);
        message.is_repeated && had_fault && !is_over
    }

    /// Whether the session's client has come in somewhere after that.
    pub fn has_moved_since(&self, session: u32, since: Micros) -> bool {
        let visits = self.sessions[&session].visits.iter();
        let mut entered = visits.filter_map(|visit| self.visits.get(visit)?.entered);
        entered.any(|at| at > since)
    }

    /// Whether the receiver had a subscription then that the message matches.
    pub fn wanted_at(&self, receipt: &Receipt, at: Micros) -> bool {
        let topic = self.messages.get(&receipt.message).map(|it| &it.topic);
        let mut subscriptions = self.sessions[&receipt.session].subscriptions.iter();
        subscriptions.any(|it| {
            let was_there = it.since <= at && it.until.is_none_or(|until| at < until);
            was_there && topic.is_some_and(|topic| it.filter.matches(topic))
        })
    }

    /// Whether the message came out of the message log.
    pub fn is_logged_for(&self, receipt: &Receipt) -> bool {
        let session = &self.sessions[&receipt.session];
        let topic = self.messages.get(&receipt.message).map(|it| &it.topic);
        let mut subscriptions = session.subscriptions.iter();
        let is_it = |it: &Subscription| {
            it.is_logged() && topic.is_some_and(|topic| it.filter.matches(topic))
        };
        session.is_kept && subscriptions.any(is_it)
    }

    /// Whether the node was lost just before that, and no other one since.
    pub fn died_alone(&self, machine: u64, at: Micros) -> bool {
        let died = |end: &Micros| *end <= at && at - *end <= NOTICED;
        let is_dead = self.endings.get(&machine);
        let mut others = self.endings.iter().filter(|(other, _)| **other != machine);
        is_dead.is_some_and(|endings| endings.iter().any(died))
            && others.all(|(_, endings)| endings.iter().all(|end| *end + NOTICED < at))
    }

    /// Whether its client came to another node afterwards that died before it let him in.
    pub fn was_turned_to_the_dead(&self, will: &Message) -> bool {
        let later = self.visits.range(will.visit + 1..);
        let mut later = later.filter(|(_, visit)| visit.client == will.client);
        later.any(|(_, visit)| {
            let ended = matches!(visit.left, Some((_, Leaving::Ended(None))));
            visit.entered.is_none() && ended
        })
    }

    fn do_deed(&mut self, at: Micros, client: u32, deed: &Deed) {
        match deed {
            Deed::Knocks { visit, machine } => {
                let visit_of = Visit {
                    client,
                    machine: *machine,
                    entered: None,
                    left: None,
                };
                self.visits.insert(*visit, visit_of);
            }
            Deed::Enters {
                visit,
                session,
                expiry_s,
            } => {
                let entry = self.visit_mut(*visit);
                entry.entered = Some(at);
                let machine = entry.machine;
                let session = self.sessions.entry(*session).or_insert_with(|| Session {
                    client,
                    machine,
                    is_kept: *expiry_s > 0,
                    visits: Vec::new(),
                    subscriptions: Vec::new(),
                    receipts: Vec::new(),
                });
                session.machine = machine;
                session.visits.push(*visit);
            }
            Deed::Leaves { visit, why } => self.visit_mut(*visit).left = Some((at, *why)),
            Deed::Subscribed {
                session,
                filter,
                qos,
            } => {
                let subscription = Subscription {
                    filter: filter_of(filter),
                    qos: *qos,
                    since: at,
                    until: None,
                };
                self.session_mut(*session).subscriptions.push(subscription);
            }
            Deed::Unsubscribes { session, filter } => {
                let subscriptions = &mut self.session_mut(*session).subscriptions;
                for it in subscriptions.iter_mut() {
                    if it.filter.as_str() == filter {
                        it.until.get_or_insert(at);
                    }
                }
            }
            Deed::Publishes(publication) => self.publish(at, client, publication),
            Deed::Acknowledged { message, is_taken } => {
                if let Some(message) = self.messages.get_mut(message) {
                    message.answered.get_or_insert((at, *is_taken));
                }
            }
            Deed::Repeats { message } => {
                if let Some(message) = self.messages.get_mut(message) {
                    message.is_repeated = true;
                }
            }
            Deed::ServedLate { .. } => {}
            Deed::Received(receipt) => {
                let session = self.session_mut(receipt.session);
                session.receipts.push((at, *receipt));
            }
        }
    }

    fn publish(&mut self, at: Micros, client: u32, publication: &Publication) {
        let machine = self.visits[&publication.visit].machine;
        // One that is sent again stays what it was.
        self.messages
            .entry(publication.message)
            .or_insert_with(|| Message {
                client,
                visit: publication.visit,
                machine,
                topic: topic_of(&publication.topic),
                qos: publication.qos,
                is_retained: publication.is_retained,
                is_will: publication.is_will,
                began: at,
                is_repeated: false,
                answered: None,
            });
    }

    fn visit_mut(&mut self, visit: u32) -> &mut Visit {
        let known = self.visits.get_mut(&visit);
        known.unwrap_or_else(|| panic!("nobody has begun the connection {visit}"))
    }

    fn session_mut(&mut self, session: u32) -> &mut Session {
        let known = self.sessions.get_mut(&session);
        known.unwrap_or_else(|| panic!("there is no session {session}"))
    }

    /// Those whose client is connected at the end of the run.
    pub fn present_sessions(&self) -> impl Iterator<Item = &Session> {
        self.sessions.values().filter(|session| {
            let last = session.visits.last().map(|visit| &self.visits[visit]);
            last.is_some_and(|visit| visit.left.is_none())
        })
    }
}

impl Session {
    /// Whether it is of a group.
    pub fn is_member(&self) -> bool {
        self.subscriptions.iter().any(Subscription::is_shared)
    }
}

impl Subscription {
    /// Whether a session that is kept gets its messages out of the message log.
    pub fn is_logged(&self) -> bool {
        self.qos != QoS::AtMostOnce && !self.is_shared()
    }

    pub fn is_shared(&self) -> bool {
        self.filter.share_group().is_some()
    }
}

impl Message {
    /// Nobody wants it but members of a group, who may get it before their SUBACK.
    pub fn is_for_group(&self) -> bool {
        self.topic.as_str().starts_with("s/")
    }

    pub fn was_taken(&self) -> bool {
        matches!(self.answered, Some((_, true)))
    }
}

fn filter_of(filter: &str) -> TopicFilter {
    TopicFilter::new(filter).unwrap_or_else(|error| panic!("a filter of the simulator: {error}"))
}

fn topic_of(topic: &str) -> TopicName {
    TopicName::new(topic).unwrap_or_else(|error| panic!("a topic of the simulator: {error}"))
}
