//! What a build without the `kafka` feature does instead of connecting.

use super::{SinkConfig, SourceConfig};
use crate::contract::{
    Attempt, Delivery, Fault, Limits, Order, Sending, Sink, Source, Unavailable,
};

const REASON: &str = "this node was built without Kafka support; use a released package or image, \
                      or build with `--features kafka`";

struct Unsupported;

pub(super) fn new_sink(_: SinkConfig<'_>) -> Box<dyn Sink + '_> {
    Box::new(Unsupported)
}

pub(super) fn connect_source(_: SourceConfig<'_>) -> Attempt<'_, Box<dyn Source + '_>> {
    Box::pin(async { Err(Unavailable::new(REASON)) })
}

impl Sink for Unsupported {
    fn limits(&self) -> Limits {
        Limits {
            messages: 1,
            messages_per_publisher: 1,
            requests: 1,
            order: Order::PerPublisher,
            timeout_fault: Fault::Unavailable,
        }
    }

    fn connect(&self) -> Attempt<'_, ()> {
        Box::pin(async { Err(Unavailable::new(REASON)) })
    }

    fn send<'a>(&'a self, _: &'a [&'a Delivery<'a>]) -> Sending<'a> {
        Box::pin(async { Err(Unavailable::new(REASON).into()) })
    }
}
