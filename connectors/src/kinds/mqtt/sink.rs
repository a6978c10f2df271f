//! The MQTT sink, which encodes messages for its link.

use std::collections::HashSet;
use std::sync::OnceLock;

use quorate_client::MAX_BRIDGE_PENDING;
use quorate_model::text::has_discouraged_characters;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::codec::{parse_properties, write_properties};
use quorate_rules::{Escape, TENANT_FIELD, Template};

use super::link::{Link, MAX_REQUESTS, Outgoing, Peer, stopped};
use super::{
    BODY, Bridge, LOCAL_PREFIX, MAX_INFLIGHT, PASS_CLEARS, PIPELINE, REMOTE_PREFIX, RETAIN, TOPIC,
    history_of, replace_prefix, with_properties,
};
use crate::contract::{
    Attempt, Delivery, Fault, Limits, MESSAGE_ID, OpenedSink, Order, Outcome, SendError, Sending,
    Sink, encode_all,
};
use crate::loop_guard::LoopGuard;
use crate::message_id::{ORIGIN, ORIGIN_SINCE_VERSION};
use crate::settings::{InvalidSetting, PerEdition, Settings};
use crate::tenancy::TENANT_PROPERTY;

/// A part of the largest window, so that the link stays busy while a request is being replaced.
const MAX_REQUEST_MESSAGES: usize = MAX_BRIDGE_PENDING / 4;

struct MqttSink<'a> {
    bridge: Bridge<'a>,
    shapes: PerEdition<Shape<'a>>,
    max_inflight: usize,
    always_pipelines: bool,
    /// Started on first use, because opening a sink needs no runtime.
    link: OnceLock<Link>,
}

/// How one edition makes the topic and the payload.
pub(super) struct Shape<'a> {
    topic: Option<Template>,
    body: Option<Template>,
    local_prefix: &'a str,
    remote_prefix: &'a str,
    reshapes: bool,
    spans_tenants: bool,
}

/// What the encoding depends on, besides the edition.
#[derive(Clone, Copy)]
pub(super) struct Destination<'a> {
    pub(super) guard: Option<&'a LoopGuard>,
    pub(super) takes_origin: bool,
    pub(super) keeps_retain: bool,
}

/// Whether this worker keeps the RETAIN flag. Closed partitions do not follow a later edit that
/// turns it on, because their workers still run side by side.
pub(super) fn keeps_retain(settings: &Settings) -> Result<bool, InvalidSetting> {
    let share = settings.context.share;
    let is_wanted = settings.is_on(RETAIN)?;
    if is_wanted && share.count > 1 && !share.is_closed {
        return Err(InvalidSetting::new(
            "with several partitions, an older retained message could replace a newer one; set \
             `retain` to false",
        ));
    }
    Ok(is_wanted && share.count == 1)
}

pub(super) fn open_sink(settings: &Settings) -> OpenedSink<'_> {
    let mut bridge = Bridge::new(settings)?;
    bridge.keeps_retain = keeps_retain(settings)?;
    if settings.is_on(PASS_CLEARS)? && !settings.is_on(RETAIN)? {
        return Err(PASS_CLEARS.invalid("it needs `retain`"));
    }
    let shapes = settings.per_edition(Shape::new)?;
    if !bridge.dialer.version.is_v5() && shapes[settings.current_edition()].hides_tenant() {
        return Err(TOPIC.invalid(
            "MQTT 3.1.1 has no properties that could tell the tenants apart; add ${tenant}",
        ));
    }
    Ok(Box::new(MqttSink {
        bridge,
        shapes,
        max_inflight: settings.number(MAX_INFLIGHT, 1..=MAX_BRIDGE_PENDING)?,
        always_pipelines: settings.is_on(PIPELINE)?,
        link: OnceLock::new(),
    }))
}

impl Sink for MqttSink<'_> {
    fn limits(&self) -> Limits {
        let mut limits = Limits {
            messages: 1,
            messages_per_publisher: 1,
            requests: MAX_REQUESTS,
            order: Order::PerPublisher,
            // A request also waits for all others on the connection.
            timeout_fault: Fault::Unavailable,
        };
        if let Some(peer) = self.link.get().and_then(Link::peer) {
            limits.messages = peer.window.min(MAX_REQUEST_MESSAGES);
            if self.may_pipeline(&peer) {
                limits.messages_per_publisher = limits.messages;
            }
        }
        limits
    }

    fn may_deny_by_rejecting(&self) -> bool {
        true
    }

    fn connect(&self) -> Attempt<'_, ()> {
        Box::pin(async { self.link().connect().await.map(drop) })
    }

    fn send<'a>(&'a self, request: &'a [&'a Delivery<'a>]) -> Sending<'a> {
        Box::pin(async move {
            let peer = match self.link().peer() {
                Some(peer) => peer,
                None => self.link().connect().await?,
            };
            if self.may_pipeline(&peer) || has_distinct_publishers(request) {
                return self.publish(request, &peer).await;
            }
            // The request was made for a broker that has since been replaced.
            for single in request.chunks(1) {
                self.publish(single, &peer).await?;
            }
            Ok(())
        })
    }
}

fn has_distinct_publishers(request: &[&Delivery<'_>]) -> bool {
    let mut seen = HashSet::new();
    request
        .iter()
        .all(|delivery| seen.insert(delivery.message.publisher()))
}

impl MqttSink<'_> {
    fn link(&self) -> &Link {
        self.link.get_or_init(|| {
            let sockets = self.bridge.settings.context.sockets.clone();
            Link::spawn(self.bridge.dialer.clone(), sockets, self.max_inflight)
        })
    }

    /// Whether several messages of one publisher may be in flight.
    fn may_pipeline(&self, peer: &Peer) -> bool {
        // These refuse a message temporarily only by disconnecting, which refuses its successors.
        let refuses_in_order = !self.bridge.dialer.version.is_v5() || peer.cluster_id.is_some();
        refuses_in_order || self.always_pipelines
    }

    /// Settles each message as it is acknowledged, so that a timeout keeps the progress.
    async fn publish<'a>(
        &self,
        request: &[&'a Delivery<'a>],
        peer: &Peer,
    ) -> Result<(), SendError> {
        let guard = self.bridge.loop_guard(peer.cluster_id.as_deref());
        let destination = Destination {
            guard: guard.as_ref(),
            takes_origin: peer.cluster_version >= Some(ORIGIN_SINCE_VERSION),
            keeps_retain: self.bridge.keeps_retain,
        };
        let encoded = encode_all(
            request,
            |delivery| self.shapes[delivery.edition].encode(delivery, destination),
            |message: &Outgoing| {
                message.topic.len() + message.properties.len() + message.payload.len()
            },
        );
        if encoded.is_empty() {
            return Ok(());
        }
        let (deliveries, messages): (Vec<_>, Vec<_>) = encoded.into_iter().unzip();
        let mut replies = self.link().submit(Some(peer.clone()), messages).await;
        let mut failure = None;
        while let Some(reply) = replies.recv().await {
            match reply {
                Ok((index, outcome)) => deliveries[index].settle(outcome),
                Err(error) => failure = Some(error),
            }
        }
        if deliveries.iter().all(|delivery| delivery.is_settled()) {
            return Ok(());
        }
        Err(failure.unwrap_or_else(|| stopped().into()))
    }
}

impl<'a> Shape<'a> {
    pub(super) fn new(edition: &'a Settings) -> Result<Self, InvalidSetting> {
        Ok(Self {
            topic: edition.template(TOPIC, Escape::Topic)?,
            body: edition.template(BODY, Escape::Body)?,
            local_prefix: edition.text(LOCAL_PREFIX),
            remote_prefix: edition.text(REMOTE_PREFIX),
            reshapes: edition.reshapes(),
            spans_tenants: edition.spans_tenants,
        })
    }

    /// Changes nothing of a message but the start of its topic.
    pub(super) const fn with_prefix(prefix: &'a str) -> Self {
        Self {
            topic: None,
            body: None,
            local_prefix: "",
            remote_prefix: prefix,
            reshapes: false,
            spans_tenants: false,
        }
    }

    /// Whether only a user property would tell the tenants of its messages apart.
    fn hides_tenant(&self) -> bool {
        let mut topic = self.topic.iter();
        let keeps_payload = self.body.is_none() && !self.reshapes;
        self.spans_tenants && keeps_payload && topic.any(|topic| !topic.uses(TENANT_FIELD))
    }

    pub(super) fn encode(
        &self,
        delivery: &Delivery<'_>,
        destination: Destination<'_>,
    ) -> Result<Outgoing, Outcome> {
        let message = delivery.message;
        let topic = self.remote_topic(delivery)?;
        let mut parsed = Vec::new();
        let mut properties =
            parse_properties(message.record.properties, &mut parsed).unwrap_or_default();
        let mut added = vec![(MESSAGE_ID, delivery.id().into_owned())];
        if self.spans_tenants {
            added.push((TENANT_PROPERTY, message.tenant.to_string()));
        }
        if let Some(guard) = destination.guard {
            let history = history_of(properties.user_properties);
            let author = message.record.author;
            added.extend(guard.outbound(history, author, message.stored_topic, &topic)?);
        }
        let payload = match &self.body {
            _ if delivery.is_clear => Vec::new(),
            Some(template) => delivery.render(template)?,
            None if self.reshapes => delivery.json(),
            None => message.record.payload.to_vec(),
        };
        if self.body.is_some() || self.reshapes {
            properties.payload_is_utf8 = None;
            properties.content_type = None;
        }
        if destination.takes_origin {
            added.push((ORIGIN, delivery.bridged_id().to_origin(&topic, &payload)));
        }
        let mut rebuilt = Vec::new();
        properties.user_properties =
            with_properties(properties.user_properties, &added, &mut rebuilt);
        let mut encoded = Vec::new();
        write_properties(&properties, &mut encoded);
        Ok(Outgoing {
            publisher: message.publisher(),
            offset: delivery.offset,
            topic,
            payload,
            properties: encoded,
            retain: message.record.retain && destination.keeps_retain,
            expires: delivery.expires,
        })
    }

    fn remote_topic(&self, delivery: &Delivery<'_>) -> Result<String, Outcome> {
        let template = self.topic.as_ref();
        let rendered = template
            .map(|template| delivery.render_text(template))
            .transpose()?;
        let topic = rendered.as_deref().unwrap_or(delivery.message.topic);
        let topic = if self.spans_tenants && template.is_none() {
            // Otherwise, one tenant's retained message would replace another's.
            let prefix = format!("{}{}/", self.remote_prefix, delivery.message.tenant);
            replace_prefix(topic, self.local_prefix, &prefix)
        } else {
            replace_prefix(topic, self.local_prefix, self.remote_prefix)
        };
        // Some brokers disconnect without a reason for a control character.
        if TopicName::new(topic.as_str()).is_err() || has_discouraged_characters(&topic) {
            return Err(Outcome::Invalid(format!("invalid MQTT topic {topic:?}")));
        }
        Ok(topic)
    }
}
