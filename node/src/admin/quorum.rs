//! Whether this node is in contact with a quorum, which decides how far it trusts the API keys in
//! its view. Also holds the logins that were made without one. See `docs/design/authorization.md`.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_admin::api::Identity;
use quorate_model::admin::KeyHash;
use quorate_model::ids::Revision;
use quorate_wiring::ClusterHandle;
use tokio::time::Instant;

/// Long enough for an election.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
const RECHECK_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a lack of contact is assumed to last without another check.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) const LOGIN_LIFETIME: Duration = Duration::from_hours(1);
const MAX_OUTAGE_LOGINS: usize = 256;

pub(crate) struct QuorumContact {
    cluster: ClusterHandle,
    /// The time of the latest check, if it failed. `None` is no evidence of contact: it is also the
    /// state at startup.
    lost_at: Mutex<Option<Instant>>,
    /// Held during a repeated check, so that concurrent requests share it.
    checking: tokio::sync::Mutex<()>,
    /// Newest first.
    outage_logins: Mutex<VecDeque<OutageLogin>>,
}

/// A login that this core accepted without a quorum.
struct OutageLogin {
    key_hash: KeyHash,
    identity: Identity,
    expires: Instant,
    /// Any later revision shows that a quorum has returned, which ends the login.
    revision: Option<Revision>,
}

impl QuorumContact {
    pub(super) fn new(cluster: ClusterHandle) -> Self {
        Self {
            cluster,
            lost_at: Mutex::default(),
            checking: tokio::sync::Mutex::default(),
            outage_logins: Mutex::default(),
        }
    }

    pub(super) fn clear(&self) {
        *self.lost_at.lock() = None;
        self.outage_logins.lock().clear();
    }

    /// Whether the latest check found no quorum, and no lease has been granted since.
    pub(super) fn is_lost(&self) -> bool {
        self.lost_at.lock().is_some() && !self.has_lease()
    }

    fn has_lease(&self) -> bool {
        self.cluster
            .lease_deadline()
            .is_some_and(|deadline| deadline > Instant::now())
    }

    /// Whether the view includes every revocation that has returned. Responds quickly once the
    /// contact is known to be lost.
    pub(super) async fn is_current(&self) -> bool {
        if !self.is_lost() {
            return self.wait_until_current().await;
        }
        let _checking = self.checking.lock().await;
        let lost_at = *self.lost_at.lock();
        if lost_at.is_some_and(|at| at.elapsed() < RECHECK_INTERVAL) {
            return false;
        }
        self.confirm(RECHECK_TIMEOUT).await
    }

    /// Like `is_current`, but a core without a lease always waits for an election.
    pub(super) async fn wait_until_current(&self) -> bool {
        self.confirm(CONFIRM_TIMEOUT).await
    }

    async fn confirm(&self, limit: Duration) -> bool {
        let is_current = match &self.cluster {
            _ if self.has_lease() => true,
            ClusterHandle::Core(node) => match node.core() {
                Some(core) => core.read_with_timeout(limit, |_| ()).await.is_ok(),
                None => false,
            },
            ClusterHandle::Replicant(_) => false,
        };
        *self.lost_at.lock() = (!is_current).then(Instant::now);
        is_current
    }

    pub(super) fn add_outage_login(&self, key_hash: KeyHash, identity: Identity) {
        let login = OutageLogin {
            key_hash,
            identity,
            expires: Instant::now() + LOGIN_LIFETIME,
            revision: self.revision(),
        };
        let mut logins = self.outage_logins.lock();
        logins.truncate(MAX_OUTAGE_LOGINS - 1);
        logins.push_front(login);
    }

    pub(super) fn outage_login(&self, key_hash: &KeyHash) -> Option<Identity> {
        let revision = self.revision();
        let logins = self.outage_logins.lock();
        let login = logins.iter().find(|login| login.key_hash == *key_hash)?;
        (Instant::now() < login.expires && login.revision == revision)
            .then(|| login.identity.clone())
    }

    fn revision(&self) -> Option<Revision> {
        let mut revision = None;
        self.cluster.view(|view| revision = Some(view.revision()));
        revision
    }
}
