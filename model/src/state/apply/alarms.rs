//! Command handlers for the message log's alarms and limits, and for the history of all alarms.

use crate::cluster::alarm::LogAlarm;
use crate::cluster::alarm_history::{AlarmPeriod, MAX_ALARM_PERIODS};
use crate::cluster::log_limits::LogLimitsUpdate;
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

pub(super) fn update_limits(tx: &mut Transaction<'_>, update: &LogLimitsUpdate) -> CommandResult {
    let mut limits = tx.view.log_limits().clone();
    limits.update(update.clone());
    limits
        .disks
        .retain(|(core, _)| tx.view.member(*core).is_some());
    if limits != *tx.view.log_limits() {
        tx.emit(Change::LogLimitsSet(Box::new(limits)));
    }
    Ok(Reply::Done)
}

pub(super) fn record(tx: &mut Transaction<'_>, periods: &[AlarmPeriod]) -> CommandResult {
    let history = &mut tx.core.rows.alarm_history;
    for period in periods {
        history.insert(period.key(), period.clone());
        if history.len() > MAX_ALARM_PERIODS {
            // The leader would only record an active alarm again.
            let oldest_cleared = history.iter().find(|(_, period)| period.cleared.is_some());
            match oldest_cleared.map(|(key, _)| key.clone()) {
                Some(key) => _ = history.remove(&key),
                None => _ = history.pop_first(),
            }
        }
    }
    Ok(Reply::Done)
}
