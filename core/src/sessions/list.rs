//! Lists persistent sessions and logged groups for the admin API, counting their backlogs as far as
//! time allows.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use quorate_model::ids::Revision;
use quorate_model::message_log::{BacklogQuery, BacklogSpan, LogLayout, ShardBacklogs};
use quorate_model::protocol::control::{ControlRefusal, SessionBacklog, SessionReports};
use quorate_model::session::client_id::ClientId;
use quorate_model::session::reader_id::ReaderId;

use crate::message_log::server::LogServer;
use crate::peers::client::unavailable;

/// Maximum number of clients in one response: the admin API's largest page, plus one to tell
/// whether another page follows.
pub(crate) const MAX_CLIENTS_PER_RESPONSE: u32 = 1_001;
const MAX_FILTERS: usize = 1_000;
/// Time allowed for counting the backlogs of all listed sessions together.
const COUNT_TIME_LIMIT_MS: u64 = 200;
/// The number of sessions, chosen by highest lag, whose backlogs are counted to sort by backlog.
/// The shards' leaders add further candidates. A session's lag is the number of messages after its
/// cursors, whether or not they match its subscriptions.
const BACKLOG_CANDIDATES: usize = 1_000;
const READ_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) enum SessionOrder {
    /// The sessions that contain `search`, in name order, starting at `from`.
    ByName { search: String, from: String },
    /// Largest backlog first.
    ByBacklog,
}

/// An empty string is not a valid client ID, and stands for the first page.
pub(crate) fn start_of_page(from: String) -> ClientId {
    ClientId::new(from).unwrap_or_else(|_| ClientId::min_value())
}

pub(crate) async fn list(
    log: &LogServer,
    order: SessionOrder,
    limit: u32,
) -> Result<SessionReports, ControlRefusal> {
    let core = log.peers.core();
    let limit = limit.min(MAX_CLIENTS_PER_RESPONSE) as usize;
    // Try to catch up, but list the sessions even without a quorum.
    let _ = core.read_with_timeout(READ_TIMEOUT, |_| ()).await;
    let snapshot = core.read_stale(|state| state.sessions_snapshot());
    let sessions = snapshot.value;
    let revision = snapshot.revision;
    let shards = measure(log, revision, &[]).await;
    let is_by_backlog = matches!(order, SessionOrder::ByBacklog);
    // Select the sessions on a blocking thread, as there may be millions of them.
    let task = tokio::task::spawn_blocking(move || {
        let stored: Vec<_> = shards.iter().map(|shard| shard.start..shard.end).collect();
        let (readers, total) = match order {
            SessionOrder::ByName { search, from } => sessions.search(&search, &from, limit),
            SessionOrder::ByBacklog => {
                let mut readers = sessions.most_lagging(&stored, limit.max(BACKLOG_CANDIDATES));
                let mut known: BTreeSet<ReaderId> = readers.iter().cloned().collect();
                let largest = shards.into_iter().flat_map(|shard| shard.largest);
                readers.extend(largest.filter(|reader| known.insert(reader.clone())));
                (readers, sessions.count())
            }
        };
        // Topic filters are reported only when a single session is looked up by its ID.
        let max_filters = if limit == 1 && !is_by_backlog {
            MAX_FILTERS
        } else {
            0
        };
        let reports = readers.iter();
        let reports = reports.filter_map(|reader| sessions.report(reader, &stored, max_filters));
        SessionReports {
            sessions: reports.collect(),
            total: total as u64,
        }
    });
    let mut listing = task.await.map_err(unavailable)?;
    let readers: Vec<ReaderId> = listing.sessions.iter().map(|s| s.reader.clone()).collect();
    let shards = measure(log, revision, &readers).await;
    for (index, session) in listing.sessions.iter_mut().enumerate() {
        let spans = shards.iter().filter_map(|shard| shard.sessions.get(index));
        let total = BacklogSpan::total(spans.flatten());
        session.backlog = Some(SessionBacklog {
            messages: total.messages,
            bytes: total.bytes,
            complete: shards.iter().all(|shard| shard.is_complete),
        });
    }
    if is_by_backlog {
        (listing.sessions).sort_by_key(|s| Reverse(s.backlog.as_ref().map(|b| b.messages)));
        listing.sessions.truncate(limit);
    }
    // A session without an expiry time is connected: look up its node.
    core.read_local(|state| {
        for session in &mut listing.sessions {
            if let ReaderId::Session(client) = &session.reader
                && session.expires.is_none()
            {
                session.node = state.owner(client).map(|owner| owner.node);
            }
        }
    });
    Ok(listing)
}

/// Measures the backlogs in every shard. One that cannot be reached is empty and incomplete.
async fn measure(log: &LogServer, revision: Revision, readers: &[ReaderId]) -> Vec<ShardBacklogs> {
    let core = log.peers.core();
    let count = core.read_local(|state| state.view().log_layout().map(LogLayout::shard_count));
    let queries = (0..count.unwrap_or(0)).map(|shard| async move {
        let query = BacklogQuery {
            shard,
            min_revision: revision,
            readers: readers.to_vec(),
            max_spans: 2,
            time_limit_ms: COUNT_TIME_LIMIT_MS,
        };
        log.backlogs(query).await.unwrap_or_default()
    });
    join_all(queries).await
}
