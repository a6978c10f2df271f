//! Tells a starting node whether an access file or declarations file has yet to take effect. Until
//! then, a removed user could log in, and a declared queue would miss messages.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::join_all;
use quorate_model::cluster::member::Member;
use quorate_model::ids::Revision;
use quorate_model::state::view::ClusterView;
use quorate_wiring::ClusterHandle;
use tokio::time::sleep;

use super::local_node::LocalNode;
use super::members::Query;

/// A dead core delays the start of a replicant by at most this long.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);
const QUERY_INTERVAL: Duration = Duration::from_millis(250);
const VIEW_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Before this cluster version, the cores may not know the query.
const SINCE_VERSION: u16 = 4;

/// A core waits for its own files, and a replicant for those of the cores.
pub(crate) fn has_pending_file(node: &LocalNode) -> bool {
    match &node.cluster {
        ClusterHandle::Core(_) => examined_at(node).is_none(),
        ClusterHandle::Replicant(_) => !node.files.has_files_of_cores.load(Relaxed),
    }
}

/// Serves `Query::FilesExamined`.
pub(super) fn examined_at(node: &LocalNode) -> Option<Revision> {
    let cluster = node.view(|view| view.cluster().map(|cluster| cluster.id));
    node.files.examined_at(cluster.ok().flatten()?)
}

/// Runs on a replicant until its view includes the cores' files, or its broker has started anyway.
pub(crate) async fn await_files_of_cores(node: Arc<LocalNode>) {
    while node.broker.admin().is_none() {
        let cores = node.members.select(|member| member.roles.is_core());
        if cores.is_empty() {
            sleep(VIEW_POLL_INTERVAL).await;
            continue;
        }
        let Some(required) = ask_cores(&node, &cores).await else {
            sleep(QUERY_INTERVAL).await;
            continue;
        };
        while node.view(ClusterView::revision).unwrap_or_default() < required {
            sleep(VIEW_POLL_INTERVAL).await;
        }
        node.files.has_files_of_cores.store(true, Relaxed);
        return;
    }
}

/// The revision that includes the files of all cores that respond. `None` if one of them has a
/// pending file, or none responds.
async fn ask_cores(node: &LocalNode, cores: &[Member]) -> Option<Revision> {
    if node.view(ClusterView::cluster_version).ok()? < SINCE_VERSION {
        return Some(Revision::default());
    }
    let limit = node.cluster.timing().with_latency(QUERY_TIMEOUT);
    let query = Query::FilesExamined;
    let mut calls = Vec::new();
    for core in cores {
        calls.push(node.members.ask_once::<Option<u64>>(core.id, &query, limit));
    }
    let mut latest = None;
    for response in join_all(calls).await.into_iter().flatten() {
        let revision = response?;
        latest = latest.max(Some(revision));
    }
    latest.map(Revision::new)
}
