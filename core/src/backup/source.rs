//! Reads one copy of each Raft group through an export job on each core involved.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use quorate_model::ids::NodeId;

use crate::backup::export::{
    CALL_TIMEOUT, ExportService, JOB_TIMEOUT, Purpose, RaftGroup, Request, Response,
};
use crate::backup::file::Record;

const CONTROL_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Source {
    exports: Arc<ExportService>,
    job: u64,
    purpose: Purpose,
    /// The cores on which the job exists.
    cores: Mutex<BTreeSet<NodeId>>,
    /// The core that exports each group that has not been read to its end.
    unread: Mutex<BTreeMap<RaftGroup, NodeId>>,
}

impl Source {
    pub(crate) fn new(exports: Arc<ExportService>, job: u64, purpose: Purpose) -> Self {
        Self {
            exports,
            job,
            purpose,
            cores: Mutex::default(),
            unread: Mutex::default(),
        }
    }

    /// Runs `work` while renewing the job.
    pub(crate) async fn keep_alive<T>(&self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            result = work => result,
            never = self.renew_regularly() => never,
        }
    }

    async fn renew_regularly(&self) -> ! {
        loop {
            tokio::time::sleep(JOB_TIMEOUT / 5).await;
            // A later read or renewal fails if the job has expired.
            let _ = self.renew().await;
        }
    }

    /// Succeeds only if the job has existed without a gap on every core where it was started.
    pub(crate) async fn renew(&self) -> Result<(), String> {
        let job = self.job;
        let cores = self.cores.lock().clone();
        let renew = |core| {
            self.exports
                .call(core, Request::Renew { job }, CONTROL_TIMEOUT)
        };
        let mut results = join_all(cores.into_iter().map(renew)).await.into_iter();
        results.try_for_each(|result| result.map(drop))
    }

    pub(crate) async fn start(&self, core: NodeId) -> Result<(), String> {
        let job = self.job;
        let purpose = self.purpose;
        self.exports
            .call(core, Request::Start { job, purpose }, CONTROL_TIMEOUT)
            .await?;
        self.cores.lock().insert(core);
        Ok(())
    }

    /// Has `core` take its copy of `group` now. The job must have been started there.
    pub(crate) async fn open(&self, group: RaftGroup, core: NodeId) -> Result<(), String> {
        let job = self.job;
        self.exports
            .call(core, Request::Open { job, group }, CALL_TIMEOUT)
            .await?;
        self.unread.lock().insert(group, core);
        Ok(())
    }

    /// Returns the records of the opened groups, in the order of a backup file.
    pub(crate) async fn next(&self) -> Result<Option<Record>, String> {
        loop {
            let first = self
                .unread
                .lock()
                .first_key_value()
                .map(|(group, core)| (*group, *core));
            let Some((group, core)) = first else {
                return Ok(None);
            };
            let job = self.job;
            match self
                .exports
                .call(core, Request::Next { job, group }, CALL_TIMEOUT)
                .await?
            {
                Response::Record(record) => return Ok(Some(record)),
                Response::End => drop(self.unread.lock().remove(&group)),
                _ => return Err(String::from("a core sent an unexpected response")),
            }
        }
    }

    /// Ends the job at once, instead of letting it expire.
    pub(crate) async fn close(self) {
        let job = self.job;
        let cores = self.cores.into_inner();
        let close = |core| {
            self.exports
                .call(core, Request::Close { job }, CONTROL_TIMEOUT)
        };
        join_all(cores.into_iter().map(close)).await;
    }
}
