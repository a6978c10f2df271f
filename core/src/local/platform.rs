//! The `Platform` trait: how a core node accesses disk, sockets and randomness. Tests and the
//! simulator substitute their own implementations, and inject crashes at `FaultPoint`s.

use std::sync::Arc;
use std::{io, panic};

use quinn::AsyncUdpSocket;
use quorate_model::ids::NodeId;
use quorate_raft_store::{Engine, StoreError};

use crate::local::identity::NodeIdentity;
use crate::raft::io_mode::IoMode;

/// The machine on which a core runs. A *store* holds the log, vote and snapshot of one Raft group.
/// Stores are keyed by node ID, because a node gets a new ID and new stores whenever it joins a
/// cluster.
pub trait Platform: Send + Sync + 'static {
    /// Loads the node's cluster membership and credentials. Returns `None` on the first start, and
    /// if they are damaged.
    fn load_identity(&self) -> Result<Option<NodeIdentity>, DiskError>;

    /// Writes the identity durably and atomically: a crash leaves either the old or the new one.
    fn save_identity(&self, identity: &NodeIdentity) -> Result<(), DiskError>;

    /// How many milliseconds the wall clock was ahead of those of most cores, or zero if that has
    /// never been saved.
    fn load_clock_skew(&self) -> Result<u64, DiskError>;

    /// Writes the clock skew durably and atomically.
    fn save_clock_skew(&self, skew_ms: u64) -> Result<(), DiskError>;

    /// Opens the store of `node` for the cluster state, creating it if it does not exist.
    fn open_store(&self, node: NodeId) -> Result<Arc<dyn Engine>, StoreError>;

    /// Opens the store of `node` for a shard of the message log. If there is none, creates it
    /// atomically and durably if `may_create` is set, and otherwise returns `None`.
    fn open_shard(
        &self,
        node: NodeId,
        shard: u8,
        may_create: bool,
    ) -> Result<Option<Arc<dyn Engine>>, StoreError>;

    /// Deletes that store, if it exists, atomically and durably.
    fn delete_shard(&self, node: NodeId, shard: u8) -> Result<(), StoreError>;

    fn has_store(&self, node: NodeId) -> bool;

    /// The node IDs that have a store, usable or not. Only a platform on which an operator can
    /// move files needs to list them.
    fn store_owners(&self) -> Result<Vec<NodeId>, DiskError> {
        Ok(Vec::new())
    }

    /// Whether there is any store or a damaged identity, which shows that a node without an
    /// identity is not new.
    fn has_earlier_data(&self) -> bool {
        false
    }

    /// Records durably that the stores of `node`, which need not exist yet, may be deleted unless
    /// the identity names them. Only a platform on which an operator can move files needs marks.
    /// On any other, every store counts as marked.
    fn mark_store_for_discard(&self, _node: NodeId) -> Result<(), DiskError> {
        Ok(())
    }

    /// Deletes the marked stores other than those of `node`, and the scratch stores of recoveries.
    /// Then removes all marks.
    fn discard_stores_except(&self, node: Option<NodeId>) -> Result<(), DiskError>;

    /// Exchanges all stores of one node ID with those of another, atomically and durably. None may
    /// be open. Only a recovery needs this.
    fn swap_stores(&self, node: NodeId, _other: NodeId) -> Result<(), DiskError> {
        Err(DiskError {
            operation: "replace",
            target: format!("the stores of node {node}"),
            cause: String::from("this platform does not support it"),
        })
    }

    /// Binds the socket on which other nodes reach this one.
    fn bind(&self) -> io::Result<Arc<dyn AsyncUdpSocket>>;

    /// Binds a temporary socket for an outgoing join request, or for asking other cores whether a
    /// cluster exists yet.
    fn bind_for_join(&self) -> io::Result<Arc<dyn AsyncUdpSocket>>;

    /// Whether blocking disk I/O runs on a dedicated thread or, in the simulator, in a task.
    fn io_mode(&self) -> IoMode;

    /// Returns unpredictable random bits for IDs.
    fn random(&self) -> u128;

    /// The file system of the stores, or `None` if it is unknown. Does not wait for the disk.
    fn disk_space(&self) -> Option<DiskSpace> {
        None
    }

    fn disk_usage(&self) -> Result<DiskUsage, DiskError> {
        Ok(DiskUsage::default())
    }

    /// Sets the size of a file that only keeps disk space from other programs.
    fn resize_ballast(&self, _bytes: u64) -> Result<(), DiskError> {
        Ok(())
    }

    fn fault_point(&self, _: FaultPoint) {}
}

/// In bytes, without what the file system keeps for root.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    pub size: u64,
    pub free: u64,
}

/// The bytes that a core's own files take.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskUsage {
    /// All shards, with their indexes and snapshots.
    pub messages: u64,
    /// The metadata group's log and snapshots.
    pub metadata: u64,
    pub ballast: u64,
}

/// Runs blocking disk I/O on the blocking thread pool, or inline in the simulator.
pub(crate) async fn run_blocking<T: Send + 'static, E: From<DiskError> + Send + 'static>(
    platform: &Arc<dyn Platform>,
    operation: impl FnOnce(&dyn Platform) -> Result<T, E> + Send + 'static,
) -> Result<T, E> {
    let platform = Arc::clone(platform);
    match platform.io_mode() {
        // The simulator has no threads. Awaiting `pace` lets it decide when the operation runs.
        IoMode::Paced(mut pace) => {
            pace().await;
            operation(&*platform)
        }
        IoMode::Thread => {
            // Boxing instantiates tokio's task code once per output type instead of once per caller.
            let task: Box<dyn FnOnce() -> Result<T, E> + Send> =
                Box::new(move || operation(&*platform));
            let result = tokio::task::spawn_blocking(task).await;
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

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("could not {operation} {target}: {cause}")]
pub struct DiskError {
    pub operation: &'static str,
    /// The path, or a description of what was accessed.
    pub target: String,
    pub cause: String,
}

/// Points between the steps of a membership change, a rotation of the cluster's certificate
/// authority (CA) or the bootstrap of a new cluster. The cluster must survive a crash at each one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FaultPoint {
    /// The joining node has persisted its intent to join.
    JoinIntentPersisted,
    /// The joining node has been admitted but has not persisted that.
    JoinAdmitted,
    /// The store for the new node ID exists, but the node still has its old identity.
    JoinStoreCreated,
    /// The joining node has persisted its new identity.
    JoinSwitched,
    /// The cluster has marked the joining node up.
    JoinAnnounced,
    /// The joining node is a voter but has not persisted that the join is complete.
    JoinPromoted,
    /// A core has verified a joining node's credentials and is about to propose its admission.
    AdmitProposing,
    /// The admission is committed, but the joining node has not received the response.
    AdmitCommitted,
    /// The leader has changed the voters or learners of a Raft group.
    RaftMembershipChanged,
    /// A leaving core is about to repeat its leave request, after trying to hand over Raft
    /// leadership or after waiting in vain to be removed.
    LeaveRetrying,
    /// The leader has marked a node as leaving in the replicated list of members.
    LeaveMarked,
    /// The leaving node has been removed but has not persisted that.
    LeaveRemoved,
    /// A core has persisted new trusted CAs or a new certificate, but still uses the old ones.
    CredentialsPersisted,
    /// All members have new certificates, and the old CA is about to be removed.
    OldCaRetiring,
    /// A new core has proposed to form a cluster, which makes it the *founder*.
    BootstrapProposed,
    /// Another core has persisted its promise to join that founder's cluster, but has not responded
    /// yet.
    BootstrapPromised,
    /// The founder has collected enough promises.
    BootstrapAgreed,
    /// The discovery backend has recorded the new cluster's ID, but the founder has not persisted
    /// it.
    BootstrapClaimed,
    /// The founder has persisted its membership, but the cluster state is still empty.
    BootstrapStarted,
    /// A recovery has written the new stores, but the old ones are still in use.
    RecoveryCopied,
    /// The new stores have replaced the old ones, which have not been deleted.
    RecoverySwapped,
}

impl FaultPoint {
    pub const MEMBERSHIP: [Self; 12] = [
        Self::JoinIntentPersisted,
        Self::JoinAdmitted,
        Self::JoinStoreCreated,
        Self::JoinSwitched,
        Self::JoinAnnounced,
        Self::JoinPromoted,
        Self::AdmitProposing,
        Self::AdmitCommitted,
        Self::RaftMembershipChanged,
        Self::LeaveRetrying,
        Self::LeaveMarked,
        Self::LeaveRemoved,
    ];
    pub const CA_ROTATION: [Self; 2] = [Self::CredentialsPersisted, Self::OldCaRetiring];
    pub const BOOTSTRAP: [Self; 5] = [
        Self::BootstrapProposed,
        Self::BootstrapPromised,
        Self::BootstrapAgreed,
        Self::BootstrapClaimed,
        Self::BootstrapStarted,
    ];
}
