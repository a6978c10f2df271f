//! The Protobuf schemas that rules decode with: `/api/v1/schemas`.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use data_encoding::BASE64;
use quorate_admin::api::{
    Code, DiscardOptions, NewSchema, ObjectSettings, PayloadEncoding, Problem, SchemaDetails,
    SchemaInfo, SchemaUpdate, TenantParam, UpdateOptions,
};
use quorate_admin::{JsonBody, PathParam};
use quorate_connectors::schemas::{
    check_replacement, first_field_used, message_types, removed_fields,
};
use quorate_model::ids::Timestamp;
use quorate_model::object::{
    Catalog, CatalogCommand, CatalogRejection, MAX_SCHEMA_BYTES, ObjectKind, PayloadSchema,
    SchemaId, SchemaRegistry,
};
use quorate_model::state::command::Command;
use utoipa_axum::routes;

use super::audience::is_visible;
use super::declarations::{Change, StoredSecrets};
use super::settings::parse_name;
use super::{catalog, edits, loss, settings};
use crate::admin::access::{blocking, confirm};
use crate::admin::caller::Caller;
use crate::admin::discard::{self, Loss};
use crate::admin::local_node::{HandlerState, LocalNode, Router};
use crate::admin::scope::Scope;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_schemas, create_schema))
        .routes(routes!(show_schema, update_schema, delete_schema))
}

/// List schemas, sorted by name.
#[utoipa::path(
    get, path = "/api/v1/schemas", tag = "sinks and sources",
    params(TenantParam),
    responses((status = OK, body = Vec<SchemaInfo>), Problem)
)]
async fn list_schemas(
    State(node): HandlerState,
    scope: Scope,
) -> Result<Json<Vec<SchemaInfo>>, Problem> {
    let catalog = catalog::local(&node)?;
    let registry = catalog.schemas();
    let latest = registry
        .of_tenant(scope.tenant)
        .filter(|schema| registry.is_latest(&schema.id));
    Ok(Json(
        latest
            .map(|schema| info(&node, &catalog, scope, schema))
            .collect(),
    ))
}

/// Create a schema from a Protobuf descriptor set.
#[utoipa::path(
    post, path = "/api/v1/schemas", tag = "sinks and sources",
    params(TenantParam),
    request_body = NewSchema,
    responses((status = CREATED, body = SchemaDetails), Problem)
)]
async fn create_schema(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    JsonBody(request): JsonBody<NewSchema>,
) -> Result<(StatusCode, Json<SchemaDetails>), Problem> {
    let name = parse_name(scope.tenant, &request.name)?;
    let descriptor_set = validate(&request.descriptor_set).await?;
    check_version(catalog::cluster_version(&node).await?)?;
    if catalog::current(&node)
        .await?
        .schemas()
        .latest(&name)
        .is_some()
    {
        let name = name.plain();
        let error = format!("a schema named `{name}` exists already");
        let hint = format!("to change it, run `quorate schema update {name}`");
        return Err(Problem::new(Code::Conflict, error).with_hint(hint));
    }
    let target = name.to_string();
    let id = SchemaId { name, version: 1 };
    let command = CatalogCommand::AddSchema { id, descriptor_set };
    commit(&node, &caller, "schema.create", target, command).await?;
    Ok((
        StatusCode::CREATED,
        details(&node, scope, &request.name).await?,
    ))
}

/// Get a schema with its message types.
#[utoipa::path(
    get, path = "/api/v1/schemas/{name}", tag = "sinks and sources",
    params(("name" = String, Path, description = "Schema name"), TenantParam),
    responses((status = OK, body = SchemaDetails), Problem)
)]
async fn show_schema(
    State(node): HandlerState,
    scope: Scope,
    PathParam(name): PathParam<String>,
) -> Result<Json<SchemaDetails>, Problem> {
    details(&node, scope, &name).await
}

/// Replace a schema, and edit its sinks to use the new version. Waiting messages keep the old one.
///
/// Repeating the request completes an interrupted attempt, and adds no version.
#[utoipa::path(
    patch, path = "/api/v1/schemas/{name}", tag = "sinks and sources",
    params(("name" = String, Path, description = "Schema name"), DiscardOptions, TenantParam),
    request_body = SchemaUpdate,
    responses((status = OK, body = SchemaDetails), Problem)
)]
async fn update_schema(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
    JsonBody(request): JsonBody<SchemaUpdate>,
) -> Result<Json<SchemaDetails>, Problem> {
    let descriptor_set = validate(&request.descriptor_set).await?;
    let (before, secrets) = catalog::current_with_secrets(&node).await?;
    let latest = find(&before, scope, &name)?;
    let _schemas = catalog::preload_schemas(&before, scope, vec![descriptor_set.clone()]).await?;
    let mut id = latest.id.clone();
    let mut resulting = before.schemas().clone();
    let mut command = None;
    let mut total = Loss::default();
    if latest.descriptor_set != descriptor_set {
        id.version += 1;
        total.include(of_removed_fields(&before, scope, latest, &descriptor_set)?);
        resulting = resulting.with(PayloadSchema {
            id: id.clone(),
            created: Timestamp::default(),
            descriptor_set: descriptor_set.clone(),
        });
        let checked = id.clone();
        let current = before.clone();
        command = Some(blocking(move || replacement(&current, checked, descriptor_set)).await?);
    }
    let version = catalog::cluster_version(&node).await?;
    let count = async {
        let changes = plan_edits(&before, &secrets, scope, &id, &resulting, version)?;
        total.include(loss::of_changes(&node, &before, &changes).await?);
        Ok::<_, Problem>(total)
    };
    discard::check(&caller, count).await?;
    if let Some(command) = command {
        commit(&node, &caller, "schema.update", audit_target(&id), command).await?;
    }
    let outdated = outdated_sinks(&catalog::current(&node).await?, scope, &id);
    for sink in outdated {
        // Every edit gives a sink the latest versions.
        let unchanged = ObjectSettings::default();
        let options = UpdateOptions::default();
        let edit = catalog::update(
            &node,
            &caller,
            scope,
            ObjectKind::Sink,
            &sink,
            &unchanged,
            options,
        );
        if let Err(problem) = edit.await {
            let error = format!(
                "sink `{sink}` lacks the new version so far: {}",
                problem.error
            );
            // A request for confirmation would imply that nothing has changed yet.
            return Err(Problem {
                error,
                discards: None,
                ..problem
            });
        }
    }
    details(&node, scope, &name).await
}

/// Delete a schema that no sink uses.
#[utoipa::path(
    delete, path = "/api/v1/schemas/{name}", tag = "sinks and sources",
    params(("name" = String, Path, description = "Schema name"), TenantParam),
    responses((status = NO_CONTENT, description = "Schema deleted"), Problem)
)]
async fn delete_schema(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
) -> Result<StatusCode, Problem> {
    let catalog = catalog::current(&node).await?;
    let name = find(&catalog, scope, &name)?.id.name.clone();
    let target = name.to_string();
    let command = CatalogCommand::DeleteSchema { name };
    commit(&node, &caller, "schema.delete", target, command).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) fn check_version(cluster_version: u16) -> Result<(), Problem> {
    if cluster_version >= 4 {
        return Ok(());
    }
    let problem = Problem::new(Code::Conflict, "schemas need cluster version 4");
    Err(problem.with_hint("finalize the upgrade first"))
}

pub(super) fn audit_target(id: &SchemaId) -> String {
    format!("{} version {}", id.name, id.version)
}

async fn validate(base64: &str) -> Result<Vec<u8>, Problem> {
    let base64 = base64.to_owned();
    blocking(move || parse_descriptor_set(&base64)).await
}

pub(super) fn parse_descriptor_set(base64: &str) -> Result<Vec<u8>, Problem> {
    let descriptor_set = PayloadEncoding::Base64.decode(base64)?;
    if descriptor_set.len() > MAX_SCHEMA_BYTES {
        return Err(Problem::usage(CatalogRejection::SchemaLimit));
    }
    match message_types(&descriptor_set) {
        Ok(_) => Ok(descriptor_set),
        Err(error) => Err(Problem::usage(error).with_hint(
            "create the file with `protoc --include_imports --descriptor_set_out=FILE`",
        )),
    }
}

/// Fails if the new version lacks a type or a field that a sink's rule names.
fn replacement(
    catalog: &Catalog,
    id: SchemaId,
    descriptor_set: Vec<u8>,
) -> Result<CatalogCommand, Problem> {
    for sink in catalog.users_of_schema(&id.name) {
        let checked = check_replacement(&sink.spec, &id.name, &descriptor_set, catalog.schemas());
        checked.map_err(|error| {
            Problem::new(
                Code::Conflict,
                format!("sink `{}`: {error}", sink.name.plain()),
            )
            .with_hint("keep it until no rule names it, or change both with `quorate apply`")
        })?;
    }
    Ok(CatalogCommand::AddSchema { id, descriptor_set })
}

/// Covers the uses of a field that [`replacement`] accepts, as when another of the rule's types
/// still has it. A `WHERE` would silently exclude the messages that lack it.
fn of_removed_fields(
    catalog: &Catalog,
    scope: Scope,
    old: &PayloadSchema,
    descriptor_set: &[u8],
) -> Result<Loss, Problem> {
    let removed = removed_fields(&old.descriptor_set, descriptor_set).map_err(Problem::usage)?;
    let mut total = Loss::default();
    for sink in catalog.users_of_schema(&old.id.name) {
        if is_visible(sink, scope)
            && let Some(connector) = sink.spec.connector()
            && let Some(sql) = &connector.sql
            && let Some(field) = first_field_used(sql, &removed)
        {
            total.include(Loss::of_unknown_size(format!(
                "the rule of sink `{}` names the field `{field}`, which the new version removes, \
                 so it may skip or alter new messages",
                sink.name.plain()
            )));
        }
    }
    Ok(total)
}

/// The edits that give the sinks the version `latest`, which is among `schemas`.
fn plan_edits(
    current: &Catalog,
    secrets: &StoredSecrets,
    scope: Scope,
    latest: &SchemaId,
    schemas: &SchemaRegistry,
    cluster_version: u16,
) -> Result<Vec<Change>, Problem> {
    let plan = |name: &str| -> Result<Change, Problem> {
        let sink = catalog::find(current, scope, ObjectKind::Sink, name)?;
        let draft = settings::merge(sink.spec.clone(), scope, &ObjectSettings::default())?;
        let mut change = Change::update(&sink, draft, secrets, schemas, cluster_version)?;
        edits::plan(&mut change, false, cluster_version)?;
        Ok(change)
    };
    let mut changes = Vec::new();
    for name in outdated_sinks(current, scope, latest) {
        let change = plan(&name).map_err(|problem| {
            let error = format!("sink `{name}`: {}", problem.error);
            Problem { error, ..problem }
        })?;
        changes.push(change);
    }
    Ok(changes)
}

/// The names of the sinks whose current rule uses a version before `latest`.
fn outdated_sinks(catalog: &Catalog, scope: Scope, latest: &SchemaId) -> Vec<String> {
    let is_outdated = |id: &SchemaId| id.name == latest.name && id.version < latest.version;
    let sinks = catalog
        .connectors()
        .filter(|sink| is_visible(sink, scope))
        .filter(|sink| sink.spec.schemas().iter().any(is_outdated));
    sinks.map(|sink| sink.name.plain().to_owned()).collect()
}

async fn commit(
    node: &LocalNode,
    caller: &Caller,
    action: &str,
    target: String,
    command: CatalogCommand,
) -> Result<(), Problem> {
    let command = Command::Catalog(Box::new(command));
    let (revision, _) = node.commit(caller, action, target, command).await?;
    confirm(node, revision).await.map(drop)
}

fn find<'a>(catalog: &'a Catalog, scope: Scope, name: &str) -> Result<&'a PayloadSchema, Problem> {
    let name = parse_name(scope.tenant, name)?;
    catalog.schemas().latest(&name).ok_or_else(|| {
        Problem::new(Code::NotFound, CatalogRejection::NoSchema(name).to_string())
            .with_hint("run `quorate schema list` to see the names")
    })
}

async fn details(
    node: &LocalNode,
    scope: Scope,
    name: &str,
) -> Result<Json<SchemaDetails>, Problem> {
    let catalog = catalog::local(node)?;
    let stored = find(&catalog, scope, name)?;
    let schema = info(node, &catalog, scope, stored);
    let descriptor_set = stored.descriptor_set.clone();
    blocking(move || {
        Ok(Json(SchemaDetails {
            schema,
            message_types: message_types(&descriptor_set).map_err(Problem::usage)?,
            descriptor_set: BASE64.encode(&descriptor_set),
        }))
    })
    .await
}

fn info(node: &LocalNode, catalog: &Catalog, scope: Scope, latest: &PayloadSchema) -> SchemaInfo {
    let SchemaId { name, version } = &latest.id;
    let ids = catalog.schemas().iter().map(|schema| &schema.id);
    let earlier = ids.filter(|id| id.name == *name && id.version < *version);
    let sinks = catalog.users_of_schema(name);
    let sinks = sinks.filter(|sink| is_visible(sink, scope));
    SchemaInfo {
        name: name.plain().to_owned(),
        version: *version,
        created: node.cluster.clock_offset().format(latest.created),
        bytes: latest.descriptor_set.len() as u64,
        sinks: sinks.map(|sink| sink.name.plain().to_owned()).collect(),
        earlier_versions: earlier.map(|id| id.version).collect(),
    }
}
