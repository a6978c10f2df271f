//! Owns the node's identity, on disk and in memory.
//!
//! A write runs to completion even if its caller is cancelled. Otherwise two writes could overlap
//! and leave the older identity on disk.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_model::ids::Incarnation;
use quorate_transport::Subject;
use tokio::sync::OwnedMutexGuard;

use crate::local::context::{NodeContext, NodeSettings};
use crate::local::error::NodeError;
use crate::local::identity::{Candidacy, Membership, MembershipState, NodeIdentity};
use crate::local::platform::{DiskError, Platform, run_blocking};

pub(crate) struct IdentityStore {
    platform: Arc<dyn Platform>,
    /// A copy of what is on disk.
    current: Mutex<NodeIdentity>,
    write_lock: Arc<tokio::sync::Mutex<()>>,
}

impl IdentityStore {
    pub(crate) fn open(context: &NodeContext) -> Result<Self, NodeError> {
        Ok(Self {
            platform: Arc::clone(&context.platform),
            current: Mutex::new(prepare_identity(context)?),
            write_lock: Arc::default(),
        })
    }

    pub(crate) fn get(&self) -> NodeIdentity {
        self.current.lock().clone()
    }

    pub(crate) fn membership(&self) -> Option<Membership> {
        self.current.lock().membership().cloned()
    }

    /// Whether a join is pending, so that the node is about to abandon its own cluster.
    pub(crate) fn is_joining(&self) -> bool {
        self.current.lock().pending_join.is_some()
    }

    pub(crate) fn is_joining_with_wipe(&self) -> bool {
        let current = self.current.lock();
        let pending = current.pending_join.as_ref();
        pending.is_some_and(|pending| pending.may_wipe)
    }

    /// Applies `modify` to the identity and persists it. The in-memory copy changes only after the
    /// write has succeeded.
    pub(crate) async fn update(
        self: &Arc<Self>,
        modify: impl FnOnce(&mut NodeIdentity) + Send,
    ) -> Result<(), DiskError> {
        let write_guard = Arc::clone(&self.write_lock).lock_owned().await;
        let mut next = self.get();
        modify(&mut next);
        self.replace(next, write_guard).await
    }

    async fn replace(
        self: &Arc<Self>,
        next: NodeIdentity,
        write_guard: OwnedMutexGuard<()>,
    ) -> Result<(), DiskError> {
        let current = self.get();
        assert!(
            next.incarnation >= current.incarnation,
            "the incarnation must not decrease"
        );
        if next == current {
            return Ok(());
        }
        let former_owner = current.store_owner();
        let abandoned = former_owner.filter(|owner| Some(*owner) != next.store_owner());
        let store = Arc::clone(self);
        // The task owns the lock guard, so the lock is held until the write ends, even if this
        // future is dropped.
        let write_task = crate::spawn(async move {
            let to_save = next.clone();
            let save = move |platform: &dyn Platform| {
                // After the write, only the mark shows that the store was this node's.
                if let Some(owner) = abandoned {
                    platform.mark_store_for_discard(owner)?;
                }
                platform.save_identity(&to_save)
            };
            let result = run_blocking(&store.platform, save).await;
            if result.is_ok() {
                *store.current.lock() = next;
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

    /// Like [`Self::update`], but does nothing unless the node is in a cluster.
    pub(crate) async fn update_membership(
        self: &Arc<Self>,
        modify: impl FnOnce(&mut Membership) + Send,
    ) -> Result<(), DiskError> {
        let update = self.update(|identity| {
            if let MembershipState::InCluster(membership) = &mut identity.state {
                modify(membership);
            }
        });
        update.await
    }

    /// Writes the identity again if its file is damaged or missing, and returns whether it was.
    pub(crate) async fn repair_file(&self) -> Result<bool, DiskError> {
        let write_guard = Arc::clone(&self.write_lock).lock_owned().await;
        let current = self.get();
        let repair = move |platform: &dyn Platform| {
            let _write_guard = write_guard;
            // An unreadable sector is repaired too.
            if matches!(platform.load_identity(), Ok(Some(_))) {
                return Ok(false);
            }
            platform.save_identity(&current).map(|()| true)
        };
        run_blocking(&self.platform, repair).await
    }

    /// Waits for any write that is in progress.
    pub(crate) async fn flush(&self) {
        drop(self.write_lock.lock().await);
    }
}

/// Loads or creates the identity, checks it against the configuration, and persists it with the
/// next incarnation.
fn prepare_identity(context: &NodeContext) -> Result<NodeIdentity, NodeError> {
    let settings = &context.settings;
    let mut identity = match context.platform.load_identity()? {
        Some(stored) => stored,
        None => new_identity(context)?,
    };
    match identity.state {
        MembershipState::Restoring => return Err(NodeError::RestoreInterrupted),
        MembershipState::Restored { node } if !context.platform.has_store(node) => {
            return Err(NodeError::StoreMissing { node });
        }
        MembershipState::Restored { .. } => identity.name = settings.name.clone(),
        _ => {}
    }
    if identity.name != settings.name {
        return Err(NodeError::NameMismatch {
            stored: identity.name,
            configured: settings.name.clone(),
        });
    }
    if let Some(membership) = identity.membership()
        && membership.roles != settings.roles
    {
        return Err(NodeError::RolesMismatch {
            stored: membership.roles,
            configured: settings.roles,
        });
    }
    // A joined node may keep the configuration of a cluster that it had formed earlier.
    if let Some(membership) = identity.membership()
        && settings.cluster_name != membership.cluster_name
        && settings.cluster_name != membership.configured_cluster_name
    {
        return Err(NodeError::ClusterNameMismatch {
            stored: membership.cluster_name.clone(),
            configured: settings.cluster_name.clone(),
        });
    }
    check_external_certificate(settings)?;
    identity.incarnation = identity.incarnation.next();
    context.platform.save_identity(&identity)?;
    Ok(identity)
}

/// Creates the identity of a new node, or of one that has lost its identity file. The latter may
/// belong to a running cluster, so it only joins a cluster and never forms one.
fn new_identity(context: &NodeContext) -> Result<NodeIdentity, NodeError> {
    let mut identity = NodeIdentity {
        name: context.settings.name.clone(),
        incarnation: Incarnation::new(0),
        state: MembershipState::Fresh,
        pending_join: None,
        damage: None,
    };
    if context.platform.has_earlier_data() {
        if context.settings.bootstrap_mode.discovery().is_none() {
            return Err(NodeError::IdentityLost);
        }
        let reason = "the identity file is damaged or missing";
        tracing::error!(reason, "rebuilding this core from its peers");
        identity.damage = Some(reason.to_owned());
        identity.state = MembershipState::Bootstrapping(Candidacy {
            node: context.new_node_id(),
            is_join_only: true,
            promise: None,
            may_have_claimed: false,
        });
    }
    Ok(identity)
}

/// Checks that a certificate from an external CA matches this node's name and roles.
fn check_external_certificate(settings: &NodeSettings) -> Result<(), NodeError> {
    let Some(pki) = &settings.pki else {
        return Ok(());
    };
    let identity = pki.identity();
    if identity.subject == Subject::Name(settings.name.clone()) && identity.roles == settings.roles
    {
        return Ok(());
    }
    Err(NodeError::CertificateMismatch {
        certificate: identity.to_string(),
        name: settings.name.clone(),
        roles: settings.roles,
    })
}
