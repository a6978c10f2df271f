//! What the backup commands print about a file.

use std::path::Path;

use quorate_admin::api::DataSummary;
use quorate_core::{BackupHeader, Omission};
use serde::Serialize;

use crate::cli::progress::size;
use crate::terminal::{Failure, Output, one_line};

#[derive(Serialize)]
pub(super) struct BackupInfo {
    /// The file's path.
    id: String,
    pub(super) bytes: u64,
    cluster: String,
    cluster_version: u16,
    release: String,
    started: String,
    /// Whether data is known to be missing.
    pub(super) is_partial: bool,
    omissions: Vec<String>,
    /// False unless the backup has been verified.
    #[serde(skip)]
    pub(super) has_running_connectors: bool,
    #[serde(flatten)]
    pub(super) data: Option<DataSummary>,
}

impl BackupInfo {
    pub(super) fn new(
        path: &Path,
        bytes: u64,
        header: BackupHeader,
        omissions: &[Omission],
    ) -> Self {
        Self {
            id: path.display().to_string(),
            bytes,
            cluster: header.cluster_name.to_string(),
            cluster_version: header.cluster_version,
            release: header.release,
            started: header.started.rfc3339(),
            is_partial: omissions.iter().any(Omission::is_certain),
            omissions: omissions.iter().map(Omission::to_string).collect(),
            has_running_connectors: false,
            data: None,
        }
    }

    pub(super) fn print(&self, outcome: &str, json: bool, output: &Output) -> Result<(), Failure> {
        if json {
            return output.json(self);
        }
        let Self {
            cluster, started, ..
        } = self;
        let size = size(self.bytes);
        let partial = if self.is_partial { ", partial" } else { "" };
        output.line(&one_line(&format!(
            "{outcome}: cluster {cluster} as of {started}, {size}{partial}"
        )))?;
        self.data
            .iter()
            .try_for_each(|data| output.line(&describe_data(data)))
    }
}

pub(super) fn warn_of(omissions: &[Omission], output: &Output) {
    for omission in omissions {
        output.warning(&one_line(&omission.to_string()));
    }
}

pub(in crate::cli) fn describe_data(data: &DataSummary) -> String {
    let DataSummary {
        users,
        rules,
        retained,
        sessions,
        objects,
        messages,
    } = data;
    format!(
        "{users} users, {rules} rules, {retained} retained messages, {sessions} sessions, \
         {objects} streams, queues and connectors, {messages} stored messages"
    )
}
