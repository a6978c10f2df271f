//! Whether this node is in contact with a quorum, which decides how far it trusts the API keys in
//! its view. Also holds the logins that were made without one. See ADR 0058.

use std::collections::VecDeque;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use quorate_admin::api::Identity;
use quorate_model::admin::KeyHash;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::protocol::control::{ControlRequest, ControlResponse, NodeReport};
use quorate_wiring::ClusterHandle;
use tokio::time::{Instant, timeout};

/// Long enough for an election.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a lack of contact is assumed to last without another check.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
const MAX_PROBED_MEMBERS: usize = 16;
/// A lease with this much time left has been renewed by a leader very recently.
const RENEWED_LEASE_MS: u64 = 3_000;

pub(super) const LOGIN_LIFETIME: Duration = Duration::from_secs(60 * 60);
const MAX_OUTAGE_LOGINS: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contact {
    /// The view includes every revocation that has returned.
    Current,
    /// A core is within reach, but no reachable node has a quorum.
    Outage,
    /// The cluster may be working without this node.
    Isolated,
}

pub(crate) struct QuorumContact {
    cluster: ClusterHandle,
    /// The result and time of the latest check, unless that was `Current`.
    lost: Mutex<Option<(Contact, Instant)>>,
    /// Held during a check, so that concurrent requests share it.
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
            lost: Mutex::default(),
            checking: tokio::sync::Mutex::default(),
            outage_logins: Mutex::default(),
        }
    }

    /// Whether the latest check found no quorum, and no lease has been granted since.
    pub(super) fn is_lost(&self) -> bool {
        self.lost.lock().is_some() && !self.has_lease()
    }

    fn has_lease(&self) -> bool {
        self.cluster
            .lease_deadline()
            .is_some_and(|deadline| deadline > Instant::now())
    }

    /// Whether the view is current. A core without a lease waits for an election.
    pub(super) async fn is_current(&self) -> bool {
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
        if is_current {
            *self.lost.lock() = None;
        }
        is_current
    }

    /// Like `is_current`, but tells an outage from isolation, and responds quickly once the
    /// contact is known to be lost.
    pub(super) async fn check(&self) -> Contact {
        let was_lost = self.is_lost();
        if !was_lost && self.is_current().await {
            return Contact::Current;
        }
        let _checking = self.checking.lock().await;
        let lost = *self.lost.lock();
        if let Some((contact, _)) = lost.filter(|(_, at)| at.elapsed() < RECHECK_INTERVAL) {
            return contact;
        }
        if was_lost && self.confirm(PROBE_TIMEOUT).await {
            return Contact::Current;
        }
        let contact = self.probe().await;
        *self.lost.lock() = Some((contact, Instant::now()));
        contact
    }

    async fn probe(&self) -> Contact {
        let mut members: Vec<(bool, NodeId)> = Vec::new();
        self.cluster.view(|view| {
            members.extend(
                view.members()
                    .map(|member| (!member.roles.is_core(), member.id)),
            );
        });
        // Cores first. A core's own report counts as that of a reachable core.
        members.sort_unstable();
        let probes =
            members
                .into_iter()
                .take(MAX_PROBED_MEMBERS)
                .map(|(is_replicant, node)| async move {
                    match timeout(
                        PROBE_TIMEOUT,
                        self.cluster.call(node, ControlRequest::Report),
                    )
                    .await
                    {
                        Ok(Ok(ControlResponse::Report(report))) => {
                            Some((!is_replicant, has_quorum(&report, !is_replicant)))
                        }
                        _ => None,
                    }
                });
        let reports: Vec<(bool, bool)> = join_all(probes).await.into_iter().flatten().collect();
        let has_core = reports.iter().any(|(is_core, _)| *is_core);
        if has_core && !reports.iter().any(|(_, has_quorum)| *has_quorum) {
            Contact::Outage
        } else {
            Contact::Isolated
        }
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

/// Whether the reporting node has recently been in contact with a quorum.
fn has_quorum(report: &NodeReport, is_core: bool) -> bool {
    report.lease_left_ms >= RENEWED_LEASE_MS || is_core && !report.may_be_cut_off
}
