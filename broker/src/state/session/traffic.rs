//! Meters the messages of a session's client.

use std::sync::Arc;

use quorate_mqtt::codec::PublishHead;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::packet::Packet;
use quorate_mqtt::session::Outbox;
use quorate_mqtt::time::MonotonicTime;

use super::pace::Pace;
use crate::state::connection::ConnectionOutbox;
use crate::state::tenant_traffic::TenantMeters;
use crate::telemetry::traffic::Meter;

/// Covers the client's latest connection.
#[derive(Debug, Default)]
pub(crate) struct ClientTraffic {
    pub(crate) published: Meter,
    pub(crate) delivered: Meter,
    /// `None` in the default tenant, and while the client is not connected.
    pub(crate) tenant: Option<Arc<TenantMeters>>,
}

/// An outbox that meters the messages that pass through it.
pub(super) struct MeteredOutbox<'a> {
    pub(super) inner: ConnectionOutbox<'a>,
    pub(super) meter: &'a mut Meter,
    pub(super) tenant: Option<&'a TenantMeters>,
    pub(super) pace: &'a mut Pace,
    pub(super) now: MonotonicTime,
}

impl Outbox for MeteredOutbox<'_> {
    fn has_room(&self) -> bool {
        self.inner.has_room()
    }

    fn send(&mut self, packet: &Packet<'_>) {
        self.inner.send(packet);
    }

    fn send_message(&mut self, head: &PublishHead<'_>, message: &MessageRef<'_>) {
        self.meter.record(message.payload, self.now);
        if let Some(tenant) = self.tenant {
            tenant.delivered.record(message.payload, self.now);
        }
        self.pace.record_delivery(message.meta.publisher, self.now);
        self.inner.send_message(head, message);
    }
}
