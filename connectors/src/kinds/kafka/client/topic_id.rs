//! Reads the ID that Kafka gives a topic when it is created. rdkafka has no method for that.

use std::ffi::{CString, c_int};
use std::ptr;

use rdkafka::client::Client;
use rdkafka_sys as sys;

use super::events::Events;

const TIMEOUT_MS: c_int = 2_000;

/// Blocks. `None` if Kafka does not respond, lacks the topic, or is older than version 2.8.
///
/// The client must not log errors. If the response names another topic, librdkafka 2.16 loads a
/// pointer from freed memory for its log message, and follows it unless that level is off.
pub(super) fn topic_id(client: &Client<Events>, topic: &str) -> Option<String> {
    let name = CString::new(topic).ok()?;
    let mut names = [name.as_ptr()];
    let client = client.native_ptr();
    let mut id = None;
    // SAFETY: Each object is destroyed once, after its last use. The request copies the names and
    // keeps its own reference to the queue, and the results live as long as their event.
    unsafe {
        let topics = sys::rd_kafka_TopicCollection_of_topic_names(names.as_mut_ptr(), names.len());
        let queue = sys::rd_kafka_queue_new(client);
        sys::rd_kafka_DescribeTopics(client, topics, ptr::null(), queue);
        sys::rd_kafka_TopicCollection_destroy(topics);
        let event = sys::rd_kafka_queue_poll(queue, TIMEOUT_MS);
        if !event.is_null() {
            let result = sys::rd_kafka_event_DescribeTopics_result(event);
            if !result.is_null() {
                let mut count = 0;
                let described = sys::rd_kafka_DescribeTopics_result_topics(result, &mut count);
                if count == 1 {
                    id = id_of(*described);
                }
            }
            sys::rd_kafka_event_destroy(event);
        }
        sys::rd_kafka_queue_destroy(queue);
    }
    id
}

/// # Safety
/// `description` must be alive.
unsafe fn id_of(description: *const sys::rd_kafka_TopicDescription_t) -> Option<String> {
    // SAFETY: The ID is a field of the description.
    unsafe {
        let id = sys::rd_kafka_TopicDescription_topic_id(description);
        let high = sys::rd_kafka_Uuid_most_significant_bits(id);
        let low = sys::rd_kafka_Uuid_least_significant_bits(id);
        let is_known = high != 0 || low != 0;
        is_known.then(|| format!("{high:016x}{low:016x}"))
    }
}
