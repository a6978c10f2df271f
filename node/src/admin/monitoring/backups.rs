//! The status, alarm and metrics for the age of the last backup.

use std::time::Duration;

use quorate_admin::api::{Alarm, BackupStatus, Problem, Severity};
use quorate_model::ids::Timestamp;

use super::alarm::alarm;
use super::scrape::Scrape;
use crate::admin::local_node::LocalNode;
use crate::admin::problems::not_in_cluster;

/// In cluster time. Needs a core, but no quorum.
fn last_success(node: &LocalNode) -> Result<Option<Timestamp>, Problem> {
    let core = node.core()?.core().ok_or_else(not_in_cluster)?;
    Ok(core.read_stale(|state| state.last_backup()).value)
}

pub(in crate::admin) fn status(node: &LocalNode) -> Result<BackupStatus, Problem> {
    let last = last_success(node)?;
    let now = node.cluster.clock().now();
    let age = last.map(|last| Duration::from_millis(now.millis_since(last)));
    let max_age = node.live_config.get().config.cluster.max_backup_age;
    Ok(BackupStatus {
        last_success: last.map(|last| node.cluster.clock_offset().format(last)),
        max_age: max_age.map(|max_age| max_age.to_string()),
        is_overdue: max_age.is_some_and(|max_age| age.is_none_or(|age| age > max_age.get())),
    })
}

pub(super) fn overdue_alarm(node: &LocalNode) -> Option<Alarm> {
    let status = status(node).ok().filter(|status| status.is_overdue)?;
    let summary = match status.last_success {
        Some(time) => format!("The last backup succeeded at {time}"),
        None => String::from("No backup of this cluster has succeeded yet"),
    };
    let action = "Check the log of the backup job, and run it again. A job of your own must end \
                  with `quorate backup record`. The limit is `cluster.max_backup_age`.";
    Some(alarm("backup_overdue", Severity::Warning, summary, action))
}

pub(super) fn metrics(scrape: &mut Scrape<'_>, node: &LocalNode) {
    let (Ok(last), Ok(status)) = (last_success(node), status(node)) else {
        return;
    };
    let last = last.map(|last| node.cluster.clock_offset().to_wall(last));
    scrape.gauge(
        "quorate_backup_last_success_timestamp_seconds",
        "Time of the last recorded backup, in seconds since the Unix epoch; 0 if there is none.",
        last.unwrap_or_default().get() / 1_000,
    );
    scrape.gauge(
        "quorate_backup_overdue",
        "Whether no backup has been recorded within cluster.max_backup_age (1) or not (0).",
        u64::from(status.is_overdue),
    );
}
