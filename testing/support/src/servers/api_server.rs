//! A fake Kubernetes API server for discovery tests. It serves EndpointSlices, Endpoints and Leases
//! over TLS, checks the bearer token and can simulate RBAC denials and failures.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::AUTHORIZATION;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::ca::TestCa;

pub struct ApiServer {
    pub port: u16,
    /// The CA certificate file that clients must trust.
    pub ca: PathBuf,
    /// The token file that clients read. A test may overwrite it to simulate rotation.
    pub token: PathBuf,
    state: Arc<Mutex<ApiState>>,
    _test_ca: TestCa,
}

/// The server's objects and behaviour. A test may change them at any time.
pub struct ApiState {
    /// The only namespace that the service account may access.
    pub namespace: &'static str,
    /// The Service whose EndpointSlices the client is expected to list.
    pub service: &'static str,
    pub accepted_token: String,
    /// Forbidden operations, such as `list endpointslices`.
    pub denied: BTreeSet<&'static str>,
    /// Simulates a Kubernetes version without the EndpointSlice API.
    pub predates_slices: bool,
    pub slices: Vec<Value>,
    pub endpoints: Value,
    /// Lease objects by name. Discovery creates one to record which cluster was formed.
    pub leases: BTreeMap<String, Value>,
    /// Slices per page, regardless of the requested limit.
    pub page_size: usize,
    /// If set, every request fails with this status.
    pub failure: Option<StatusCode>,
    /// Delay before each response.
    pub delay: Duration,
    /// If set, the next request for a further page fails with 410 Gone, which clears the flag.
    pub expire_continue_token: bool,
}

impl ApiServer {
    pub fn start() -> Self {
        let test_ca = TestCa::generate();
        let [ca, cert, key] = test_ca.files();
        let token = test_ca.file_path("token");
        fs::write(&token, "first\n").unwrap();
        let state = Arc::new(Mutex::new(ApiState {
            namespace: "iot",
            service: "quorate-cores",
            accepted_token: "first".to_owned(),
            denied: BTreeSet::new(),
            predates_slices: false,
            slices: Vec::new(),
            endpoints: json!({}),
            leases: BTreeMap::new(),
            page_size: 500,
            failure: None,
            delay: Duration::ZERO,
            expire_continue_token: false,
        }));
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let port = listener.local_addr().unwrap().port();
        let acceptor = tls_acceptor(&cert, &key);
        let server_state = Arc::clone(&state);
        // Use a dedicated runtime, because the test may not have one. It runs until the process
        // exits.
        std::thread::spawn(move || {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = runtime.enable_all().build().unwrap();
            runtime.block_on(serve(listener, acceptor, server_state));
        });
        Self {
            port,
            ca,
            token,
            state,
            _test_ca: test_ca,
        }
    }

    pub fn state(&self) -> MutexGuard<'_, ApiState> {
        self.state.lock().unwrap()
    }
}

/// Builds an EndpointSlice. Each pod is given as (IP address, hostname, is terminating).
pub fn endpoint_slice(port: u16, pods: &[(&str, &str, bool)]) -> Value {
    let endpoints = pods.iter().map(|(address, hostname, is_terminating)| {
        json!({
            "addresses": [address],
            "hostname": hostname,
            "conditions": { "ready": false, "serving": false, "terminating": is_terminating },
            "targetRef": { "kind": "Pod", "name": hostname },
        })
    });
    json!({
        "addressType": "IPv4",
        "endpoints": endpoints.collect::<Vec<_>>(),
        "ports": [
            { "name": "admin", "port": 18083, "protocol": "TCP" },
            { "name": "transport", "port": port, "protocol": "UDP" },
        ],
    })
}

fn tls_acceptor(cert: &Path, key: &Path) -> TlsAcceptor {
    let chain = CertificateDer::pem_file_iter(cert).unwrap();
    let key = PrivateKeyDer::from_pem_file(key).unwrap();
    let provider = quorate_outbound::provider();
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain.map(Result::unwrap).collect(), key);
    TlsAcceptor::from(Arc::new(config.unwrap()))
}

async fn serve(
    listener: std::net::TcpListener,
    acceptor: TlsAcceptor,
    state: Arc<Mutex<ApiState>>,
) {
    let listener = TcpListener::from_std(listener).unwrap();
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let acceptor = acceptor.clone();
        let state = Arc::clone(&state);
        tokio::spawn(async move {
            // Clients that do not trust the certificate abort the handshake.
            let Ok(stream) = acceptor.accept(stream).await else {
                return;
            };
            let service = service_fn(|request| handle_request(request, Arc::clone(&state)));
            let connection = hyper::server::conn::http1::Builder::new();
            let _ = connection
                .serve_connection(TokioIo::new(stream), service)
                .await;
        });
    }
}

async fn handle_request(
    request: Request<Incoming>,
    state: Arc<Mutex<ApiState>>,
) -> Result<Response<Full<Bytes>>, !> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let delay = state.lock().unwrap().delay;
    tokio::time::sleep(delay).await;
    let token = head
        .headers
        .get(AUTHORIZATION)
        .map(|header| header.to_str().unwrap().to_owned());
    let path = head.uri.path();
    let query = head.uri.query().unwrap_or_default();
    let (status, response_body) =
        state
            .lock()
            .unwrap()
            .route(&head.method, path, query, token, &body);
    let response = Response::builder().status(status);
    Ok(response
        .body(Full::from(response_body.to_string()))
        .unwrap())
}

fn error_response(code: StatusCode, reason: &str, message: &str) -> (StatusCode, Value) {
    let body = json!({
        "kind": "Status", "apiVersion": "v1", "status": "Failure",
        "reason": reason, "message": message, "code": code.as_u16(),
    });
    (code, body)
}

impl ApiState {
    fn route(
        &mut self,
        method: &Method,
        path: &str,
        query: &str,
        token: Option<String>,
        body: &[u8],
    ) -> (StatusCode, Value) {
        if let Some(failure) = self.failure {
            return error_response(failure, "InternalError", "etcdserver: request timed out");
        }
        if token != Some(format!("Bearer {}", self.accepted_token)) {
            return error_response(StatusCode::UNAUTHORIZED, "Unauthorized", "Unauthorized");
        }
        let parts: Vec<&str> = path.trim_start_matches('/').split('/').collect();
        if !path.contains(&format!("/namespaces/{}/", self.namespace)) {
            return error_response(StatusCode::FORBIDDEN, "Forbidden", "another namespace");
        }
        match (method, parts.as_slice()) {
            (
                &Method::GET,
                [
                    "apis",
                    "discovery.k8s.io",
                    "v1",
                    "namespaces",
                    _,
                    "endpointslices",
                ],
            ) => self.list_slices(query),
            (&Method::GET, ["api", "v1", "namespaces", _, "endpoints", _]) => {
                match self.denial("get endpoints") {
                    Some(denial) => denial,
                    None => (StatusCode::OK, self.endpoints.clone()),
                }
            }
            (
                &Method::POST,
                [
                    "apis",
                    "coordination.k8s.io",
                    "v1",
                    "namespaces",
                    _,
                    "leases",
                ],
            ) => self.create_lease(body),
            (
                &Method::GET,
                [
                    "apis",
                    "coordination.k8s.io",
                    "v1",
                    "namespaces",
                    _,
                    "leases",
                    name,
                ],
            ) => match (self.denial("get leases"), self.leases.get(*name)) {
                (Some(denial), _) => denial,
                (None, Some(lease)) => (StatusCode::OK, lease.clone()),
                (None, None) => error_response(StatusCode::NOT_FOUND, "NotFound", "not found"),
            },
            _ => error_response(
                StatusCode::NOT_FOUND,
                "NotFound",
                "the server could not find it",
            ),
        }
    }

    /// Returns a 403 response if `operation` is in `denied`.
    fn denial(&self, operation: &str) -> Option<(StatusCode, Value)> {
        let message = format!("User \"system:serviceaccount:default:default\" cannot {operation}");
        let is_denied = self.denied.contains(operation);
        is_denied.then(|| error_response(StatusCode::FORBIDDEN, "Forbidden", &message))
    }

    fn list_slices(&mut self, query: &str) -> (StatusCode, Value) {
        if self.predates_slices {
            return error_response(StatusCode::NOT_FOUND, "NotFound", "no such resource");
        }
        if let Some(denial) = self.denial("list endpointslices") {
            return denial;
        }
        let label = format!("kubernetes.io%2Fservice-name%3D{}", self.service);
        assert!(query.contains(&format!("labelSelector={label}")));
        let parameters = query
            .split('&')
            .filter_map(|parameter| parameter.split_once('='));
        let mut start = 0;
        for (name, value) in parameters {
            if name == "continue" {
                // The token contains a space and a `+` to check that the client percent-encodes it.
                start = value.strip_prefix("at%20%2B").unwrap().parse().unwrap();
            }
        }
        if start > 0 && std::mem::take(&mut self.expire_continue_token) {
            return error_response(
                StatusCode::GONE,
                "Expired",
                "the continue parameter is too old",
            );
        }
        let items: Vec<&Value> = self
            .slices
            .iter()
            .skip(start)
            .take(self.page_size)
            .collect();
        let end = start + items.len();
        let continue_token = if end < self.slices.len() {
            format!("at +{end}")
        } else {
            String::new()
        };
        let list = json!({
            "kind": "EndpointSliceList", "apiVersion": "discovery.k8s.io/v1",
            "metadata": { "resourceVersion": "7", "continue": continue_token }, "items": items,
        });
        (StatusCode::OK, list)
    }

    fn create_lease(&mut self, body: &[u8]) -> (StatusCode, Value) {
        if let Some(denial) = self.denial("create leases") {
            return denial;
        }
        let lease: Value = serde_json::from_slice(body).unwrap();
        let name = lease["metadata"]["name"].as_str().unwrap().to_owned();
        if self.leases.contains_key(&name) {
            return error_response(StatusCode::CONFLICT, "AlreadyExists", "already exists");
        }
        self.leases.insert(name, lease.clone());
        (StatusCode::CREATED, lease)
    }
}
