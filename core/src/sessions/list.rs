//! Lists persistent sessions for the admin API, counting each session's backlog as far as time
//! allows.

use std::time::Duration;

use quorate_model::ids::Revision;
use quorate_model::protocol::control::{
    ControlRefusal, SessionBacklog, SessionReport, SessionReports,
};
use quorate_model::session::client_id::ClientId;
use quorate_model::state::SessionsSnapshot;
use tokio::time::Instant;

use crate::message_log::shards::Shards;
use crate::message_log::{FilterSet, Shard};
use crate::peers::client::unavailable;
use crate::state::core::Core;

/// Maximum number of clients in one response: the admin API's largest page, plus one to tell
/// whether another page follows.
pub(crate) const MAX_CLIENTS_PER_RESPONSE: u32 = 1_001;
const MAX_FILTERS: usize = 1_000;
/// Time allowed for counting the backlogs of all listed sessions together.
const COUNT_TIME_LIMIT: Duration = Duration::from_millis(200);
/// Limit on the messages counted per session and shard.
const MAX_COUNTED_MESSAGES: usize = 10_000;
/// When ordering by backlog, this many sessions with the highest lag are examined. Lag counts all
/// messages after a session's cursors, whether they match or not.
const BACKLOG_CANDIDATES: usize = 1_000;
const READ_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) enum SessionOrder {
    /// The sessions that contain `search`, in client ID order, starting at `from`.
    ByClientId { search: String, from: String },
    /// Highest lag first, and sessions with an empty backlog last.
    ByBacklog,
}

/// An empty string is not a valid client ID, and stands for the first page.
pub(crate) fn start_of_page(from: String) -> ClientId {
    ClientId::new(from).unwrap_or_else(|_| ClientId::min_value())
}

pub(crate) async fn list(
    core: &Core,
    shards: &Shards,
    order: SessionOrder,
    limit: u32,
) -> Result<SessionReports, ControlRefusal> {
    let limit = limit.min(MAX_CLIENTS_PER_RESPONSE) as usize;
    let shards = shards.all();
    let untrimmed_offsets: Vec<_> = shards.iter().map(Shard::retained).collect();
    // Try to catch up, but list the sessions even without a quorum.
    let _ = core.read_with_timeout(READ_TIMEOUT, |_| ()).await;
    let snapshot = core.read_stale(|state| state.sessions_snapshot());
    let (sessions, revision) = (snapshot.value, snapshot.revision);
    let is_by_backlog = matches!(order, SessionOrder::ByBacklog);
    // Select the sessions on a blocking thread, as there may be a million of them.
    let task = tokio::task::spawn_blocking(move || {
        let (clients, total) = match order {
            SessionOrder::ByClientId { search, from } => {
                sessions.search(&search, start_of_page(from), limit)
            }
            SessionOrder::ByBacklog => {
                let lagging =
                    sessions.most_lagging(&untrimmed_offsets, limit.max(BACKLOG_CANDIDATES));
                (lagging, sessions.count())
            }
        };
        // Topic filters are reported only when a single session is looked up by its ID.
        let max_filters = if limit == 1 && !is_by_backlog {
            MAX_FILTERS
        } else {
            0
        };
        let reports = clients.iter();
        let reports =
            reports.filter_map(|client| sessions.report(client, &untrimmed_offsets, max_filters));
        let reports = SessionReports {
            sessions: reports.collect(),
            total: total as u64,
        };
        (reports, sessions)
    });
    let (mut listing, sessions) = task.await.map_err(unavailable)?;
    let deadline = Instant::now() + COUNT_TIME_LIMIT;
    for session in &mut listing.sessions {
        if Instant::now() >= deadline {
            break;
        }
        session.backlog =
            count_backlog(&shards, &sessions, &session.client, (revision, deadline)).await;
    }
    if is_by_backlog {
        // A session can lag far behind without any matching messages. Move those to the end.
        let has_empty_backlog = |session: &SessionReport| {
            let backlog = session.backlog.as_ref();
            backlog.is_some_and(|backlog| backlog.complete && backlog.messages == 0)
        };
        listing.sessions.sort_by_key(has_empty_backlog);
        listing.sessions.truncate(limit);
    }
    // A session without an expiry time is connected: look up its node.
    core.read_local(|state| {
        for session in listing
            .sessions
            .iter_mut()
            .filter(|session| session.expires.is_none())
        {
            session.node = state.owner(&session.client).map(|owner| owner.node);
        }
    });
    Ok(listing)
}

/// Counts the messages that the log holds for a session. Returns `None` if that cannot be
/// determined. `revision` is the Raft index at which `sessions` was copied.
async fn count_backlog(
    shards: &[Shard],
    sessions: &SessionsSnapshot,
    client: &ClientId,
    (revision, deadline): (Revision, Instant),
) -> Option<SessionBacklog> {
    let mut total = SessionBacklog {
        messages: 0,
        bytes: 0,
        complete: true,
    };
    let Some(retention_need) = sessions.retention_need(client, shards.len()) else {
        // Without subscriptions served from the log, a client has no backlog. That of a group,
        // which is stored as a session too, is unknown.
        return client.to_group().is_none().then_some(total);
    };
    let mut filters = FilterSet::from_revisions(&retention_need.filters);
    for (shard, cursor) in shards.iter().zip(retention_need.cursors) {
        let (untrimmed_offsets, limits) = (shard.retained(), (MAX_COUNTED_MESSAGES, deadline));
        let counted = shard.scan_backlog(
            cursor.max(untrimmed_offsets.start),
            revision,
            &mut filters,
            limits,
        );
        let (backlog, scanned_to) = counted.await.ok()?;
        total.messages += backlog.len() as u64;
        total.bytes += backlog.iter().map(|message| message.bytes).sum::<u64>();
        total.complete &= scanned_to >= untrimmed_offsets.end;
    }
    Some(total)
}
