//! Checks API keys against this node's view, and decides which requests a replicant forwards.
//!
//! A key is trusted only if the view is known to include every revocation that has returned. That
//! holds while the node has a lease, because a revocation waits for the visibility watermark. A
//! core without a lease makes a linearisable read instead.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::Method;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_admin::api::{AdminRole, Code, Identity, Problem, Secret};
use quorate_admin::{Backend, LOGIN_PATH, Peer, is_open_to_members};
use quorate_core::{SystemClock, WallClock};
use quorate_wiring::ClusterHandle;
use tokio::time::Instant;

use super::api_keys::identity;
use super::key_secret::{Fingerprint, fingerprint};
use super::local_node::{LocalNode, OPERATION_TIMEOUT};
use super::tunnel::TunnelClient;

/// Long enough for an election.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

const OPERATION_PATH: &str = "/api/v1/node/operation";

/// The reads that diagnose a lost quorum or lease. They accept a key from a view that may be stale.
const DIAGNOSTIC_PATHS: [&str; 3] = [
    "/api/v1/cluster/status",
    "/api/v1/node/discovery",
    OPERATION_PATH,
];

/// The reads of state that only cores have.
const CORE_READS: [&str; 4] = [
    "/api/v1/audit",
    "/api/v1/cluster/history",
    "/api/v1/operators",
    "/api/v1/tokens",
];

pub(super) struct Gateway {
    node: Arc<LocalNode>,
    tunnel: TunnelClient,
    /// The key that last requested a join or leave, and when. Both operations discard the cluster's
    /// keys, but this one may still poll for the result.
    operation_key: Mutex<Option<(Fingerprint, Identity, Instant)>>,
}

impl Gateway {
    pub(super) fn new(node: Arc<LocalNode>) -> Self {
        Self {
            tunnel: TunnelClient::new(node.cluster.clone()),
            node,
            operation_key: Mutex::new(None),
        }
    }

    async fn check_key(&self, key: Secret, head: &Parts) -> Result<Identity, Problem> {
        let presented = fingerprint(&key).ok_or_else(invalid_key)?;
        let path = head.uri.path();
        if path == OPERATION_PATH
            && let Some(identity) = self.operation_owner(presented)
        {
            return Ok(identity);
        }
        let is_current = self.is_view_current().await;
        let mut found = None;
        self.node.cluster.view(|view| {
            let stored = view.api_key(presented.id);
            let stored = stored.filter(|stored| stored.hash == presented.hash);
            let stored = stored.filter(|stored| !stored.has_expired(SystemClock.now()));
            found = stored.map(|stored| identity(presented.id, stored));
        });
        let is_diagnostic = head.method == Method::GET && DIAGNOSTIC_PATHS.contains(&path);
        let identity = match found {
            Some(identity) if is_current || is_diagnostic => identity,
            None if is_current => return Err(invalid_key()),
            _ => {
                let error = "cannot verify the API key: this node is not in contact with a quorum";
                return Err(Problem::new(Code::Unavailable, error)
                    .with_hint("use another node, or this node's admin.sock"));
            }
        };
        let starts_operation = ["/api/v1/node/join", "/api/v1/node/leave"].contains(&path);
        if starts_operation && identity.role == AdminRole::Admin {
            *self.operation_key.lock() = Some((presented, identity.clone(), Instant::now()));
        }
        Ok(identity)
    }

    fn operation_owner(&self, presented: Fingerprint) -> Option<Identity> {
        let (key, identity, since) = self.operation_key.lock().clone()?;
        (key == presented && since.elapsed() < OPERATION_TIMEOUT).then_some(identity)
    }

    async fn is_view_current(&self) -> bool {
        let (lease, core) = match &self.node.cluster {
            ClusterHandle::Core(node) => (node.lease_deadline(), node.core()),
            ClusterHandle::Replicant(node) => (node.lease_deadline(), None),
        };
        if lease.is_some_and(|deadline| deadline > Instant::now()) {
            return true;
        }
        let Some(core) = core else {
            return false;
        };
        let read = core.read_with_timeout(CONFIRM_TIMEOUT, |_| ());
        read.await.is_ok()
    }
}

impl Backend for Gateway {
    fn authenticate<'a>(
        &'a self,
        key: Secret,
        head: &'a Parts,
    ) -> BoxFuture<'a, Result<Identity, Problem>> {
        Box::pin(self.check_key(key, head))
    }

    fn should_forward(&self, peer: &Peer, head: &Parts) -> Result<bool, Problem> {
        if matches!(self.node.cluster, ClusterHandle::Core(_)) || !needs_core(peer, head) {
            return Ok(false);
        }
        let needs_key = head.uri.path() != LOGIN_PATH && !is_open_to_members(head);
        if needs_key && !head.headers.contains_key(AUTHORIZATION) {
            let error = "this node is a replicant; this operation requires a core or an API key";
            return Err(Problem::new(Code::Unauthenticated, error).with_hint(
                "run the command on a core, or set QUORATE_API_KEY to a key from \
                 `quorate api-key create`",
            ));
        }
        Ok(true)
    }

    fn forward(&self, peer: Peer, request: Request) -> BoxFuture<'_, Response> {
        Box::pin(async move {
            let result = self.tunnel.send(peer.address(), request).await;
            result.unwrap_or_else(IntoResponse::into_response)
        })
    }
}

fn needs_core(peer: &Peer, head: &Parts) -> bool {
    let path = head.uri.path();
    if !path.starts_with("/api/v1/") || path.starts_with("/api/v1/node/") {
        return false;
    }
    if head.method == Method::GET || head.method == Method::HEAD {
        return CORE_READS.contains(&path);
    }
    // A replicant may propose kicks and bans itself. They are then audited as its socket's.
    let is_kick_or_ban = path.starts_with("/api/v1/clients/") || path.starts_with("/api/v1/bans");
    !(is_kick_or_ban && *peer == Peer::Socket)
}

fn invalid_key() -> Problem {
    let error = "the API key is invalid, expired or revoked";
    Problem::new(Code::Unauthenticated, error)
        .with_hint("check QUORATE_API_KEY, or create a key on a core: quorate api-key create")
}
