use quorate_mqtt::codec::PublishHead;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::packet::Packet;
use quorate_mqtt::session::Outbox;

/// The way to a client that is not there.
pub(super) struct NullOutbox;

impl Outbox for NullOutbox {
    fn has_room(&self) -> bool {
        false
    }

    fn send(&mut self, _: &Packet<'_>) {}

    fn send_message(&mut self, _: &PublishHead<'_>, _: &MessageRef<'_>) {}
}
