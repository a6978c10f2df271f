//! The sink that publishes into its own cluster, as the user `sink:NAME`. It encodes like a bridge,
//! and publishes like a source.

use parking_lot::Mutex;
use quorate_model::retained::QoS;
use quorate_model::topic::name::TopicName;
use quorate_model::topic::reserved::{CERTIFICATES_PREFIX, reserved_prefix};
use quorate_mqtt::message::Attribution;
use quorate_rules::sparkplug::Topic;
use quorate_rules::{Escape, Rule};

use super::attribution::attribute;
use super::link::{Outgoing, seconds_until};
use super::retained::RetainedOrder;
use super::sink::{Destination, Shape, keeps_retain};
use super::{BODY, PASS_CLEARS, RETAIN, TOPIC};
use crate::contract::{
    Attempt, Delivery, Encoded, Fault, Incoming, IncomingMessage, Kind, Limits, Open, OpenedSink,
    Order, Outcome, SendError, Sending, Sink, Unavailable, encode_all,
};
use crate::loop_guard::LoopGuard;
use crate::publisher::{Publisher, Step};
use crate::settings::{InvalidSetting, OptionSpec, PerEdition, Settings};

pub const REPUBLISH_URL: &str = "cluster://local";
/// The option of a republishing sink that makes it retain births, as a Sparkplug *aware* broker does.
pub const SPARKPLUG_CERTIFICATES: OptionSpec = OptionSpec::new(
    "sparkplug_certificates",
    "Retain each Sparkplug birth under $sparkplug/certificates/; needs no other setting",
)
.switch("false");

pub(in crate::kinds) const SINK: Kind = Kind {
    name: "Republish",
    schemes: &["cluster"],
    example_url: REPUBLISH_URL,
    own_options: &[TOPIC, BODY, RETAIN, SPARKPLUG_CERTIFICATES],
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
    mode: Mode<'a>,
    guard: LoopGuard,
    retained: Mutex<RetainedOrder>,
}

enum Mode<'a> {
    Templates {
        shapes: PerEdition<Shape<'a>>,
        keeps_retain: bool,
    },
    /// Retains Sparkplug births under `CERTIFICATES_PREFIX`, and skips all other messages.
    Certificates,
}

impl<'a> Mode<'a> {
    fn new(settings: &'a Settings) -> Result<Self, InvalidSetting> {
        if settings.is_on(SPARKPLUG_CERTIFICATES)? {
            return Self::certificates(settings);
        }
        let Some(topic) = settings.template(TOPIC, Escape::Topic)? else {
            return Err(TOPIC.invalid("give the topic to which the sink publishes"));
        };
        if let Some(problem) = topic.as_literal().and_then(problem_of_topic) {
            return Err(TOPIC.invalid(problem));
        }
        Ok(Self::Templates {
            shapes: settings.per_edition(Shape::new)?,
            keeps_retain: keeps_retain(settings)?,
        })
    }

    fn certificates(settings: &Settings) -> Result<Self, InvalidSetting> {
        let share = settings.context.share;
        let has_template = settings.get(TOPIC).is_some() || settings.get(BODY).is_some();
        let problem = if has_template || !settings.is_on(RETAIN)? {
            "a certificate is an unchanged, retained birth; remove the templates and `retain`"
        } else if settings.spans_tenants {
            "a certificate stays in its tenant; create a sink in each"
        } else if share.count > 1 && !share.is_closed {
            "with several partitions, an older birth could replace a newer one"
        } else {
            return Ok(Self::Certificates);
        };
        Err(SPARKPLUG_CERTIFICATES.invalid(problem))
    }
}

/// Why no message can be republished on `topic`.
fn problem_of_topic(topic: &str) -> Option<&'static str> {
    if TopicName::new(topic).is_err() {
        return Some("a message cannot be published on this topic; it must have no wildcard");
    }
    let is_reserved = topic.split('/').next() == Some("$SYS")
        || topic.starts_with(CERTIFICATES_PREFIX)
        || reserved_prefix(topic).is_some();
    is_reserved.then_some("a sink cannot publish on a reserved topic")
}

/// Whether a sink republishes the clearing of a retained message as such, whatever its rule and
/// body would make of an empty payload. That takes a topic which does not depend on the payload.
/// A bridge must opt in, because the other broker's subscribers may expect only the rule's format.
pub(crate) fn passes_clears(edition: &Settings) -> bool {
    let is_republishing = edition.url.to_string() == REPUBLISH_URL;
    let is_wanted = is_republishing || matches!(edition.is_on(PASS_CLEARS), Ok(true));
    if !is_wanted || !matches!(keeps_retain(edition), Ok(true)) {
        return false;
    }
    let topic = match edition.template(TOPIC, Escape::Topic) {
        Ok(Some(topic)) => topic,
        // A bridge then keeps the message's topic, but a clear is no Sparkplug certificate.
        Ok(None) => return !is_republishing,
        Err(_) => return false,
    };
    let mut columns = edition.rule.iter().flat_map(Rule::payload_columns);
    !topic.uses("payload") && !columns.any(|column| topic.uses(column))
}

fn open(settings: &Settings) -> OpenedSink<'_> {
    if settings.url.to_string() != REPUBLISH_URL {
        return Err(InvalidSetting::new(format!(
            "the URL of this cluster is {REPUBLISH_URL}; use mqtt:// for another"
        )));
    }
    let context = &settings.context;
    Ok(Box::new(RepublishSink {
        settings,
        mode: Mode::new(settings)?,
        guard: LoopGuard::new(context, REPUBLISH_URL, Some(&context.broker_id()), None),
        retained: Mutex::default(),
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
            let principal = context.sink_principal();
            let mut encoded = encode_all(
                request,
                |delivery| {
                    let incoming = self.encode(delivery)?;
                    Ok((incoming, attribute(&principal, delivery.message)?))
                },
                |(incoming, _)| size_of_message(incoming),
            );
            let mut publisher = Publisher::new(&**broker, principal);
            let mut refusal = None;
            let mut done = 0;
            while done < encoded.len() {
                let count = publisher.window().min(encoded.len() - done);
                let batch = &mut encoded[done..done + count];
                match self.step(&mut publisher, batch).await {
                    Ok(count) => done += count,
                    Err(error) if error.fault == Fault::Full => {
                        // Its later messages must not overtake this one, but all others may.
                        let refused = encoded[done].0.message.publisher();
                        encoded.drain(..done);
                        encoded.retain(|(delivery, _)| delivery.message.publisher() != refused);
                        done = 0;
                        refusal = Some(error);
                    }
                    Err(error) => return Err(error),
                }
            }
            refusal.map_or(Ok(()), Err)
        })
    }
}

fn size_of_message(incoming: &Incoming) -> usize {
    let Incoming::Message(message) = incoming else {
        return 0;
    };
    message.topic.len() + message.properties.len() + message.payload.len()
}

impl RepublishSink<'_> {
    /// Publishes the first of the messages, and settles them. Returns how many.
    async fn step(
        &self,
        publisher: &mut Publisher<'_>,
        batch: &mut [Encoded<'_, (Incoming, Attribution)>],
    ) -> Result<usize, SendError> {
        // Other requests run between two steps, so RETAIN is decided just before each.
        for (delivery, (incoming, _)) in batch.iter_mut() {
            if let Incoming::Message(message) = incoming
                && self.wants_retain(delivery)
            {
                let mut order = self.retained.lock();
                message.retain = order.on_send(&message.topic, delivery.offset);
            }
        }
        let mut messages = Vec::with_capacity(batch.len());
        let mut attributions = Vec::with_capacity(batch.len());
        for (_, (incoming, attribution)) in batch.iter() {
            messages.push(incoming);
            attributions.push(attribution.clone());
        }
        let step = publisher.step_for(&messages, &attributions).await;
        let mut published = 0;
        if let Ok(Step::Published(count)) = &step {
            published = *count;
        }
        for (index, (delivery, (incoming, _))) in batch.iter().enumerate() {
            if let Incoming::Message(message) = incoming
                && self.wants_retain(delivery)
            {
                let mut order = self.retained.lock();
                if index < published {
                    order.on_accepted(&message.topic, delivery.offset);
                } else {
                    order.on_failed(&message.topic, delivery.offset);
                }
            }
        }
        let (count, outcome) = match step? {
            Step::Published(count) => (count, Outcome::Delivered),
            Step::Skipped => (1, Outcome::Skipped),
            Step::Rejected(reason) => (1, Outcome::Rejected(reason)),
        };
        for (delivery, _) in &batch[..count] {
            delivery.settle(outcome.clone());
        }
        Ok(count)
    }

    const fn wants_retain(&self, delivery: &Delivery<'_>) -> bool {
        match self.mode {
            Mode::Templates { keeps_retain, .. } => keeps_retain && delivery.message.record.retain,
            Mode::Certificates => true,
        }
    }

    fn encode(&self, delivery: &Delivery<'_>) -> Result<Incoming, Outcome> {
        let Outgoing {
            topic,
            payload,
            properties,
            retain,
            expires,
            ..
        } = self.shape(delivery)?;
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

    fn shape(&self, delivery: &Delivery<'_>) -> Result<Outgoing, Outcome> {
        let destination = |keeps_retain| Destination {
            guard: Some(&self.guard),
            takes_origin: true,
            keeps_retain,
        };
        match &self.mode {
            Mode::Templates {
                shapes,
                keeps_retain,
            } => {
                let shape = &shapes[delivery.edition];
                let outgoing = shape.encode(delivery, destination(*keeps_retain))?;
                // The topic may come from a payload, with which a client could forge a certificate.
                if outgoing.topic.starts_with(CERTIFICATES_PREFIX) {
                    return Err(Outcome::Invalid(format!(
                        "only a sink with `{}` publishes to {CERTIFICATES_PREFIX}",
                        SPARKPLUG_CERTIFICATES.name
                    )));
                }
                Ok(outgoing)
            }
            Mode::Certificates => {
                let topic = Topic::parse(delivery.message.topic);
                if !topic.is_some_and(|topic| topic.kind.is_birth()) {
                    return Err(Outcome::Skipped);
                }
                let shape = Shape::with_prefix(CERTIFICATES_PREFIX);
                Ok(Outgoing {
                    retain: true,
                    ..shape.encode(delivery, destination(true))?
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::object::{ConnectorSpec, Options};

    use super::*;
    use crate::settings::Context;

    #[test]
    fn bridge_passes_clears_only_on_request() {
        let on = ("pass_clears", "true");
        for (options, expected) in [
            (vec![], false),
            (vec![on], true),
            (vec![on, ("topic_template", "x/${topic}")], true),
            (vec![on, ("topic_template", "x/${a}")], false),
            (vec![on, ("retain", "false")], false),
        ] {
            let mut spec = ConnectorSpec {
                url: String::from("mqtt://server.test"),
                sql: Some(r#"SELECT topic, payload.a AS a FROM "t""#.into()),
                ..ConnectorSpec::default()
            };
            for &(name, value) in &options {
                spec.options.set(name, value);
            }
            let settings =
                Settings::new(&spec, &Options::default(), &[], Context::offline()).unwrap();
            assert_eq!(passes_clears(&settings), expected, "{options:?}");
        }
    }

    #[test]
    fn constant_topic_must_be_able_to_take_a_message() {
        for topic in ["a/#", "$SYS/x", "$queue/x", "$delayed/1/x"] {
            assert!(problem_of_topic(topic).is_some(), "{topic}");
        }
        for topic in ["a/b", "$own/x", "$SYSTEM"] {
            assert_eq!(problem_of_topic(topic), None);
        }
    }
}
