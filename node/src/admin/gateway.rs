//! Checks API keys against this node's view, and decides which requests a replicant forwards.
//!
//! A key is trusted only if the view is known to include every revocation that has returned. That
//! holds while the node has a lease, because a revocation waits for the visibility watermark. A
//! core without a lease makes a linearisable read instead. If neither is possible, the key may
//! have been revoked, so it permits only the reads of the cluster's health.
//!
//! Without a key, a replicant's socket permits reads, traces and operations on that node only.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::Method;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_admin::api::{
    AdminRole, CHECK_PATH, Code, Identity, LAST_BACKUP_PATH, Problem, RECOVERY_PATH, Secret,
    TOPIC_TREE_PATH, TenantParam,
};
use quorate_admin::{Backend, OIDC_PATH, PUBLISH_PATH, Peer, is_login_path, is_open_to_members};
use quorate_wiring::ClusterHandle;
use tokio::time::Instant;

use super::api_keys::identity;
use super::key_secret::{Fingerprint, fingerprint};
use super::local_node::{LocalNode, OPERATION_TIMEOUT};
use super::members::Query;
use super::scope::{Scope, plain_message};
use super::tunnel::TunnelClient;
use crate::terminal::with_tenant_flag;

const OPERATION_PATH: &str = "/api/v1/node/operation";

/// The only reads that a key permits on a node that cannot confirm it. Their responses must hold
/// nothing about individual clients, topics, users or credentials.
const HEALTH_PATHS: [&str; 8] = [
    "/api/v1/cluster/alarms",
    "/api/v1/cluster/stats",
    "/api/v1/cluster/topology",
    "/api/v1/whoami",
    "/api/v1/cluster/status",
    "/api/v1/node/discovery",
    "/api/v1/node/safe-to-stop",
    OPERATION_PATH,
];

/// The reads of state that only cores have.
const CORE_READS: [&str; 9] = [
    CHECK_PATH,
    LAST_BACKUP_PATH,
    OIDC_PATH,
    RECOVERY_PATH,
    "/api/v1/cluster/alarms/history",
    "/api/v1/audit",
    "/api/v1/cluster/history",
    "/api/v1/operators",
    "/api/v1/tokens",
];

/// A trace changes no data, so a replicant runs it for a caller on its socket.
const TRACE_PATH: &str = "/api/v1/trace";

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
        let is_read = head.method == Method::GET;
        let is_current = if is_read {
            self.node.quorum.is_current().await
        } else {
            self.node.quorum.wait_until_current().await
        };
        let is_health_read = is_read && HEALTH_PATHS.contains(&path);
        // This includes a recovery, with which a revoked key could take over a minority partition.
        if !is_current && !is_health_read {
            return Err(health_only());
        }
        let mut found = None;
        self.node.cluster.view(|view| {
            let stored = view.api_key(presented.id);
            let stored = stored.filter(|stored| stored.hash == presented.hash);
            let stored =
                stored.filter(|stored| !stored.has_expired(self.node.cluster.clock().now()));
            found = stored.map(|stored| identity(presented.id, stored, view));
        });
        let identity = match found {
            Some(identity) => identity?,
            None if is_current => return Err(invalid_key()),
            None => {
                let login = self.find_outage_login(presented).await;
                login.ok_or_else(unverifiable_key)?
            }
        };
        let starts_operation = ["/api/v1/node/join", "/api/v1/node/leave"].contains(&path);
        let may_start = identity.role == AdminRole::Admin && identity.tenant.is_none();
        if starts_operation && may_start {
            *self.operation_key.lock() = Some((presented, identity.clone(), Instant::now()));
        }
        Ok(identity)
    }

    fn operation_owner(&self, presented: Fingerprint) -> Option<Identity> {
        let (key, identity, since) = self.operation_key.lock().clone()?;
        (key == presented && since.elapsed() < OPERATION_TIMEOUT).then_some(identity)
    }

    /// Asks the cores whether one of them has issued the key during the outage.
    async fn find_outage_login(&self, key: Fingerprint) -> Option<Identity> {
        let members = &self.node.members;
        let query = &Query::OutageLogin { key_hash: key.hash };
        let cores = members.select(|member| member.roles.is_core());
        let mut calls: FuturesUnordered<_> = cores
            .iter()
            .map(|core| members.ask(core.id, query))
            .collect();
        while let Some(response) = calls.next().await {
            if let Ok(Some(identity)) = response {
                return Some(identity);
            }
        }
        None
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

    fn enter_tenant(&self, selected: &TenantParam, head: &mut Parts) -> Result<(), Problem> {
        let scope = match selected.tenant.as_deref() {
            None | Some(TenantParam::DEFAULT) => Scope::DEFAULT,
            Some(name) => self
                .node
                .view(|view| Scope::resolve(view.policy().tenants(), name, head))??,
        };
        head.extensions.insert(scope);
        Ok(())
    }

    fn present(&self, problem: Problem, tenant: Option<&str>) -> Problem {
        let reword = |text: &str| match tenant {
            None | Some(TenantParam::DEFAULT) => plain_message(text),
            Some(tenant) => with_tenant_flag(&plain_message(text), tenant),
        };
        Problem {
            error: reword(&problem.error),
            hint: problem.hint.as_deref().map(reword),
            ..problem
        }
    }

    fn is_stale(&self) -> bool {
        self.node.quorum.is_lost()
    }

    /// A replicant publishes by itself, so no core would check the key. A publish can replace or
    /// delete a retained message.
    fn needs_key_on_socket(&self, head: &Parts) -> bool {
        matches!(self.node.cluster, ClusterHandle::Replicant(_)) && head.uri.path() == PUBLISH_PATH
    }

    fn may_be_confined(&self, key: &Secret) -> bool {
        let mut is_confined = false;
        self.node.cluster.view(|view| {
            let stored = fingerprint(key).and_then(|presented| view.api_key(presented.id));
            is_confined = match stored {
                Some(stored) => !stored.tenant().is_default(),
                // A tenant's revoked key must fail, rather than act on the default tenant.
                None => view.policy().tenants().are_in_use(),
            };
        });
        is_confined
    }

    fn should_forward(&self, peer: &Peer, head: &Parts) -> Result<bool, Problem> {
        if matches!(self.node.cluster, ClusterHandle::Core(_)) || !needs_core(peer, head) {
            return Ok(false);
        }
        let needs_key = !is_login_path(head.uri.path()) && !is_open_to_members(head);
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
    if !path.starts_with("/api/v1/") || path.starts_with("/api/v1/node/") || path == PUBLISH_PATH {
        return false;
    }
    if head.method == Method::GET || head.method == Method::HEAD {
        return CORE_READS.contains(&path);
    }
    // Other callers' traces and topic trees go through a core, which writes the audit entry.
    let only_observes = path.starts_with(TRACE_PATH) || path == TOPIC_TREE_PATH;
    !(*peer == Peer::Socket && only_observes)
}

pub(super) fn health_only() -> Problem {
    let error = "this node is not in contact with a quorum, so it cannot confirm API keys and \
                 logins, and shows only the cluster's health";
    Problem::new(Code::NoQuorum, error).with_hint(
        "use a node that has a quorum, or the admin socket of a core; `quorate cluster alarms` \
         shows what is wrong",
    )
}

/// The key may be newer than this node's view, so it is not reported as invalid.
fn unverifiable_key() -> Problem {
    let error = "cannot verify the API key: this node is not in contact with a quorum";
    Problem::new(Code::Unavailable, error)
        .with_hint("use a node that has a quorum, or this node's admin socket")
}

pub(super) fn invalid_key() -> Problem {
    let error = "the API key is invalid, expired or revoked";
    Problem::new(Code::Unauthenticated, error)
        .with_hint("check QUORATE_API_KEY, or create a key on a core: quorate api-key create")
}
