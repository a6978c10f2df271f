//! What operators ask about sessions that the cluster keeps.

use std::time::Duration;

use quorate_model::ids::Revision;
use quorate_model::protocol::control::{
    ControlRefusal, SessionBacklog, SessionReport, SessionReports,
};
use quorate_model::session::client_id::ClientId;
use quorate_model::state::SessionsSnapshot;
use tokio::time::Instant;

use crate::api::control::{ControlService, MOST_CLIENTS, undecided};
use crate::message_log::{FilterSet, Shard};

/// Of one session.
const MOST_FILTERS: usize = 1_000;
/// For all whose messages are counted, as long as there is time.
const COUNT: Duration = Duration::from_millis(300);
/// Of one session and one shard.
const MOST_COUNTED: usize = 10_000;
/// Those are looked at for whom the log has the most since they were there, for them or for others.
const CANDIDATES: usize = 1_000;
/// What was changed a moment ago is to be seen. Without a leader, what this core knows will do.
const CONFIRM: Duration = Duration::from_millis(500);

pub(crate) enum ListedSession {
    From(String),
    Neediest,
}

pub(crate) async fn list(
    control: &ControlService,
    listed: ListedSession,
    limit: u32,
) -> Result<SessionReports, ControlRefusal> {
    let limit = limit.min(MOST_CLIENTS) as usize;
    let shards = control.shards.all();
    let held: Vec<_> = shards.iter().map(Shard::held).collect();
    let _ = control.core.read_within(CONFIRM, |_| ()).await;
    let kept = control.core.read_stale(|state| state.kept_sessions());
    let (sessions, known) = (kept.value, kept.revision);
    let is_by_need = matches!(listed, ListedSession::Neediest);
    // There may be a million of them.
    let found = tokio::task::spawn_blocking(move || {
        let clients = match listed {
            // No client has the id that is empty.
            ListedSession::From(from) => sessions.clients_from(ClientId::new(from).ok(), limit),
            ListedSession::Neediest => sessions.neediest(&held, limit.max(CANDIDATES)),
        };
        let most_filters = if limit == 1 && !is_by_need {
            MOST_FILTERS
        } else {
            0
        };
        let reports = clients.iter();
        let reports = reports.filter_map(|client| sessions.report(client, &held, most_filters));
        let reports = SessionReports {
            sessions: reports.collect(),
            total: sessions.count() as u64,
        };
        (reports, sessions)
    });
    let (mut found, sessions) = found.await.map_err(undecided)?;
    let until = Instant::now() + COUNT;
    for session in &mut found.sessions {
        if Instant::now() >= until {
            break;
        }
        session.waiting = count(&shards, &sessions, &session.client, (known, until)).await;
    }
    if is_by_need {
        // Nothing is kept for those whom nothing waits for.
        let has_none = |session: &SessionReport| {
            let waiting = session.waiting.as_ref();
            waiting.is_some_and(|waiting| waiting.is_all && waiting.messages == 0)
        };
        found.sessions.sort_by_key(has_none);
        found.sessions.truncate(limit);
    }
    control.core.read_stale(|state| {
        for session in found.sessions.iter_mut().filter(|it| it.ends.is_none()) {
            session.node = state.owner(&session.client).map(|owner| owner.node);
        }
    });
    Ok(found)
}

/// What the log has for a client. Nobody knows if it cannot be read.
async fn count(
    shards: &[Shard],
    sessions: &SessionsSnapshot,
    client: &ClientId,
    (known, until): (Revision, Instant),
) -> Option<SessionBacklog> {
    let mut sum = SessionBacklog {
        messages: 0,
        bytes: 0,
        is_all: true,
    };
    let Some(need) = sessions.need_of(client, shards.len()) else {
        return client.to_group().is_none().then_some(sum);
    };
    let mut wanted = FilterSet::since(&need.filters);
    for (shard, next) in shards.iter().zip(need.next) {
        let (held, bounds) = (shard.held(), (MOST_COUNTED, until));
        let counted = shard.count(next.max(held.start), known, &mut wanted, bounds);
        let (waiting, next) = counted.await.ok()?;
        sum.messages += waiting.len() as u64;
        sum.bytes += waiting.iter().map(|it| it.bytes).sum::<u64>();
        sum.is_all &= next >= held.end;
    }
    Some(sum)
}
