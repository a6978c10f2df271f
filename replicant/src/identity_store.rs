//! Owns the replicant's identity, on disk and in memory.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{Incarnation, NodeId, Origin};
use quorate_transport::NodeKey;

use crate::identity::{Membership, ReplicantIdentity};
use crate::platform::{DiskError, Platform};
use crate::settings::{ReplicantError, ReplicantSettings};

pub(crate) struct IdentityStore {
    platform: Arc<dyn Platform>,
    /// A copy of what is on disk.
    current: Mutex<ReplicantIdentity>,
}

impl IdentityStore {
    pub(crate) fn open(
        settings: &ReplicantSettings,
        platform: Arc<dyn Platform>,
    ) -> Result<Self, ReplicantError> {
        let current = Mutex::new(start_incarnation(settings, &*platform)?);
        Ok(Self { platform, current })
    }

    pub(crate) fn get(&self) -> ReplicantIdentity {
        self.current.lock().clone()
    }

    pub(crate) fn origin(&self) -> Origin {
        let identity = self.current.lock();
        Origin {
            node: identity.node,
            incarnation: identity.incarnation,
        }
    }

    /// Saves a modified identity to disk, then updates the copy in memory. An error is fatal.
    pub(crate) fn update(
        &self,
        modify: impl FnOnce(&mut ReplicantIdentity),
    ) -> Result<(), DiskError> {
        let mut identity = self.current.lock();
        let mut updated = identity.clone();
        modify(&mut updated);
        assert!(
            updated.incarnation >= identity.incarnation,
            "the incarnation must not decrease"
        );
        assert!(
            updated.node == identity.node || updated.membership.is_none(),
            "a new node ID must be admitted before it is a member"
        );
        self.platform.save_identity(&updated)?;
        *identity = updated;
        Ok(())
    }

    /// Like [`Self::update`], but changes nothing unless the node has been admitted.
    pub(crate) fn update_membership(
        &self,
        modify: impl FnOnce(&mut Membership),
    ) -> Result<(), DiskError> {
        self.update(|identity| {
            if let Some(membership) = &mut identity.membership {
                modify(membership);
            }
        })
    }

    /// Forgets the membership and takes a new node ID and key. Keeps the incarnation, because peers
    /// use it to tell this node's connections apart.
    pub(crate) fn reset(&self) -> Result<(), ReplicantError> {
        let old = self.get();
        let new = new_identity(old.name, old.incarnation, &*self.platform)?;
        Ok(self.update(|identity| *identity = new)?)
    }
}

/// Loads or creates the identity, checks it against the settings, and saves it with the next
/// incarnation.
fn start_incarnation(
    settings: &ReplicantSettings,
    platform: &dyn Platform,
) -> Result<ReplicantIdentity, ReplicantError> {
    let mut identity = match platform.load_identity()? {
        Some(stored) if stored.name != settings.name => {
            return Err(ReplicantError::NameMismatch {
                stored: stored.name,
                configured: settings.name.clone(),
            });
        }
        Some(stored) => {
            let cluster = stored
                .membership
                .as_ref()
                .map(|membership| &membership.cluster_name);
            if let Some(cluster) = cluster
                && *cluster != settings.cluster_name
            {
                return Err(ReplicantError::ClusterMismatch {
                    stored: cluster.clone(),
                    configured: settings.cluster_name.clone(),
                });
            }
            stored
        }
        None => new_identity(settings.name.clone(), Incarnation::default(), platform)?,
    };
    identity.incarnation = identity.incarnation.next();
    platform.save_identity(&identity)?;
    Ok(identity)
}

fn new_identity(
    name: NodeName,
    incarnation: Incarnation,
    platform: &dyn Platform,
) -> Result<ReplicantIdentity, ReplicantError> {
    let key = NodeKey::generate().map_err(|error| ReplicantError::Key(error.to_string()))?;
    Ok(ReplicantIdentity {
        name,
        incarnation,
        node: NodeId::from_random(platform.random() as u64),
        key: SecretKey::new(key.bytes().to_vec()),
        membership: None,
    })
}
