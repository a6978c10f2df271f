//! A fake socket and PUBLISH packets for the tests of a connection's output.

use std::io::{self, IoSlice, Write};

use quorate_model::retained::QoS;
use quorate_mqtt::codec::PublishHead;
use quorate_mqtt::message::{MessageMeta, MessageRef};
use quorate_mqtt::time::MonotonicTime;
use quorate_mqtt::version::Version;

use crate::output::Output;

/// Accepts `capacity` bytes and then returns `WouldBlock`.
#[derive(Default)]
pub(crate) struct LimitedSocket {
    pub(crate) bytes: Vec<u8>,
    pub(crate) capacity: usize,
}

impl Write for LimitedSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let capacity_before = self.capacity;
        for slice in slices {
            let count = slice.len().min(self.capacity);
            self.bytes.extend_from_slice(&slice[..count]);
            self.capacity -= count;
        }
        match capacity_before - self.capacity {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            count => Ok(count),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) fn message(qos: QoS, payload: &[u8]) -> MessageRef<'_> {
    let meta = MessageMeta {
        qos,
        retain: false,
        expires: MonotonicTime::NEVER,
        publisher: None,
    };
    MessageRef::new(meta, "t", &[], payload)
}

/// The head of an MQTT 3.1.1 PUBLISH at QoS 0.
pub(crate) fn publish_head<'a>(message: &MessageRef<'a>) -> PublishHead<'a> {
    PublishHead {
        version: Version::V3_1_1,
        duplicate: false,
        qos: QoS::AtMostOnce,
        retain: false,
        topic: message.topic,
        packet_id: None,
        topic_alias: None,
        expiry_s: None,
        subscription_ids: &[],
        properties: &[],
        payload_bytes: message.payload.len(),
    }
}

/// Queues a PUBLISH and returns its encoding.
pub(crate) fn push_publish(output: &mut Output, payload: &[u8]) -> Vec<u8> {
    let message = message(QoS::AtMostOnce, payload);
    let head = publish_head(&message);
    output.push_message(&head, &message);
    let mut encoded = Vec::new();
    head.write(&mut encoded);
    encoded.extend_from_slice(payload);
    encoded
}
