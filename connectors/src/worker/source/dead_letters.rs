//! Stores the messages that a source cannot publish, and publishes those that an operator retries.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::ids::{ObjectId, Offset, StreamOffset, Timestamp};
use quorate_model::message_log::objects::{
    DeadLetter, Failure, ListRequest, ObjectOutcomes, ObjectRequest, ObjectResponse, Pending,
    Selection,
};
use quorate_model::message_log::{Author, FetchedMessage, Record};
use quorate_model::object::Options;
use quorate_model::stable_hash::stable_hash;
use quorate_model::tenant::{TenantId, plain};
use quorate_model::topic::name::TopicName;
use tokio::time::{Instant, sleep};

use super::retained::RetainedOrder;
use crate::contract::{Incoming, IncomingMessage, Unavailable};
use crate::publisher::{Publisher, Step};
use crate::settings::Context;
use crate::worker::host::Host;
use crate::worker::retry::{Status, sanitize};
use crate::worker::sink_log::SinkLog;

/// The topic of a dead letter that no retry can publish: it has no valid topic, or is only a part.
pub const UNPUBLISHABLE: &str = "$SYS/unpublishable";
/// A message with more payload or properties is stored in parts.
const PART_BYTES: usize = 4 << 20;
const MAX_PROPERTY_BYTES: usize = 512 << 10;
/// Short enough for the alarm to offer a command that selects it.
const MAX_CLIENT_ID_BYTES: usize = 252;
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct DeadLetters<'a> {
    pub(super) source: ObjectId,
    pub(super) host: &'a dyn Host,
    pub(super) context: &'a Context,
    pub(super) status: Arc<Mutex<Status>>,
    /// The hash of a large message that is partly stored, and the number of those parts.
    pub(super) partial: Option<(u64, usize)>,
    /// Locked while messages are published, so that a retry and a newer message do not cross.
    pub(super) retained: Arc<tokio::sync::Mutex<RetainedOrder>>,
}

impl DeadLetters<'_> {
    /// False until the upgrade from version 3 is finalized.
    pub(super) fn are_supported(&self) -> bool {
        let mut is_v3 = false;
        self.host
            .view(&mut |view| is_v3 = view.cluster_version() < 4);
        !is_v3
    }

    /// Stores the first of the messages with their reasons, and returns how many.
    pub(super) async fn store_some(
        &mut self,
        rejected: &[(&IncomingMessage, &str)],
    ) -> Result<usize, Unavailable> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for (message, reason) in rejected.iter().take(DeadLetter::MAX_BATCH) {
            if message.payload.len() > PART_BYTES || message.properties.len() > MAX_PROPERTY_BYTES {
                if batch.is_empty() {
                    self.store_in_parts(message, reason).await?;
                    return Ok(1);
                }
                break;
            }
            let letter = self.encode(message, reason);
            bytes += letter.size() as usize;
            if bytes > DeadLetter::MAX_BATCH_BYTES {
                break;
            }
            batch.push(letter);
        }
        let count = batch.len();
        assert!(count > 0, "no dead letter fits into a request");
        self.send(batch).await?;
        Ok(count)
    }

    /// Continues after the parts that an earlier call has stored, which may have been purged since.
    async fn store_in_parts(
        &mut self,
        message: &IncomingMessage,
        reason: &str,
    ) -> Result<(), Unavailable> {
        let mut properties = message.properties.as_slice();
        let mut fields = vec![("payload", message.payload.as_slice())];
        if properties.len() > MAX_PROPERTY_BYTES {
            fields.push(("properties", std::mem::take(&mut properties)));
        }
        let hash = stable_hash(stable_hash(0, &message.properties), &message.payload);
        let partial = self.partial.filter(|(other, _)| *other == hash);
        let stored = partial.map_or(0, |(_, parts)| parts);
        let client_id = client_id(self.context.tenancy.id, message);
        let mut parts = 0;
        for (field, bytes) in fields {
            let count = bytes.len().div_ceil(PART_BYTES);
            for (number, chunk) in (1..).zip(bytes.chunks(PART_BYTES)) {
                parts += 1;
                if parts <= stored {
                    continue;
                }
                let part = IncomingMessage {
                    topic: UNPUBLISHABLE.to_owned(),
                    key: client_id.clone(),
                    payload: chunk.to_vec(),
                    properties: properties.to_vec(),
                    ..*message
                };
                let reason = format!("part {number} of {count} of its {field}: {reason}");
                self.send(vec![self.encode(&part, &reason)]).await?;
                self.partial = Some((hash, parts));
            }
        }
        self.partial = None;
        Ok(())
    }

    fn encode(&self, message: &IncomingMessage, reason: &str) -> DeadLetter {
        let principal = self.context.source_principal();
        let tenant = self.context.tenancy.id;
        let client_id = client_id(tenant, message);
        let client_id = client_id.as_deref().map(|plain| tenant.qualify(plain));
        let now = self.host.cluster_time();
        let expiry_ms = message.expiry_s.map(|seconds| u64::from(seconds) * 1_000);
        let record = Record {
            qos: message.qos,
            retain: message.retain,
            publisher: None,
            expires: expiry_ms.map(|millis| now.plus_millis(millis)),
            author: Author {
                client_id: Some(client_id.as_deref().unwrap_or(&principal)),
                principal: Some(&principal),
            },
            delay: None,
            properties: &message.properties,
            payload: &message.payload,
        };
        let topic = match TopicName::in_tenant(tenant, &message.topic) {
            Ok(topic) => topic.to_string(),
            Err(_) => tenant.qualify_topic(UNPUBLISHABLE).into_owned(),
        };
        DeadLetter {
            topic,
            record: record.to_bytes(),
            reason: stored_reason(reason),
        }
    }

    async fn send(&self, batch: Vec<DeadLetter>) -> Result<(), Unavailable> {
        let request = ObjectRequest::StoreDeadLetters(self.source, batch);
        match self.host.request_objects(request).await? {
            ObjectResponse::StoreDeadLetters { is_stored: true } => Ok(()),
            _ => Err(Unavailable::new(
                "its dead letters are full, so retry or purge them",
            )),
        }
    }

    /// Runs until the worker is to stop, whether or not the source's server can be reached.
    pub(super) async fn serve_retries(self, log: &SinkLog) {
        let stop = &self.context.stop;
        // New dead letters are no reason to wake up.
        let end = StreamOffset::new(u64::MAX);
        while stop
            .run_until_cancelled(log.wait(self.source, end))
            .await
            .is_some()
        {
            if let Err(error) = self.retry_batch(log).await {
                let error = format!("cannot retry its dead letters yet: {}", error.reason);
                self.status.lock().last_error = Some((Instant::now(), error));
                stop.run_until_cancelled(sleep(RETRY_DELAY)).await;
            }
        }
    }

    async fn retry_batch(&self, log: &SinkLog) -> Result<(), Unavailable> {
        let (offsets, mut batch) = self.read_retries().await?;
        let mut publisher = Publisher::new(self.host, self.context.source_principal());
        let mut outcomes = ObjectOutcomes {
            id: self.source,
            ..ObjectOutcomes::default()
        };
        let mut next = 0;
        let mut result = Ok(());
        while next < batch.len() && result.is_ok() && !self.context.stop.is_cancelled() {
            match self.retry_step(&mut publisher, &mut batch[next..]).await {
                Ok(Step::Published(count)) => {
                    outcomes.acked.extend(&offsets[next..next + count]);
                    self.status.lock().delivered += count as u64;
                    next += count;
                }
                Ok(Step::Rejected(reason)) => {
                    // The core takes the size from its log.
                    let row = DeadLetter::row(0, &stored_reason(&reason));
                    outcomes.unacked.push((offsets[next], row));
                    self.status.lock().rejected += 1;
                    next += 1;
                }
                Ok(Step::Skipped) => unreachable!("a dead letter has passed the loop guard"),
                Err(error) => result = Err(error),
            }
        }
        if next > 0 {
            log.commit(0, outcomes).await;
        }
        result
    }

    async fn retry_step(
        &self,
        publisher: &mut Publisher<'_>,
        letters: &mut [Incoming],
    ) -> Result<Step, Unavailable> {
        let mut retained = self.retained.lock().await;
        let mut batch: Vec<&Incoming> = Vec::new();
        for letter in letters.iter_mut().take(publisher.window()) {
            retained.prepare_retry(letter);
            batch.push(letter);
        }
        let step = publisher.step(&batch).await?;
        if let Step::Published(count) = &step {
            retained.on_retried(&batch[..*count]);
        }
        Ok(step)
    }

    async fn read_retries(&self) -> Result<(Vec<Offset>, Vec<Incoming>), Unavailable> {
        let request = ObjectRequest::List(ListRequest {
            object: self.source,
            selection: Selection::Retries,
            from: Offset::default(),
            limit: DeadLetter::MAX_BATCH as u32,
        });
        let malformed = || Unavailable::new("the message log sent an unexpected response");
        let ObjectResponse::List(listing) = self.host.request_objects(request).await? else {
            return Err(malformed());
        };
        let now = self.host.cluster_time();
        let mut offsets = Vec::new();
        let mut messages = Vec::new();
        for (stored, row) in listing.batch.messages().zip(&listing.pending) {
            offsets.push(stored.offset);
            messages.push(decode(&stored, row.as_ref(), now).ok_or_else(malformed)?);
        }
        Ok((offsets, messages))
    }
}

/// Stands for the message's publisher on the server, so that the largest pays for a full source.
fn client_id(tenant: TenantId, message: &IncomingMessage) -> Option<String> {
    let mut names = message.key.iter().chain([&message.topic]);
    let name = names.find(|name| !name.is_empty())?;
    let max_bytes = MAX_CLIENT_ID_BYTES - tenant.qualify("").len();
    Some(sanitize(name, &Options::default(), max_bytes))
}

/// A reason quotes only the message, and no response that could contain a secret.
fn stored_reason(reason: &str) -> String {
    sanitize(reason, &Options::default(), Failure::MAX_REASON_BYTES)
}

fn decode(stored: &FetchedMessage<'_>, row: Option<&Pending>, now: Timestamp) -> Option<Incoming> {
    let record = Record::decode(stored.body)?;
    let remaining_s = record
        .expires
        .map(|time| time.millis_since(now).div_ceil(1_000));
    let message = IncomingMessage {
        topic: plain(stored.topic).to_owned(),
        key: None,
        payload: record.payload.to_vec(),
        qos: record.qos,
        retain: record.retain,
        properties: record.properties.to_vec(),
        expiry_s: remaining_s.map(|seconds| u32::try_from(seconds).unwrap_or(u32::MAX)),
    };
    let reason = if message.topic == UNPUBLISHABLE {
        row?.last_failure.as_ref()?.to_string()
    } else if remaining_s == Some(0) {
        Failure::Expired.to_string()
    } else {
        return Some(Incoming::Message(message));
    };
    Some(Incoming::Invalid { reason, message })
}
