//! The state of a client between CONNECT and CONNACK. In that time the client is authenticated, and
//! this node *claims* its client ID: it asks the cluster to record this node as the ID's owner, in
//! place of any node that served the client before.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_auth::Ticket;
use quorate_auth::scram::Exchange;
use quorate_model::ids::Epoch;
use quorate_model::session::will::Will;
use quorate_mqtt::session::ConnectParams;
use quorate_mqtt::time::MonotonicTime;

use super::Identity;
use crate::util::PreciseTime;

/// A CONNECT up to this size is never charged, so large ones cannot lock out ordinary clients.
const FREE_CONNECT_BYTES: usize = 4 * 1024;
const LOGIN_BUDGET_BYTES: usize = 64 << 20;

/// Bounds the memory that one reactor holds for the wills and authentication data of clients that
/// are not authenticated yet.
#[derive(Debug, Default)]
pub(crate) struct LoginBudget(Arc<AtomicUsize>);

/// Returns its bytes to the budget when dropped.
pub(crate) struct Charge {
    used: Arc<AtomicUsize>,
    bytes: usize,
}

impl LoginBudget {
    /// Returns `None` if the budget is exhausted.
    pub(crate) fn charge(&self, bytes: usize) -> Option<Charge> {
        let bytes = bytes.saturating_sub(FREE_CONNECT_BYTES);
        let total = self.0.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let used = Arc::clone(&self.0);
        let charge = Charge { used, bytes };
        (total <= LOGIN_BUDGET_BYTES).then_some(charge)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

pub(crate) struct PendingConnect {
    pub(crate) params: ConnectParams,
    /// Increases with each CONNECT. For the same client ID, the higher number takes over.
    pub(crate) connect_seq: u64,
    pub(crate) received_at: PreciseTime,
    /// Authentication and the claim must finish by this time.
    pub(crate) deadline: MonotonicTime,
    /// Anonymous until authentication has finished.
    pub(crate) identity: Identity,
    /// The start of the CONNECT's user name, for the record of a refusal. It is unverified.
    pub(crate) user_name: Option<Box<str>>,
    /// Held while the client waits to be authenticated or admitted.
    pub(crate) charge: Option<Charge>,
    /// The final data of enhanced authentication, to be sent in the CONNACK.
    pub(crate) final_auth_data: Option<Vec<u8>>,
    /// The epoch of the owner that this claim expects to replace; `None` if there is no owner. An
    /// owner's epoch is the Raft index at which its own claim committed.
    pub(crate) expected_epoch: Option<Epoch>,
    /// The claim has had to wait for a handover, which extends `deadline` once.
    pub(crate) has_waited: bool,
    /// This node already holds the persistent session, so the cluster need not return its state.
    pub(crate) has_local_session: bool,
}

/// A client whose authentication is in progress.
#[derive(Debug)]
pub(crate) struct Authenticating {
    pub(crate) pending: Box<PendingConnect>,
    pub(crate) stage: AuthStage,
}

#[derive(Debug)]
pub(crate) enum AuthStage {
    /// The authenticator is checking the credentials on another thread. Reads are paused.
    Check { _ticket: Ticket },
    /// A challenge was sent; waiting for the client's AUTH packet.
    Exchange(Box<Exchange>),
}

impl PendingConnect {
    pub(crate) const fn new(
        params: ConnectParams,
        identity: Identity,
        connect_seq: u64,
        (received_at, deadline): (PreciseTime, MonotonicTime),
    ) -> Self {
        Self {
            params,
            connect_seq,
            received_at,
            deadline,
            identity,
            user_name: None,
            charge: None,
            final_auth_data: None,
            expected_epoch: None,
            has_waited: false,
            has_local_session: false,
        }
    }

    pub(crate) fn stored_will(&self) -> Option<Will> {
        let id = &self.params.client_id;
        let expiry_s = self.params.session_expiry_s;
        let will = self.params.will.as_ref()?;
        Some(self.identity.stored_will(id, will, expiry_s))
    }
}

impl AuthStage {
    pub(crate) const fn is_check(&self) -> bool {
        matches!(self, Self::Check { .. })
    }
}

/// Omits authentication data.
impl fmt::Debug for PendingConnect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingConnect")
            .field("params", &self.params)
            .field("deadline", &self.deadline)
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exhausted_budget_refuses_only_large_connects() {
        let budget = LoginBudget::default();
        let all = budget.charge(FREE_CONNECT_BYTES + LOGIN_BUDGET_BYTES);
        assert!(all.is_some());
        assert!(budget.charge(FREE_CONNECT_BYTES + 1).is_none());
        assert!(budget.charge(FREE_CONNECT_BYTES).is_some());
        drop(all);
        assert!(budget.charge(LOGIN_BUDGET_BYTES).is_some());
    }
}
