//! Nodes whose clients have subscribed while a message was on its way to be retained.

use std::sync::Arc;

use quorate_model::retained::QoS;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::message::{MessageMeta, MessageRef};

use super::Reactor;
use crate::arrivals::mark_of;
use crate::proposals::ForwardedTo;

impl Reactor {
    /// Messages are retained now. Nodes whose clients have subscribed since one was published
    /// did not get it, and may have looked for it before it was there: they get it now.
    pub(super) fn tell_latecomers(&mut self) {
        for (topic, told) in self.forwarding.take_retained() {
            // Another message of that topic is on its way, and will be told instead.
            if !self.shared.proposals.retains(&topic) {
                self.tell_latecomers_of(&topic, &told);
            }
        }
    }

    fn tell_latecomers_of(&mut self, name: &TopicName, told: &ForwardedTo) {
        let shared = Arc::clone(&self.shared);
        let topic = name.as_str();
        let mut retained = None;
        shared
            .control
            .view(&mut |view| retained = view.retained(name).cloned());
        let message = retained.map(|retained| retained.message);
        if message.as_ref().map(|it| mark_of(&it.payload)) != told.mark {
            // Another node's came after it, and that node tells them.
            return;
        }
        let (qos, expires) = message.as_ref().map_or((QoS::AtMostOnce, None), |message| {
            (message.qos, message.expires)
        });
        self.forwarding
            .find(&shared, &shared.router(), (topic, qos), None);
        if !self.forwarding.leave_latecomers(told) {
            return;
        }
        let traits = MessageMeta {
            qos,
            retain: true,
            expires: self.moment_of(expires),
            publisher: None,
        };
        let (properties, payload) = message
            .as_ref()
            .map_or((&[][..], &[][..]), |it| (&it.properties, &it.payload));
        let passing = MessageRef::new(traits, topic, properties, payload);
        self.forward(&passing, None, None);
    }
}
