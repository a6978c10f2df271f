//! Stands in for the API server of Kubernetes: the parts that are asked for, in the documented
//! shapes, over TLS, for whoever has the token and the right.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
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

use super::authority::write_certificates;

pub(crate) struct ApiServer {
    pub(crate) port: u16,
    pub(crate) ca: PathBuf,
    /// What nodes show. Another one may be there from one moment to the next.
    pub(crate) token: PathBuf,
    state: Arc<Mutex<ApiState>>,
    _home: tempfile::TempDir,
}

/// What it answers with. A test may change it at any time.
pub(crate) struct ApiState {
    /// The service account has rights in this one alone.
    pub(crate) namespace: &'static str,
    pub(crate) service: &'static str,
    pub(crate) accepted: String,
    /// What a service account may not do, as `list endpointslices`.
    pub(crate) denied: BTreeSet<&'static str>,
    /// It is of a time before there were slices.
    pub(crate) is_old: bool,
    pub(crate) slices: Vec<Value>,
    pub(crate) endpoints: Value,
    pub(crate) leases: BTreeMap<String, Value>,
    /// On one page, whatever was asked for.
    pub(crate) page: usize,
    /// It answers with this alone.
    pub(crate) failure: Option<StatusCode>,
    pub(crate) delay: Duration,
    /// The listing that goes on has been forgotten, this once.
    pub(crate) forgets: bool,
}

impl ApiServer {
    pub(crate) fn start() -> Self {
        let home = tempfile::tempdir().unwrap();
        let [ca, cert, key] = write_certificates(home.path());
        let token = home.path().join("token");
        fs::write(&token, "first\n").unwrap();
        let state = Arc::new(Mutex::new(ApiState {
            namespace: "iot",
            service: "quorate-cores",
            accepted: "first".to_owned(),
            denied: BTreeSet::new(),
            is_old: false,
            slices: Vec::new(),
            endpoints: json!({}),
            leases: BTreeMap::new(),
            page: 500,
            failure: None,
            delay: Duration::ZERO,
            forgets: false,
        }));
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let port = listener.local_addr().unwrap().port();
        let (acceptor, served) = (acceptor(&cert, &key), Arc::clone(&state));
        // A test may have a runtime of its own, or none. This one ends with the process.
        std::thread::spawn(move || {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = runtime.enable_all().build().unwrap();
            runtime.block_on(serve(listener, acceptor, served));
        });
        Self {
            port,
            ca,
            token,
            state,
            _home: home,
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, ApiState> {
        self.state.lock().unwrap()
    }
}

/// A part of a service: an address, the name of the pod, and whether it is being deleted.
pub(crate) fn slice(port: u16, pods: &[(&str, &str, bool)]) -> Value {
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

fn acceptor(cert: &Path, key: &Path) -> TlsAcceptor {
    let chain = CertificateDer::pem_file_iter(cert).unwrap();
    let key = PrivateKeyDer::from_pem_file(key).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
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
        let (acceptor, state) = (acceptor.clone(), Arc::clone(&state));
        tokio::spawn(async move {
            // Whoever does not believe in it goes away.
            let Ok(stream) = acceptor.accept(stream).await else {
                return;
            };
            let answer = service_fn(|request| answer(request, Arc::clone(&state)));
            let connection = hyper::server::conn::http1::Builder::new();
            let _ = connection
                .serve_connection(TokioIo::new(stream), answer)
                .await;
        });
    }
}

async fn answer(
    request: Request<Incoming>,
    state: Arc<Mutex<ApiState>>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let delay = state.lock().unwrap().delay;
    tokio::time::sleep(delay).await;
    let token = head
        .headers
        .get(AUTHORIZATION)
        .map(|it| it.to_str().unwrap().to_owned());
    let (path, query) = (head.uri.path(), head.uri.query().unwrap_or_default());
    let (status, answer) = state
        .lock()
        .unwrap()
        .answer(&head.method, path, query, token, &body);
    let response = Response::builder().status(status);
    Ok(response.body(Full::from(answer.to_string())).unwrap())
}

fn status(code: StatusCode, reason: &str, message: &str) -> (StatusCode, Value) {
    let body = json!({
        "kind": "Status", "apiVersion": "v1", "status": "Failure",
        "reason": reason, "message": message, "code": code.as_u16(),
    });
    (code, body)
}

impl ApiState {
    fn answer(
        &mut self,
        method: &Method,
        path: &str,
        query: &str,
        token: Option<String>,
        body: &[u8],
    ) -> (StatusCode, Value) {
        if let Some(failure) = self.failure {
            return status(failure, "InternalError", "etcdserver: request timed out");
        }
        if token != Some(format!("Bearer {}", self.accepted)) {
            return status(StatusCode::UNAUTHORIZED, "Unauthorized", "Unauthorized");
        }
        let parts: Vec<&str> = path.trim_start_matches('/').split('/').collect();
        if !path.contains(&format!("/namespaces/{}/", self.namespace)) {
            return status(StatusCode::FORBIDDEN, "Forbidden", "another namespace");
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
            ) => self.list(query),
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
                (None, None) => status(StatusCode::NOT_FOUND, "NotFound", "not found"),
            },
            _ => status(
                StatusCode::NOT_FOUND,
                "NotFound",
                "the server could not find it",
            ),
        }
    }

    fn denial(&self, what: &str) -> Option<(StatusCode, Value)> {
        let message = format!("User \"system:serviceaccount:default:default\" cannot {what}");
        let is_denied = self.denied.contains(what);
        is_denied.then(|| status(StatusCode::FORBIDDEN, "Forbidden", &message))
    }

    fn list(&mut self, query: &str) -> (StatusCode, Value) {
        if self.is_old {
            return status(StatusCode::NOT_FOUND, "NotFound", "no such resource");
        }
        if let Some(denial) = self.denial("list endpointslices") {
            return denial;
        }
        let label = format!("kubernetes.io%2Fservice-name%3D{}", self.service);
        assert!(query.contains(&format!("labelSelector={label}")));
        let parameters = query.split('&').filter_map(|it| it.split_once('='));
        let mut from = 0;
        for (name, value) in parameters {
            if name == "continue" {
                // Such tokens are no words that a URL takes as they are.
                from = value.strip_prefix("at%20%2B").unwrap().parse().unwrap();
            }
        }
        if from > 0 && std::mem::take(&mut self.forgets) {
            return status(
                StatusCode::GONE,
                "Expired",
                "the continue parameter is too old",
            );
        }
        let items: Vec<&Value> = self.slices.iter().skip(from).take(self.page).collect();
        let end = from + items.len();
        let next = match end < self.slices.len() {
            true => format!("at +{end}"),
            false => String::new(),
        };
        let list = json!({
            "kind": "EndpointSliceList", "apiVersion": "discovery.k8s.io/v1",
            "metadata": { "resourceVersion": "7", "continue": next }, "items": items,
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
            return status(StatusCode::CONFLICT, "AlreadyExists", "already exists");
        }
        self.leases.insert(name, lease.clone());
        (StatusCode::CREATED, lease)
    }
}
