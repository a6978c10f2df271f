//! The audit log: `/api/v1/audit`.

use axum::Json;
use axum::extract::State;
use quorate_admin::PageRequest;
use quorate_admin::api::{AuditEntryInfo, AuditPage, Problem};
use quorate_model::admin::AuditEntry;
use quorate_model::cluster::clock::ClockOffset;
use utoipa_axum::routes;

use super::local_node::{Consistency, HandlerState, Router};

pub(super) fn router() -> Router {
    Router::new().routes(routes!(list_audit))
}

/// List the changes made through the admin API, newest first.
#[utoipa::path(
    get,
    path = "/api/v1/audit",
    tag = "credentials",
    params(PageRequest),
    responses((status = OK, body = AuditPage), Problem)
)]
async fn list_audit(
    State(node): HandlerState,
    consistency: Consistency,
    page: PageRequest,
) -> Result<Json<AuditPage>, Problem> {
    let newest = page.from.as_deref().map_or(Ok(u64::MAX), str::parse::<u64>);
    let newest = newest.map_err(|_| Problem::usage("`from` must be the ID of an audit entry"))?;
    let limit = page.limit as usize + 1;
    let read = node.read_with(consistency, move |state| {
        let entries = state.audit_log(newest).take(limit);
        let entries = entries.map(|(id, entry)| entry_info(id, entry, state.view().clock_offset()));
        (
            entries.collect::<Vec<_>>(),
            state.audit_entry_count() as u64,
        )
    });
    let (mut entries, total) = read.await?;
    let next = page.truncate(&mut entries, |entry| entry.id.to_string());
    Ok(Json(AuditPage {
        entries,
        total,
        next,
    }))
}

fn entry_info(id: u64, entry: &AuditEntry, offset: ClockOffset) -> AuditEntryInfo {
    let record = entry.record.clone();
    AuditEntryInfo {
        id,
        time: offset.format(entry.time),
        actor: record.actor,
        address: record.address.map(|address| address.to_string()),
        node: record.node,
        action: record.action,
        target: record.target,
    }
}
