//! End-to-end flow control for the load generator. Publishers pause while their subscribers lag by
//! a full window, so the broker never has a reason to drop messages.

use crate::load::payload_header::PayloadHeader;
use crate::load::sequence::Arrival;
use crate::load::sequence_set::SequenceSet;

/// Delivery accounting for a group of publishers and their subscribers.
#[derive(Clone, Debug)]
pub struct Flow {
    mode: DeliveryMode,
    /// Maximum number of outstanding deliveries, counted like `expected`.
    window: u64,
    /// Deliveries expected for the messages published so far. The count is per subscriber in
    /// `AllSubscribers` mode, and for all subscribers together otherwise.
    expected: u64,
    /// Completed deliveries per subscriber. A QoS 2 delivery completes only on PUBREL: until then
    /// the broker may not have read the PUBREC, and its pending state could grow without bound.
    completed: Vec<u64>,
    completed_total: u64,
    /// Deliveries that have arrived, whether completed or not. Excludes duplicates.
    arrived_total: u64,
    /// The room left in the window. Each publish lowers it; only `update_credit` raises it.
    credit: u64,
}

/// Which subscribers of a flow receive a message.
#[derive(Clone, Debug)]
pub enum DeliveryMode {
    /// Every subscriber receives every message.
    AllSubscribers,
    /// Exactly one subscriber does. `seen[i]` holds the messages received from publisher
    /// `first_publisher + i`.
    SharedSubscription {
        first_publisher: u32,
        seen: Vec<SequenceSet>,
    },
    /// The number of receivers varies and is passed to `on_publish`.
    PerMessage,
}

impl Flow {
    /// Creates a flow with `subscribers` subscribers. It has no credit until `update_credit`.
    pub fn new(mode: DeliveryMode, subscribers: usize, window: u64) -> Self {
        Self {
            mode,
            window: window.max(1),
            expected: 0,
            completed: vec![0; subscribers],
            completed_total: 0,
            arrived_total: 0,
            credit: 0,
        }
    }

    /// Records a published message. `deliveries`, its number of receivers, matters only in
    /// `PerMessage` mode.
    pub fn on_publish(&mut self, deliveries: u32) {
        let added = match self.mode {
            DeliveryMode::AllSubscribers | DeliveryMode::SharedSubscription { .. } => 1,
            DeliveryMode::PerMessage => u64::from(deliveries),
        };
        self.expected += added;
        self.credit = self.credit.saturating_sub(added);
    }

    /// Records a received message and returns its final classification. `arrival` is the receiving
    /// subscriber's own classification, such as in order or duplicate. In a shared subscription, a
    /// message that another subscriber already received becomes a duplicate.
    #[inline]
    pub fn on_arrival(&mut self, header: PayloadHeader, arrival: Arrival) -> Arrival {
        if let DeliveryMode::SharedSubscription {
            first_publisher,
            seen,
        } = &mut self.mode
        {
            let publisher = (header.publisher - *first_publisher) as usize;
            if !seen[publisher].insert(header.sequence) {
                return Arrival::Duplicate;
            }
        }
        self.arrived_total += u64::from(arrival != Arrival::Duplicate);
        arrival
    }

    /// Records that the subscriber with this index has completed a delivery.
    #[inline]
    pub fn on_completed(&mut self, subscriber: usize) {
        self.completed[subscriber] += 1;
        self.completed_total += 1;
    }

    /// Returns how many more messages may be published before the window is full.
    pub const fn credit(&self) -> u64 {
        self.credit
    }

    /// Returns the window size, which is the largest possible credit.
    pub const fn window(&self) -> u64 {
        self.window
    }

    /// Recomputes the credit from the deliveries completed so far.
    pub fn update_credit(&mut self) {
        let completed = match self.mode {
            DeliveryMode::AllSubscribers => *self.completed.iter().min().unwrap_or(&self.expected),
            DeliveryMode::SharedSubscription { .. } | DeliveryMode::PerMessage => {
                self.completed_total
            }
        };
        let outstanding = self.expected.saturating_sub(completed);
        self.credit = self.window.saturating_sub(outstanding);
    }

    pub fn is_complete(&self) -> bool {
        self.completed_total >= self.expected_total()
    }

    /// Returns the number of expected deliveries that have not arrived. For `AllSubscribers` this
    /// is 0, because each subscriber tracks its own losses.
    pub fn lost(&self) -> u64 {
        match self.mode {
            DeliveryMode::AllSubscribers => 0,
            DeliveryMode::SharedSubscription { .. } | DeliveryMode::PerMessage => {
                self.expected.saturating_sub(self.arrived_total)
            }
        }
    }

    fn expected_total(&self) -> u64 {
        match self.mode {
            DeliveryMode::AllSubscribers => self.expected * self.completed.len() as u64,
            DeliveryMode::SharedSubscription { .. } | DeliveryMode::PerMessage => self.expected,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: PayloadHeader = PayloadHeader {
        publisher: 3,
        sequence: 0,
        sent_ns: 0,
    };

    fn deliver(flow: &mut Flow, subscriber: usize, sequence: u32) -> Arrival {
        let header = PayloadHeader { sequence, ..HEADER };
        let arrival = flow.on_arrival(header, Arrival::InOrder);
        if arrival != Arrival::Duplicate {
            flow.on_completed(subscriber);
        }
        arrival
    }

    #[test]
    fn slowest_subscriber_limits_credit() {
        let mut flow = Flow::new(DeliveryMode::AllSubscribers, 2, 3);
        flow.update_credit();
        assert_eq!(flow.credit(), 3);
        (0..3).for_each(|_| flow.on_publish(1));
        (0..3).for_each(|sequence| assert_eq!(deliver(&mut flow, 0, sequence), Arrival::InOrder));
        flow.update_credit();
        assert_eq!((flow.credit(), flow.is_complete()), (0, false));
        deliver(&mut flow, 1, 0);
        flow.update_credit();
        assert_eq!(flow.credit(), 1);
        deliver(&mut flow, 1, 1);
        deliver(&mut flow, 1, 2);
        assert!(flow.is_complete());
    }

    #[test]
    fn shared_subscription_expects_each_message_once() {
        let mode = DeliveryMode::SharedSubscription {
            first_publisher: 3,
            seen: vec![SequenceSet::default()],
        };
        let mut flow = Flow::new(mode, 2, 3);
        (0..2).for_each(|_| flow.on_publish(1));
        assert_eq!(deliver(&mut flow, 0, 0), Arrival::InOrder);
        assert_eq!(deliver(&mut flow, 1, 0), Arrival::Duplicate);
        assert_eq!((flow.lost(), flow.is_complete()), (1, false));
        assert_eq!(deliver(&mut flow, 1, 1), Arrival::InOrder);
        assert_eq!((flow.lost(), flow.is_complete()), (0, true));
    }

    #[test]
    fn incomplete_delivery_consumes_credit() {
        let mut flow = Flow::new(DeliveryMode::AllSubscribers, 1, 2);
        flow.on_publish(1);
        flow.on_arrival(HEADER, Arrival::InOrder);
        flow.update_credit();
        assert_eq!((flow.credit(), flow.is_complete()), (1, false));
        flow.on_completed(0);
        flow.update_credit();
        assert_eq!((flow.credit(), flow.is_complete()), (2, true));
    }

    #[test]
    fn per_message_mode_counts_each_receiver() {
        let mut flow = Flow::new(DeliveryMode::PerMessage, 5, 10);
        flow.on_publish(0);
        flow.on_publish(4);
        deliver(&mut flow, 2, 0);
        flow.update_credit();
        assert_eq!((flow.credit(), flow.lost()), (7, 3));
    }
}
