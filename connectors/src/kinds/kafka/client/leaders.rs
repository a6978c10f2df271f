//! Checks that a source can reach its partitions. librdkafka waits silently for a partition's
//! leader, as long as any other broker is up.

use std::collections::HashSet;
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer};

use super::events::Events;
use super::missing_topic;
use crate::contract::Unavailable;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Blocks. Asks each leader about one of its partitions, and stops at the first that fails.
pub(super) fn check_leaders(
    consumer: &BaseConsumer<Events>,
    topic: &str,
) -> Result<(), Unavailable> {
    let metadata = consumer.fetch_metadata(Some(topic), TIMEOUT);
    let metadata = metadata.map_err(|error| consumer.context().explain(error))?;
    let listed = metadata.topics().first();
    let Some(listed) = listed.filter(|listed| !listed.partitions().is_empty()) else {
        return Err(Unavailable::new(missing_topic(topic)));
    };
    let mut checked = HashSet::new();
    for partition in listed.partitions() {
        let number = partition.id();
        let mut brokers = metadata.brokers().iter();
        let Some(leader) = brokers.find(|broker| broker.id() == partition.leader()) else {
            return Err(Unavailable::new(format!(
                "partition {number} has no leader"
            )));
        };
        if checked.insert(leader.id())
            && let Err(error) = consumer.fetch_watermarks(topic, number, TIMEOUT)
        {
            return Err(Unavailable::new(format!(
                "cannot reach {}:{}, the leader of partition {number}: {error}",
                leader.host(),
                leader.port()
            )));
        }
    }
    Ok(())
}
