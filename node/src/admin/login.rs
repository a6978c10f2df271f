//! Operator logins and the caller's identity: `/api/v1/login`, `logout` and `whoami`. Only cores
//! have the accounts, so logins are checked and throttled there.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use parking_lot::Mutex;
use quorate_admin::api::{Code, Identity, LoginRequest, NewApiKey, Problem, Secret, TenantParam};
use quorate_admin::{HttpError, JsonBody, Peer};
use quorate_auth::password;
use quorate_model::access::{PasswordHash, UserName};
use quorate_model::admin::{AdminCommand, ApiKey, Operator, Role};
use quorate_model::ids::Timestamp;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::access::blocking;
use super::api_keys::identity;
use super::caller::Caller;
use super::gateway::health_only;
use super::key_secret::{self, Fingerprint};
use super::local_node::{Consistency, HandlerState, LocalNode, Router};
use super::quorum::LOGIN_LIFETIME;
use super::throttle::{Attempt, SuccessThrottle, Throttle};

/// Passwords that are checked at a time. Other logins wait for up to `QUEUE_TIMEOUT`.
const MAX_CONCURRENT_CHECKS: usize = 2;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// Checked in place of an unknown operator's hash, so that timing reveals no names.
static DECOY: LazyLock<Option<PasswordHash>> = LazyLock::new(|| password::hash(b"decoy").ok());

struct Logins {
    node: Arc<LocalNode>,
    throttle: Mutex<Throttle>,
    successes: Mutex<SuccessThrottle>,
    checks: CheckQueue,
}

/// The turns at hashing a password.
struct CheckQueue {
    running: Arc<Semaphore>,
    /// Attempts from unknown networks wait here first, so that a flood of them leaves the queue of
    /// `running` short.
    strangers: Semaphore,
}

impl CheckQueue {
    fn new() -> Self {
        Self {
            running: Arc::new(Semaphore::new(MAX_CONCURRENT_CHECKS)),
            strangers: Semaphore::new(1),
        }
    }

    async fn acquire(&self, is_known: bool) -> Result<OwnedSemaphorePermit, AcquireError> {
        let _stranger = if is_known {
            None
        } else {
            Some(self.strangers.acquire().await?)
        };
        Arc::clone(&self.running).acquire_owned().await
    }
}

/// An attempt's charge to its account. Dropping it before the password is hashed refunds it, so
/// that abandoned requests cannot fill the throttle's table.
struct AccountCharge<'a> {
    throttle: &'a Mutex<Throttle>,
    attempt: &'a Attempt,
    is_hashed: bool,
}

impl Drop for AccountCharge<'_> {
    fn drop(&mut self) {
        if !self.is_hashed {
            let mut throttle = self.throttle.lock();
            throttle.refund_account(self.attempt, Instant::now());
        }
    }
}

pub(super) fn router(node: Arc<LocalNode>) -> Router {
    let logins = Logins {
        node,
        throttle: Mutex::new(Throttle::new()),
        successes: Mutex::new(SuccessThrottle::new()),
        checks: CheckQueue::new(),
    };
    let router: Router = OpenApiRouter::<Arc<Logins>>::new()
        .routes(routes!(login))
        .with_state(Arc::new(logins));
    router.routes(routes!(logout)).routes(routes!(whoami))
}

/// Exchange an operator's name and password for an API key that is valid for one hour.
///
/// Without a quorum, the key can read only the cluster's health, and is valid until the quorum
/// returns.
#[utoipa::path(
    post,
    path = "/api/v1/login",
    tag = "credentials",
    request_body = LoginRequest,
    responses((status = OK, body = NewApiKey), Problem)
)]
async fn login(
    State(logins): State<Arc<Logins>>,
    Extension(peer): Extension<Peer>,
    JsonBody(request): JsonBody<LoginRequest>,
) -> Result<Json<NewApiKey>, HttpError> {
    let node = &logins.node;
    let name = node.view(|view| {
        let (tenant, name) = view.policy().tenants().split_login(&request.name);
        UserName::in_tenant(tenant, name)
    })?;
    let name = name.map_err(|_| wrong_credentials())?;
    let attempt = (name.clone(), peer.network());
    // Also checked here, so that a login that would be refused takes no turn at hashing.
    let allowed = logins.successes.lock().check(&attempt, Instant::now());
    allowed.map_err(too_many_logins)?;
    let charged = logins.throttle.lock().charge(&attempt, Instant::now());
    charged.map_err(|wait| HttpError::too_many_requests("too many failed logins", wait))?;
    let charge = AccountCharge {
        throttle: &logins.throttle,
        attempt: &attempt,
        is_hashed: false,
    };
    let is_outage = !node.quorum.is_current().await;
    let consistency = Consistency::stale_if(is_outage);
    let operator = match logins
        .check(&name, request.password, consistency, charge)
        .await
    {
        Ok(Some(operator)) => operator,
        Ok(None) => {
            // The name is omitted: it may be a password typed into the wrong field.
            tracing::warn!(address = ?peer.address(), "operator login failed");
            return Err(wrong_credentials().into());
        }
        Err(error) => {
            logins
                .throttle
                .lock()
                .refund_network(&attempt, Instant::now());
            return Err(error);
        }
    };
    logins
        .throttle
        .lock()
        .record_success(&attempt, Instant::now());
    let charged = logins.successes.lock().charge(&attempt, Instant::now());
    charged.map_err(too_many_logins)?;

    let login = NewLogin::generate(node)?;
    let key = ApiKey {
        hash: login.stored.hash,
        role: operator.role,
        name: None,
        operator: Some(name.clone()),
        created: login.created,
        expires: Some(login.expires),
    };
    if is_outage {
        return Ok(Json(login.issue_without_quorum(node, &peer, key)?));
    }
    let target = name.to_string();
    let command = AdminCommand::LogIn {
        name,
        verified: operator.password,
        id: login.stored.id,
        hash: login.stored.hash,
        expires: login.expires,
    };
    Ok(Json(login.issue(node, &peer, &key, target, command).await?))
}

/// The key for a login whose credentials have been verified, before it is valid.
pub(super) struct NewLogin {
    secret: Secret,
    pub(super) stored: Fingerprint,
    pub(super) created: Timestamp,
    pub(super) expires: Timestamp,
}

impl NewLogin {
    pub(super) fn generate(node: &LocalNode) -> Result<Self, Problem> {
        let (secret, stored) = key_secret::generate()?;
        let created = node.cluster.clock().now();
        Ok(Self {
            secret,
            stored,
            created,
            expires: created.plus_millis(LOGIN_LIFETIME.as_millis() as u64),
        })
    }

    /// Commits `command`, which stores `key`. `target` is for the audit log.
    pub(super) async fn issue(
        self,
        node: &LocalNode,
        peer: &Peer,
        key: &ApiKey,
        target: String,
        command: AdminCommand,
    ) -> Result<NewApiKey, Problem> {
        let holder = node.view(|view| identity(self.stored.id, key, view))??;
        let caller = Caller::new(holder, peer);
        node.change_credentials(&caller, "operator.login", target, command)
            .await?;
        Ok(self.response(caller.identity))
    }

    /// Keeps `key` on this core only, as a viewer's. The cluster's health, which is all that it
    /// permits, is closed to tenants.
    pub(super) fn issue_without_quorum(
        self,
        node: &LocalNode,
        peer: &Peer,
        mut key: ApiKey,
    ) -> Result<NewApiKey, Problem> {
        if !key.tenant().is_default() {
            return Err(health_only());
        }
        key.role = Role::Viewer;
        let holder = node.view(|view| identity(self.stored.id, &key, view))??;
        let address = peer.address();
        tracing::warn!(actor = ?holder.actor, ?address, "read-only login without a quorum");
        node.quorum.add_outage_login(key.hash, holder.clone());
        Ok(self.response(holder))
    }

    fn response(self, holder: Identity) -> NewApiKey {
        NewApiKey {
            id: self.stored.id.to_string(),
            key: self.secret,
            name: None,
            role: holder.role,
            expires: holder.expires,
            tenant: holder.tenant,
        }
    }
}

impl Logins {
    /// Returns the account if it exists and has this password.
    async fn check(
        &self,
        name: &UserName,
        secret: Secret,
        consistency: Consistency,
        mut charge: AccountCharge<'_>,
    ) -> Result<Option<Operator>, HttpError> {
        let operator = self
            .node
            .read_with(consistency, |state| state.operator(name).cloned())
            .await?;
        let is_known = self.throttle.lock().is_known(charge.attempt);
        let permit = timeout(QUEUE_TIMEOUT, self.checks.acquire(is_known)).await;
        let permit = permit.map_err(|_| {
            HttpError::too_many_requests("too many concurrent logins", QUEUE_TIMEOUT)
        })?;
        // A password that no account can have is refused without a hash.
        charge.is_hashed = password::check(secret.expose().as_bytes()).is_ok();
        drop(charge);
        let check = blocking(move || {
            // Held here, because the work continues if the client disconnects.
            let _permit = permit;
            let decoy = DECOY.as_ref();
            let hash = operator.as_ref().map(|found| &found.password).or(decoy);
            let is_valid =
                hash.is_some_and(|hash| password::verify(hash, secret.expose().as_bytes()));
            Ok(operator.filter(|_| is_valid))
        });
        Ok(check.await?)
    }
}

/// Revoke the caller's key, which must come from a login.
#[utoipa::path(
    post,
    path = "/api/v1/logout",
    tag = "credentials",
    params(TenantParam),
    responses((status = NO_CONTENT, description = "The key is revoked on all nodes"), Problem)
)]
async fn logout(State(node): HandlerState, caller: Caller) -> Result<StatusCode, Problem> {
    let id = caller
        .identity
        .key_id
        .as_deref()
        .and_then(key_secret::parse_id);
    let (Some(id), Some(operator)) = (id, caller.identity.operator.clone()) else {
        return Err(Problem::usage("the caller is not a logged-in operator")
            .with_hint("to revoke an API key, run `quorate api-key revoke ID`"));
    };
    let command = AdminCommand::RevokeKey { id };
    node.change_credentials(&caller, "operator.logout", operator, command)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Get the caller's identity, role and tenant.
#[utoipa::path(
    get,
    path = "/api/v1/whoami",
    tag = "credentials",
    params(TenantParam),
    responses((status = OK, body = Identity), Problem)
)]
async fn whoami(caller: Caller) -> Json<Identity> {
    Json(caller.identity)
}

fn too_many_logins(wait: Duration) -> HttpError {
    HttpError::too_many_requests("too many logins; reuse the key of a login", wait)
}

fn wrong_credentials() -> Problem {
    Problem::new(Code::Unauthenticated, "wrong operator name or password")
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn known_login_waits_behind_one_stranger_of_a_flood() {
        let queue = CheckQueue::new();
        let running = [(); MAX_CONCURRENT_CHECKS].map(|()| queue.acquire(false).now_or_never());
        let mut flood = Vec::from_iter((0..50).map(|_| Box::pin(queue.acquire(false))));
        for stranger in &mut flood {
            assert!(stranger.now_or_never().is_none());
        }
        let mut known = Box::pin(queue.acquire(true));
        assert!(known.as_mut().now_or_never().is_none());

        drop(running);
        assert!(known.now_or_never().is_some());
    }

    #[test]
    fn only_hashed_passwords_count_against_an_account() {
        let admits_all = |is_hashed| {
            let throttle = Mutex::new(Throttle::new());
            let now = Instant::now();
            (0..100).all(|host| {
                let network = Some(Ipv4Addr::from_bits(host).into());
                let attempt: Attempt = (UserName::new("alice").unwrap(), network);
                let is_admitted = throttle.lock().charge(&attempt, now).is_ok();
                drop(AccountCharge {
                    throttle: &throttle,
                    attempt: &attempt,
                    is_hashed,
                });
                is_admitted
            })
        };
        assert!(admits_all(false));
        assert!(!admits_all(true));
    }
}
