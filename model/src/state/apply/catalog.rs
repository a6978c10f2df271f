//! The command handler for streams and queues.

use super::transaction::{CommandResult, Transaction};
use crate::object::CatalogCommand;
use crate::state::change::Change;
use crate::state::reply::{Rejection, Reply};

pub(super) fn execute(tx: &mut Transaction<'_>, command: &CatalogCommand) -> CommandResult {
    let decided = tx.view.catalog().decide(command.clone(), tx.time);
    let change = decided.map_err(Rejection::Catalog)?;
    tx.emit(Change::Catalog(Box::new(change)));
    Ok(Reply::Done)
}
