//! Revoked users: `/api/v1/revocations`. See `docs/design/authorization.md`.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use quorate_admin::api::{
    Applied, Code, DiscardOptions, Problem, Purged, ReinstateRequest, RevocationInfo,
    RevocationPage, RevokeRequest, TenantParam, UserRevoked,
};
use quorate_admin::{JsonBody, PageRequest};
use quorate_model::access::command::{Edit, PolicyChange};
use quorate_model::access::{RevokedUser, UserName};
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::ObjectId;
use quorate_model::message_log::objects::{BulkAction, MessageFilter, Selection};
use quorate_model::object::ObjectKind;
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_model::topic::name::TopicName;
use tokio::time::timeout;
use utoipa_axum::routes;

use super::access::{apply, blocking, current_policy, local_policy, require_finalized, try_again};
use super::caller::Caller;
use super::discard::{self, Loss};
use super::local_node::{HandlerState, LocalNode, Router};
use super::objects::held_back::{self, Authors};
use super::objects::messages::resolve_matching;
use super::scope::Scope;
use super::users::{check_not_login, parse_name};
use crate::terminal::escape_backquotes;

/// Ends before the client's timeout.
const PURGE_TIMEOUT: Duration = Duration::from_secs(500);
/// Keeps a Raft entry small even if each topic has the maximum length.
const TOPICS_PER_ENTRY: usize = 32;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_revocations, revoke_user))
        .routes(routes!(reinstate_user))
}

/// List the names that have been revoked.
#[utoipa::path(
    get, path = "/api/v1/revocations", tag = "access",
    params(PageRequest, TenantParam),
    responses((status = OK, body = RevocationPage), Problem)
)]
async fn list_revocations(
    State(node): HandlerState,
    scope: Scope,
    page: PageRequest,
) -> Result<Json<RevocationPage>, Problem> {
    let tenant = scope.tenant;
    let from = page.from.as_deref().map(|name| parse_name(tenant, name));
    let from = from.transpose()?;
    let policy = local_policy(&node)?;
    let to_info = |(name, revoked): (&UserName, &RevokedUser)| RevocationInfo {
        id: name.plain().to_owned(),
        // It is a time of day already.
        time: ClockOffset::default().format(revoked.time),
        new_password: policy.user(name).is_some() && !policy.has_revoked_password(name),
        reinstated: revoked.reinstated.is_some(),
    };
    let rows = policy.revoked_users_of(tenant, from.as_ref().map_or("", UserName::as_str));
    let mut revocations: Vec<_> = rows.take(page.limit as usize + 1).map(to_info).collect();
    let next = page.truncate(&mut revocations, |revocation| revocation.id.clone());
    Ok(Json(RevocationPage {
        revocations,
        total: policy.counts(tenant).revoked_users as u64,
        next,
    }))
}

/// Revoke a name, whether it logs in by password, token or certificate.
///
/// Its clients are disconnected and refused, their wills are dropped, and its delayed messages are
/// held back. A stored user can log in again with a new password.
#[utoipa::path(
    post, path = "/api/v1/revocations", tag = "access",
    params(DiscardOptions, TenantParam),
    request_body = RevokeRequest,
    responses((status = OK, body = UserRevoked), Problem)
)]
async fn revoke_user(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    JsonBody(request): JsonBody<RevokeRequest>,
) -> Result<Json<UserRevoked>, Problem> {
    let name = parse_name(scope.tenant, &request.name)?;
    check_not_login(&node, scope.tenant, &request.name)?;
    if name.is_source() {
        let problem =
            Problem::usage("this is the name of a source, with which no client can log in");
        return Err(problem.with_hint("stop it with a deny rule, or with `quorate source delete`"));
    }
    if name.is_connector() {
        let problem = Problem::usage("this is the name of a sink, with which no client can log in");
        return Err(problem.with_hint("stop it with a deny rule, or with `quorate sink pause`"));
    }
    require_finalized(&node, "users can only be banned, not revoked,").await?;
    if request.purge {
        discard::check(&caller, loss(&node, &name)).await?;
    }
    let edit = Edit::RevokeUser { name: name.clone() };
    let (_, unconfirmed) = apply(&node, &caller, "user.revoke", name.to_string(), edit).await?;
    let mut purged = None;
    if request.purge {
        purged = Some(purge(&node, &caller, &name).await?);
    }
    let policy = local_policy(&node)?;
    Ok(Json(UserRevoked {
        id: request.name,
        stored_user: policy.user(&name).is_some(),
        held_back: held_back::count(&node, &policy, None, Authors::User(&name)).await,
        purged,
        unconfirmed,
    }))
}

/// Accept a revoked name again: by certificate, by the HTTP backend, and by later tokens.
///
/// Its revoked passwords, earlier tokens, wills and delayed messages stay invalid, unless `undo` is
/// set, which needs `force`.
#[utoipa::path(
    post, path = "/api/v1/revocations/reinstate", tag = "access",
    params(DiscardOptions, TenantParam),
    request_body = ReinstateRequest,
    responses((status = OK, body = Applied), Problem)
)]
async fn reinstate_user(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    JsonBody(request): JsonBody<ReinstateRequest>,
) -> Result<Json<Applied>, Problem> {
    let name = parse_name(scope.tenant, &request.name)?;
    if local_policy(&node)?.revoked_user(&name).is_none() {
        check_not_login(&node, scope.tenant, &request.name)?;
    }
    require_finalized(&node, "users cannot be reinstated").await?;
    let (target, edit) = if request.undo {
        discard::check(&caller, cost_of_undo(&node, &name)).await?;
        (format!("{name} (undo)"), Edit::UndoRevocation { name })
    } else {
        (name.to_string(), Edit::ReinstateUser { name })
    };
    let (_, unconfirmed) = apply(&node, &caller, "user.reinstate", target, edit).await?;
    Ok(Json(Applied {
        unconfirmed,
        held_back: None,
    }))
}

/// A name has one row for all its revocations, which does not show whether there were several. Every
/// undo must therefore be confirmed.
async fn cost_of_undo(node: &LocalNode, name: &UserName) -> Result<Loss, Problem> {
    let policy = current_policy(node).await?;
    if policy.revoked_user(name).is_none() {
        // The edit is going to be rejected.
        return Ok(Loss::default());
    }
    let mut undone = policy.clone();
    undone.apply(PolicyChange::RevokedUserSet(name.clone(), None));
    let released = held_back::count(node, &policy, Some(&undone), Authors::User(name)).await;
    let released = match released {
        None => String::new(),
        Some(count) if !count.complete => String::from(", and its delayed messages are released"),
        Some(count) if count.messages == 1 => String::from(", and 1 delayed message is released"),
        Some(count) => format!(", and {} delayed messages are released", count.messages),
    };
    let user = escape_backquotes(&format!("{:?}", name.plain()));
    Ok(Loss::of_service(format!(
        "this forgets the latest revocation of {user} and any earlier ones: all passwords and \
         tokens that they have ended work again{released}"
    )))
}

/// What purging `name` would discard.
async fn loss(node: &LocalNode, name: &UserName) -> Result<Loss, Problem> {
    let mut loss = discard::of_users(node, vec![name.clone()]).await?;
    let stored = resolve_stored(node, name, BulkAction::Count).await;
    let stored = stored.map_err(|_| discard::uncounted())?;
    let retained = retained_topics(node, name).await?.len() as u64;
    for (count, place) in [
        (stored.delayed, "scheduled for later"),
        (retained, "retained on topics"),
        (stored.messages, "in streams, queues and sinks"),
        (stored.dead_letters, "from the dead letters"),
    ] {
        loss.include(Loss::new(count, |messages| {
            format!("this discards {messages} {place}")
        }));
    }
    Ok(loss)
}

/// Follows the revocation, so that the name can store nothing more.
async fn purge(node: &LocalNode, caller: &Caller, name: &UserName) -> Result<Purged, Problem> {
    let deletion = async {
        let sessions = drop_sessions(node, name).await?;
        let mut retained = clear_retained(node, name).await?;
        let stored = resolve_stored(node, name, BulkAction::Purge).await?;
        // A sink may have republished more until its backlog was purged.
        retained += clear_retained(node, name).await?;
        Ok::<_, Problem>(Purged {
            sessions,
            retained,
            ..stored
        })
    };
    let result = timeout(PURGE_TIMEOUT, Box::pin(deletion)).await;
    let result = result.unwrap_or_else(|_| Err(try_again("it has timed out")));
    let target = match &result {
        Ok(purged) => format!(
            "{name} (sessions: {}, delayed: {}, retained: {}, messages: {}, dead letters: {})",
            purged.sessions, purged.delayed, purged.retained, purged.messages, purged.dead_letters
        ),
        Err(_) => format!("{name}, incomplete"),
    };
    node.audit(caller, "user.purge", target).await;
    result.map_err(|problem| {
        let error = format!(
            "the user is revoked, but the purge is incomplete: {}",
            problem.error
        );
        Problem::new(Code::TryAgain, error).with_hint("repeat the command")
    })
}

async fn drop_sessions(node: &LocalNode, name: &UserName) -> Result<u64, Problem> {
    let sessions = node.read(ClusterState::sessions_snapshot).await?;
    let user = name.clone();
    let count = blocking(move || Ok(sessions.count_of(&user))).await?;
    let user = name.clone();
    node.propose(vec![Command::DropSessions { user }]).await?;
    Ok(count as u64)
}

async fn retained_topics(node: &LocalNode, name: &UserName) -> Result<Vec<TopicName>, Problem> {
    let list = node.read(|state| state.view().retained_list()).await?;
    let name = name.clone();
    blocking(move || Ok(list.topics_of(name.as_str()))).await
}

async fn clear_retained(node: &LocalNode, name: &UserName) -> Result<u64, Problem> {
    let topics = retained_topics(node, name).await?;
    let clear = |topic: &TopicName| Command::ClearRetainedOf {
        topic: topic.clone(),
        user: name.clone(),
    };
    for chunk in topics.chunks(TOPICS_PER_ENTRY) {
        node.propose(chunk.iter().map(clear).collect()).await?;
    }
    Ok(topics.len() as u64)
}

/// Applies `action` to the delayed messages of `name`, and to those in its tenant's objects. A sink
/// over all tenants is the cluster operator's, and a tenant must not erase its records.
async fn resolve_stored(
    node: &LocalNode,
    name: &UserName,
    action: BulkAction,
) -> Result<Purged, Problem> {
    let filter = MessageFilter {
        principal: Some(name.to_string()),
        // A sink's target must learn that the clients have been disconnected.
        omits_events: true,
        ..MessageFilter::default()
    };
    let resolve = |object, selection| resolve_matching(node, object, selection, action, &filter);
    let objects: Vec<(ObjectId, ObjectKind)> = node.view(|view| {
        let objects = view.catalog().iter();
        objects
            .filter(|object| object.name.tenant() == name.tenant())
            .map(|object| (object.id, object.spec.kind()))
            .collect()
    })?;
    let mut counts = Purged {
        delayed: resolve(ObjectId::DELAYED, Selection::Waiting).await?,
        ..Purged::default()
    };
    for (id, kind) in objects {
        if kind != ObjectKind::Source {
            counts.messages += resolve(id, Selection::Waiting).await?;
        }
        // These come second, because a waiting message can become a dead letter meanwhile.
        if matches!(kind, ObjectKind::Queue | ObjectKind::Sink) {
            counts.dead_letters += resolve(id, Selection::DeadLetters).await?;
        }
    }
    Ok(counts)
}
