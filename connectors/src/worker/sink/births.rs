//! Finds the Sparkplug birth that names the metrics of a message. See "Sparkplug births" in
//! `docs/design/payloads.md`.
//!
//! The cores hold the births, and a worker only caches them. It uses a read of the sink only once it
//! has stored that read's births, and then renewed its cache: another worker may have settled a
//! birth that this one never reads.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_model::ids::{ObjectId, Offset, Revision, Timestamp};
use quorate_model::message_log::{FetchedMessage, MessageBatch, Record};
use quorate_model::object::{Birth, BirthBatch, BirthHistory, BirthKey};
use quorate_model::tenant;
use quorate_rules::sparkplug::{Aliases, Kind, Topic};
use tokio::task::coop::consume_budget;

use crate::contract::Unavailable;
use crate::settings::Share;
use crate::worker::birth_store::BirthStore;

/// A command ends with the birth that reaches this size.
const COMMAND_BYTES: usize = 256 * 1024;

pub(in crate::worker) struct Births {
    share: Share,
    /// By topic and partition.
    histories: Mutex<HashMap<String, BTreeMap<u8, History>>>,
    /// `histories` has all changes up to this revision. It is locked while they are renewed.
    renewed: tokio::sync::Mutex<Revision>,
}

/// A parsed [`BirthHistory`].
struct History {
    versions: Vec<(Offset, Arc<Aliases>)>,
    is_truncated: bool,
    latest_offset: Offset,
    latest_time: Timestamp,
}

impl Births {
    pub(in crate::worker) fn new(share: Share) -> Self {
        Self {
            share,
            histories: Mutex::default(),
            renewed: tokio::sync::Mutex::default(),
        }
    }

    /// `None` unless the message is data, and the birth that was in force for it is known.
    pub(super) fn aliases_for(&self, message: &FetchedMessage<'_>) -> Option<Arc<Aliases>> {
        self.find(&birth_topic(message.topic)?, message.offset)
    }

    fn find(&self, topic: &str, offset: Offset) -> Option<Arc<Aliases>> {
        let histories = self.histories.lock();
        let by_partition = histories.get(topic)?;
        if let Some(own) = by_partition.get(&self.share.partition) {
            let found = own.versions.iter().rfind(|(from, _)| *from < offset);
            if found.is_some() || own.is_truncated {
                return found.map(|(_, aliases)| Arc::clone(aliases));
            }
        }
        // The publisher's connection is older than this generation of partitions.
        let earlier = by_partition.range(..self.share.partition - self.share.index);
        let (_, latest) =
            earlier.max_by_key(|(number, history)| (history.latest_time, **number))?;
        latest
            .versions
            .last()
            .map(|(_, aliases)| Arc::clone(aliases))
    }

    /// Stores the births of a read that continues an earlier one, or starts at the cursor.
    pub(super) async fn record(
        &self,
        store: &dyn BirthStore,
        partition: ObjectId,
        rewinds: u32,
        read: &MessageBatch,
    ) -> Result<(), Unavailable> {
        let mut births = Vec::new();
        let mut bytes = 0;
        let commit = |births| {
            store.record(BirthBatch {
                partition,
                rewinds,
                births,
            })
        };
        for message in read.messages() {
            let Some(birth) = self.new_birth(&message) else {
                continue;
            };
            bytes += birth.bytes();
            births.push(birth);
            if bytes >= COMMAND_BYTES {
                commit(std::mem::take(&mut births)).await?;
                bytes = 0;
            }
            consume_budget().await;
        }
        if !births.is_empty() {
            commit(births).await?;
        }
        Ok(())
    }

    /// A birth that is malformed or too large has no metrics, and so still ends its predecessor.
    fn new_birth(&self, message: &FetchedMessage<'_>) -> Option<Birth> {
        let is_birth = Topic::parse(tenant::plain(message.topic))?.kind.is_birth();
        if !is_birth || message.topic.len() > Birth::MAX_TOPIC_BYTES || self.is_stored(message) {
            return None;
        }
        let aliases = Aliases::from_birth(Record::decode(message.body)?.payload);
        let metrics = aliases.ok().map(|aliases| aliases.to_birth());
        let metrics = metrics.filter(|metrics| metrics.len() <= Birth::MAX_METRICS_BYTES);
        Some(Birth {
            topic: message.topic.to_owned(),
            offset: message.offset,
            time: message.time,
            metrics: metrics.unwrap_or_default(),
        })
    }

    fn is_stored(&self, birth: &FetchedMessage<'_>) -> bool {
        let histories = self.histories.lock();
        let by_partition = histories.get(birth.topic);
        let own = by_partition.and_then(|all| all.get(&self.share.partition));
        own.is_some_and(|history| birth.offset <= history.latest_offset)
    }

    /// Afterwards, the cache has every birth that was committed before the call.
    pub(super) async fn renew(
        &self,
        store: &dyn BirthStore,
        sink: ObjectId,
    ) -> Result<(), Unavailable> {
        let mut renewed = self.renewed.lock().await;
        let mut page = store.load(sink, *renewed, None).await?;
        // Later pages can show later changes, but would miss those to the rows before them.
        let changed = page.changed;
        loop {
            let last = page.histories.last();
            let after = last.map(|(key, _)| (key.topic.clone(), key.partition));
            for (key, history) in page.histories {
                self.cache(key, &history);
                consume_budget().await;
            }
            if !page.has_more {
                break;
            }
            page = store.load(sink, *renewed, after).await?;
        }
        *renewed = changed;
        Ok(())
    }

    fn cache(&self, key: BirthKey, stored: &BirthHistory) {
        // The other partitions of this generation, and later ones, have other publishers.
        let first_of_generation = self.share.partition - self.share.index;
        if key.partition >= first_of_generation && key.partition != self.share.partition {
            return;
        }
        let mut versions = Vec::new();
        for (offset, metrics) in &stored.versions {
            let aliases = Aliases::from_birth(metrics).unwrap_or_default();
            versions.push((*offset, Arc::new(aliases)));
        }
        let history = History {
            versions,
            is_truncated: stored.is_truncated,
            latest_offset: stored.latest_offset,
            latest_time: stored.latest_time,
        };
        let mut histories = self.histories.lock();
        let by_partition = histories.entry(key.topic).or_default();
        by_partition.insert(key.partition, history);
    }
}

/// `None` unless the stored topic is one of data. The birth is in the same tenant.
fn birth_topic(stored: &str) -> Option<String> {
    let (prefix, topic) = tenant::split(stored);
    let Topic {
        group,
        kind,
        node,
        device,
    } = Topic::parse(topic)?;
    match kind {
        Kind::NodeData => Some(format!("{prefix}spBv1.0/{group}/NBIRTH/{node}")),
        Kind::DeviceData => Some(format!("{prefix}spBv1.0/{group}/DBIRTH/{node}/{}", device?)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A birth with one metric, whose name is one letter and whose alias is 1.
    fn birth(name: u8) -> Vec<u8> {
        vec![0x12, 5, 0x0a, 1, name, 0x10, 1]
    }

    fn add(births: &Births, partition: u8, versions: &[(u64, u8)], is_truncated: bool) {
        let mut history = BirthHistory::default();
        history.is_truncated = is_truncated;
        for (offset, name) in versions {
            history.versions.push((Offset::new(*offset), birth(*name)));
            history.latest_time = Timestamp::new(*offset);
        }
        let key = BirthKey {
            sink: ObjectId::new(1),
            topic: String::from("t"),
            partition,
        };
        births.cache(key, &history);
    }

    #[test]
    fn data_has_the_birth_of_its_own_tenant() {
        let tenant = tenant::TenantId::new(7);
        let birth = birth_topic(&tenant.qualify_topic("spBv1.0/g/NDATA/n"));
        assert_eq!(birth.unwrap(), tenant.qualify_topic("spBv1.0/g/NBIRTH/n"));
    }

    #[test]
    fn message_gets_the_birth_of_its_time_or_none() {
        let births = Births::new(Share {
            partition: 3,
            index: 1,
            count: 2,
            is_closed: false,
        });
        let find = |offset| births.find("t", Offset::new(offset));
        let named = |name| Some(Arc::new(Aliases::from_birth(&birth(name)).unwrap()));
        add(&births, 2, &[(900, b'x')], false);
        assert_eq!(find(5), None);
        add(&births, 0, &[(700, b'y'), (800, b'a')], false);
        add(&births, 1, &[(600, b'z')], false);
        add(&births, 3, &[(10, b'b'), (20, b'c')], false);
        assert_eq!([5, 15, 25].map(find), [b'a', b'b', b'c'].map(named));
        add(&births, 3, &[(20, b'c')], true);
        assert_eq!(find(15), None);
    }
}
