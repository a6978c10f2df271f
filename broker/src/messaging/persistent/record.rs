//! Decodes the messages that the log returns.

use quorate_model::message_log::{FetchedMessage, MessageId, Record};
use quorate_mqtt::message::{MessageMeta, MessageRef};
use quorate_mqtt::time::MonotonicTime;

use crate::messaging::delivery::Broadcast;
use crate::shared::Shared;
use crate::state::routing::LogOrigin;
use crate::state::session::LogStamp;

pub(super) struct LoggedMessage<'a> {
    pub(super) message: MessageRef<'a>,
    /// The publisher, and the revision of the cluster state that the publisher's node had applied.
    /// Subscriptions made after that revision do not get the message.
    pub(super) origin: LogOrigin,
    pub(super) stamp: LogStamp,
}

impl<'a> LoggedMessage<'a> {
    pub(super) fn from_broadcast(broadcast: &'a Broadcast<(LogOrigin, LogStamp)>) -> Self {
        let (origin, stamp) = broadcast.origin;
        Self {
            message: MessageRef::from_shared(&broadcast.message),
            origin,
            stamp,
        }
    }

    pub(super) const fn id(&self) -> MessageId {
        MessageId {
            shard: self.stamp.position.shard,
            offset: self.stamp.position.offset,
        }
    }
}

/// Returns `None`, and logs a warning, if the record is malformed.
pub(super) fn decode<'a>(
    shared: &Shared,
    shard: u8,
    fetched: &FetchedMessage<'a>,
    now: MonotonicTime,
) -> Option<LoggedMessage<'a>> {
    let Some(record) = Record::decode(fetched.body) else {
        let id = MessageId {
            shard,
            offset: fetched.offset,
        };
        tracing::warn!(%id, "skipping malformed log record");
        return None;
    };
    let meta = MessageMeta {
        qos: record.qos,
        retain: record.retain,
        expires: shared.monotonic_expiry(record.expires, now),
        publisher: record.publisher,
    };
    Some(LoggedMessage {
        message: MessageRef::new(meta, fetched.topic, record.properties, record.payload),
        origin: LogOrigin {
            publisher: record.publisher,
            view_revision: fetched.view_revision,
        },
        stamp: LogStamp {
            position: shared.log.position(shard, fetched.offset),
            time: fetched.time,
        },
    })
}
