//! Reads the `max.message.bytes` of topics. rdkafka offers that only on a separate client, which
//! would need connections of its own and cannot fetch OAuth tokens.

use std::collections::HashMap;
use std::ffi::{CStr, CString, c_int};
use std::ptr;

use rdkafka::client::Client;
use rdkafka_sys as sys;

use super::events::Events;

const PROPERTY: &CStr = c"max.message.bytes";
const TIMEOUT_MS: c_int = 2_000;

/// Blocks. Leaves out a topic whose limit Kafka does not tell, as to a user without that right.
pub(super) fn size_limits<'a>(
    client: &Client<Events>,
    topics: impl Iterator<Item = &'a String>,
) -> HashMap<String, usize> {
    let kind = sys::rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_TOPIC;
    let client = client.native_ptr();
    let mut limits = HashMap::new();
    // SAFETY: Each object is destroyed once, after its last use. The request copies the resources
    // and keeps its own reference to the queue, and the results live as long as their event.
    unsafe {
        let mut resources = Vec::new();
        for topic in topics.filter_map(|topic| CString::new(topic.as_str()).ok()) {
            let resource = sys::rd_kafka_ConfigResource_new(kind, topic.as_ptr());
            if !resource.is_null() {
                resources.push(resource);
            }
        }
        if resources.is_empty() {
            return limits;
        }
        let queue = sys::rd_kafka_queue_new(client);
        let array = resources.as_mut_ptr();
        sys::rd_kafka_DescribeConfigs(client, array, resources.len(), ptr::null(), queue);
        sys::rd_kafka_ConfigResource_destroy_array(array, resources.len());
        let event = sys::rd_kafka_queue_poll(queue, TIMEOUT_MS);
        if !event.is_null() {
            let result = sys::rd_kafka_event_DescribeConfigs_result(event);
            if !result.is_null() {
                let mut count = 0;
                let described = sys::rd_kafka_DescribeConfigs_result_resources(result, &mut count);
                limits.extend((0..count).filter_map(|index| limit_of(*described.add(index))));
            }
            sys::rd_kafka_event_destroy(event);
        }
        sys::rd_kafka_queue_destroy(queue);
    }
    limits
}

/// # Safety
/// `resource` must be alive.
unsafe fn limit_of(resource: *const sys::rd_kafka_ConfigResource_t) -> Option<(String, usize)> {
    // SAFETY: The resource owns its `count` entries and their strings. Only a value can be null.
    unsafe {
        let topic = CStr::from_ptr(sys::rd_kafka_ConfigResource_name(resource));
        let mut count = 0;
        let entries = sys::rd_kafka_ConfigResource_configs(resource, &mut count);
        for entry in (0..count).map(|index| *entries.add(index)) {
            let name = CStr::from_ptr(sys::rd_kafka_ConfigEntry_name(entry));
            let value = sys::rd_kafka_ConfigEntry_value(entry);
            if name == PROPERTY && !value.is_null() {
                let limit = CStr::from_ptr(value).to_str().ok()?.parse().ok()?;
                return Some((topic.to_str().ok()?.to_owned(), limit));
            }
        }
    }
    None
}
