//! Connects a session to its connection's output, and pools the outputs of idle connections.

use quorate_listener::Output;
use quorate_mqtt::codec::PublishHead;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::packet::Packet;
use quorate_mqtt::session::Outbox;
use quorate_mqtt::version::Version;

const MAX_POOLED_OUTPUTS: usize = 1024;

/// Returns whether a connection accepts more messages. `output` is `None` if the connection has
/// nothing to send.
pub(super) fn has_capacity(output: Option<&Output>) -> bool {
    output.is_none_or(Output::has_capacity)
}

/// Pool of empty outputs. A connection holds an output only while it has something to send.
#[derive(Default)]
pub(crate) struct OutputPool {
    #[expect(
        clippy::vec_box,
        reason = "connections take and return the boxes without reallocating"
    )]
    outputs: Vec<Box<Output>>,
    /// Packets written to any output since the count was last taken.
    pub(super) packets: u64,
}

impl OutputPool {
    fn take(&mut self) -> Box<Output> {
        self.outputs.pop().unwrap_or_default()
    }

    pub(crate) fn recycle(&mut self, output: Box<Output>) {
        if self.outputs.len() < MAX_POOLED_OUTPUTS && output.is_reusable() {
            self.outputs.push(output);
        }
    }
}

/// The `Outbox` through which a session encodes packets into its connection's output.
pub(crate) struct ConnectionOutbox<'a> {
    pub(crate) version: Version,
    /// The client's Maximum Packet Size.
    pub(crate) max_packet_bytes: u32,
    pub(crate) output: &'a mut Option<Box<Output>>,
    /// Supplies an output if the connection has none.
    pub(crate) pool: &'a mut OutputPool,
}

impl ConnectionOutbox<'_> {
    /// Returns the output for one more packet.
    fn output(&mut self) -> &mut Output {
        self.pool.packets += 1;
        self.output.get_or_insert_with(|| self.pool.take())
    }
}

impl Outbox for ConnectionOutbox<'_> {
    fn has_room(&self) -> bool {
        has_capacity(self.output.as_deref())
    }

    fn send(&mut self, packet: &Packet<'_>) {
        let version = self.version;
        // No packet exceeds `limit`: clients whose Maximum Packet Size is too small for an
        // acknowledgement are refused at CONNECT, and the caller checks the size of larger packets.
        let limit = self.max_packet_bytes as usize;
        self.output().push_packet(version, packet, limit);
    }

    fn send_message(&mut self, head: &PublishHead<'_>, message: &MessageRef<'_>) {
        self.output().push_message(head, message);
    }
}

/// The outbox of a session whose client is offline: always full, and discards all packets.
pub(crate) struct NullOutbox;

impl Outbox for NullOutbox {
    fn has_room(&self) -> bool {
        false
    }

    fn send(&mut self, _: &Packet<'_>) {}

    fn send_message(&mut self, _: &PublishHead<'_>, _: &MessageRef<'_>) {}
}
