//! Reads the message log as a broker does: the tail of each shard, and a catch-up for each connect.

use futures::future::join_all;
use quorate_model::ids::{Offset, Revision};
use quorate_model::message_log::{CatchUpRead, LogRead, ReadDepth};
use quorate_replicant::Replicant;
use quorate_transport::{Backoff, LogError, MessageLog};
use tokio::sync::mpsc::Sender;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::input::Event;
use super::sessions::FollowUp;

pub(super) struct LogReader {
    replicant: Replicant,
    log: MessageLog,
    /// A core must have applied this revision to know which messages the tail needs.
    latest_claim: watch::Sender<Revision>,
    tails: JoinSet<()>,
}

impl LogReader {
    pub(super) fn new(replicant: Replicant) -> Self {
        Self {
            log: replicant.message_log(),
            replicant,
            latest_claim: watch::Sender::new(Revision::default()),
            tails: JoinSet::new(),
        }
    }

    /// Follows each shard from its end, and returns those offsets.
    pub(super) async fn start_tails(&mut self, events: &Sender<Event>) -> Vec<Offset> {
        let shard_count = self.wait_for_shards().await;
        let mut ends = Vec::new();
        for shard in 0..shard_count {
            let read = LogRead {
                shard,
                from: LogRead::END,
                min_revision: Revision::default(),
            };
            let response = retry(|| self.log.read_tail(read)).await;
            let from = response.batch.next;
            ends.push(from);
            self.tails.spawn(follow_tail(
                self.log.clone(),
                LogRead { from, ..read },
                self.latest_claim.subscribe(),
                events.clone(),
            ));
        }
        ends
    }

    async fn wait_for_shards(&self) -> u8 {
        let mut backoff = Backoff::default();
        loop {
            let mut count = None;
            self.replicant
                .view(|view| count = view.shard_map().map(|map| map.current().shards.end));
            if let Some(count) = count {
                return count;
            }
            backoff.wait().await;
        }
    }

    /// Makes the reads with which the granted sessions start, and discards their messages.
    pub(super) async fn catch_up(&self, follow_up: &FollowUp, ends: &[Offset]) {
        if follow_up.granted.is_empty() {
            return;
        }
        self.latest_claim.send_replace(follow_up.revision);
        let mut reads = Vec::new();
        for (shard, end) in (0_u8..).zip(ends) {
            let sessions = follow_up.granted.iter().map(|(client, cursors)| {
                let cursor = cursors.iter().find(|cursor| cursor.shard == shard);
                let next = cursor.map(|cursor| cursor.next).unwrap_or_default();
                (client.clone(), next)
            });
            reads.push(self.catch_up_shard(CatchUpRead {
                shard,
                min_revision: follow_up.revision,
                min_end: *end,
                depth: ReadDepth::Recent,
                max_session_kib: None,
                sessions: sessions.collect(),
            }));
        }
        join_all(reads).await;
    }

    /// The devices have no long backlogs, so one read of each depth is enough.
    async fn catch_up_shard(&self, mut read: CatchUpRead) {
        let batch = retry(|| self.log.catch_up(read.clone())).await;
        let sessions = std::mem::take(&mut read.sessions);
        for ((client, _), progress) in sessions.into_iter().zip(batch.sessions) {
            if progress.oldest_unread.is_some() {
                read.sessions.push((client, progress.next));
            }
        }
        if !read.sessions.is_empty() {
            read.depth = ReadDepth::All;
            retry(|| self.log.catch_up(read.clone())).await;
        }
    }
}

async fn follow_tail(
    log: MessageLog,
    mut read: LogRead,
    latest_claim: watch::Receiver<Revision>,
    events: Sender<Event>,
) {
    let shard = read.shard;
    loop {
        read.min_revision = *latest_claim.borrow();
        let batch = retry(|| log.read_tail(read)).await.batch;
        read.from = read.from.max(batch.next);
        if events.send(Event::Tail { shard, batch }).await.is_err() {
            return;
        }
    }
}

async fn retry<T, F>(read: impl Fn() -> F) -> T
where
    F: Future<Output = Result<T, LogError>>,
{
    let mut backoff = Backoff::default();
    loop {
        match read().await {
            Ok(response) => return response,
            Err(error) => tracing::info!(%error, "failed to read the message log; retrying"),
        }
        backoff.wait().await;
    }
}
