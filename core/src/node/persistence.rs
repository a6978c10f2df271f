//! Persists the identity of a core (a Raft member), which holds its cluster membership and
//! credentials, and creates, opens and deletes its Raft stores.
//!
//! `NodeContext` holds the node's settings and its `Platform`, the real or simulated machine that
//! does the disk I/O. `NodeInner` adds the node's running state, including the identity in memory.
//!
//! An identity write runs to completion even if its caller is cancelled. Otherwise two writes could
//! overlap and leave the older identity on disk.

use std::panic;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, MutexGuard, PoisonError};

use quorate_model::ids::NodeId;
use quorate_raft_store::{Engine, StoreError};

use crate::membership::admission::core_peers;
use crate::node::active_member::ActiveMember;
use crate::node::core_node::{NodeContext, NodeInner};
use crate::node::error::NodeError;
use crate::node::identity::{MembershipState, NodeIdentity};
use crate::node::platform::{DiskError, Platform};
use crate::raft::io_mode::IoMode;

impl NodeContext {
    /// Runs blocking disk I/O on the blocking thread pool, or inline in the simulator.
    async fn run_blocking<T: Send + 'static, E: From<DiskError> + Send + 'static>(
        &self,
        operation: impl FnOnce(&dyn Platform) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        let platform = Arc::clone(&self.platform);
        match platform.io_mode() {
            // The simulator has no threads. Awaiting `pace` lets it decide when the operation runs.
            IoMode::Paced(mut pace) => {
                pace().await;
                operation(&*platform)
            }
            IoMode::Thread => {
                let result = tokio::task::spawn_blocking(move || operation(&*platform)).await;
                result.unwrap_or_else(|error| match error.try_into_panic() {
                    Ok(panic) => panic::resume_unwind(panic),
                    Err(cancelled) => Err(E::from(DiskError {
                        operation: "write",
                        target: String::from("the data directory"),
                        cause: cancelled.to_string(),
                    })),
                })
            }
        }
    }

    /// Creates an empty store for a new node ID before the node switches to that ID, so that a
    /// missing store later always means data loss. The store stays open, in `prepared_store`, for
    /// `open_store`. A node gets a new ID each time it joins a cluster.
    pub(crate) async fn create_store(self: &Arc<Self>, node: NodeId) -> Result<(), NodeError> {
        let context = Arc::clone(self);
        self.run_blocking(move |platform| {
            let store = platform.open_store(node)?;
            store.sync()?;
            *context.lock_prepared_store() = Some((node, store));
            Ok(())
        })
        .await
    }

    /// Opens the store of `node`, reusing the handle from `create_store` if there is one.
    pub(crate) fn open_store(&self, node: NodeId) -> Result<Arc<dyn Engine>, StoreError> {
        match self.lock_prepared_store().take() {
            Some((prepared_for, store)) if prepared_for == node => Ok(store),
            _ => self.platform.open_store(node),
        }
    }

    /// Opens one store per shard of the message log, which holds the messages of persistent
    /// sessions. Each shard is a Raft group of its own.
    pub(crate) async fn open_shards(
        &self,
        node: NodeId,
        shard_count: u8,
    ) -> Result<Vec<Arc<dyn Engine>>, NodeError> {
        self.run_blocking(move |platform| Ok(platform.open_shards(node, shard_count)?))
            .await
    }

    fn lock_prepared_store(&self) -> MutexGuard<'_, Option<(NodeId, Arc<dyn Engine>)>> {
        self.prepared_store
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Deletes the stores of all node IDs except the one in `identity`.
    pub(crate) async fn discard_stores(&self, identity: &NodeIdentity) -> Result<(), DiskError> {
        let current_node = identity.membership().map(|membership| membership.node);
        self.run_blocking(move |platform| platform.discard_stores_except(current_node))
            .await
    }
}

impl NodeInner {
    /// Applies `modify` to the identity and persists it. The in-memory copy changes only after the
    /// write has succeeded.
    pub(crate) async fn update_identity(
        self: &Arc<Self>,
        modify: impl FnOnce(&mut NodeIdentity) + Send,
    ) -> Result<(), DiskError> {
        let write_guard = Arc::clone(&self.identity_write_lock).lock_owned().await;
        let current = self.identity();
        let mut next = current.clone();
        modify(&mut next);
        if next == current {
            return Ok(());
        }
        let inner = Arc::clone(self);
        // The task owns the lock guard, so the lock is held until the write ends, even if this
        // future is dropped.
        let write_task = crate::spawn(async move {
            let to_save = next.clone();
            let save = move |platform: &dyn Platform| platform.save_identity(&to_save);
            let result = inner.context.run_blocking(save).await;
            if result.is_ok() {
                inner
                    .context
                    .is_joining
                    .store(next.pending_join.is_some(), Relaxed);
                inner.set_identity(next);
            }
            drop(write_guard);
            result
        });
        write_task.await.unwrap_or_else(|error| {
            Err(DiskError {
                operation: "write",
                target: String::from("the identity"),
                cause: error.to_string(),
            })
        })
    }

    /// Records that this node was removed from its cluster.
    pub(crate) async fn persist_removal(self: &Arc<Self>) -> Result<(), DiskError> {
        self.update_identity(|identity| {
            if let MembershipState::InCluster(membership) = &identity.state {
                let cluster = membership.cluster_name.clone();
                identity.state = MembershipState::Removed {
                    cluster,
                    // Set only once `quorate node init` begins to create a new cluster.
                    claimed_cluster: None,
                };
            }
        })
        .await
    }

    /// Persists the other cores' addresses on each membership change, for use at the next start. A
    /// failed write is fatal to the node. `active` holds the services that run while this node is a
    /// cluster member.
    pub(crate) async fn persist_peer_hints(self: Arc<Self>, active: Arc<ActiveMember>) {
        // `peer_sync` follows the replicated member table and signals each change.
        let mut changed = active.peer_sync.subscribe();
        loop {
            let node = active.node;
            // `read_stale` reads the local cluster state without contacting the leader. Skip states
            // that do not contain this node: they are old ones, seen during log replay.
            let other_cores = active.core.read_stale(|state| {
                let is_member = state.view().member(node).is_some();
                is_member.then(|| core_peers(state, node))
            });
            if let Some(other_cores) = other_cores.value {
                let update = self.update_identity(|identity| {
                    if let MembershipState::InCluster(membership) = &mut identity.state
                        && membership.node == node
                    {
                        membership.peers = other_cores;
                    }
                });
                if let Err(error) = update.await {
                    return self.report_fatal_error(error.to_string());
                }
            }
            if changed.changed().await.is_err() {
                return;
            }
        }
    }
}
