//! Finds the Sparkplug birth that names the metrics of a message. See "Sparkplug births" in
//! `docs/design/payloads.md`.
//!
//! The cores hold the births, and a worker only caches them. It uses a message only once the cores
//! have examined it, and the cache has been renewed since: another worker may have settled a birth
//! that this one never reads.

mod events;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::ids::{ObjectId, Offset, Revision, Timestamp};
use quorate_model::message_log::FetchedMessage;
use quorate_model::message_log::objects::NumberedBatch;
use quorate_model::object::{
    BirthBatch, BirthHistory, BirthKey, BirthMark, BirthPage, BirthVersion, Object,
};
use quorate_model::tenant;
use quorate_rules::sparkplug::Aliases;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep};

use self::events::{NodeEvents, birth_topic};
use super::allowance::{Allowances, Buckets};
use crate::contract::Unavailable;
use crate::settings::{SPARKPLUG_SEQ, Share};
use crate::worker::birth_store::BirthStore;
use crate::worker::sink_log::{SinkLog, rewinds};

/// The least time between two reads of a paused sink that has no more messages.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);
/// The time between two reads if the shard would end a wait at once, or cannot be reached.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// What one client's births and deaths may add to the metadata log: 64 KB a second, after twice as
/// much as it can store.
const BYTES_PER_MILLISECOND: u64 = 64;
const BURST_BYTES: u64 = 48 << 20;
/// The same for the new metrics of one sender. After one client's burst, a fleet behind the same
/// proxy can still fill the sink at once.
const SENDER_BYTES_PER_MILLISECOND: u64 = 8 * BYTES_PER_MILLISECOND;
const SENDER_BURST_BYTES: u64 = BURST_BYTES + (32 << 20);
/// The budget that decompressing one client's messages may use, while all others wait.
const WORK_PER_MILLISECOND: u64 = 32 << 10;
const BURST_WORK: u64 = 64 << 20;
const SENDER_WORK_PER_MILLISECOND: u64 = 2 * WORK_PER_MILLISECOND;
const SENDER_BURST_WORK: u64 = 4 * BURST_WORK;

/// By topic and partition.
type Histories = BTreeMap<Arc<str>, BTreeMap<u8, History>>;

pub(in crate::worker) struct Births {
    share: Share,
    histories: Mutex<Histories>,
    /// It is locked while messages are recorded, and while `histories` are renewed.
    renewal: tokio::sync::Mutex<Renewal>,
}

struct Renewal {
    /// The cache has all changes up to this revision.
    revision: Revision,
    /// The cache is right for all messages before this mark. `None` before the first renewal.
    mark: Option<BirthMark>,
    warned: Option<Instant>,
    /// As of the mark.
    allowances: Allowances,
    decompression: Allowances,
}

/// A parsed [`BirthHistory`].
struct History {
    versions: Vec<Version>,
    is_truncated: bool,
    latest_time: Timestamp,
}

/// A parsed [`BirthVersion`].
struct Version {
    from: Offset,
    hash: u64,
    aliases: Arc<Aliases>,
}

impl Births {
    pub(in crate::worker) fn new(share: Share) -> Self {
        Self {
            share,
            histories: Mutex::default(),
            renewal: tokio::sync::Mutex::new(Renewal {
                revision: Revision::default(),
                mark: None,
                warned: None,
                allowances: Allowances {
                    clients: Buckets::new(BYTES_PER_MILLISECOND, BURST_BYTES),
                    senders: Buckets::new(SENDER_BYTES_PER_MILLISECOND, SENDER_BURST_BYTES),
                },
                decompression: Allowances {
                    clients: Buckets::new(WORK_PER_MILLISECOND, BURST_WORK),
                    senders: Buckets::new(SENDER_WORK_PER_MILLISECOND, SENDER_BURST_WORK),
                },
            }),
        }
    }

    /// `None` or empty unless the message is data, and the birth that was in force for it is known.
    pub(super) fn aliases_for(&self, message: &FetchedMessage<'_>) -> Option<Arc<Aliases>> {
        let topic = birth_topic(message.topic)?;
        let histories = self.histories.lock();
        let by_partition = histories.get(topic.as_str())?;
        if let Some(own) = by_partition.get(&self.share.partition) {
            let mut versions = own.versions.iter();
            let found = versions.rfind(|version| version.from <= message.offset);
            if found.is_some() || own.is_truncated {
                return found.map(|version| Arc::clone(&version.aliases));
            }
        }
        // The publisher's connection is older than this generation of partitions.
        let earlier = by_partition.range(..self.first_of_generation());
        let (_, latest) =
            earlier.max_by_key(|(number, history)| (history.latest_time, **number))?;
        latest
            .versions
            .last()
            .map(|version| Arc::clone(&version.aliases))
    }

    /// Examines the messages of a paused sink as they arrive. Otherwise a purge or a limit would
    /// remove some that nobody has seen, and any of those could have been a birth.
    pub(in crate::worker) async fn follow(
        &self,
        store: &dyn BirthStore,
        log: &SinkLog,
        sink: &Object,
    ) -> ! {
        loop {
            if let Err(error) = self.follow_once(store, log, sink).await {
                tracing::debug!(error = error.reason, "failed to read a paused sink");
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn follow_once(
        &self,
        store: &dyn BirthStore,
        log: &SinkLog,
        sink: &Object,
    ) -> Result<(), Unavailable> {
        let from = self.renewal.lock().await.mark.map(|mark| mark.next);
        let numbered = log.read_numbered(sink, from).await?;
        self.record(store, sink, &numbered).await?;
        let read = &numbered.read;
        if read.batch.is_empty() && read.has_retries {
            sleep(POLL_INTERVAL).await;
        } else if !read.has_more {
            log.wait(sink.id, read.end).await;
            sleep(FOLLOW_INTERVAL).await;
        }
        Ok(())
    }

    /// Afterwards, the messages can be used. The read must start at the cursor, or no later than
    /// an earlier one has ended.
    pub(super) async fn record(
        &self,
        store: &dyn BirthStore,
        sink: &Object,
        numbered: &NumberedBatch,
    ) -> Result<(), Unavailable> {
        let NumberedBatch { read, numbers } = numbered;
        if numbers.len() != read.batch.count() {
            return Err(Unavailable::new("a core has not numbered all messages"));
        }
        let mut renewal = self.renewal.lock().await;
        let mut mark = match renewal.mark {
            Some(mark) => mark,
            None => self.load(store, sink, &mut renewal).await?,
        };
        loop {
            let mut allowances = renewal.allowances.clone();
            let mut decompression = renewal.decompression.clone();
            let partition = self.share.partition;
            let mut events =
                NodeEvents::new(sink, partition, mark, &mut allowances, &mut decompression);
            for (message, number) in read.batch.messages().zip(numbers) {
                if events.is_full() {
                    break;
                }
                events.add(&message, *number, &self.histories.lock());
                consume_budget().await;
            }
            let (to, time, events) = events.finish();
            if to == mark {
                return Ok(());
            }
            let batch = BirthBatch {
                partition: sink.id,
                rewinds: rewinds(sink),
                first_of_generation: self.first_of_generation(),
                from: mark.next,
                to,
                time,
                events,
            };
            store.record(batch).await?;
            let known = renewal.revision;
            let moved = self.load(store, sink, &mut renewal).await?;
            if moved == mark && renewal.revision > known {
                // The batch has repeated a birth that another partition had removed.
                continue;
            }
            // Either this batch has moved the mark, or that of another worker.
            if moved.next <= mark.next {
                return Err(Unavailable::new("the sink's Sparkplug births were reset"));
            }
            mark = moved;
            allowances.forget_repaid();
            renewal.allowances = allowances;
            decompression.forget_repaid();
            renewal.decompression = decompression;
        }
    }

    /// Afterwards, the cache has every birth that was committed before the call.
    pub(super) async fn renew(
        &self,
        store: &dyn BirthStore,
        sink: &Object,
    ) -> Result<(), Unavailable> {
        let mut renewal = self.renewal.lock().await;
        self.load(store, sink, &mut renewal).await.map(drop)
    }

    /// Returns the partition's mark.
    async fn load(
        &self,
        store: &dyn BirthStore,
        sink: &Object,
        renewal: &mut Renewal,
    ) -> Result<BirthMark, Unavailable> {
        let id = sink.id.object();
        let since = renewal.revision;
        let (first, loaded) = loop {
            let mut first = store.load(id, since, None).await?;
            if let Some(loaded) = self.load_pages(store, id, since, &mut first).await? {
                break (first, loaded);
            }
        };
        let is_complete = since == Revision::default() || first.removed > since;
        let mut marks = first.marks.iter();
        let own = marks.find(|(partition, _)| *partition == self.share.partition);
        let mark = own.map(|(_, mark)| *mark).unwrap_or_default();
        if !is_complete {
            renewal.warn_of_lost_names(sink, &loaded);
        }
        self.cache(loaded, is_complete);
        renewal.revision = first.changed;
        renewal.mark = Some(mark);
        Ok(mark)
    }

    /// Takes the histories from the first page, and from the following ones. A history that changes
    /// meanwhile moves to the end. `None` if one is removed meanwhile, because the others could then
    /// bring an outdated birth into force.
    async fn load_pages(
        &self,
        store: &dyn BirthStore,
        sink: ObjectId,
        since: Revision,
        first: &mut BirthPage,
    ) -> Result<Option<Vec<(BirthKey, History)>>, Unavailable> {
        let mut histories = std::mem::take(&mut first.histories);
        let mut next = first.next.take();
        let mut loaded = Vec::new();
        loop {
            for (key, history) in histories {
                if self.is_visible(&key) {
                    let parsed = self.parse(&key, &history, since);
                    loaded.push((key, parsed));
                }
                consume_budget().await;
            }
            if next.is_none() {
                return Ok(Some(loaded));
            }
            let page = store.load(sink, since, next).await?;
            if page.removed != first.removed {
                return Ok(None);
            }
            histories = page.histories;
            next = page.next;
        }
    }

    /// The versions that had been added by `since` come from the cache.
    fn parse(&self, key: &BirthKey, stored: &BirthHistory, since: Revision) -> History {
        let mut versions = Vec::new();
        for version in &stored.versions {
            let aliases = if version.added <= since {
                self.cached(key, version)
            } else {
                Aliases::from_birth(&version.metrics).ok().map(Arc::new)
            };
            versions.push(Version {
                from: version.from,
                hash: version.hash,
                aliases: aliases.unwrap_or_default(),
            });
        }
        History {
            versions,
            is_truncated: stored.is_truncated,
            latest_time: stored.latest_time,
        }
    }

    fn cached(&self, key: &BirthKey, stored: &BirthVersion) -> Option<Arc<Aliases>> {
        let histories = self.histories.lock();
        let history = histories.get(&key.topic)?.get(&key.partition)?;
        let mut versions = history.versions.iter();
        let found =
            versions.find(|known| known.from == stored.from && known.hash == stored.hash)?;
        Some(Arc::clone(&found.aliases))
    }

    fn cache(&self, loaded: Vec<(BirthKey, History)>, is_complete: bool) {
        let mut histories = self.histories.lock();
        if is_complete {
            histories.clear();
        }
        for (key, history) in loaded {
            let by_partition = histories.entry(key.topic).or_default();
            by_partition.insert(key.partition, history);
        }
    }

    /// The other partitions of this generation, and later ones, have other publishers.
    const fn is_visible(&self, key: &BirthKey) -> bool {
        key.partition < self.first_of_generation() || key.partition == self.share.partition
    }

    const fn first_of_generation(&self) -> u8 {
        self.share.partition - self.share.index
    }
}

/// The worker of a paused sink has no `Settings`.
fn checks_seq(sink: &Object) -> bool {
    let connector = sink.spec.connector();
    connector.is_none_or(|connector| SPARKPLUG_SEQ.is_on(&connector.options).unwrap_or(true))
}

impl Renewal {
    fn warn_of_lost_names(&mut self, sink: &Object, changed: &[(BirthKey, History)]) {
        let Some((key, _)) = changed.iter().find(|(_, history)| history.has_ended()) else {
            return;
        };
        let now = Instant::now();
        if self.warned.is_none_or(|at| now >= at + WARNING_INTERVAL) {
            self.warned = Some(now);
            tracing::warn!(
                sink = sink.name.plain(),
                topic = ?tenant::plain(&key.topic),
                "a Sparkplug birth may be missing; aliases get no names until the node is reborn"
            );
        }
    }
}

impl History {
    /// Whether a birth whose metrics have this hash repeats the latest names. Versions without
    /// names, such as deaths, are passed over unless they have that hash.
    fn is_repeated_by(&self, hash: u64) -> bool {
        let mut versions = self.versions.iter();
        let last = versions.rfind(|version| version.hash == hash || !version.aliases.is_empty());
        last.is_some_and(|version| version.hash == hash)
    }

    fn has_ended(&self) -> bool {
        let last = self.versions.last();
        last.is_none_or(|version| version.aliases.is_empty())
    }
}
