//! How far this node's readers are behind the ends of their streams.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use quorate_model::ids::{ObjectId, Timestamp};

/// The gauges of all readers. Only a scrape and the start or end of a reader take the lock.
#[derive(Clone, Debug, Default)]
pub struct ReaderLag(Arc<Mutex<Gauges>>);

#[derive(Debug, Default)]
struct Gauges {
    by_stream: BTreeMap<(ObjectId, u64), Arc<AtomicU64>>,
    last_number: u64,
}

/// When the oldest message that one reader has yet to finish was stored, in cluster time.
#[derive(Debug)]
pub(crate) struct LagGauge {
    registry: ReaderLag,
    key: (ObjectId, u64),
    oldest: Arc<AtomicU64>,
}

impl ReaderLag {
    /// Adds a reader until its gauge is dropped.
    pub(crate) fn register(&self, stream: ObjectId) -> LagGauge {
        let mut gauges = self.0.lock();
        gauges.last_number += 1;
        let key = (stream, gauges.last_number);
        let oldest = Arc::new(AtomicU64::new(Timestamp::NEVER.get()));
        gauges.by_stream.insert(key, Arc::clone(&oldest));
        LagGauge {
            registry: self.clone(),
            key,
            oldest,
        }
    }

    /// The lag of the stream's slowest reader. `None` if it has no reader on this node.
    pub fn max_ms(&self, stream: ObjectId, now: Timestamp) -> Option<u64> {
        let gauges = self.0.lock();
        let readers = gauges.by_stream.range((stream, 0)..=(stream, u64::MAX));
        let oldest = readers.map(|(_, oldest)| oldest.load(Relaxed)).min()?;
        Some(now.millis_since(Timestamp::new(oldest)))
    }
}

impl LagGauge {
    pub(crate) fn set(&self, oldest: Option<Timestamp>) {
        let oldest = oldest.unwrap_or(Timestamp::NEVER);
        self.oldest.store(oldest.get(), Relaxed);
    }
}

impl Drop for LagGauge {
    fn drop(&mut self) {
        self.registry.0.lock().by_stream.remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slowest_reader_counts_until_its_gauge_is_dropped() {
        let lag = ReaderLag::default();
        let stream = ObjectId::new(1);
        let _other_stream = lag.register(ObjectId::new(2));
        let gauges = [Some(5), Some(9), None].map(|oldest| {
            let gauge = lag.register(stream);
            gauge.set(oldest.map(Timestamp::new));
            gauge
        });
        let now = Timestamp::new(10);
        for (gauge, expected) in gauges.into_iter().zip([5, 1, 0]) {
            assert_eq!(lag.max_ms(stream, now), Some(expected));
            drop(gauge);
        }
        assert_eq!(lag.max_ms(stream, now), None);
    }
}
