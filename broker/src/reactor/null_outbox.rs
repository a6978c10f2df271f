//! The outbox given to a session whose client is offline.

use quorate_mqtt::codec::PublishHead;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::packet::Packet;
use quorate_mqtt::session::Outbox;

/// Reports that it is full and discards all packets.
pub(super) struct NullOutbox;

impl Outbox for NullOutbox {
    fn has_room(&self) -> bool {
        false
    }

    fn send(&mut self, _: &Packet<'_>) {}

    fn send_message(&mut self, _: &PublishHead<'_>, _: &MessageRef<'_>) {}
}
