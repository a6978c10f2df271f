//! [`AdminService`], the only path to a handler. It authenticates and authorises each request
//! before routing it, and denies by default: a new endpoint is protected without further code.
//!
//! Credentials travel only in the `Authorization` header, which a browser never adds by itself. A
//! hostile web page therefore gains nothing from CSRF or DNS rebinding, and any `Host` is accepted.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use futures::future::BoxFuture;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use tokio::sync::Semaphore;
use utoipa_axum::router::OpenApiRouter;

use super::body::{drain_on_drop, is_import, read_body, read_import};
use super::http_error::{HttpError, MAX_BODY_BYTES};
use super::router::{FILE_MEDIA_TYPE, METRICS_PATH, PROBE_PATHS, is_login_path, router};
use super::tenancy::{self, Tenancy};
use super::tenant_limits::{MAX_IMPORT_BYTES, TenantLimits};
use crate::api::{
    AdminRole, Code, DiscardOptions, Identity, MAX_ACCESS_TEXT_BYTES, Problem, Secret,
    TOPIC_TREE_PATH, TenantParam,
};

/// Each import is held in memory while its handler runs.
const MAX_CONCURRENT_IMPORTS: usize = 2;

/// Limits the requests that change state, other than imports. Their handlers keep running after the
/// caller disconnects, so the connection limit does not bound them. Further requests wait.
const MAX_CONCURRENT_CHANGES: usize = 256;

/// Marks a response that was served without a quorum. On a request, it permits such a response.
pub const STALE_HEADER: HeaderName = HeaderName::from_static("quorate-stale");
pub const PUBLISH_PATH: &str = "/api/v1/publish";
/// Fits a message of the default maximum size in base64.
const MAX_PUBLISH_BYTES: usize = 1536 * 1024;
/// Has room for the largest descriptor set in Base64.
const MAX_SCHEMA_BODY_BYTES: usize = 512 * 1024;

/// How a request reached this node. Handlers find it in the request's extensions, together with the
/// [`Identity`] if a key was checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Peer {
    /// `admin.sock`, which file permissions protect. It needs no key, unless the [`Backend`] asks
    /// for one.
    Socket,
    Tcp(IpAddr),
    /// The member `node` received the request, over TCP from `address` or else on its socket.
    Forwarded {
        node: String,
        address: Option<IpAddr>,
    },
}

impl Peer {
    pub fn address(&self) -> Option<IpAddr> {
        match self {
            Self::Socket => None,
            Self::Tcp(address) => Some(*address),
            Self::Forwarded { address, .. } => *address,
        }
    }

    /// The unit for limits per address: an IPv4 address, or the /64 of an IPv6 address, because one
    /// host usually controls all of it.
    pub fn network(&self) -> Option<IpAddr> {
        Some(match self.address()?.to_canonical() {
            IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
            address @ IpAddr::V4(_) => address,
        })
    }
}

/// The node behind the API.
pub trait Backend: Send + Sync + 'static {
    /// Checks the key that came with the request `head`.
    fn authenticate<'a>(
        &'a self,
        key: Secret,
        head: &'a Parts,
    ) -> BoxFuture<'a, Result<Identity, Problem>>;

    /// Adds to `head` what its handler needs to act on `tenant`, to which the caller is entitled.
    /// Fails if there is no such tenant.
    fn enter_tenant(&self, _tenant: &TenantParam, _head: &mut Parts) -> Result<(), Problem> {
        Ok(())
    }

    /// Rewords every error before it is sent. `tenant` is the one that the request's query names.
    fn present(&self, problem: Problem, _tenant: Option<&str>) -> Problem {
        problem
    }

    /// Whether the node is out of contact with a quorum, so that its state may be outdated.
    fn is_stale(&self) -> bool {
        false
    }

    /// Whether this node checks a key for the request even if it arrives on `admin.sock`.
    fn needs_key_on_socket(&self, _head: &Parts) -> bool {
        false
    }

    /// Whether `key` is, or may have been, that of a tenant.
    fn may_be_confined(&self, _key: &Secret) -> bool {
        false
    }

    /// Whether an admitted request goes to [`Backend::forward`] instead of a local handler.
    fn should_forward(&self, _peer: &Peer, _head: &Parts) -> Result<bool, Problem> {
        Ok(false)
    }

    /// Forwards the request to another node, and returns its response.
    fn forward(&self, _peer: Peer, _request: Request) -> BoxFuture<'_, Response> {
        Box::pin(async { HttpError::unknown_path().into_response() })
    }
}

/// A request extension that records whether any request on the connection was authenticated. The
/// server uses it to choose which connection to close when it has too many.
#[derive(Debug, Clone, Default)]
pub(super) struct Trust(Arc<AtomicBool>);

impl Trust {
    pub(super) fn is_granted(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    fn grant(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Frees a request's place within some limit when it is dropped.
type Permit = Box<dyn Send>;

/// A node's handlers behind the access checks. Clones share the limits.
#[derive(Clone)]
pub struct AdminService {
    router: Router,
    tenancy: Arc<Tenancy>,
    backend: Arc<dyn Backend>,
    imports: Arc<Semaphore>,
    changes: Arc<Semaphore>,
    /// Applies instead of those two to callers that are confined to a tenant.
    tenant_limits: Arc<TenantLimits>,
}

impl AdminService {
    pub fn new(handlers: OpenApiRouter, backend: Arc<dyn Backend>) -> Self {
        let (router, tenancy) = router(handlers);
        Self {
            router,
            tenancy: Arc::new(tenancy),
            backend,
            imports: Arc::new(Semaphore::new(MAX_CONCURRENT_IMPORTS)),
            changes: Arc::new(Semaphore::new(MAX_CONCURRENT_CHANGES)),
            tenant_limits: Arc::new(TenantLimits::new()),
        }
    }

    pub async fn respond(&self, peer: Peer, request: Request) -> Response {
        let has_key = request.headers().contains_key(AUTHORIZATION);
        let tenant = tenancy::named_tenant(request.uri()).ok().flatten();
        let result = self.dispatch(peer, request).await;
        let mut response = result.unwrap_or_else(IntoResponse::into_response);
        if let Some(problem) = response.extensions_mut().remove::<Problem>() {
            let problem = self.backend.present(problem, tenant.as_deref());
            let presented = Json(problem).into_response();
            *response.body_mut() = presented.into_body();
            response.headers_mut().remove(CONTENT_LENGTH);
        }
        // Responses may contain keys or join tokens, and none is worth caching.
        let no_store = HeaderValue::from_static("no-store");
        let headers = response.headers_mut();
        headers.insert(CACHE_CONTROL, no_store);
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        if has_key && self.backend.is_stale() {
            headers.insert(STALE_HEADER, HeaderValue::from_static("true"));
        }
        response
    }

    async fn dispatch(&self, peer: Peer, request: Request) -> Result<Response, HttpError> {
        let (mut head, body) = request.into_parts();
        let mut body = drain_on_drop(&head, body);
        let should_forward = self.admit(&peer, &mut head).await?;
        if should_forward {
            let request = Request::from_parts(head, body);
            return Ok(self.backend.forward(peer, request).await);
        }
        let mut import_permit = None;
        if is_import(&head) {
            let (text, permit) = self.start_import(&head, body).await?;
            import_permit = Some(permit);
            body = Body::from(text);
        }
        let is_known = peer == Peer::Socket || head.extensions.get::<Identity>().is_some();
        let is_audited = needs_admin(&head) || head.uri.path() == TOPIC_TREE_PATH;
        let must_finish = is_known && is_audited && !is_import(&head);
        let mut change_permit = None;
        if must_finish {
            change_permit = Some(self.start_change(&head).await?);
            body = Body::from(read_body(body, body_limit(&head)).await?);
        }
        // The key may have been revoked during the waits for a permit and for the body, both of
        // which the caller can prolong.
        if must_finish || is_import(&head) {
            self.admit(&peer, &mut head).await?;
        }
        let limit = DefaultBodyLimit::max(body_limit(&head));
        head.extensions.insert(peer);
        remove_parameter(&mut head.uri, tenancy::PARAMETER)?;
        let options = take_discard_options(&mut head.uri)?;
        head.extensions.insert(options);
        let mut request = Request::from_parts(head, body);
        limit.apply(&mut request);
        let response = TowerToHyperService::new(self.router.clone()).call(request);
        let result = if let Some(permit) = change_permit {
            // Detached, so that a caller cannot skip the audit of a change by disconnecting. The
            // handler's own timeout ends the task.
            let task = tokio::spawn(async move {
                let _permit = permit;
                response.await
            });
            let result = task.await;
            result.map_err(|_| Problem::new(Code::Internal, "the request's handler failed"))?
        } else {
            response.await
        };
        let Ok(response) = result;
        drop(import_permit);
        Ok(response)
    }

    /// Reads the file of an import.
    async fn start_import(&self, head: &Parts, body: Body) -> Result<(String, Permit), HttpError> {
        if let Some(tenant) = confinement(head) {
            let (text, permit) = self.tenant_limits.start_import(tenant, body).await?;
            return Ok((text, Box::new(permit)));
        }
        let Ok(permit) = Arc::clone(&self.imports).try_acquire_owned() else {
            let reason = "other imports are in progress";
            return Err(HttpError::too_many_requests(reason, Duration::from_secs(5)));
        };
        let text = read_import(body, MAX_ACCESS_TEXT_BYTES).await?;
        Ok((text, Box::new(permit)))
    }

    /// Waits until a request that outlasts its caller may run.
    async fn start_change(&self, head: &Parts) -> Result<Permit, HttpError> {
        let Some(tenant) = confinement(head) else {
            let permit = Arc::clone(&self.changes).acquire_owned().await;
            return Ok(Box::new(permit));
        };
        // A publish counts towards the tenant's rates of messages instead.
        if head.uri.path() == PUBLISH_PATH {
            return Ok(Box::new(self.tenant_limits.start_publish(tenant).await?));
        }
        if needs_admin(head) {
            self.tenant_limits.pace_change(tenant).await?;
        }
        Ok(Box::new(self.tenant_limits.start_change(tenant).await?))
    }

    /// Makes all checks that precede reading the body. Returns whether to forward the request.
    async fn admit(&self, peer: &Peer, head: &mut Parts) -> Result<bool, HttpError> {
        // HAProxy's `option httpchk` sends OPTIONS unless it is given a method.
        if head.method == Method::OPTIONS && PROBE_PATHS.contains(&head.uri.path()) {
            head.method = Method::GET;
        }
        // The console keeps the selected tenant in its own address, and reads it from there.
        if is_console(head) {
            remove_parameter(&mut head.uri, tenancy::PARAMETER)?;
        }
        if self.needs_key(peer, head) {
            let key = bearer_token(&head.headers).ok_or_else(missing_key)?;
            let identity = self.backend.authenticate(key, head).await?;
            if let Some(trust) = head.extensions.get::<Trust>() {
                trust.grant();
            }
            if identity.role != AdminRole::Admin && needs_admin(head) {
                let error = "this operation requires the admin role, but the caller is a viewer";
                let hint = "use a key from `quorate api-key create --role admin`";
                return Err(Problem::new(Code::NotAllowed, error).with_hint(hint).into());
            }
            head.extensions.insert(identity);
            if self.backend.is_stale() {
                head.headers
                    .insert(STALE_HEADER, HeaderValue::from_static("true"));
            }
        } else if head.uri.path() == METRICS_PATH && *peer != Peer::Socket {
            self.identify_scraper(head).await;
        }
        // Load balancers, scrapers and identity providers add parameters of their own.
        let is_public_read = is_read(head) && is_public(head);
        if !is_public_read {
            self.tenancy.check_query(head)?;
        }
        let tenant = self.tenancy.select(head, is_public(head))?;
        self.backend.enter_tenant(&tenant, head)?;
        head.extensions.insert(tenant);
        check_body_headers(head)?;
        Ok(self.backend.should_forward(peer, head)?)
    }

    /// A key that cannot be confirmed counts as none, so that a scrape works without a quorum, and
    /// with a token that the scraper sends to all its targets.
    async fn identify_scraper(&self, head: &mut Parts) {
        let Some(key) = bearer_token(&head.headers) else {
            return;
        };
        let identity = self.backend.authenticate(key, head).await;
        if let Ok(identity) = identity {
            head.extensions.insert(identity);
        }
    }

    fn needs_key(&self, peer: &Peer, head: &Parts) -> bool {
        match peer {
            Peer::Socket => {
                // Whoever presents a tenant's key means to act in that tenant.
                let key = bearer_token(&head.headers).filter(|_| !is_public(head));
                key.is_some_and(|key| self.backend.may_be_confined(&key))
                    || self.backend.needs_key_on_socket(head)
            }
            Peer::Tcp(_) => !is_public(head),
            Peer::Forwarded { .. } => !is_public(head) && !is_open_to_members(head),
        }
    }
}

/// The tenant to which the caller is confined.
fn confinement(head: &Parts) -> Option<&str> {
    head.extensions.get::<Identity>()?.tenant.as_deref()
}

fn is_public(head: &Parts) -> bool {
    let path = head.uri.path();
    // The console's files hold no data. It logs in and calls the API like any other client.
    PROBE_PATHS.contains(&path) || is_login_path(path) || is_console(head)
}

fn is_console(head: &Parts) -> bool {
    let path = head.uri.path();
    is_read(head) && (path == "/" || path.starts_with("/console/"))
}

fn is_read(head: &Parts) -> bool {
    head.method == Method::GET || head.method == Method::HEAD
}

/// Whether a core serves this request to any member without a key. The responses contain neither
/// secrets nor anything about operators.
pub fn is_open_to_members(head: &Parts) -> bool {
    let open_paths = [
        "/api/v1/backup/last",
        "/api/v1/cluster/alarms/history",
        "/api/v1/cluster/check",
        "/api/v1/cluster/history",
        "/api/v1/tokens",
    ];
    is_read(head) && open_paths.contains(&head.uri.path())
}

fn needs_admin(head: &Parts) -> bool {
    !is_read(head) && !["/api/v1/logout", TOPIC_TREE_PATH].contains(&head.uri.path())
}

/// Removes `force` from the query, so that handlers can reject unknown parameters.
fn take_discard_options(uri: &mut Uri) -> Result<DiscardOptions, Problem> {
    let pairs = uri.query().unwrap_or_default().split('&');
    let own: Vec<&str> = pairs.filter(|pair| pair.starts_with("force=")).collect();
    let force = match own[..] {
        [] => return Ok(DiscardOptions::default()),
        ["force=true"] => true,
        ["force=false"] => false,
        _ => return Err(Problem::usage("`force` must be either true or false")),
    };
    remove_parameter(uri, "force")?;
    Ok(DiscardOptions { force })
}

fn remove_parameter(uri: &mut Uri, name: &str) -> Result<(), Problem> {
    let prefix = format!("{name}=");
    let pairs = uri.query().unwrap_or_default().split('&');
    let (own, others): (Vec<&str>, Vec<&str>) = pairs.partition(|pair| pair.starts_with(&prefix));
    if own.is_empty() {
        return Ok(());
    }
    let remainder = format!("{}?{}", uri.path(), others.join("&"));
    *uri = Uri::try_from(remainder).map_err(Problem::usage)?;
    Ok(())
}

fn bearer_token(headers: &HeaderMap) -> Option<Secret> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let is_bearer = scheme.eq_ignore_ascii_case("bearer");
    is_bearer.then(|| Secret::new(token.trim()))
}

fn missing_key() -> Problem {
    Problem::new(Code::Unauthenticated, "this request requires an API key").with_hint(
        "set QUORATE_API_KEY, or send `Authorization: Bearer KEY`; create a key on a core with \
         `quorate api-key create --role admin`",
    )
}

/// The most bytes that the body of this request may have.
pub fn body_limit(head: &Parts) -> usize {
    if is_import(head) && confinement(head).is_some() {
        MAX_IMPORT_BYTES
    } else if is_import(head) {
        MAX_ACCESS_TEXT_BYTES
    } else if [PUBLISH_PATH, "/api/v1/rule-test"].contains(&head.uri.path()) {
        MAX_PUBLISH_BYTES
    } else if head.uri.path().starts_with("/api/v1/schemas") {
        MAX_SCHEMA_BODY_BYTES
    } else {
        MAX_BODY_BYTES
    }
}

fn check_body_headers(head: &Parts) -> Result<(), HttpError> {
    let length = head.headers.get(CONTENT_LENGTH);
    let length = length.and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    if length.is_some_and(|length| length > body_limit(head) as u64) {
        return Err(HttpError::body_too_large(body_limit(head)));
    }
    // A browser sends JSON across origins only after a CORS preflight, so requiring it keeps a
    // hostile web page from attempting logins.
    let expected = if is_import(head) {
        "text/plain"
    } else {
        "application/json"
    };
    let media_type = head.headers.get(CONTENT_TYPE);
    let media_type = media_type.and_then(|value| value.to_str().ok()?.split(';').next());
    let is_type =
        |name: &str| media_type.is_some_and(|found| found.trim().eq_ignore_ascii_case(name));
    let is_expected = is_type(expected) || (is_import(head) && is_type(FILE_MEDIA_TYPE));
    if head.method == Method::POST && !is_expected {
        return Err(HttpError::invalid_request(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            format!("this POST requires `Content-Type: {expected}`, even without a body"),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn force_is_taken_out_of_the_query() {
        let mut uri = Uri::from_static("/a?name=force=true&force=true&b=%26");
        assert!(take_discard_options(&mut uri).unwrap().force);
        assert_eq!(uri.query(), Some("name=force=true&b=%26"));
        assert!(!take_discard_options(&mut uri).unwrap().force);
        assert!(take_discard_options(&mut Uri::from_static("/a?force=no")).is_err());
    }

    #[test]
    fn rule_test_takes_a_payload_as_large_as_a_publish() {
        let request = axum::http::Request::post("/api/v1/rule-test").body(());
        let (head, ()) = request.unwrap().into_parts();
        assert_eq!(body_limit(&head), MAX_PUBLISH_BYTES);
    }

    #[test]
    fn ipv6_peers_are_grouped_by_prefix() {
        let network = |address: &str| {
            let peer = Peer::Tcp(address.parse().unwrap());
            peer.network().unwrap().to_string()
        };
        assert_eq!(network("2001:db8:1:2:3:4:5:6"), "2001:db8:1:2::");
        assert_eq!(network("::ffff:10.0.0.1"), "10.0.0.1");
    }
}
