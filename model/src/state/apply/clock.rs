//! Records the offset between cluster time and the cores' wall clocks.

use crate::cluster::clock::ClockOffset;
use crate::state::apply::transaction::{CommandResult, Transaction};
use crate::state::change::Change;
use crate::state::reply::Reply;

pub(super) fn set_offset(tx: &mut Transaction<'_>, millis: i64) -> CommandResult {
    let previous = tx.view.clock_offset().millis;
    if millis != previous {
        tx.emit(Change::ClockOffsetSet(ClockOffset {
            millis,
            changed_at: tx.time,
            step_ms: previous.saturating_sub(millis),
        }));
    }
    Ok(Reply::Done)
}
