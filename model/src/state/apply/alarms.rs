//! Command handlers for the message log's alarms.

use crate::cluster::alarm::LogAlarm;
use crate::state::apply::transaction::{CommandResult, Transaction};
use crate::state::change::Change;
use crate::state::reply::Reply;

pub(super) fn raise(tx: &mut Transaction<'_>, alarm: &LogAlarm) -> CommandResult {
    if tx.view.tables.has_subject_of(alarm) && !tx.view.has_alarm(alarm) {
        tx.emit(Change::AlarmRaised(alarm.clone()));
    }
    Ok(Reply::Done)
}

pub(super) fn clear(tx: &mut Transaction<'_>, alarm: &LogAlarm) -> CommandResult {
    if tx.view.has_alarm(alarm) {
        tx.emit(Change::AlarmCleared(alarm.clone()));
    }
    Ok(Reply::Done)
}
