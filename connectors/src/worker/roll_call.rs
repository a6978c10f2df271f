//! A *roll call* makes up for the client events that a sink has missed, because it did not exist,
//! was full or has been restored.
//!
//! The clients' nodes store their `connected` events again, in this sink alone, and its worker
//! delivers them like any others. Each chunk waits until the previous one has been delivered and
//! the sink has room, so a roll call neither fills the sink nor builds a backlog.
//!
//! If the target is a presence table, a roll call repeats only the events that the table lacks, and
//! first corrects the rows of clients that have gone. That changes nothing in a correct table, so
//! it also runs at intervals, for the losses that nothing counts.

use std::collections::BTreeMap;
use std::future::pending;
use std::ops::RangeInclusive;
use std::time::Duration;

use futures::future::try_join_all;
use quorate_model::ids::{NodeId, ObjectId, Offset, Timestamp};
use quorate_model::message_log::objects::{ObjectRequest, ObjectResponse, ObjectStats};
use quorate_model::object::{Object, Options, PartitionOffset};
use quorate_model::session::event::{CONNECTED_PATTERN, DISCONNECTED_PATTERN};
use quorate_model::tenant::{TenantId, is_qualified, plain};
use tokio::time::{Instant, sleep};

use super::directory::{ClientDirectory, ClientPage, ConnectedClient};
use super::host::Host;
use super::retry::{MAX_ERROR_BYTES, sanitize, within};
use crate::contract::{Attempt, Opener, PresenceRow, PresenceTable, Unavailable};
use crate::settings::Settings;

/// Older nodes do not know the queries.
const SINCE_VERSION: u16 = 4;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The least time for a page or a chunk.
const STEP_INTERVAL: Duration = Duration::from_millis(100);
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_BACKOFF: Duration = Duration::from_secs(8);
/// The time between two comparisons of a presence table, and the longest pause after a roll call.
const REVIEW_INTERVAL: Duration = Duration::from_secs(300);
/// A chunk should be delivered within this time, because new events wait behind it.
const CHUNK_TIME: Duration = Duration::from_secs(1);
/// Fewer waiting messages than this are no backlog, even if they are stuck.
const MIN_CHUNK: usize = 16;
/// About the size of an event without its client ID, which it has three times.
const EVENT_BYTES: usize = 512;

/// Takes the roll calls of `sink`, if it needs any. `position` is the sink's stored one.
pub(super) async fn run(
    sink: &Object,
    host: &dyn Host,
    opener: &dyn Opener,
    settings: &Settings,
    secrets: &Options,
    position: &str,
) -> ! {
    let Some(directory) = host.clients().filter(|_| tracks_presence(settings)) else {
        pending().await
    };
    let share = settings.context.share;
    let gets_events = share.index == 0 && !share.is_closed;
    if !gets_events || settings.context.cluster_version < SINCE_VERSION {
        pending::<!>().await;
    }
    // The worker reports invalid settings.
    let Ok(target) = opener.open_sink(settings) else {
        pending().await
    };
    let mut roll_call = RollCall {
        sink: sink.id,
        name: &settings.context.full_name(),
        tenant: (!settings.spans_tenants).then_some(settings.tenant()),
        max_bytes: sink.spec.max_bytes / u64::from(share.count),
        host,
        directory,
        secrets,
        repaired_losses: parse_position(sink.id, position),
        has_refused: false,
        chunk: MIN_CHUNK,
    };
    // The worker connects first, because it may have to create the table.
    let until = roll_call.revision().await;
    sleep(POLL_INTERVAL).await;
    let table = roll_call.retry(|| target.presence_table()).await;
    roll_call.repeat_as_needed(table.as_deref(), until).await
}

fn tracks_presence(settings: &Settings) -> bool {
    let captures = |pattern| {
        let mut topics = settings.topics.iter();
        topics.any(|topic| topic.as_str().starts_with("$SYS/") && topic.overlaps(pattern))
    };
    !settings.reads_stream && captures(CONNECTED_PATTERN) && captures(DISCONNECTED_PATTERN)
}

struct RollCall<'a> {
    sink: ObjectId,
    name: &'a str,
    /// `None` if the sink spans all tenants. Its table is then never a presence table.
    tenant: Option<TenantId>,
    max_bytes: u64,
    host: &'a dyn Host,
    directory: &'a dyn ClientDirectory,
    secrets: &'a Options,
    /// How many messages the partition had lost when its last complete roll call began. `None` if
    /// it needs one regardless. The sink's position stores this for the next worker.
    repaired_losses: Option<u64>,
    /// The sink has refused messages since the current roll call began.
    has_refused: bool,
    /// The most events to store at a time.
    chunk: usize,
}

impl RollCall<'_> {
    /// The sink has captured the events of all epochs after `until`, unless it has lost some.
    async fn repeat_as_needed(&mut self, table: Option<&dyn PresenceTable>, mut until: u64) -> ! {
        let mut reviewed = 0;
        let mut next_review = Instant::now();
        let mut rest = POLL_INTERVAL;
        loop {
            let has_missed = Some(self.observe().await.losses()) != self.repaired_losses;
            let is_due = table.is_some() && Instant::now() >= next_review;
            if !has_missed && !is_due {
                rest = POLL_INTERVAL;
                sleep(POLL_INTERVAL).await;
                continue;
            }
            // A waiting event could undo a correction.
            let losses = self.wait_for_room().await.losses();
            if reviewed > 0 || losses > 0 || self.has_refused {
                until = self.revision().await;
            }
            self.has_refused = false;
            // Otherwise, the older clients that a table lacks are those that it or the rule
            // excludes.
            if Some(losses) != self.repaired_losses {
                reviewed = 0;
            }
            self.take(table, reviewed..=until).await;
            reviewed = until + 1;
            if !self.has_refused {
                self.save(Some(losses)).await;
            }
            next_review = Instant::now() + REVIEW_INTERVAL;
            // A sink that keeps losing messages gets ever fewer roll calls.
            let rested = Instant::now() + rest;
            while Instant::now() < rested {
                sleep(POLL_INTERVAL).await;
                self.observe().await;
            }
            rest = (rest * 2).min(REVIEW_INTERVAL);
        }
    }

    async fn take(&mut self, table: Option<&dyn PresenceTable>, mut epochs: RangeInclusive<u64>) {
        let corrected = match table {
            Some(table) => self.correct_rows(table).await,
            None => 0,
        };
        // A row whose version has been reset needs its event again.
        if corrected > 0 {
            epochs = 0..=self.revision().await;
        }
        let mut repeated = 0;
        let mut next = next_page(self.tenant, "");
        while let Some(from) = next {
            let mut page = self.retry(|| self.directory.list(from.clone())).await;
            page.clients.retain(|client| {
                let is_captured = self.tenant.is_none_or(|tenant| tenant.owns(&client.id));
                is_captured && epochs.contains(&client.epoch)
            });
            if let Some(table) = table.filter(|_| !page.clients.is_empty()) {
                self.keep_missing(table, &mut page.clients).await;
            }
            repeated += page.clients.len();
            self.repeat_events(&page.clients).await;
            next = page.next.and_then(|from| next_page(self.tenant, &from));
            sleep(STEP_INTERVAL).await;
        }
        if repeated + corrected > 0 {
            tracing::info!(sink = self.name, repeated, corrected, "roll call completed");
        }
    }

    /// Returns the number of wrong rows.
    async fn correct_rows(&self, table: &dyn PresenceTable) -> usize {
        let mut corrected = 0;
        let mut after = String::new();
        loop {
            // The table is read first, so no correct row is ahead of what the cluster reports.
            let rows = self
                .retry(|| table.scan(&after, ClientPage::MAX_CLIENTS))
                .await;
            let Some(last) = rows.last() else {
                return corrected;
            };
            after.clone_from(&last.client);
            let ids: Vec<String> = rows.iter().map(|row| self.stored_id(row)).collect();
            let actual = self.retry(|| self.directory.look_up(ids.clone())).await;
            let mut wrong = Vec::new();
            for (row, epoch) in rows.iter().zip(actual.epochs) {
                if let Some(version) = correction(row, epoch, actual.revision) {
                    wrong.push((row, version));
                }
            }
            if !wrong.is_empty() {
                self.retry(|| table.mark_disconnected(&wrong)).await;
                corrected += wrong.len();
            }
            sleep(STEP_INTERVAL).await;
        }
    }

    /// Empty, as no client's is, if the row's ID could pass for that of another tenant.
    fn stored_id(&self, row: &PresenceRow) -> String {
        match self.tenant {
            Some(tenant) if !is_qualified(&row.client) => tenant.qualify(&row.client).into_owned(),
            _ => String::new(),
        }
    }

    async fn keep_missing(&self, table: &dyn PresenceTable, clients: &mut Vec<ConnectedClient>) {
        let ids: Vec<&str> = clients.iter().map(|client| plain(&client.id)).collect();
        let mut known = BTreeMap::new();
        for row in self.retry(|| table.find(&ids)).await {
            let epoch = epoch_of(&row);
            known.insert(row.client, epoch);
        }
        clients.retain(|client| known.get(plain(&client.id)) < Some(&client.epoch));
    }

    async fn repeat_events(&mut self, mut clients: &[ConnectedClient]) {
        while !clients.is_empty() {
            let started = Instant::now();
            let (chunk, rest) = clients.split_at(chunk_len(clients, self.chunk, self.max_bytes));
            let mut backoff = POLL_INTERVAL;
            while let Err(error) = self.store_events(chunk).await {
                self.back_off(&error, &mut backoff).await;
                self.wait_for_room().await;
            }
            sleep(STEP_INTERVAL).await;
            self.wait_for_room().await;
            self.chunk = if started.elapsed() > CHUNK_TIME {
                (self.chunk / 2).max(MIN_CHUNK)
            } else {
                self.chunk.max(chunk.len() * 2)
            };
            clients = rest;
        }
    }

    async fn store_events(&self, clients: &[ConnectedClient]) -> Result<(), Unavailable> {
        let mut by_node = BTreeMap::<NodeId, Vec<String>>::new();
        for client in clients {
            let ids = by_node.entry(NodeId::new(client.node)).or_default();
            ids.push(client.id.clone());
        }
        // The cluster announces the clients of a node that is down.
        self.host.view(&mut |view| {
            by_node.retain(|node, _| view.member(*node).is_some_and(|member| member.is_up()));
        });
        let mut requests = Vec::new();
        for (node, ids) in by_node {
            requests.push(self.directory.repeat_connected(node, self.sink, ids));
        }
        try_join_all(requests).await?;
        Ok(())
    }

    /// Waits until the sink has delivered what it holds now, and has room for a chunk.
    async fn wait_for_room(&mut self) -> Backlog {
        let now = self.host.cluster_time();
        let mut pause = STEP_INTERVAL;
        loop {
            let backlog = self.observe().await;
            if backlog.has_delivered(now) && backlog.has_room(self.max_bytes) {
                return backlog;
            }
            sleep(pause).await;
            pause = (pause + pause / 4).min(POLL_INTERVAL);
        }
    }

    /// Nothing counts the events that a full sink refuses, so this records that it was full.
    async fn observe(&mut self) -> Backlog {
        let mut is_refusing = false;
        self.host
            .view(&mut |view| is_refusing = view.catalog().status(self.sink).is_refusing());
        if is_refusing {
            self.has_refused = true;
            self.save(None).await;
        }
        let stats = self.retry(|| Box::pin(self.stats())).await;
        Backlog { stats, is_refusing }
    }

    async fn stats(&self) -> Result<ObjectStats, Unavailable> {
        let request = ObjectRequest::Stats(vec![self.sink]);
        match self.host.request_objects(request).await? {
            ObjectResponse::Stats(stats) if stats.len() == 1 => Ok(stats[0]),
            _ => Err(Unavailable::new("unexpected response from a core")),
        }
    }

    async fn revision(&self) -> u64 {
        let epochs = self.retry(|| self.directory.look_up(Vec::new())).await;
        epochs.revision
    }

    async fn save(&mut self, losses: Option<u64>) {
        if self.repaired_losses != losses {
            let position = losses.map_or_else(String::new, |count| to_position(self.sink, count));
            self.retry(|| self.host.save_position(self.sink, position.clone()))
                .await;
            self.repaired_losses = losses;
        }
    }

    async fn retry<'s, T>(&self, step: impl Fn() -> Attempt<'s, T>) -> T {
        let mut backoff = POLL_INTERVAL;
        loop {
            let error = match within(STEP_TIMEOUT, step()).await {
                Ok(value) => return value,
                Err(error) => error,
            };
            self.back_off(&error, &mut backoff).await;
        }
    }

    /// Logs a lasting failure once.
    async fn back_off(&self, error: &Unavailable, backoff: &mut Duration) {
        if *backoff * 2 == MAX_BACKOFF {
            let error = sanitize(&error.reason, self.secrets, MAX_ERROR_BYTES);
            tracing::warn!(sink = self.name, error, "roll call has failed; will retry");
        }
        sleep(*backoff).await;
        *backoff = (*backoff * 2).min(MAX_BACKOFF);
    }
}

struct Backlog {
    stats: ObjectStats,
    is_refusing: bool,
}

impl Backlog {
    const fn losses(&self) -> u64 {
        self.stats.dropped + self.stats.expired
    }

    const fn waiting(&self) -> u64 {
        self.stats
            .held
            .messages
            .saturating_sub(self.stats.dead_letters)
    }

    fn has_delivered(&self, until: Timestamp) -> bool {
        self.waiting() < MIN_CHUNK as u64 || self.stats.oldest.is_none_or(|oldest| oldest > until)
    }

    /// Dead letters have a limit of their own.
    fn has_room(&self, max_bytes: u64) -> bool {
        let mean_bytes = self.stats.held.bytes / self.stats.held.messages.max(1);
        !self.is_refusing && self.waiting() * mean_bytes <= max_bytes / 2
    }
}

/// A sink has one position, but each partition counts its losses from 0. The position thus has the
/// partition's number in its upper bits.
fn to_position(partition: ObjectId, losses: u64) -> String {
    PartitionOffset::new(partition, Offset::new(losses)).to_string()
}

/// `None` also for the position of a former partition, which may have missed events since.
fn parse_position(partition: ObjectId, position: &str) -> Option<u64> {
    let packed = Offset::new(position.parse().ok()?);
    let PartitionOffset { number, offset } = PartitionOffset::unpack(packed);
    (number == partition.partition_number()).then_some(offset.get())
}

/// The first stored client ID from `from` on that can be one of `tenant`.
fn next_page(tenant: Option<TenantId>, from: &str) -> Option<String> {
    let Some(tenant) = tenant else {
        return Some(from.to_owned());
    };
    let mut ranges = tenant.ranges().into_iter();
    let range = ranges.find(|range| range.extends_to(from))?;
    Some(from.max(range.start.as_str()).to_owned())
}

/// At least one client, and otherwise no more than an eighth of the sink.
fn chunk_len(clients: &[ConnectedClient], max_clients: usize, sink_bytes: u64) -> usize {
    let mut bytes = 0;
    let fitting = clients.iter().take(max_clients).take_while(|client| {
        bytes += EVENT_BYTES + 3 * client.id.len();
        bytes as u64 <= sink_bytes / 8
    });
    fitting.count().max(1)
}

fn epoch_of(row: &PresenceRow) -> u64 {
    u64::try_from(row.version).unwrap_or(0) / 2
}

/// The version with which a wrong row is marked as disconnected. `epoch` is that of the client's
/// connection, as of `revision`.
fn correction(row: &PresenceRow, epoch: Option<u64>, revision: u64) -> Option<i64> {
    // A version from a lost history would make the table ignore the client's events.
    if epoch_of(row) > epoch.unwrap_or(revision) {
        return Some(0);
    }
    // The real event may still come, with its reason and a higher version.
    (row.is_connected && epoch.is_none()).then_some(row.version)
}

#[cfg(test)]
mod tests {
    use quorate_model::message_log::objects::Amount;

    use super::*;

    #[test]
    fn only_rows_of_departed_clients_or_of_a_lost_history_are_corrected() {
        for (is_connected, version, epoch, expected) in [
            (true, 20, Some(10), None),
            (true, 20, Some(11), None),
            // The event precedes the release.
            (false, 21, Some(10), None),
            (false, 201, None, None),
            (true, 20, None, Some(20)),
            (false, 23, Some(10), Some(0)),
            (false, 203, None, Some(0)),
        ] {
            let row = PresenceRow {
                client: String::new(),
                is_connected,
                version,
            };
            assert_eq!(correction(&row, epoch, 100), expected, "{row:?} {epoch:?}");
        }
    }

    #[test]
    fn roll_call_waits_for_a_backlog_but_not_for_dead_letters() {
        let backlog = |dead_letters| Backlog {
            stats: ObjectStats {
                held: Amount {
                    messages: 100,
                    bytes: 60_000,
                },
                dead_letters,
                oldest: Some(Timestamp::new(5)),
                ..ObjectStats::default()
            },
            is_refusing: false,
        };
        assert!(!backlog(0).has_room(100_000));
        assert!(!backlog(0).has_delivered(Timestamp::new(5)));
        assert!(backlog(0).has_delivered(Timestamp::new(4)));
        assert!(backlog(99).has_room(100_000));
        assert!(backlog(99).has_delivered(Timestamp::new(5)));
    }

    #[test]
    fn position_of_a_former_partition_causes_a_roll_call() {
        let first = ObjectId::new(7);
        let later = first.partition(1);
        assert_eq!(to_position(first, 5), "5");
        assert_eq!(parse_position(first, "5"), Some(5));
        assert_eq!(parse_position(first, ""), None);
        assert_eq!(parse_position(later, &to_position(first, 0)), None);
        assert_eq!(parse_position(later, &to_position(later, 5)), Some(5));
    }

    #[test]
    fn pages_skip_the_clients_of_other_tenants() {
        let client = |tenant| TenantId::new(tenant).qualify("c").into_owned();
        let second = Some(TenantId::new(2));
        let start = TenantId::new(2).qualify("").into_owned();
        assert_eq!(next_page(second, &client(1)), Some(start));
        assert_eq!(next_page(second, &client(2)), Some(client(2)));
        assert_eq!(next_page(second, &client(3)), None);
        let after_all = next_page(Some(TenantId::DEFAULT), &client(1)).unwrap();
        assert!(client(3) < after_all && after_all < client(0));
    }

    #[test]
    fn chunk_takes_at_most_an_eighth_of_the_sink() {
        let client = |epoch| ConnectedClient {
            id: "x".repeat(512),
            node: 1,
            epoch,
        };
        let clients: Vec<_> = (0..100).map(client).collect();
        assert_eq!(chunk_len(&clients, 16, 1 << 30), 16);
        assert_eq!(chunk_len(&clients, 16, 64 << 10), 4);
        assert_eq!(chunk_len(&clients, 16, 1), 1);
    }
}
