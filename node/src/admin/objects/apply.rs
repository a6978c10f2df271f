//! Applies and exports declarations: `/api/v1/declarations`.
//!
//! A file is validated as a whole, but committed in batches. Applying it again completes an
//! interrupted attempt.

use std::mem;

use axum::Json;
use axum::extract::State;
use quorate_admin::QueryParams;
use quorate_admin::api::{
    ApplyOptions, ApplyPlan, ChangeAction, Code, Declarations, DiscardOptions, Problem, TenantParam,
};
use quorate_model::ids::{ObjectId, TenantId};
use quorate_model::object::{Catalog, CatalogCommand, CatalogRejection, PayloadSchema};
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Reply};
use utoipa_axum::routes;

use super::audience::{is_visible, local_tenants};
use super::declarations::{Change, DeclaredObjects, Plan};
use super::schedule::{self, Budget};
use super::{catalog, edits, loss, schemas, stream_sinks};
use crate::admin::access::{blocking, confirm};
use crate::admin::caller::Caller;
use crate::admin::discard::{self, TenantStorage};
use crate::admin::file_status::Occasion;
use crate::admin::local_node::{HandlerState, LocalNode, Router, log_change};
use crate::admin::problems::from_rejection;
use crate::admin::scope::Scope;

/// How many of the changes that preceded a failure its error names.
const MAX_REPORTED_CHANGES: usize = 20;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(export_declarations))
        .routes(routes!(import_declarations))
}

/// Get all streams, queues, sinks, sources and schemas as a file of declarations, without secrets.
#[utoipa::path(
    get, path = "/api/v1/declarations", tag = "streams and queues",
    params(TenantParam),
    responses((status = OK, body = Declarations), Problem)
)]
async fn export_declarations(
    State(node): HandlerState,
    scope: Scope,
) -> Result<Json<Declarations>, Problem> {
    let catalog = catalog::local(&node)?;
    let quotas = local_tenants(&node)?.quotas(scope.tenant);
    let toml = blocking(move || Ok(DeclaredObjects::of(&catalog, scope).to_toml(quotas))).await?;
    Ok(Json(Declarations { toml }))
}

/// Create and update the objects that a TOML file declares, or none if it has an error.
///
/// Each `[[stream]]`, `[[queue]]`, `[[sink]]` or `[[source]]` table has the fields of
/// `ObjectSettings`. An omitted setting means its default, except for `original_topics`, a
/// connector's `overflow`, and `max_bytes` in a tenant with a storage quota. A `[[schema]]` table
/// has those of `NewSchema`, and is never pruned. No connection is tested. If a valid file fails
/// midway, the error lists the changes that were made.
#[utoipa::path(
    post, path = "/api/v1/declarations/import", tag = "streams and queues",
    params(ApplyOptions, DiscardOptions, TenantParam),
    request_body(content = String, content_type = "text/plain", description = "The file"),
    responses((status = OK, body = ApplyPlan), Problem)
)]
async fn import_declarations(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    QueryParams(options): QueryParams<ApplyOptions>,
    text: String,
) -> Result<Json<ApplyPlan>, Problem> {
    // A pipeline whose earlier command has failed must not delete every object.
    if options.prune && text.trim().is_empty() {
        let error = "the file is empty, so pruning would delete every object";
        return Err(Problem::usage(error).with_hint("to declare nothing, leave a comment in it"));
    }
    let mut declared = blocking(move || DeclaredObjects::parse_in(scope, &text)).await?;
    declared.fit_into(local_tenants(&node)?.quotas(scope.tenant));
    apply(&node, &caller, scope, &declared, options, Occasion::Change)
        .await
        .map(Json)
}

/// Applies the file in this core's configuration to the default tenant. It deletes nothing.
pub(crate) async fn apply_declarations_file(
    node: &LocalNode,
    declared: &DeclaredObjects,
    occasion: Occasion,
) -> Result<ApplyPlan, Problem> {
    let caller = Caller::local(node.config.node.name.as_str());
    let result = apply(
        node,
        &caller,
        Scope::DEFAULT,
        declared,
        ApplyOptions::default(),
        occasion,
    )
    .await;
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
    scope: Scope,
    declared: &DeclaredObjects,
    options: ApplyOptions,
    occasion: Occasion,
) -> Result<ApplyPlan, Problem> {
    let version = catalog::cluster_version(node).await?;
    let (before, secrets) = catalog::current_with_secrets(node).await?;
    let _schemas = catalog::preload_schemas(&before, scope, declared.descriptor_sets()).await?;
    let mut plan = declared.plan(
        before.iter().filter(|object| is_visible(object, scope)),
        &secrets,
        before.schemas(),
        options.prune,
        version,
    )?;
    if occasion == Occasion::Join {
        require_nothing_undone(&before, &plan)?;
    }
    let budget = storage_budget(node, scope.tenant).await?;
    let changes = mem::take(&mut plan.changes);
    plan.changes = schedule::order(changes, &before, scope.tenant, budget)?;
    stream_sinks::resolve_declared_starts(node, &before, &mut plan.changes).await?;
    if options.dry_run {
        let count = loss::of_changes(node, &before, &plan.changes);
        let result = discard::require_no_loss(Box::pin(count)).await;
        let mut info = plan.into_info();
        match result {
            Ok(()) => {}
            Err(refusal) if refusal.discards.is_some() => {
                info.discards = refusal.discards;
                info.warning = Some(refusal.error);
            }
            Err(problem) => return Err(problem),
        }
        return Ok(info);
    }
    if !declared.discard_messages {
        discard::check(caller, loss::of_changes(node, &before, &plan.changes)).await?;
    }
    let mut made = Vec::new();
    let mut result = execute(node, caller, &mut plan, &mut made).await;
    if result.is_ok() {
        result = verify(node, scope, declared, options.prune, version).await;
    }
    result.map_err(|problem| with_progress(problem, made))?;
    Ok(plan.into_info())
}

/// `None` unless the tenant has a storage quota.
async fn storage_budget(node: &LocalNode, tenant: TenantId) -> Result<Option<Budget>, Problem> {
    if tenant.is_default() {
        return Ok(None);
    }
    let storage = TenantStorage::read(node, tenant).await?;
    Ok(storage.max_stored_bytes.map(|max_stored_bytes| Budget {
        max_stored_bytes,
        used_bytes: storage.used_bytes,
    }))
}

/// Adds the steps that take effect to `made`, also if it fails.
async fn execute(
    node: &LocalNode,
    caller: &Caller,
    plan: &mut Plan,
    made: &mut Vec<StepSummary>,
) -> Result<(), Problem> {
    for schema in &plan.schemas {
        commit(node, caller, vec![Step::add_schema(schema)], made).await?;
    }
    for batch in schedule::batches(&mut plan.changes) {
        edits::set_boundaries(node, batch).await?;
        let steps = batch.iter().map(Step::of).collect();
        commit(node, caller, steps, made).await?;
    }
    Ok(())
}

/// Fails unless the cluster matches the file, and waits until its nodes have applied that.
async fn verify(
    node: &LocalNode,
    scope: Scope,
    declared: &DeclaredObjects,
    prunes: bool,
    version: u16,
) -> Result<(), Problem> {
    // Only the outcome counts: a change is also rejected if another core has applied the same file.
    let (after, secrets) = catalog::current_with_secrets(node).await?;
    let revision = node.view(|view| view.revision())?;
    let remaining = declared.plan(
        after.iter().filter(|object| is_visible(object, scope)),
        &secrets,
        after.schemas(),
        prunes,
        version,
    )?;
    let change = remaining.changes.first();
    let object = change.map(Change::subject);
    let schema = remaining.schemas.first();
    let schema = schema.map(|schema| format!("schema `{}`", schema.id.name.plain()));
    if let Some(subject) = schema.or(object) {
        let error = format!("{subject} conflicts with a concurrent change");
        return Err(Problem::new(Code::TryAgain, error).with_hint("apply the file again"));
    }
    // An empty plan waits too, because the attempt that made the changes may not have.
    confirm(node, revision).await.map(drop)
}

/// Names the changes that stay in force despite `problem`, deletions first.
fn with_progress(mut problem: Problem, mut made: Vec<StepSummary>) -> Problem {
    if made.is_empty() {
        return problem;
    }
    made.sort_by_key(|step| step.action != ChangeAction::Delete);
    let mut listed = Vec::new();
    for step in made.iter().take(MAX_REPORTED_CHANGES) {
        listed.push(format!("{} {}", step.action, step.subject));
    }
    if made.len() > listed.len() {
        let unlisted = made.len() - listed.len();
        listed.push(format!("and {unlisted} more, which the audit log lists"));
    }
    problem.error.push_str("; these changes were made: ");
    problem.error.push_str(&listed.join(", "));
    problem
}

/// Refuses the plan of a file that may be outdated, unless it only adds what the cluster has never
/// had. The cores that form a cluster together can thus apply their files.
fn require_nothing_undone(catalog: &Catalog, plan: &Plan) -> Result<(), Problem> {
    // The catalog keeps no names of deleted objects, but they leave gaps in its consecutive IDs.
    let mut first_ids = (1..=catalog.len() as u64 + 1).map(ObjectId::new);
    let has_deleted_any = first_ids.any(|id| catalog.is_deleted(id));
    let mut changes = plan.changes.iter().map(|change| &change.info);
    let object = changes.find(|info| has_deleted_any || info.action != ChangeAction::Create);
    let object = object.map(|info| format!("{} `{}`", info.kind, info.name));
    let schema = plan.schemas.iter().find(|schema| schema.id.version > 1);
    let schema = schema.map(|schema| format!("schema `{}`", schema.id.name.plain()));
    let Some(subject) = schema.or(object) else {
        return Ok(());
    };
    let error = format!(
        "this core has not applied a file in this cluster yet, and its file differs from the \
         cluster in {subject}; copy the current one, or apply this one by adding a comment to it \
         while the core runs"
    );
    Err(Problem::new(Code::Configuration, error))
}

/// A command with its audit entry.
struct Step {
    action: String,
    target: String,
    command: CatalogCommand,
    summary: StepSummary,
}

/// How an error describes a step.
struct StepSummary {
    action: ChangeAction,
    subject: String,
}

impl Step {
    fn of(change: &Change) -> Self {
        Self {
            action: change.audit_action(),
            target: change.audit_target(),
            command: change.command.clone(),
            summary: StepSummary {
                action: change.info.action,
                subject: change.subject(),
            },
        }
    }

    fn add_schema(schema: &PayloadSchema) -> Self {
        let is_new = schema.id.version == 1;
        let action = if is_new {
            ChangeAction::Create
        } else {
            ChangeAction::Update
        };
        Self {
            action: format!("schema.{action}"),
            target: schemas::audit_target(&schema.id),
            command: CatalogCommand::AddSchema {
                id: schema.id.clone(),
                descriptor_set: schema.descriptor_set.clone(),
            },
            summary: StepSummary {
                action,
                subject: format!("schema `{}`", schema.id.name.plain()),
            },
        }
    }
}

/// A rejected step leaves no audit entry. It is skipped if a concurrent change can be the cause.
async fn commit(
    node: &LocalNode,
    caller: &Caller,
    steps: Vec<Step>,
    made: &mut Vec<StepSummary>,
) -> Result<(), Problem> {
    let mut commands = Vec::new();
    let mut records = Vec::new();
    for step in steps {
        let record = node.audit_record(caller, &step.action, step.target);
        let command = Command::Catalog(Box::new(step.command));
        records.push((commands.len(), record.clone(), step.summary));
        commands.extend(command.audited(Some(record)));
    }
    let replies = node.propose(commands).await?.replies;
    let mut failure = None;
    for (index, record, summary) in records {
        match replies.get(index) {
            Some(Reply::Rejected(rejection)) if is_race(rejection) => {}
            Some(Reply::Rejected(rejection)) => failure = failure.or(Some((summary, rejection))),
            _ => {
                log_change(&record);
                made.push(summary);
            }
        }
    }
    let Some((summary, rejection)) = failure else {
        return Ok(());
    };
    let problem = from_rejection(rejection);
    let error = format!("{}: {}", summary.subject, problem.error);
    Err(Problem { error, ..problem })
}

const fn is_race(rejection: &Rejection) -> bool {
    use CatalogRejection::{Changed, Deleted, Exists};
    matches!(
        rejection,
        Rejection::Catalog(Exists(..) | Changed | Deleted)
    )
}
