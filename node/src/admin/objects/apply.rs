//! Applies and exports declarations: `/api/v1/declarations`.
//!
//! A file is validated as a whole, but committed in batches. Applying it again completes an
//! interrupted attempt.

use axum::Json;
use axum::extract::State;
use quorate_admin::QueryParams;
use quorate_admin::api::{ApplyOptions, ApplyPlan, Code, Declarations, DiscardOptions, Problem};
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use utoipa_axum::routes;

use super::declarations::{Change, DeclaredObjects};
use super::{catalog, edits, loss, stream_sinks};
use crate::admin::access::{blocking, confirm};
use crate::admin::caller::Caller;
use crate::admin::discard;
use crate::admin::local_node::{HandlerState, LocalNode, Router, log_change};

/// Keeps a Raft entry within its limit even if every change is of the largest size.
const MAX_BATCH_CHANGES: usize = 20;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(export_declarations))
        .routes(routes!(import_declarations))
}

/// Get all streams, queues, sinks and sources as a file of declarations, without secrets.
#[utoipa::path(
    get, path = "/api/v1/declarations", tag = "streams and queues",
    responses((status = OK, body = Declarations), Problem)
)]
async fn export_declarations(State(node): HandlerState) -> Result<Json<Declarations>, Problem> {
    let catalog = catalog::local(&node)?;
    let toml = blocking(move || Ok(DeclaredObjects::of(catalog.iter()).to_toml())).await?;
    Ok(Json(Declarations { toml }))
}

/// Create and update the objects that a TOML file declares, or none if it has an error.
///
/// Each `[[stream]]`, `[[queue]]`, `[[sink]]` or `[[source]]` table has the fields of
/// `ObjectSettings`. An omitted setting means its default, except for `original_topics` and a
/// sink's `overflow`. No connection is tested.
#[utoipa::path(
    post, path = "/api/v1/declarations/import", tag = "streams and queues",
    params(ApplyOptions, DiscardOptions),
    request_body(content = String, content_type = "text/plain", description = "The file"),
    responses((status = OK, body = ApplyPlan), Problem)
)]
async fn import_declarations(
    State(node): HandlerState,
    caller: Caller,
    QueryParams(options): QueryParams<ApplyOptions>,
    text: String,
) -> Result<Json<ApplyPlan>, Problem> {
    let declared = blocking(move || DeclaredObjects::parse(&text)).await?;
    apply(&node, &caller, &declared, options).await.map(Json)
}

/// Applies the file in this core's configuration, which deletes nothing.
pub(crate) async fn apply_declarations_file(
    node: &LocalNode,
    declared: &DeclaredObjects,
) -> Result<ApplyPlan, Problem> {
    let caller = Caller::local(node.config.node.name.as_str());
    let result = apply(node, &caller, declared, ApplyOptions::default()).await;
    result.map_err(|mut problem| {
        if problem.discards.is_some() {
            let advice = "; to proceed anyway, start the file with `discard_messages = true`";
            problem.error.push_str(advice);
        }
        problem
    })
}

async fn apply(
    node: &LocalNode,
    caller: &Caller,
    declared: &DeclaredObjects,
    options: ApplyOptions,
) -> Result<ApplyPlan, Problem> {
    let version = catalog::cluster_version(node).await?;
    let (before, secrets) = catalog::current_with_secrets(node).await?;
    let mut plan = declared.plan(
        before.iter(),
        &secrets,
        before.schemas(),
        options.prune,
        version,
    )?;
    stream_sinks::resolve_declared_starts(node, &before, &mut plan.changes).await?;
    if options.dry_run {
        return Ok(plan.into_info());
    }
    if !declared.discard_messages {
        discard::check(caller, loss::of_changes(node, &before, &plan.changes)).await?;
    }
    for batch in plan.changes.chunks_mut(MAX_BATCH_CHANGES) {
        edits::set_boundaries(node, batch).await?;
        commit(node, caller, batch).await?;
    }
    // Only the outcome counts: a change is also rejected if another core has applied the same file.
    let (after, secrets) = catalog::current_with_secrets(node).await?;
    let revision = node.view(|view| view.revision())?;
    let remaining = declared.plan(
        after.iter(),
        &secrets,
        after.schemas(),
        options.prune,
        version,
    )?;
    if let Some(Change { info, .. }) = remaining.changes.first() {
        let error = format!(
            "{} `{}` conflicts with a concurrent change",
            info.kind, info.name
        );
        return Err(Problem::new(Code::TryAgain, error).with_hint("apply the file again"));
    }
    // An empty plan waits too, because the attempt that made the changes may not have.
    confirm(node, revision).await?;
    Ok(plan.into_info())
}

/// A rejected change is skipped, and leaves no audit entry.
async fn commit(node: &LocalNode, caller: &Caller, changes: &[Change]) -> Result<(), Problem> {
    let mut commands = Vec::new();
    let mut records = Vec::new();
    for change in changes {
        let record = node.audit_record(caller, &change.audit_action(), change.audit_target());
        let command = Command::Catalog(Box::new(change.command.clone()));
        records.push((commands.len(), record.clone()));
        commands.extend(command.audited(Some(record)));
    }
    let replies = node.propose(commands).await?.replies;
    for (index, record) in records {
        if !matches!(replies.get(index), Some(Reply::Rejected(_))) {
            log_change(&record);
        }
    }
    Ok(())
}
