//! Refuses a change that would discard or alter acknowledged messages, until it is confirmed.
//!
//! A handler passes [`check`] a count of what its change would cost. This module counts for
//! sessions and the message log, and `objects::loss` for objects. The count precedes the commit, so
//! it misses what is published in between. See `docs/design/operations.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_admin::api::{Code, Discards, Problem};
use quorate_conf::SessionsConfig;
use quorate_model::access::UserName;
use quorate_model::ids::TenantId;
use quorate_model::quota::tenant_backlog_limit;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::ClusterState;
use quorate_model::topic::filter::TopicFilter;
use tokio::time::{sleep, timeout};

use super::access::blocking;
use super::caller::Caller;
use super::local_node::LocalNode;
use crate::terminal::escape_backquotes;

/// Ends before a client gives up, and before the draft of an access file expires.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// By then, the cursors of a connected consumer show what it had acknowledged.
const CHECKPOINT_WAIT: Duration = Duration::from_secs(2);
const READERS_PER_QUERY: usize = 256;
/// Exceeds the longest name, so that each query has a reader.
const NAME_BYTES_PER_QUERY: usize = 1 << 20;
const MAX_REASONS: usize = 10;

/// The messages that a change would discard or alter. Each counts once for every consumer.
#[derive(Debug, Default)]
pub(super) struct Loss {
    messages: u64,
    /// Further messages may be lost, in a place where they cannot be counted.
    is_incomplete: bool,
    reasons: Vec<String>,
}

impl Loss {
    /// `describe` makes a clause of a quantity such as "3 messages".
    pub(super) fn new(messages: u64, describe: impl FnOnce(String) -> String) -> Self {
        let quantity = match messages {
            0 => return Self::default(),
            1 => String::from("1 message"),
            _ => format!("{messages} messages"),
        };
        Self {
            messages,
            is_incomplete: false,
            reasons: vec![describe(quantity)],
        }
    }

    /// Discards nothing, but cuts consumers off from their messages.
    pub(super) fn of_service(reason: String) -> Self {
        Self {
            messages: 0,
            is_incomplete: false,
            reasons: vec![reason],
        }
    }

    /// Gives up messages that another system holds.
    pub(super) fn of_unknown_size(reason: String) -> Self {
        Self {
            messages: 0,
            is_incomplete: true,
            reasons: vec![reason],
        }
    }

    pub(super) fn include(&mut self, other: Self) {
        self.messages += other.messages;
        self.is_incomplete |= other.is_incomplete;
        self.reasons.extend(other.reasons);
    }
}

/// Fails unless the caller has confirmed the change, or `count` finds that it costs nothing. A
/// confirmed change is not counted, so it is possible while the message log is unavailable.
pub(super) async fn check(
    caller: &Caller,
    count: impl Future<Output = Result<Loss, Problem>>,
) -> Result<(), Problem> {
    if caller.may_discard {
        return Ok(());
    }
    require_no_loss(Box::pin(count)).await
}

/// Fails with a [`refusal`] unless `count` finds that a change costs nothing.
pub(super) async fn require_no_loss(
    count: impl Future<Output = Result<Loss, Problem>>,
) -> Result<(), Problem> {
    let counted = timeout(COUNT_TIMEOUT, count).await;
    let Loss {
        messages,
        is_incomplete,
        mut reasons,
    } = counted.map_err(|_| uncounted())??;
    if reasons.is_empty() {
        return Ok(());
    }
    reasons.truncate(MAX_REASONS);
    if is_incomplete {
        return Err(refusal(reasons.join("; "), None));
    }
    if reasons.len() > 1 && messages > 0 {
        reasons.push(format!("{messages} messages are affected in all"));
    }
    Err(refusal(reasons.join("; "), Some(messages)))
}

/// The refusal of a change whose cost is unknown.
pub(super) fn uncounted() -> Problem {
    let error = "this may discard messages, and the message log did not count them in time";
    refusal(error.to_owned(), None)
}

pub(super) fn refusal(error: String, messages: Option<u64>) -> Problem {
    let mut problem = Problem::new(Code::Conflict, error);
    problem.discards = Some(Discards { messages });
    problem.with_hint("to proceed anyway, pass --yes, or `force=true` in the API")
}

/// What deleting all sessions of `users` would discard.
pub(super) async fn of_users(node: &LocalNode, users: Vec<UserName>) -> Result<Loss, Problem> {
    let sessions = node.read(ClusterState::sessions_snapshot).await?;
    let clients = blocking(move || {
        let mut clients = Vec::new();
        for user in &users {
            clients.extend(sessions.clients_of(user));
        }
        Ok(clients)
    });
    of_sessions(node, clients.await?).await
}

/// What deleting the sessions of `clients` would discard. That includes the backlog of each group
/// that has no other persistent member.
pub(super) async fn of_sessions(node: &LocalNode, clients: Vec<ClientId>) -> Result<Loss, Problem> {
    let sessions = node.read(ClusterState::sessions_snapshot).await?;
    let (readers, leaving, is_any_connected) = blocking(move || {
        let mut leaving = BTreeMap::<TopicFilter, u64>::new();
        for group in clients.iter().flat_map(|client| sessions.groups_of(client)) {
            *leaving.entry(group).or_default() += 1;
        }
        let readers: Vec<ReaderId> = clients.into_iter().map(ReaderId::Session).collect();
        let is_any_connected = readers.iter().any(|reader| !sessions.is_offline(reader));
        Ok((readers, leaving, is_any_connected))
    })
    .await?;
    let mut groups = Vec::new();
    for (group, count) in leaving {
        if node.read_clients(|state| state.persistent_members(&group))? <= count {
            groups.push(ReaderId::Group(group));
        }
    }
    let loss = of_readers(node, &readers, &groups).await?;
    let is_settled = !is_any_connected && groups.is_empty();
    if loss.messages == 0 || is_settled {
        return Ok(loss);
    }
    sleep(CHECKPOINT_WAIT).await;
    of_readers(node, &readers, &groups).await
}

/// The messages that wait for the sessions and groups of all tenants. Reads this core's state.
pub(super) async fn total_backlog(node: &LocalNode) -> Result<u64, Problem> {
    let sessions = node.read_clients(ClusterState::sessions_snapshot)?;
    let readers = blocking(move || Ok(sessions.reader_ids())).await?;
    backlog(node, &readers).await
}

/// The messages that wait for a tenant's sessions and groups. `None` if they cannot be counted in
/// time.
pub(super) async fn tenant_backlog(node: &LocalNode, tenant: TenantId) -> Option<u64> {
    let count = async {
        let sessions = node.read(ClusterState::sessions_snapshot).await?;
        let readers = blocking(move || {
            let mut readers = sessions.reader_ids();
            readers.retain(|reader| reader.tenant() == tenant);
            Ok(readers)
        })
        .await?;
        backlog(node, &readers).await
    };
    timeout(COUNT_TIMEOUT, Box::pin(count)).await.ok()?.ok()
}

async fn of_readers(
    node: &LocalNode,
    sessions: &[ReaderId],
    groups: &[ReaderId],
) -> Result<Loss, Problem> {
    let mut loss = Loss::new(backlog(node, sessions).await?, |messages| match sessions {
        [only] => {
            let name = only.plain_name();
            escape_backquotes(&format!("this discards {messages} of the session {name:?}"))
        }
        _ => format!("this discards {messages} of {} sessions", sessions.len()),
    });
    let shared = backlog(node, groups).await?;
    loss.include(Loss::new(shared, |messages| {
        format!("shared subscriptions with {messages} lose their last persistent member")
    }));
    Ok(loss)
}

/// The number of messages that wait for `readers`.
pub(super) async fn backlog(node: &LocalNode, readers: &[ReaderId]) -> Result<u64, Problem> {
    let core = node.core()?;
    let mut messages = 0;
    let mut remaining = readers;
    while !remaining.is_empty() {
        let (batch, rest) = remaining.split_at(batch_len(remaining));
        remaining = rest;
        let backlogs = core.backlogs_of(batch).await;
        if backlogs.len() < batch.len() || backlogs.iter().any(|backlog| !backlog.complete) {
            return Err(uncounted());
        }
        messages += backlogs.iter().map(|backlog| backlog.messages).sum::<u64>();
    }
    Ok(messages)
}

/// How many of the first `readers` fit into one query.
fn batch_len(readers: &[ReaderId]) -> usize {
    let mut bytes = 0;
    let fitting = readers.iter().take(READERS_PER_QUERY).take_while(|reader| {
        bytes += reader.name().len();
        bytes <= NAME_BYTES_PER_QUERY
    });
    fitting.count()
}

/// What `limits` would discard at once, if they replaced this node's.
pub(super) async fn of_limits(node: &LocalNode, limits: &SessionsConfig) -> Result<Loss, Problem> {
    // Only cores enforce them.
    let Ok(core) = node.core() else {
        return Ok(Loss::default());
    };
    let messages = core.messages_beyond(limits).await.ok_or_else(uncounted)?;
    Ok(Loss::new(messages, |messages| {
        format!("the new limits discard about {messages} of sessions and shared subscriptions")
    }))
}

/// What the limits on backlogs would discard once the session of `client` belongs to `user`.
pub(super) async fn of_transfer(
    node: &LocalNode,
    client: &ClientId,
    user: &UserName,
) -> Result<Loss, Problem> {
    let session = ReaderId::Session(client.clone());
    let messages = node.core()?.messages_lost_by_transfer(&session, user).await;
    Ok(Loss::new(messages.ok_or_else(uncounted)?, |messages| {
        format!(
            "`sessions.refuse_when_full` does not protect the new user, so the limits on backlogs \
             discard about {messages}"
        )
    }))
}

/// What creating the tenant `name` would cost the default tenant's consumers, whose client IDs and
/// groups in `sessions.refuse_when_full` then mean that tenant's. A `user:` entry is not affected,
/// because its login moves with it.
pub(super) async fn of_new_tenant(node: &LocalNode, name: &str) -> Result<Loss, Problem> {
    if node.view(|view| view.policy().tenants().id_of(name).is_some())? {
        return Ok(Loss::default());
    }
    let prefixes = [format!("client:{name}:"), format!("group:{name}:")];
    let is_shadowed = |entry: &str| {
        prefixes
            .iter()
            .any(|prefix| entry.starts_with(prefix.as_str()))
    };
    let mut limits = node.live_config.get().config.sessions.clone();
    // Those in force can include entries that this core does not have.
    let recorded = node.view(|view| view.log_limits().sessions.clone())?;
    let mut entries = BTreeSet::new();
    entries.extend(recorded.into_iter().flat_map(|recorded| recorded.protected));
    entries.extend(limits.refuse_when_full.iter().map(ToString::to_string));
    let shadowed: Vec<String> = entries
        .into_iter()
        .filter(|entry| is_shadowed(entry.as_str()))
        .collect();
    if shadowed.is_empty() {
        return Ok(Loss::default());
    }
    let mut loss = Loss::of_service(format!(
        "in `sessions.refuse_when_full`, {} will protect the new tenant's consumers, and no longer \
         the default tenant's",
        shadowed.join(", ")
    ));
    limits
        .refuse_when_full
        .retain(|pattern| !is_shadowed(&pattern.to_string()));
    loss.include(of_limits(node, &limits).await?);
    Ok(loss)
}

/// The figures that determine how much room a tenant's backlogs have.
#[derive(Clone, Copy, Debug)]
pub(super) struct TenantStorage {
    tenant: TenantId,
    has_consumers: bool,
    pub(super) max_stored_bytes: Option<u64>,
    /// Retained messages, sessions, wills, and what the objects reserve.
    pub(super) state_bytes: u64,
    /// The same without the objects.
    pub(super) used_bytes: u64,
}

impl TenantStorage {
    pub(super) async fn read(node: &LocalNode, tenant: TenantId) -> Result<Self, Problem> {
        node.read(|state| {
            let view = state.view();
            let clients = state.clients_of(tenant);
            let reserved = view.catalog().usage_of(tenant).reserved_bytes();
            let used = view.retained_of(tenant).bytes + clients.session_bytes + clients.will_bytes;
            Self {
                tenant,
                has_consumers: clients.session_bytes > 0,
                max_stored_bytes: view.policy().tenants().quotas(tenant).max_stored_bytes,
                state_bytes: reserved.saturating_add(used),
                used_bytes: used,
            }
        })
        .await
    }

    fn backlog_limit(self) -> u64 {
        let limit = |quota| tenant_backlog_limit(quota, self.state_bytes);
        self.max_stored_bytes.map_or(u64::MAX, limit)
    }
}

/// What the tenant's backlogs would lose at once, if its storage changed from `old` to `new`.
pub(super) async fn of_tenant_storage(
    node: &LocalNode,
    old: TenantStorage,
    new: TenantStorage,
) -> Result<Loss, Problem> {
    let limit = new.backlog_limit();
    if !new.has_consumers || limit >= old.backlog_limit() {
        return Ok(Loss::default());
    }
    let core = node.core()?;
    let messages = core.messages_beyond_tenant_limit(new.tenant, limit).await;
    Ok(Loss::new(messages.ok_or_else(uncounted)?, |messages| {
        format!(
            "the tenant's quota then leaves {limit} bytes for backlogs, which discards about \
             {messages} of sessions and shared subscriptions"
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_is_limited_by_the_number_and_the_size_of_its_names() {
        let readers = |name_bytes: usize| {
            let client = ClientId::in_tenant(TenantId::DEFAULT, &"x".repeat(name_bytes)).unwrap();
            vec![ReaderId::Session(client); READERS_PER_QUERY + 1]
        };
        assert_eq!(batch_len(&readers(1_024)), READERS_PER_QUERY);
        assert_eq!(batch_len(&readers(65_535)), 16);
    }
}
