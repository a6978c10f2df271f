//! Applies a sink's rule to messages, and sends one request.

use std::sync::OnceLock;
use std::time::Duration;

use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::Timestamp;
use quorate_model::message_log::FetchedMessage;
use quorate_rules::Rule;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout};

use super::scheduler::Response;
use super::window::Loaded;
use crate::contract::{Delivery, Outcome, SendError, Sink};
use crate::message::Message;
use crate::settings::{EditionId, Settings};
use crate::worker::host::Host;
use crate::worker::retry::timed_out;

/// Evaluates rules as of one moment.
pub(super) struct Evaluator<'a> {
    settings: &'a Settings,
    node: &'a str,
    clock: ClockOffset,
    now: Timestamp,
}

impl<'a> Evaluator<'a> {
    pub(super) fn new(host: &'a dyn Host, settings: &'a Settings) -> Self {
        let mut clock = ClockOffset::default();
        host.view(&mut |view| clock = view.clock_offset());
        Self {
            settings,
            node: host.node_name(),
            clock,
            now: host.cluster_time(),
        }
    }

    /// The outcome of a message that need not wait for the target, as far as its topic and a `WHERE`
    /// show that.
    pub(super) fn screen(
        &self,
        stored: &FetchedMessage<'_>,
        edition: EditionId,
    ) -> Option<Outcome> {
        let settings = self.settings.edition(edition);
        if !settings.selects(stored.topic) {
            return Some(Outcome::Skipped);
        }
        if let Err(reason) = settings.check_topic(stored.topic) {
            return Some(Outcome::Invalid(reason.to_owned()));
        }
        if !has_filter(settings) {
            return None;
        }
        let message = Message::decode(stored, self.clock)?;
        let mut delivery = self.prepare(&message, stored, edition);
        delivery.outcome.take()
    }

    /// Applies the rule, which may settle the delivery.
    fn prepare<'m>(
        &'m self,
        message: &'m Message<'m>,
        stored: &FetchedMessage<'_>,
        edition: EditionId,
    ) -> Delivery<'m> {
        let to_instant =
            |time: Timestamp| Instant::now() + Duration::from_millis(time.millis_since(self.now));
        let mut delivery = Delivery {
            message,
            offset: stored.offset,
            edition,
            fields: message.fields(self.node),
            selected: None,
            expires: message.record.expires.map(to_instant),
            outcome: OnceLock::new(),
        };
        if let Some(rule) = &self.settings.edition(edition).rule {
            match message.evaluate(rule, &delivery.fields, self.clock.to_wall(self.now)) {
                Ok(Some(output)) => delivery.selected = Some(output),
                Ok(None) => delivery.settle(Outcome::Skipped),
                Err(error) => delivery.settle(Outcome::Invalid(format!("rule: {error}"))),
            }
        }
        delivery
    }
}

pub(super) fn has_filter(settings: &Settings) -> bool {
    settings.rule.as_ref().is_some_and(Rule::has_filter)
}

pub(super) async fn send(
    sink: &dyn Sink,
    evaluator: Evaluator<'_>,
    messages: &[Loaded],
    limit: Duration,
) -> Response {
    let mut decoded = Vec::with_capacity(messages.len());
    for loaded in messages {
        decoded.push(Message::decode(&loaded.stored(), evaluator.clock));
    }
    let mut deliveries = Vec::with_capacity(messages.len());
    for (loaded, message) in messages.iter().zip(&decoded) {
        let prepare = |message| evaluator.prepare(message, &loaded.stored(), loaded.edition);
        deliveries.push(message.as_ref().map(prepare));
        consume_budget().await;
    }
    let mut request: Vec<&Delivery<'_>> = deliveries.iter().flatten().collect();
    request.retain(|delivery| !delivery.is_settled());
    let mut error = None;
    if !request.is_empty() {
        error = match timeout(limit, sink.send(&request)).await {
            Ok(result) => result.err(),
            Err(_) => Some(SendError::new(
                sink.limits().timeout_fault,
                timed_out(limit).reason,
            )),
        };
    }
    let of_request = error.is_none().then_some(Outcome::Delivered);
    let mut outcomes = Vec::with_capacity(messages.len());
    for delivery in &deliveries {
        outcomes.push(match delivery {
            Some(delivery) => delivery.outcome.get().or(of_request.as_ref()).cloned(),
            None => Some(Outcome::Invalid("the stored message is malformed".into())),
        });
    }
    Response { outcomes, error }
}
