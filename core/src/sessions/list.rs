//! Lists persistent sessions and logged groups, with their backlogs, for the admin API.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use futures::future::join_all;
use quorate_model::ids::{Revision, TenantId, Timestamp};
use quorate_model::message_log::{BacklogQuery, BacklogSize, SurveyQuery};
use quorate_model::protocol::control::{
    ControlRefusal, MAX_PAGE_KEY_BYTES, SessionBacklog, SessionOrder, SessionReports,
};
use quorate_model::session::reader_id::ReaderId;
use quorate_model::session::report::SessionReport;
use quorate_model::state::Rebuild;
use quorate_transport::LogError;

use crate::message_log::server::LogServer;
use crate::peers::client::unavailable;

/// Maximum number of clients in one response: the admin API's largest page, plus one to tell
/// whether another page follows.
pub(crate) const MAX_CLIENTS_PER_RESPONSE: u32 = 1_001;
const MAX_FILTERS: usize = 1_000;
/// A shard that takes longer to measure is left out, and the backlogs are marked as incomplete.
const MEASURE_TIMEOUT: Duration = Duration::from_millis(1_500);
const READ_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) async fn list(
    log: &LogServer,
    tenant: TenantId,
    order: SessionOrder,
    limit: u32,
) -> Result<SessionReports, ControlRefusal> {
    let core = log.peers.core();
    let limit = limit.min(MAX_CLIENTS_PER_RESPONSE) as usize;
    // Try to catch up, but list the sessions even without a quorum.
    let _ = core.read_with_timeout(READ_TIMEOUT, |_| ()).await;
    let snapshot = core.read_complete(|state| (state.sessions_snapshot(), state.owners_snapshot()));
    let snapshot = snapshot.map_err(unavailable)?;
    let (sessions, owners) = snapshot.value;
    let revision = snapshot.revision;
    let shards = session_shards(log);
    let sizes = join_all(shards.iter().map(|shard| within_timeout(log.size(*shard)))).await;
    // Indexed by shard.
    let mut stored = Vec::new();
    for (shard, size) in shards.iter().zip(sizes) {
        let size = size.unwrap_or_default();
        stored.resize(usize::from(*shard), Range::default());
        stored.push(size.start..size.end);
    }
    let is_by_backlog = matches!(order, SessionOrder::ByBacklog);
    let largest = if is_by_backlog {
        largest_backlogs(log, tenant, shards, revision).await
    } else {
        Vec::new()
    };
    // Select the sessions on a blocking thread, as there may be millions of them.
    let task = tokio::task::spawn_blocking(move || {
        let (mut readers, total) = match order {
            SessionOrder::ByName { search, from } => sessions.search(tenant, &search, &from, limit),
            SessionOrder::ByBacklog => {
                let mut readers = largest;
                if readers.len() < limit {
                    let known: BTreeSet<ReaderId> = readers.iter().cloned().collect();
                    let lagging = sessions.most_lagging(tenant, &stored, limit).into_iter();
                    readers.extend(lagging.filter(|reader| !known.contains(reader)));
                }
                (readers, sessions.count_in(tenant))
            }
        };
        truncate_by_size(&mut readers, |reader| reader.plain_name().len());
        // Topic filters are reported only when a single session is looked up by its ID.
        let max_filters = if limit == 1 && !is_by_backlog {
            MAX_FILTERS
        } else {
            0
        };
        let reports = readers.iter();
        let reports = reports.filter_map(|reader| sessions.report(reader, &stored, max_filters));
        let mut reports: Vec<SessionReport> = reports.collect();
        // A session without an expiry time is connected: look up its node.
        for report in &mut reports {
            if let ReaderId::Session(client) = &report.reader
                && report.expires.is_none()
            {
                report.node = owners.node_of(client);
            }
        }
        SessionReports {
            sessions: reports,
            total: total as u64,
        }
    });
    let mut listing = task.await.map_err(unavailable)?;
    let readers = Vec::from_iter(
        listing
            .sessions
            .iter()
            .map(|session| session.reader.clone()),
    );
    let backlogs = measure_backlogs(log, revision, &readers).await;
    for (session, backlog) in listing.sessions.iter_mut().zip(backlogs) {
        // The offsets that a restore or recovery has skipped are no messages.
        if Rebuild::lies_between(0, session.lag) {
            session.lag = backlog.messages;
        }
        session.backlog = Some(backlog);
    }
    if is_by_backlog {
        (listing.sessions).sort_by_key(|s| Reverse(s.backlog.as_ref().map(|b| b.messages)));
        listing.sessions.truncate(limit);
    }
    Ok(listing)
}

/// Ends `rows` with the first that exceeds a page, so that the caller sees that another page
/// follows. Clients choose the names, and each can have 64 KiB.
pub(crate) fn truncate_by_size<T>(rows: &mut Vec<T>, name_bytes: impl Fn(&T) -> usize) {
    let mut bytes = 0;
    let first_beyond = rows.iter().position(|row| {
        bytes += name_bytes(row);
        bytes > MAX_PAGE_KEY_BYTES
    });
    if let Some(index) = first_beyond {
        rows.truncate(index + 1);
    }
}

/// The tenant's sessions and groups with the most messages, as far as a survey shows.
async fn largest_backlogs(
    log: &LogServer,
    tenant: TenantId,
    shards: Vec<u8>,
    revision: Revision,
) -> Vec<ReaderId> {
    let surveys = shards.into_iter().map(|shard| {
        within_timeout(log.survey(SurveyQuery {
            shard,
            min_revision: revision,
            until: Timestamp::NEVER,
            offline_above: None,
        }))
    });
    let surveys = join_all(surveys).await.into_iter().flatten();
    let holders = surveys.flat_map(|survey| survey.holders);
    let mut messages = BTreeMap::<ReaderId, u64>::new();
    let consumers = holders.flat_map(|holder| holder.consumers);
    for (consumer, usage) in consumers.filter(|(consumer, _)| consumer.tenant() == tenant) {
        *messages.entry(consumer).or_default() += usage.size.messages;
    }
    let mut largest = Vec::from_iter(messages);
    largest.sort_by_key(|(_, messages)| Reverse(*messages));
    largest.truncate(MAX_CLIENTS_PER_RESPONSE as usize);
    largest.into_iter().map(|(consumer, _)| consumer).collect()
}

fn session_shards(log: &LogServer) -> Vec<u8> {
    log.peers.core().read_local(|state| {
        let map = state.view().shard_map();
        map.map_or_else(Vec::new, |map| map.session_shards().collect())
    })
}

/// Returns the backlog of each of `readers`, as of `revision` or later.
pub(crate) async fn measure_backlogs(
    log: &LogServer,
    revision: Revision,
    readers: &[ReaderId],
) -> Vec<SessionBacklog> {
    let queries = session_shards(log).into_iter().map(|shard| {
        within_timeout(log.backlogs(BacklogQuery {
            shard,
            min_revision: revision,
            until: Timestamp::NEVER,
            readers: readers.to_vec(),
            max_spans: 1,
        }))
    });
    let measured = join_all(queries).await;
    let complete = measured.iter().all(Option::is_some);
    let total = |index: usize| {
        let backlogs = measured.iter().flatten();
        let spans = backlogs
            .filter_map(|shard| shard.readers.get(index))
            .flatten();
        let size: BacklogSize = spans.map(|span| span.size).sum();
        SessionBacklog {
            messages: size.messages,
            bytes: size.bytes,
            complete,
        }
    };
    (0..readers.len()).map(total).collect()
}

async fn within_timeout<T>(query: impl Future<Output = Result<T, LogError>>) -> Option<T> {
    tokio::time::timeout(MEASURE_TIMEOUT, query)
        .await
        .ok()?
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_ends_with_the_first_name_that_exceeds_a_page() {
        let half = MAX_PAGE_KEY_BYTES / 2;
        let mut rows = vec![half, half];
        truncate_by_size(&mut rows, |bytes| *bytes);
        assert_eq!(rows, [half, half]);

        rows.extend([1, 2, 3]);
        truncate_by_size(&mut rows, |bytes| *bytes);
        assert_eq!(rows, [half, half, 1]);
    }
}
