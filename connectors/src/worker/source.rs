//! The worker of a source. It acknowledges a message upstream, and moves its position past it, only
//! after Quorate has acknowledged it.

use std::convert::Infallible;
use std::time::Duration;

use quorate_model::access::UserName;
use quorate_model::ids::ObjectId;
use quorate_mqtt::codec::parse_properties;
use quorate_mqtt::packet::Publication;
use quorate_mqtt::reason::ReasonCode;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::host::Host;
use super::retry::{Retrier, within};
use crate::contract::{Incoming, IncomingMessage, Opener, Source, Unavailable};
use crate::settings::{InvalidSetting, SKIP_REJECTED, Settings, TIMEOUT};

/// About this much of a Kafka topic is published again when a node fails.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// A connection without messages counts as a success once it has lasted this long.
const STABLE_TIME: Duration = Duration::from_secs(2);

pub(super) struct SourceWorker<'a> {
    id: ObjectId,
    host: &'a dyn Host,
    opener: &'a dyn Opener,
    settings: &'a Settings,
    retrier: &'a mut Retrier,
    principal: String,
    timeout: Duration,
    skips_rejected: bool,
    position: watch::Sender<String>,
}

/// Why the first message of a batch was not published.
enum Refusal {
    Temporary(ReasonCode),
    /// Only a change of the settings, limits or ACL rules can help.
    Permanent(String),
}

impl<'a> SourceWorker<'a> {
    pub(super) fn new(
        id: ObjectId,
        host: &'a dyn Host,
        position: String,
        opener: &'a dyn Opener,
        settings: &'a Settings,
        retrier: &'a mut Retrier,
    ) -> Result<Self, InvalidSetting> {
        Ok(Self {
            id,
            host,
            opener,
            settings,
            retrier,
            principal: format!("{}{}", UserName::SOURCE_PREFIX, settings.context.name),
            timeout: settings.duration(TIMEOUT)?,
            skips_rejected: settings.is_on(SKIP_REJECTED)?,
            position: watch::Sender::new(position),
        })
    }

    pub(super) async fn run(mut self) {
        let loaded = self.position.borrow().clone();
        let saving = save_positions(self.host, self.id, self.position.subscribe());
        tokio::select! {
            never = saving => match never {},
            () = self.consume_until_stopped() => {}
        }
        let position = self.position.borrow().clone();
        // The loaded position may be empty, and must not replace one that a successor has saved.
        if position != loaded {
            // If this fails, the next worker repeats a few messages.
            let _ = self.host.save_position(self.id, position).await;
        }
    }

    async fn consume_until_stopped(&mut self) {
        while !self.settings.is_stopping() {
            if let Err(error) = self.consume().await {
                self.retrier.on_failure(error).await;
            }
        }
    }

    /// Uses one connection, until it fails or the worker is to stop.
    async fn consume(&mut self) -> Result<(), Unavailable> {
        let stop = &self.settings.context.stop;
        let Some(mut source) = stop.run_until_cancelled(self.connect()).await.transpose()? else {
            return Ok(());
        };
        while let Some(batch) = stop.run_until_cancelled(self.receive(&mut *source)).await {
            self.publish_all(&batch?, &mut *source).await;
        }
        let mut is_deleted = false;
        self.host
            .view(&mut |view| is_deleted = view.catalog().is_deleted(self.id));
        source.close(is_deleted).await
    }

    async fn connect(&mut self) -> Result<Box<dyn Source + 'a>, Unavailable> {
        let stored = self.position.borrow().clone();
        let source = within(
            self.timeout,
            self.opener.open_source(self.settings, stored.clone())?,
        )
        .await?;
        let position = source.position();
        if position != stored {
            // Otherwise the next worker would choose its own start, and miss what came in between.
            self.position.send_replace(position.clone());
            self.host.save_position(self.id, position).await?;
        }
        self.retrier.on_connected();
        Ok(source)
    }

    async fn receive(
        &mut self,
        source: &mut (dyn Source + 'a),
    ) -> Result<Vec<Incoming>, Unavailable> {
        let mut receiving = source.receive();
        if let Ok(batch) = timeout(STABLE_TIME, &mut receiving).await {
            return batch;
        }
        self.retrier.on_success();
        receiving.await
    }

    /// Returns once all messages are acknowledged, or the worker is to stop.
    async fn publish_all(&mut self, mut batch: &[Incoming], source: &mut (dyn Source + 'a)) {
        while !batch.is_empty() && !self.settings.is_stopping() {
            let count = match keeping_alive(source, self.publish_some(batch)).await {
                Ok(count) => count,
                Err(Refusal::Permanent(reason)) if self.skips_rejected => {
                    self.retrier.on_discarded(&reason);
                    1
                }
                Err(refusal) => {
                    keeping_alive(source, self.retrier.on_failure(refusal.into_error())).await;
                    continue;
                }
            };
            self.retrier.on_success();
            source.acknowledge(count);
            batch = &batch[count..];
            let position = source.position();
            if position != *self.position.borrow() {
                self.position.send_replace(position);
            }
        }
    }

    /// Returns how many of the batch's first messages are done, which is at least one.
    async fn publish_some(&self, batch: &[Incoming]) -> Result<usize, Refusal> {
        let mut messages = Vec::new();
        for incoming in batch {
            match incoming {
                Incoming::Message(message) => messages.push(message),
                _ if !messages.is_empty() => break,
                Incoming::Invalid(reason) => return Err(Refusal::Permanent(reason.clone())),
                Incoming::Skipped => {
                    self.retrier.status().skipped += 1;
                    return Ok(1);
                }
            }
        }
        let mut buffers = vec![Vec::new(); messages.len()];
        let mut publications = Vec::with_capacity(messages.len());
        for (message, buffer) in messages.iter().zip(&mut buffers) {
            publications.push(publication(message, buffer));
        }
        let count = match self.host.publish(&self.principal, &publications).await {
            Ok(()) => messages.len(),
            Err((0, reason)) => return Err(self.classify(reason, &messages[0].topic)),
            Err((published, _)) => published,
        };
        self.retrier.status().delivered += count as u64;
        Ok(count)
    }

    fn classify(&self, reason: ReasonCode, topic: &str) -> Refusal {
        match reason {
            ReasonCode::ServerBusy | ReasonCode::ServerUnavailable | ReasonCode::QuotaExceeded => {
                Refusal::Temporary(reason)
            }
            ReasonCode::NotAuthorized => Refusal::Permanent(format!(
                "the user `{}` may not publish to {topic:?}",
                self.principal
            )),
            _ => Refusal::Permanent(format!(
                "Quorate rejects the message to {topic:?}: {reason}"
            )),
        }
    }
}

impl Refusal {
    fn into_error(self) -> Unavailable {
        Unavailable::new(match self {
            Self::Temporary(reason) => format!("Quorate cannot take the messages now: {reason}"),
            Self::Permanent(reason) => format!("{reason}; correct that, or set `skip_rejected`"),
        })
    }
}

async fn keeping_alive<T>(source: &mut (dyn Source + '_), work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    tokio::select! {
        result = &mut work => result,
        () = source.idle() => work.await,
    }
}

fn publication<'m>(message: &'m IncomingMessage, buffer: &'m mut Vec<u8>) -> Publication<'m> {
    let mut properties = parse_properties(&message.properties, buffer).unwrap_or_default();
    properties.expiry_s = message.expiry_s;
    Publication {
        topic: &message.topic,
        payload: &message.payload,
        qos: message.qos,
        retain: message.retain,
        properties,
    }
}

async fn save_positions(
    host: &dyn Host,
    source: ObjectId,
    mut positions: watch::Receiver<String>,
) -> Infallible {
    loop {
        // The worker keeps the sender for longer than it polls this.
        let _ = positions.changed().await;
        sleep(SAVE_INTERVAL).await;
        let position = positions.borrow_and_update().clone();
        if host.save_position(source, position).await.is_err() {
            positions.mark_changed();
        }
    }
}
