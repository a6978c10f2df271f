//! The sink that publishes into its own cluster, as the user `sink:NAME`. It encodes like a bridge,
//! and publishes like a source.

use quorate_model::retained::QoS;

use super::link::{Outgoing, seconds_until};
use super::sink::{Destination, Shape, keeps_retain};
use super::{BODY, RETAIN, TOPIC};
use crate::contract::{
    Attempt, Delivery, Fault, Incoming, IncomingMessage, Kind, Limits, Open, OpenedSink, Order,
    Outcome, Sending, Sink, Unavailable, encode_all,
};
use crate::loop_guard::LoopGuard;
use crate::publisher::{Publisher, Step};
use crate::settings::{InvalidSetting, PerEdition, Settings};

pub const REPUBLISH_URL: &str = "cluster://local";

pub(in crate::kinds) const SINK: Kind = Kind {
    name: "Republish",
    schemes: &["cluster"],
    example_url: REPUBLISH_URL,
    own_options: &[TOPIC, BODY, RETAIN],
    open: Open::Sink(open),
};

const LIMITS: Limits = Limits {
    messages: 1_024,
    messages_per_publisher: 1_024,
    // The broker keeps one client's messages in order, so further requests would only queue.
    requests: 4,
    order: Order::PerPublisher,
    timeout_fault: Fault::Unavailable,
};

struct RepublishSink<'a> {
    settings: &'a Settings,
    shapes: PerEdition<Shape<'a>>,
    guard: LoopGuard,
    keeps_retain: bool,
}

fn open(settings: &Settings) -> OpenedSink<'_> {
    if settings.url.to_string() != REPUBLISH_URL {
        return Err(InvalidSetting::new(format!(
            "the URL of this cluster is {REPUBLISH_URL}; use mqtt:// for another"
        )));
    }
    if settings.get(TOPIC).is_none() {
        return Err(TOPIC.invalid("give the topic to which the sink publishes"));
    }
    let context = &settings.context;
    Ok(Box::new(RepublishSink {
        settings,
        shapes: settings.per_edition(Shape::new)?,
        guard: LoopGuard::new(context, REPUBLISH_URL, Some(&context.broker_id()), None),
        keeps_retain: keeps_retain(settings)?,
    }))
}

impl Sink for RepublishSink<'_> {
    fn limits(&self) -> Limits {
        LIMITS
    }

    fn connect(&self) -> Attempt<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn send<'a>(&'a self, request: &'a [&'a Delivery<'a>]) -> Sending<'a> {
        Box::pin(async move {
            let context = &self.settings.context;
            let Some(broker) = &context.broker else {
                return Err(Unavailable::new("this node has no broker").into());
            };
            let mut publisher = Publisher::new(&**broker, context.sink_principal());
            let encoded = encode_all(request, |delivery| self.encode(delivery));
            let messages: Vec<&Incoming> = encoded.iter().map(|(_, message)| message).collect();
            let mut done = 0;
            while done < messages.len() {
                let (count, outcome) = match publisher.step(&messages[done..]).await? {
                    Step::Published(count) => (count, Outcome::Delivered),
                    Step::Skipped => (1, Outcome::Skipped),
                    Step::Rejected(reason) => (1, Outcome::Rejected(reason)),
                };
                for (delivery, _) in &encoded[done..done + count] {
                    delivery.settle(outcome.clone());
                }
                done += count;
            }
            Ok(())
        })
    }
}

impl RepublishSink<'_> {
    fn encode(&self, delivery: &Delivery<'_>) -> Result<Incoming, Outcome> {
        let destination = Destination {
            guard: Some(&self.guard),
            takes_origin: true,
            keeps_retain: self.keeps_retain,
        };
        let Outgoing {
            topic,
            payload,
            properties,
            retain,
            expires,
            ..
        } = self.shapes[delivery.edition].encode(delivery, destination)?;
        Ok(Incoming::Message(IncomingMessage {
            topic,
            key: None,
            payload,
            qos: QoS::AtLeastOnce,
            retain,
            properties,
            expiry_s: expires.map(seconds_until).transpose()?,
        }))
    }
}
