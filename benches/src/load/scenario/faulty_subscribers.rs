//! Misbehaving subscribers for `soak`, the long-running load scenario. Slow subscribers read very
//! little; flapping subscribers close their socket without DISCONNECT and reconnect.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Packet;

use crate::load::options::Target;
use crate::load::subscribe_queue::SubscribeQueue;
use crate::load::traffic::{acknowledge, write_ack};

/// The MQTT state of the slow subscribers (indices below `slow_count`) and the flapping ones (the
/// rest). They acknowledge messages but do not verify them. The scenario drives their sockets.
#[derive(Debug)]
pub(super) struct FaultySubscribers {
    target: Target,
    clients: Vec<Client>,
    slow_count: usize,
    /// Number of times that a flapping subscriber was picked to disconnect; selects the next one.
    pub(super) flap_count: u64,
    /// Number of times that the broker closed a slow subscriber's connection.
    pub(super) slow_closed: u64,
}

#[derive(Clone, Debug)]
struct Client {
    client_id: String,
    subscriptions: SubscribeQueue,
    is_closed: bool,
}

impl FaultySubscribers {
    pub(super) fn new(
        target: &Target,
        filter: &str,
        slow_count: usize,
        flapping_count: usize,
    ) -> Self {
        let pid = std::process::id();
        let clients = (0..slow_count + flapping_count).map(|index| Client {
            client_id: format!("quorate-bench-{pid}-faulty-{index}"),
            subscriptions: SubscribeQueue::new(vec![filter.to_owned()], QoS::AtLeastOnce, 1),
            is_closed: false,
        });
        Self {
            target: target.clone(),
            clients: clients.collect(),
            slow_count,
            flap_count: 0,
            slow_closed: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.clients.len()
    }

    pub(super) const fn is_slow(&self, index: usize) -> bool {
        index < self.slow_count
    }

    /// Returns whether the broker has closed this client's connection since the last call.
    pub(super) fn take_closed(&mut self, index: usize) -> bool {
        std::mem::take(&mut self.clients[index].is_closed)
    }

    /// Picks the next flapping subscriber to disconnect, round-robin. `None` if there are none.
    pub(super) fn next_to_flap(&mut self) -> Option<usize> {
        let flapping_count = self.clients.len() - self.slow_count;
        let offset = (self.flap_count as usize).checked_rem(flapping_count)?;
        self.flap_count += 1;
        Some(self.slow_count + offset)
    }

    pub(super) fn on_open(&mut self, index: usize, out: &mut Vec<u8>) {
        let client = &mut self.clients[index];
        client.subscriptions.restart();
        self.target.write_connect(index, &client.client_id, out);
    }

    /// Subscribes after CONNACK and acknowledges messages.
    pub(super) fn on_packet(&mut self, index: usize, packet: &Packet<'_>, out: &mut Vec<u8>) {
        let version = self.target.version();
        match packet {
            Packet::ConnAck(_) => {
                self.clients[index].subscriptions.write_next(version, out);
            }
            Packet::Publish(publish) => acknowledge(version, publish, out),
            Packet::PubRel(pubrel) => write_ack(version, Packet::PubComp, pubrel.packet_id, out),
            _ => {}
        }
    }

    pub(super) fn on_close(&mut self, index: usize) {
        self.clients[index].is_closed = true;
        self.slow_closed += u64::from(self.is_slow(index));
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        target: Target,
    }

    #[test]
    fn flapping_is_round_robin_and_skips_slow_subscribers() {
        let target = TestCli::parse_from(["test"]).target;
        let mut subscribers = FaultySubscribers::new(&target, "a/#", 2, 3);
        let order: Vec<_> = (0..4).map(|_| subscribers.next_to_flap()).collect();
        assert_eq!(order, [Some(2), Some(3), Some(4), Some(2)]);
        let mut only_slow = FaultySubscribers::new(&target, "a/#", 2, 0);
        assert_eq!(only_slow.next_to_flap(), None);
    }
}
