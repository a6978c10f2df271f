//! The state of a client between CONNECT and CONNACK. In that time the client is authenticated, and
//! this node *claims* its client ID: it asks the cluster to record this node as the ID's owner, in
//! place of any node that served the client before.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_auth::Ticket;
use quorate_auth::scram::Exchange;
use quorate_listener::network;
use quorate_model::ids::Epoch;
use quorate_model::session::will::Will;
use quorate_mqtt::session::ConnectParams;
use quorate_mqtt::time::MonotonicTime;

use super::Identity;
use crate::util::PreciseTime;

/// A CONNECT up to this size is never charged, so large ones cannot lock out ordinary clients.
const FREE_CONNECT_BYTES: usize = 4 * 1024;
const LOGIN_BUDGET_BYTES: usize = 64 << 20;
/// This part of the budget is left to addresses that hold at most `SMALL_ADDRESS_BYTES`.
const RESERVE_BYTES: usize = LOGIN_BUDGET_BYTES / 4;
/// Enough for a will with the largest payload.
const SMALL_ADDRESS_BYTES: usize = 64 * 1024;

/// Bounds the memory that one reactor holds for the wills and authentication data of clients that
/// wait to be authenticated or admitted.
#[derive(Debug, Default)]
pub(crate) struct LoginBudget(Arc<Mutex<Charged>>);

/// The bytes that count against a budget.
#[derive(Debug, Default)]
struct Charged {
    total: usize,
    /// The parts of `total` that are not zero.
    by_address: BTreeMap<IpAddr, usize>,
}

/// Returns its bytes to the budget when dropped.
pub(crate) struct Charge {
    charged: Arc<Mutex<Charged>>,
    address: IpAddr,
    bytes: usize,
}

impl LoginBudget {
    /// Returns `None` if the budget has no room for this address.
    pub(crate) fn charge(&self, address: IpAddr, bytes: usize) -> Option<Charge> {
        let address = network(address);
        let bytes = bytes.saturating_sub(FREE_CONNECT_BYTES);
        if bytes > 0 {
            let mut charged = self.0.lock();
            let own = charged.by_address.get(&address).copied().unwrap_or(0) + bytes;
            let limit = if own <= SMALL_ADDRESS_BYTES {
                LOGIN_BUDGET_BYTES
            } else {
                LOGIN_BUDGET_BYTES - RESERVE_BYTES
            };
            if charged.total + bytes > limit {
                return None;
            }
            charged.total += bytes;
            charged.by_address.insert(address, own);
        }
        Some(Charge {
            charged: Arc::clone(&self.0),
            address,
            bytes,
        })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if self.bytes == 0 {
            return;
        }
        let mut charged = self.charged.lock();
        charged.total -= self.bytes;
        let own = charged.by_address.entry(self.address).or_default();
        *own -= self.bytes;
        if *own == 0 {
            charged.by_address.remove(&self.address);
        }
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
    /// Whether the CONNECT has a password that is not empty.
    pub(crate) has_password: bool,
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
    Check { ticket: Ticket },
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
            has_password: false,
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
    fn large_wills_of_one_address_leave_the_login_budget_to_others() {
        let budget = LoginBudget::default();
        let charge = |host: u32, bytes: usize| {
            budget.charge(IpAddr::from(host.to_be_bytes()), FREE_CONNECT_BYTES + bytes)
        };
        let flood = charge(0, LOGIN_BUDGET_BYTES - RESERVE_BYTES);
        assert!(flood.is_some());
        assert!(charge(0, 1).is_none());
        assert!(charge(1, SMALL_ADDRESS_BYTES + 1).is_none());
        let others = (1..300).filter_map(|host| charge(host, SMALL_ADDRESS_BYTES));
        let others: Vec<Charge> = others.collect();
        assert_eq!(others.len(), RESERVE_BYTES / SMALL_ADDRESS_BYTES);
        // An exhausted budget refuses only large CONNECTs.
        assert!(charge(300, 1).is_none());
        assert!(charge(0, 0).is_some());
        drop((flood, others));
        let charged = budget.0.lock();
        assert!(charged.total == 0 && charged.by_address.is_empty());
    }
}
