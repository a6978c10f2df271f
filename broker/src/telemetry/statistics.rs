//! The latest values of this node's `$SYS/broker/` topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_model::retained::QoS;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::{Message, MessageMeta};
use quorate_mqtt::time::MonotonicTime;

#[derive(Debug, Default)]
pub(crate) struct Statistics(Mutex<BTreeMap<String, Arc<Message>>>);

impl Statistics {
    /// Stores each topic's value, and returns the messages of those that have changed.
    pub(crate) fn update(&self, values: Vec<(String, String)>) -> Vec<Arc<Message>> {
        let meta = MessageMeta {
            qos: QoS::AtMostOnce,
            retain: true,
            expires: MonotonicTime::NEVER,
            publisher: None,
        };
        let mut latest = self.0.lock();
        let changed = values.into_iter().filter_map(|(topic, value)| {
            let message = Arc::new(Message::new(meta, &topic, &[], value.as_bytes()));
            let previous = latest.insert(topic, Arc::clone(&message));
            (previous.as_ref() != Some(&message)).then_some(message)
        });
        changed.collect()
    }

    pub(crate) fn matching(&self, filter: &TopicFilter) -> Vec<Arc<Message>> {
        if !filter.as_str().starts_with("$SYS/") {
            return Vec::new();
        }
        let latest = self.0.lock();
        let matching = latest.iter().filter(|(topic, _)| filter.overlaps(topic));
        matching.map(|(_, message)| Arc::clone(message)).collect()
    }
}
