//! The state of a client between CONNECT and CONNACK. In that time the client is authenticated, and
//! this node *claims* its client ID: it asks the cluster to record this node as the ID's owner, in
//! place of any node that served the client before.

use std::fmt;
use std::sync::Arc;

use quorate_model::ids::Epoch;
use quorate_mqtt::session::ConnectParams;
use quorate_mqtt::time::MonotonicTime;

use crate::authentication::Exchange;

pub(crate) struct PendingConnect {
    pub(crate) params: ConnectParams,
    /// Increases with each CONNECT. For the same client ID, the higher number takes over.
    pub(crate) connect_seq: u64,
    /// Authentication must finish by this time.
    pub(crate) deadline: MonotonicTime,
    /// The authenticated user; `None` for an anonymous client.
    pub(crate) user: Option<Arc<str>>,
    /// The final data of enhanced authentication, to be sent in the CONNACK.
    pub(crate) final_auth_data: Option<Vec<u8>>,
    /// The epoch of the owner that this claim expects to replace; `None` if there is no owner. An
    /// owner's epoch is the Raft index at which its own claim committed.
    pub(crate) expected_epoch: Option<Epoch>,
    /// The claim takes the session even if the current owner has not yet handed it over by saving
    /// its state to the cluster. Set once this node has stopped waiting for that owner, and cleared
    /// if the owner changes.
    pub(crate) is_forced: bool,
    /// This node already holds the persistent session, so the cluster need not return its state.
    pub(crate) has_local_session: bool,
    /// Set once the cluster has replied that this client ID's session belongs to an authenticated
    /// user. The claim is then repeated in a form that makes the cluster check that `user` is the
    /// same user.
    pub(crate) session_has_user: bool,
}

/// A client whose authentication is in progress.
#[derive(Debug)]
pub(crate) struct Authenticating {
    pub(crate) pending: Box<PendingConnect>,
    pub(crate) stage: AuthStage,
}

#[derive(Debug)]
pub(crate) enum AuthStage {
    /// The password worker thread is verifying the password. Reads are paused.
    Password,
    /// A challenge was sent; waiting for the client's AUTH packet.
    Exchange(Box<dyn Exchange>),
}

impl PendingConnect {
    pub(crate) const fn new(
        params: ConnectParams,
        connect_seq: u64,
        deadline: MonotonicTime,
    ) -> Self {
        Self {
            params,
            connect_seq,
            deadline,
            user: None,
            final_auth_data: None,
            expected_epoch: None,
            is_forced: false,
            has_local_session: false,
            session_has_user: false,
        }
    }
}

impl AuthStage {
    pub(crate) const fn is_password(&self) -> bool {
        matches!(self, Self::Password)
    }
}

/// Omits authentication data.
impl fmt::Debug for PendingConnect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingConnect")
            .field("params", &self.params)
            .field("deadline", &self.deadline)
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}
