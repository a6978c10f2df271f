//! The command handlers for streams, queues, sinks and sources.

use super::transaction::{CommandResult, Transaction};
use crate::ids::ObjectId;
use crate::object::{
    CatalogChange, CatalogCommand, CatalogRejection, InvalidSpec, MAX_CONNECTOR_BYTES,
};
use crate::state::change::Change;
use crate::state::reply::{Rejection, Reply};

/// A connector's secrets stay out of the change, which every node receives.
pub(super) fn execute(tx: &mut Transaction<'_>, command: &CatalogCommand) -> CommandResult {
    let decided = tx.view.catalog().decide(command.clone(), tx.time);
    let change = decided.map_err(Rejection::Catalog)?;
    let connectors = &mut tx.core.rows.connectors;
    match &change {
        CatalogChange::ObjectSet(object) if object.spec.connector().is_some() => {
            let mut state = connectors.get(&object.id).cloned().unwrap_or_default();
            if let Some(secrets) = command.secrets() {
                state.secrets = secrets.clone();
            }
            connectors.insert(object.id, state);
        }
        CatalogChange::ObjectRemoved(id) => _ = connectors.remove(id),
        CatalogChange::ObjectSet(_)
        | CatalogChange::StatusSet(..)
        | CatalogChange::Relocated(..)
        | CatalogChange::UsageSet(..) => {}
    }
    tx.emit(Change::Catalog(Box::new(change)));
    Ok(Reply::Done)
}

/// A former worker's position may replace a newer one. That only repeats messages.
pub(super) fn save_source_position(
    tx: &mut Transaction<'_>,
    source: ObjectId,
    position: &str,
) -> CommandResult {
    if position.len() > MAX_CONNECTOR_BYTES {
        return Err(Rejection::Catalog(InvalidSpec::ConnectorSize.into()));
    }
    let connectors = &mut tx.core.rows.connectors;
    let Some(mut state) = connectors.get(&source).cloned() else {
        return Err(Rejection::Catalog(CatalogRejection::Deleted));
    };
    position.clone_into(&mut state.position);
    connectors.insert(source, state);
    Ok(Reply::Done)
}
