//! The interface through which a session sends packets to its client.

use crate::codec::PublishHead;
use crate::message::MessageRef;
use crate::packet::Packet;

/// The send buffer of one client connection.
///
/// Sending never fails or blocks. For backpressure, the session checks `has_room` before sending a
/// message, and keeps the message in its own queue while the buffer is full.
pub trait Outbox {
    /// Whether the buffer can accept more messages now.
    fn has_room(&self) -> bool;
    /// Sends a packet other than PUBLISH, dropping its Reason String and User Properties if it
    /// would exceed the client's Maximum Packet Size.
    fn send(&mut self, packet: &Packet<'_>);
    /// Sends a PUBLISH that consists of `head` and the payload of `message`.
    fn send_message(&mut self, head: &PublishHead<'_>, message: &MessageRef<'_>);
}
