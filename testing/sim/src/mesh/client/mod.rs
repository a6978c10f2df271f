//! An MQTT client: speaks with one broker after the other, as its plan wants, and tells the
//! oracle what it did and what it was told.
//!
//! ```text
//! Client ── Dialogue: packet ids, what is unanswered ── Wire: bytes ── a machine's broker
//!    `── Observation::Client ── oracle
//! ```

mod dialogue;
mod habits;
mod wire;

use std::sync::Arc;

use dialogue::Dialogue;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Disconnect, LastWill, Packet, Publish, PublishProperties};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use wire::Wire;

use crate::mesh::event::{Deed, Leaving, Observation, Publication, Receipt};
use crate::mesh::machine::Machine;
use crate::mesh::plan::{ClientPlan, Speech};
use crate::mesh::world::World;
use quorate_checkers::rng::Rng;

/// Messages of QoS 1 and 2 that may wait for their acknowledgements.
const MOST_FLIGHTS: usize = 8;
/// A broker that has not let a client in after that is left.
const PATIENCE_MS: u64 = 12_000;
/// Numbers of one client's connections, sessions and messages.
const NUMBERS: u32 = 1_000_000;

/// Of a message on a connection that was left; no dialogue comes so far.
const LATE: u16 = 60_001;

/// What clients do at a time of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// What their plans want.
    Load,
    /// They come back if they are sent away, and say nothing.
    Rest,
    /// Those who speak say something once more on each of their topics.
    LastWords,
}

pub struct Client {
    plan: ClientPlan,
    world: Arc<World>,
    machines: Vec<Arc<Machine>>,
    rng: Rng,
    link: Option<Link>,
    /// Connections that it has left open when it went to another node.
    former: Vec<Link>,
    dialogue: Dialogue,
    numbers: u32,
    enters_at: u64,
    speaks_at: u64,
    acts_at: u64,
    has_said_last: bool,
}

struct Link {
    wire: Wire,
    visit: u32,
    machine: u64,
    began: u64,
    is_in: bool,
}

impl Client {
    pub fn new(plan: ClientPlan, world: Arc<World>, machines: Vec<Arc<Machine>>) -> Self {
        let mut rng = Rng::derive(world.plan.seed, &[202, u64::from(plan.number)]);
        Self {
            numbers: plan.number * NUMBERS,
            enters_at: rng.below(200),
            speaks_at: 0,
            acts_at: 0,
            has_said_last: false,
            link: None,
            former: Vec::new(),
            dialogue: Dialogue::default(),
            plan,
            world,
            machines,
            rng,
        }
    }

    /// Whether it is connected, has what it wants, and waits for nothing.
    pub fn is_settled(&self) -> bool {
        let is_in = self.link.as_ref().is_some_and(|link| link.is_in);
        is_in && self.former.is_empty() && self.dialogue.is_idle()
    }

    pub fn has_said_last(&self) -> bool {
        self.has_said_last && self.is_settled()
    }

    /// For whoever wants to know why it has not settled.
    pub fn tell(&self) -> String {
        let link = self.link.as_ref();
        let link = link.map(|link| (link.machine, link.is_in));
        format!(
            "client {} is at {link:?}, has {} connections more and waits for {:?}",
            self.plan.number,
            self.former.len(),
            self.dialogue
        )
    }

    /// Does all there is to do at that moment.
    pub fn turn(&mut self, now: u64, stage: Stage) {
        self.listen_to_former();
        self.listen(now);
        match &self.link {
            None if now >= self.enters_at => self.enter(now),
            Some(link) if !link.is_in && now >= link.began + PATIENCE_MS => {
                self.leave(now, Leaving::Broken);
            }
            Some(link) if link.is_in => match stage {
                Stage::Load => self.live(now),
                Stage::Rest => {}
                Stage::LastWords => self.say_last(),
            },
            _ => {}
        }
    }

    fn next_number(&mut self) -> u32 {
        self.numbers += 1;
        self.numbers
    }

    fn observe(&self, deed: Deed) {
        let client = self.plan.number;
        self.world.observe(0, Observation::Client { client, deed });
    }

    /// Goes to its home first, and then to anybody.
    fn enter(&mut self, now: u64) {
        self.enters_at = now + self.rng.between(50, 400);
        let home = self.plan.home;
        let Some(machine) = self.machines.iter().find(|it| it.id == home).cloned() else {
            return;
        };
        let Some(stream) = machine.knock() else {
            return self.look_elsewhere();
        };
        let visit = self.next_number();
        self.observe(Deed::Knocks {
            visit,
            machine: machine.id,
        });
        let mut wire = Wire::new(stream);
        let id = client_id(self.plan.number);
        let will = self.plan.has_will.then(|| self.leave_will(visit));
        let payload = will.as_ref().map(|will| will.message.to_string());
        let payload = payload.unwrap_or_default();
        wire.send(&Packet::Connect(Connect {
            clean_start: !self.plan.keeps_session,
            session_expiry_s: Some(self.session_expiry_s()),
            will: will.as_ref().map(|will| LastWill {
                topic: &will.topic,
                payload: payload.as_bytes(),
                qos: will.qos,
                retain: false,
                delay_s: 0,
                properties: PublishProperties::default(),
            }),
            ..Connect::new(Version::V5, &id)
        }));
        self.link = Some(Link {
            wire,
            visit,
            machine: machine.id,
            began: now,
            is_in: false,
        });
    }

    fn leave_will(&mut self, visit: u32) -> Publication {
        let will = Publication {
            message: self.next_number(),
            visit,
            topic: format!("w/{}", self.plan.number),
            qos: QoS::AtLeastOnce,
            is_retained: false,
            is_will: true,
        };
        self.observe(Deed::Publishes(will.clone()));
        will
    }

    fn look_elsewhere(&mut self) {
        let machines = self.machines.iter().map(|machine| machine.id);
        let machines: Vec<u64> = machines.collect();
        self.plan.home = *self.rng.pick(&machines);
    }

    fn leave(&mut self, now: u64, why: Leaving) {
        let Some(mut link) = self.link.take() else {
            return;
        };
        if why == Leaving::Parted {
            let goodbye = Disconnect::new(ReasonCode::Success);
            link.wire.send(&Packet::Disconnect(goodbye));
        }
        self.observe(Deed::Leaves {
            visit: link.visit,
            why,
        });
        self.enters_at = now + self.rng.between(10, 500);
        // A node that ended it may be gone, or serve nobody.
        if matches!(why, Leaving::Ended(_)) || !link.is_in || self.rng.percent(30) {
            self.look_elsewhere();
        }
    }

    fn listen_to_former(&mut self) {
        for mut link in std::mem::take(&mut self.former) {
            let is_open = link.wire.read();
            let mut reason = None;
            while let Some(arrived) = link.wire.take() {
                let packet = arrived.packet();
                let (visit, what) = (link.visit, packet.name());
                match packet {
                    Packet::Disconnect(goodbye) => reason = Some(goodbye.reason as u8),
                    Packet::PubAck(answer)
                        if answer.packet_id.get() == LATE && !is_refusal(answer.reason) =>
                    {
                        self.observe(Deed::ServedLate { visit, what });
                    }
                    // What is not kept for it comes as long as its former node knows no better.
                    Packet::Publish(publish)
                        if self.plan.keeps_session && publish.qos != QoS::AtMostOnce =>
                    {
                        self.observe(Deed::ServedLate { visit, what });
                    }
                    _ => {}
                }
            }
            match is_open {
                true => self.former.push(link),
                false => self.observe(Deed::Leaves {
                    visit: link.visit,
                    why: Leaving::Ended(reason),
                }),
            }
        }
    }

    fn listen(&mut self, now: u64) {
        let Some(link) = &mut self.link else {
            return;
        };
        let is_open = link.wire.read();
        while let Some(link) = &mut self.link
            && let Some(arrived) = link.wire.take()
        {
            self.take(now, &arrived.packet());
        }
        if !is_open {
            self.leave(now, Leaving::Ended(None));
        }
    }

    fn take(&mut self, now: u64, packet: &Packet<'_>) {
        let Some(link) = &mut self.link else {
            return;
        };
        let wire = &mut link.wire;
        match packet {
            Packet::ConnAck(connack) if connack.reason == ReasonCode::Success => {
                self.begin(connack.session_present);
            }
            Packet::ConnAck(refusal) => {
                self.leave(now, Leaving::Ended(Some(refusal.reason as u8)));
            }
            Packet::Disconnect(goodbye) => {
                self.leave(now, Leaving::Ended(Some(goodbye.reason as u8)));
            }
            Packet::Publish(publish) => self.receive(publish),
            Packet::PubRel(release) => self.dialogue.complete(wire, release.packet_id),
            Packet::PubAck(answer) => self.on_answer(answer.packet_id, answer.reason),
            Packet::PubRec(answer) if is_refusal(answer.reason) => {
                self.on_answer(answer.packet_id, answer.reason);
            }
            Packet::PubRec(answer) => {
                if let Some(message) = self.dialogue.release(wire, answer.packet_id) {
                    let is_taken = true;
                    self.observe(Deed::Acknowledged { message, is_taken });
                }
            }
            Packet::PubComp(answer) => {
                self.dialogue.end_flight(answer.packet_id);
            }
            Packet::SubAck(suback) => {
                let session = self.dialogue.number;
                let wanted = self.dialogue.subscribed(suback.packet_id);
                for (wanted, reason) in wanted.into_iter().zip(suback.reasons.iter()) {
                    match is_refusal(reason) {
                        true => self.dialogue.subscribe(&mut link.wire, &[wanted]),
                        false => {
                            let deed = Deed::Subscribed {
                                session,
                                filter: wanted.filter,
                                qos: wanted.qos,
                            };
                            let client = self.plan.number;
                            self.world.observe(0, Observation::Client { client, deed });
                        }
                    }
                }
            }
            Packet::UnsubAck(unsuback) => {
                // It wants it back.
                let dropped = self.dialogue.unsubscribed(unsuback.packet_id);
                if let Some(wanted) = dropped {
                    self.dialogue.subscribe(wire, &[wanted]);
                }
            }
            other => panic!("a broker sent {other:?}"),
        }
    }

    fn begin(&mut self, is_resumed: bool) {
        if !is_resumed {
            self.dialogue = Dialogue::new(self.next_number());
        }
        let Some(link) = &mut self.link else {
            return;
        };
        link.is_in = true;
        let (visit, session) = (link.visit, self.dialogue.number);
        let repeated = match is_resumed {
            true => self.dialogue.resume(&mut link.wire),
            false => Vec::new(),
        };
        if !is_resumed && !self.plan.wanted.is_empty() {
            self.dialogue.subscribe(&mut link.wire, &self.plan.wanted);
        }
        let expiry_s = self.session_expiry_s();
        self.observe(Deed::Enters {
            visit,
            session,
            expiry_s,
        });
        for message in repeated {
            self.observe(Deed::Repeats { message });
        }
        self.ask_late();
    }

    /// Asks for something on the connections that it has left, as somebody else would who has
    /// its id.
    fn ask_late(&mut self) {
        let message = self.next_number();
        for link in &mut self.former {
            let question = Publication {
                message,
                visit: link.visit,
                topic: String::from("late"),
                qos: QoS::AtLeastOnce,
                is_retained: false,
                is_will: false,
            };
            dialogue::send(&mut link.wire, &question, PacketId::new(LATE), false);
        }
    }

    fn on_answer(&mut self, id: PacketId, reason: ReasonCode) {
        if let Some(message) = self.dialogue.end_flight(id) {
            let is_taken = !is_refusal(reason);
            self.observe(Deed::Acknowledged { message, is_taken });
        }
    }

    fn receive(&mut self, publish: &Publish<'_>) {
        let Some(link) = &mut self.link else {
            return;
        };
        if !self.dialogue.take(&mut link.wire, publish) {
            return;
        }
        let text = std::str::from_utf8(publish.payload).unwrap_or_default();
        let message = text.parse();
        let message = message.unwrap_or_else(|_| panic!("nobody has published {publish:?}"));
        let receipt = Receipt {
            visit: link.visit,
            session: self.dialogue.number,
            message,
            qos: publish.qos,
            is_retained: publish.retain,
            is_duplicate: publish.duplicate,
        };
        self.observe(Deed::Received(receipt));
    }

    fn live(&mut self, now: u64) {
        if let Some(speech) = self.plan.speech.clone()
            && now >= self.speaks_at
        {
            self.speaks_at = now + self.rng.between(1, 2 * speech.every_ms);
            if self.dialogue.flights() < MOST_FLIGHTS {
                let topic = self.rng.pick(&speech.topics).clone();
                let qos = *self
                    .rng
                    .pick(&[QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce]);
                self.publish(topic, qos, &speech);
            }
        }
        let Some(habit) = self.plan.habit else {
            return;
        };
        if self.acts_at == 0 {
            self.acts_at = now + self.rng.between(100, 2 * habit.every_ms());
        } else if now >= self.acts_at {
            self.acts_at = now + self.rng.between(100, 2 * habit.every_ms());
            self.follow(now, habit);
        }
    }

    fn publish(&mut self, topic: String, qos: QoS, speech: &Speech) {
        let message = self.next_number();
        let Some(visit) = self.link.as_ref().map(|link| link.visit) else {
            return;
        };
        let publication = Publication {
            message,
            visit,
            topic,
            qos,
            is_retained: speech.is_retained,
            is_will: false,
        };
        self.observe(Deed::Publishes(publication.clone()));
        if let Some(link) = &mut self.link {
            self.dialogue.publish(&mut link.wire, publication);
        }
    }

    fn say_last(&mut self) {
        if std::mem::replace(&mut self.has_said_last, true) {
            return;
        }
        if let Some(speech) = self.plan.speech.clone() {
            for topic in speech.topics.clone() {
                self.publish(topic, QoS::AtLeastOnce, &speech);
            }
        }
    }
}

pub fn client_id(number: u32) -> String {
    format!("client-{number}")
}

const fn is_refusal(reason: ReasonCode) -> bool {
    reason as u8 >= 0x80
}
