//! Online backups, and the record of the last success: `/api/v1/backup`.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{StreamExt, stream};
use quorate_admin::api::{BackupStatus, Code, Problem};
use quorate_model::admin::AdminCommand;
use quorate_model::state::command::Command;
use utoipa_axum::routes;

use super::access::require_finalized;
use super::caller::Caller;
use super::local_node::{HandlerState, Router};
use super::monitoring::backups;

/// Keeps a part with a very large message within what the tunnel to a replicant carries at once.
const MAX_PART_BYTES: usize = 1 << 20;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(create_backup))
        .routes(routes!(backup_status, record_backup))
}

/// Get the time of the last successful backup.
#[utoipa::path(
    get, path = "/api/v1/backup/last", tag = "cluster",
    responses((status = OK, body = BackupStatus), Problem)
)]
async fn backup_status(State(node): HandlerState) -> Result<Json<BackupStatus>, Problem> {
    backups::status(&node).map(Json)
}

/// Record that a backup has just reached safe storage, which clears the alarm `backup_overdue`.
#[utoipa::path(
    post, path = "/api/v1/backup/last", tag = "cluster",
    responses((status = OK, body = BackupStatus), Problem)
)]
async fn record_backup(
    State(node): HandlerState,
    caller: Caller,
) -> Result<Json<BackupStatus>, Problem> {
    require_finalized(&node, "backups cannot be recorded").await?;
    let command = Command::Admin(Box::new(AdminCommand::RecordBackup));
    let target = node.config.cluster.name.to_string();
    node.commit(&caller, "backup.record", target, command)
        .await?;
    backups::status(&node).map(Json)
}

/// Download a backup of everything that was acknowledged before this request. The download can
/// still fail after the status line, so check the file with `quorate backup verify`.
#[utoipa::path(
    post, path = "/api/v1/backup", tag = "cluster",
    responses(
        (status = OK, description = "The backup file", content_type = "application/octet-stream"),
        Problem
    )
)]
async fn create_backup(State(node): HandlerState, caller: Caller) -> Result<Response, Problem> {
    let parts = node.core()?.backup().await.map_err(|error| {
        Problem::new(Code::TryAgain, format!("cannot start the backup: {error}"))
            .with_hint("run `quorate cluster alarms` to see what is wrong")
    })?;
    node.audit(
        &caller,
        "backup.create",
        node.config.cluster.name.to_string(),
    )
    .await;
    let body = stream::unfold((parts, Bytes::new()), |(mut parts, mut rest)| async move {
        if rest.is_empty() {
            rest = parts.recv().await?;
        }
        let part = rest.split_to(rest.len().min(MAX_PART_BYTES));
        Some((part, (parts, rest)))
    });
    // The caller controls the pace of the download, so it could outlast its key.
    let body = body.map(move |part| node.check_caller(&caller).map(|()| part));
    Ok((
        [(CONTENT_TYPE, "application/octet-stream")],
        Body::from_stream(body.fuse()),
    )
        .into_response())
}
