//! The leader's part in the space of a shard: it lets go of what no session needs any more.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quorate_model::ids::{Epoch, NodeId, Offset, Revision, SessionId, Timestamp};
use quorate_model::mutant::Mutant;
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;
use quorate_model::state::{LaggingSession, SessionsSnapshot};
use quorate_raft_store::StoreError;
use tokio::time::Instant;

use crate::api::control::ControlService;
use crate::config::millis;
use crate::message_log::retention::cursor_advance;
use crate::message_log::{FilterSet, Shard, ShardStats};
use crate::metrics::Role;

const LOOK: Duration = Duration::from_secs(2);
const CONFIRM: Duration = Duration::from_secs(3);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// A session that has so many messages before it is asked whether it wants them.
const FAR_BEHIND: u64 = 50_000;
/// Others wait for the next time.
const MOST_ASKED: usize = 1_000;
const SEARCH: Duration = Duration::from_millis(200);
/// What is lost is counted for so long at most. Meanwhile the log is larger than it may be.
const COUNT: Duration = Duration::from_secs(1);
const MOST_SETTLED: usize = 100_000;
const SAID_AGAIN: Duration = Duration::from_secs(60);

/// Runs as long as the life does.
pub(crate) async fn run(control: Arc<ControlService>, shard: Shard) {
    let config = control.core.config();
    let (max_age, Some(limit_bytes)) = (config.max_message_age, config.max_log_bytes) else {
        return;
    };
    let (mut settled, mut said) = (Settled::new(), None::<Instant>);
    loop {
        tokio::time::sleep(LOOK).await;
        let keeps_all = control.core.planted().is(Mutant::KeptForever);
        if keeps_all || shard.replica.metrics().role != Role::Leader {
            continue;
        }
        let shards = control.shards.all().len().max(1) as u64;
        // If they are kept however old they are, none was written before that.
        let since = max_age.map_or_else(Timestamp::default, |max_age| {
            let age_ms = millis(max_age);
            // As its entries are dated.
            shard.replica.entry_time().minus_millis(age_ms)
        });
        let holdings = shard.holdings(limit_bytes / shards, since);
        // After that: whoever has subscribed before any of those messages came is known then.
        let needs = control.core.read_within(CONFIRM, |state| {
            let members = state.view().members().map(|member| member.id);
            (state.kept_sessions(), members.collect(), state.revision())
        });
        let Ok(needs) = needs.await else {
            continue;
        };
        let (sessions, members, known) = needs.value;
        if settled.len() > MOST_SETTLED {
            settled.clear();
        }
        let needs = (sessions, known);
        let passed = pass_over(&control, &shard, &needs, holdings.end, &mut settled);
        if let Err(error) = passed.await {
            tracing::warn!(shard = shard.number, %error, "the message log cannot be searched");
        }
        let (sessions, known) = needs;
        let is_freed_early = control.core.planted().is(Mutant::FreedEarly);
        // Looking at all of them takes a while.
        let is_kept = holdings.free < holdings.end && !is_freed_early;
        let slowest = is_kept.then(|| sessions.slowest(shard.number)).flatten();
        let needs = Needs {
            slowest: slowest.map(|(next, _)| next),
            sessions: sessions.remaining(&holdings.publishers),
            members,
        };
        let lost = match needs.is_cut_short(&holdings) {
            true => Lost::count(&shard, &sessions, known, needs.free_before(&holdings)).await,
            false => Lost::default(),
        };
        if let Some(free) = free(&holdings, &needs) {
            let freed = shard.replica.propose_within(vec![free], COMMIT_TIMEOUT);
            if let Err(error) = freed.await {
                tracing::debug!(shard = shard.number, %error, "nothing is freed yet");
                continue;
            }
            control.shards.dropped.fetch_add(lost.messages, Relaxed);
            if lost.messages > 0 && said.is_none_or(|last| last + SAID_AGAIN <= Instant::now()) {
                said = Some(Instant::now());
                lost.warn(shard.number);
            }
        }
    }
}

/// Sessions that are known to want the message that they have come to, for as long as nobody has
/// claimed them.
type Settled = BTreeMap<ClientId, (Epoch, Offset)>;

/// Has the sessions of clients that are away go past what they do not want, so that it is not kept
/// for them.
async fn pass_over(
    control: &ControlService,
    shard: &Shard,
    needs: &(SessionsSnapshot, Revision),
    end: Offset,
    settled: &mut Settled,
) -> Result<(), StoreError> {
    let (sessions, known) = needs;
    let is_open = |client: &ClientId, next| settled.get(client) != Some(&next);
    let behind = sessions.far_behind(shard.number, end, (FAR_BEHIND, MOST_ASKED), is_open);
    let until = Instant::now() + SEARCH;
    let mut passed = Vec::new();
    for LaggingSession {
        client,
        epoch,
        next,
        filters,
    } in behind
    {
        let mut wanted = FilterSet::new(filters.iter().map(|(filter, _)| filter));
        let found = shard.search(next, *known, &mut wanted, until).await?;
        let first = found.messages().next().map(|message| message.number);
        let wanted_from = first.unwrap_or(found.next).min(end);
        if first.is_some_and(|first| first < end) {
            settled.insert(client.clone(), (epoch, wanted_from));
        }
        if wanted_from > next {
            passed.push((client, wanted_from));
        }
        if Instant::now() >= until {
            break;
        }
    }
    if let Err(error) = cursor_advance::pass_over(control, shard.number, passed, false).await {
        tracing::debug!(shard = shard.number, %error, "what nobody wants is kept for now");
    }
    Ok(())
}

/// What the cluster still needs of a shard.
struct Needs {
    /// The first message that a session may need.
    slowest: Option<Offset>,
    sessions: BTreeSet<SessionId>,
    members: BTreeSet<NodeId>,
}

impl Needs {
    fn first_needed(&self, holdings: &ShardStats) -> Offset {
        let needed = self.slowest.unwrap_or(holdings.end);
        needed.min(holdings.end).max(holdings.free)
    }

    /// All before it goes, needed or not.
    fn free_before(&self, holdings: &ShardStats) -> Offset {
        let needed = self.first_needed(holdings);
        needed.max(holdings.first_within).max(holdings.first_young)
    }

    /// Whether a session may lose messages.
    fn is_cut_short(&self, holdings: &ShardStats) -> bool {
        self.free_before(holdings) > self.first_needed(holdings)
    }
}

/// What sessions will not get, as far as there was time to count it.
#[derive(Debug, Default)]
struct Lost {
    messages: u64,
    sessions: usize,
    client: Option<ClientId>,
}

impl Lost {
    /// If all messages before that one go.
    async fn count(
        shard: &Shard,
        sessions: &SessionsSnapshot,
        known: Revision,
        before: Offset,
    ) -> Self {
        let (mut lost, until) = (Self::default(), Instant::now() + COUNT);
        let behind = sessions.before(shard.number, before, MOST_ASKED);
        for straggler in behind {
            let from = straggler.next.max(shard.free_before());
            let most = usize::try_from(before.get().saturating_sub(from.get()));
            let bounds = (most.unwrap_or(usize::MAX), until);
            let mut wanted = FilterSet::since(&straggler.filters);
            let Ok((waiting, _)) = shard.count(from, known, &mut wanted, bounds).await else {
                break;
            };
            let messages = waiting.iter().filter(|it| it.number < before).count();
            if messages > 0 {
                lost.messages += messages as u64;
                lost.sessions += 1;
                lost.client.get_or_insert(straggler.client);
            }
            if Instant::now() >= until {
                break;
            }
        }
        lost
    }

    fn warn(&self, shard: u8) {
        tracing::warn!(
            shard,
            messages = self.messages,
            sessions = self.sessions,
            client = self.client.as_ref().map(ClientId::as_str),
            "sessions lose their oldest messages: sessions.max_log_bytes or \
             sessions.max_message_age is reached"
        );
    }
}

/// In one command, which must not be too large. The others wait for the next time.
const MOST_ENDED: usize = 100_000;

/// What there is to be let go of, if anything.
fn free(holdings: &ShardStats, needs: &Needs) -> Option<Command> {
    let before = needs.free_before(holdings);
    let nodes = holdings.nodes.iter().copied();
    let gone: Vec<NodeId> = nodes.filter(|node| !needs.members.contains(node)).collect();
    let publishers = holdings.publishers.iter().copied();
    let ended: Vec<SessionId> = publishers
        .filter(|session| !needs.sessions.contains(session))
        .take(MOST_ENDED)
        .collect();
    let is_any = before > holdings.free || !gone.is_empty() || !ended.is_empty();
    is_any.then_some(Command::FreeMessages {
        before,
        gone,
        ended,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holdings(free: u64, end: u64, first_within: u64) -> ShardStats {
        let [free, end, first_within] = [free, end, first_within].map(Offset::new);
        ShardStats {
            free,
            end,
            first_within,
            first_young: Offset::default(),
            nodes: vec![NodeId::new(1), NodeId::new(2)],
            publishers: [5, 6].map(SessionId::new).into(),
        }
    }

    fn needs(slowest: Option<u64>) -> Needs {
        Needs {
            slowest: slowest.map(Offset::new),
            sessions: [5, 6].map(SessionId::new).into(),
            members: [1, 2, 3].map(NodeId::new).into(),
        }
    }

    fn freed_before(holdings: &ShardStats, needs: &Needs) -> Option<u64> {
        match free(holdings, needs)? {
            Command::FreeMessages { before, .. } => Some(before.get()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn what_the_slowest_session_has_is_free() {
        let log = holdings(3, 100, 0);
        assert_eq!(freed_before(&log, &needs(Some(7))), Some(7));
        assert_eq!(freed_before(&log, &needs(Some(3))), None);
        // One that has known the log longer than this core does.
        assert_eq!(freed_before(&log, &needs(Some(200))), Some(100));
        assert_eq!(freed_before(&log, &needs(None)), Some(100));
        let log_of_old = ShardStats {
            first_young: Offset::new(20),
            ..holdings(3, 100, 0)
        };
        assert_eq!(freed_before(&log_of_old, &needs(Some(7))), Some(20));
        assert!(!needs(Some(20)).is_cut_short(&log_of_old));
        // There is no room for what it is behind.
        let log_of_many = holdings(3, 100, 50);
        assert_eq!(freed_before(&log_of_many, &needs(Some(7))), Some(50));
        assert!(needs(Some(7)).is_cut_short(&log_of_many));
    }

    #[test]
    fn who_is_gone_is_forgotten() {
        let mut left = needs(Some(3));
        left.members.remove(&NodeId::new(2));
        left.sessions.remove(&SessionId::new(5));
        let command = free(&holdings(3, 100, 0), &left);
        let expected = Command::FreeMessages {
            before: Offset::new(3),
            gone: vec![NodeId::new(2)],
            ended: vec![SessionId::new(5)],
        };
        assert_eq!(command, Some(expected));
    }
}
