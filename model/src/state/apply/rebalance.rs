//! Command handlers for the rebalancing of connections.

use crate::cluster::rebalance::{Rebalance, RebalanceProgress};
use crate::ids::Revision;
use crate::state::apply::transaction::{CommandResult, Transaction};
use crate::state::change::Change;
use crate::state::reply::Reply;

pub(super) fn start(tx: &mut Transaction<'_>, rate: u32) -> CommandResult {
    tx.emit(Change::RebalanceSet(Some(Rebalance {
        started: tx.revision,
        rate,
        progress: RebalanceProgress::START,
    })));
    Ok(Reply::Done)
}

pub(super) fn report(
    tx: &mut Transaction<'_>,
    started: Revision,
    progress: RebalanceProgress,
) -> CommandResult {
    if let Some(mut rebalance) = tx.view.rebalance().copied()
        && rebalance.started == started
    {
        rebalance.progress = progress;
        tx.emit(Change::RebalanceSet(Some(rebalance)));
    }
    Ok(Reply::Done)
}

pub(super) fn cancel(tx: &mut Transaction<'_>) -> CommandResult {
    if tx.view.rebalance().is_some() {
        tx.emit(Change::RebalanceSet(None));
    }
    Ok(Reply::Done)
}
