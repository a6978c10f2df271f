//! Charges each broker to the node's budget before librdkafka starts a thread and a pipe for it.
//!
//! librdkafka has no hook for that, so `node/build.rs` has the linker redirect its calls here. The
//! signatures are those of the pinned version of `rdkafka-sys`.

use std::ffi::{c_int, c_void};
use std::ptr;

use rdkafka_sys as sys;

use super::events::Events;

/// Adds a broker that a response has named, or changes its address. librdkafka treats one that is
/// left out like one that it has yet to learn of.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_rd_kafka_broker_update(
    client: *mut sys::rd_kafka_t,
    protocol: c_int,
    broker: *const sys::rd_kafka_metadata_broker,
    handle: *mut *mut c_void,
) {
    unsafe extern "C" {
        fn __real_rd_kafka_broker_update(
            client: *mut sys::rd_kafka_t,
            protocol: c_int,
            broker: *const sys::rd_kafka_metadata_broker,
            handle: *mut *mut c_void,
        );
    }
    // SAFETY: librdkafka passes a live client that it has not locked, a broker, and null or a place
    // for the result. Every client's context is an `Events`, which outlives it.
    unsafe {
        let events = &*sys::rd_kafka_opaque(client).cast::<Events>();
        if admit(events, &learned_ids(client), (*broker).id) {
            __real_rd_kafka_broker_update(client, protocol, broker, handle);
        } else if !handle.is_null() {
            handle.write(ptr::null_mut());
        }
    }
}

fn admit(events: &Events, learned: &[i32], id: i32) -> bool {
    // librdkafka would add a broker with this ID every time, and list none of them.
    if id == -1 {
        return false;
    }
    learned.contains(&id) || events.reserve_sockets(learned.len() + 1).is_ok()
}

/// # Safety
/// `client` must be alive, and this thread must not hold its lock.
unsafe fn learned_ids(client: *mut sys::rd_kafka_t) -> Vec<i32> {
    unsafe extern "C" {
        fn rd_kafka_brokers_learned_ids(
            client: *mut sys::rd_kafka_t,
            count: *mut usize,
        ) -> *mut i32;
    }
    let mut count = 0;
    // SAFETY: The result has `count` elements, and comes from `malloc`.
    unsafe {
        let ids = rd_kafka_brokers_learned_ids(client, &mut count);
        let copy = (0..count).map(|index| *ids.add(index)).collect();
        libc::free(ids.cast());
        copy
    }
}
