//! Reads one copy of each Raft group through an export session on each core involved.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use quorate_model::ids::NodeId;

use crate::backup::export::{
    CALL_TIMEOUT, ExportService, Purpose, RaftGroup, Request, Response, SESSION_TIMEOUT,
};
use crate::backup::file::Record;

const HOLD_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Source {
    exports: Arc<ExportService>,
    session: u64,
    purpose: Purpose,
    /// The cores on which the session exists.
    cores: Mutex<BTreeSet<NodeId>>,
    /// The core that exports each group that has not been read to its end.
    unread: Mutex<BTreeMap<RaftGroup, NodeId>>,
}

impl Source {
    pub(crate) fn new(exports: Arc<ExportService>, session: u64, purpose: Purpose) -> Self {
        Self {
            exports,
            session,
            purpose,
            cores: Mutex::default(),
            unread: Mutex::default(),
        }
    }

    /// Runs `work` while renewing the session.
    pub(crate) async fn keep_alive<T>(&self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            result = work => result,
            never = self.renew() => match never {},
        }
    }

    async fn renew(&self) -> Infallible {
        loop {
            tokio::time::sleep(SESSION_TIMEOUT / 5).await;
            let cores = self.cores.lock().clone();
            // A session that has expired fails the next read.
            join_all(cores.into_iter().map(|core| self.hold(core))).await;
        }
    }

    /// Starts or renews the session on `core`.
    pub(crate) async fn hold(&self, core: NodeId) -> Result<(), String> {
        let (session, purpose) = (self.session, self.purpose);
        self.exports
            .call(core, Request::Hold { session, purpose }, HOLD_TIMEOUT)
            .await?;
        self.cores.lock().insert(core);
        Ok(())
    }

    /// Has `core` take its copy of `group` now.
    pub(crate) async fn open(&self, group: RaftGroup, core: NodeId) -> Result<(), String> {
        self.hold(core).await?;
        let session = self.session;
        self.exports
            .call(core, Request::Open { session, group }, CALL_TIMEOUT)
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
            let session = self.session;
            match self
                .exports
                .call(core, Request::Next { session, group }, CALL_TIMEOUT)
                .await?
            {
                Response::Record(record) => return Ok(Some(record)),
                _ => drop(self.unread.lock().remove(&group)),
            }
        }
    }

    /// Ends the session at once, instead of letting it expire.
    pub(crate) async fn close(self) {
        let (session, cores) = (self.session, self.cores.into_inner());
        let close = |core| {
            self.exports
                .call(core, Request::Close { session }, HOLD_TIMEOUT)
        };
        join_all(cores.into_iter().map(close)).await;
    }
}
