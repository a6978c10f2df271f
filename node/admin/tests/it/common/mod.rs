//! A test server whose handlers stand in for a node's.

pub(crate) mod http;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::extract::State;
use axum::http::request::Parts;
use axum::routing::{delete, get, post};
use futures::future::BoxFuture;
use quorate_admin::api::{
    AdminRole, Code, CreateTokenRequest, Identity, JoinRequest, Problem, Secret,
};
use quorate_admin::{
    AdminClient, AdminService, AdminSocket, Backend, JsonBody, MAX_CONNECTIONS, PageRequest,
    PathParam, serve_tcp, serve_unix,
};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use utoipa_axum::router::OpenApiRouter;

/// Records the requests that reach a handler.
#[derive(Default)]
pub(crate) struct FakeNode {
    /// If set, every handler fails with this error.
    pub(crate) problem: Mutex<Option<Problem>>,
    /// If set, every key is invalid.
    pub(crate) is_revoked: AtomicBool,
    calls: Mutex<Vec<String>>,
}

impl FakeNode {
    pub(crate) fn calls(&self) -> Vec<String> {
        self.calls.lock().unwrap().clone()
    }

    fn record(&self, call: String) -> Result<(), Problem> {
        self.calls.lock().unwrap().push(call);
        self.problem.lock().unwrap().clone().map_or(Ok(()), Err)
    }
}

/// The valid keys are `admin` and `viewer`.
impl Backend for FakeNode {
    fn authenticate<'a>(
        &'a self,
        key: Secret,
        _: &'a Parts,
    ) -> BoxFuture<'a, Result<Identity, Problem>> {
        Box::pin(async move {
            let role = match (key.expose(), self.is_revoked.load(Ordering::Relaxed)) {
                ("admin", false) => AdminRole::Admin,
                ("viewer", false) => AdminRole::Viewer,
                _ => return Err(Problem::new(Code::Unauthenticated, "invalid key")),
            };
            Ok(Identity {
                actor: "test".to_owned(),
                role,
                key_id: None,
                operator: None,
                expires: None,
                tenant: None,
            })
        })
    }
}

type Node = State<Arc<FakeNode>>;

/// One handler for each way of passing arguments, rather than for each endpoint.
fn handlers(node: Arc<FakeNode>) -> OpenApiRouter {
    async fn leave(node: Node) -> Result<(), Problem> {
        node.record("leave".to_owned())
    }
    async fn join(node: Node, JsonBody(join): JsonBody<JoinRequest>) -> Result<(), Problem> {
        let token = join.token.as_ref().map(|token| token.expose());
        node.record(format!("join {} {token:?} {}", join.core, join.wipe))
    }
    async fn create_token(node: Node, _: JsonBody<CreateTokenRequest>) -> Result<(), Problem> {
        node.record("create_token".to_owned())
    }
    async fn remove(node: Node, PathParam(id): PathParam<String>) -> Result<(), Problem> {
        node.record(format!("remove {id}"))
    }
    async fn list(node: Node, page: PageRequest) -> Result<&'static str, Problem> {
        node.record(format!("list {:?} {}", page.from, page.limit))?;
        Ok(r#"{"clients":[],"total":7}"#)
    }
    async fn import(node: Node, text: String) -> Result<(), Problem> {
        node.record(format!("import {}", text.len()))
    }
    OpenApiRouter::<Arc<FakeNode>>::new()
        .route("/livez", get(async || "ok\n"))
        .route("/api/v1/node/leave", post(leave))
        .route("/api/v1/node/join", post(join))
        .route("/api/v1/tokens", post(create_token))
        .route("/api/v1/tokens/{id}", delete(remove))
        // As in release 0.3, which takes the subject only in the path.
        .route("/api/v1/bans", get(list))
        .route("/api/v1/bans/{id}", delete(remove))
        .route("/api/v1/clients/{id}", delete(remove))
        .route("/api/v1/clients", get(list))
        .route("/api/v1/users/import", post(import))
        .with_state(node)
}

/// The Unix and TCP admin servers, both backed by the same fake node.
pub(crate) struct TestServer {
    pub(crate) node: Arc<FakeNode>,
    pub(crate) service: AdminService,
    pub(crate) socket: PathBuf,
    pub(crate) address: SocketAddr,
    pub(crate) dir: TempDir,
    shutdown_senders: Vec<oneshot::Sender<()>>,
    tasks: Vec<JoinHandle<()>>,
}

impl TestServer {
    pub(crate) async fn start() -> Self {
        let node = Arc::new(FakeNode::default());
        let service = AdminService::new(handlers(Arc::clone(&node)), Arc::<FakeNode>::clone(&node));
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("admin.sock");
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut server = Self {
            node,
            service: service.clone(),
            socket: socket.clone(),
            address: listener.local_addr().unwrap(),
            dir,
            shutdown_senders: Vec::new(),
            tasks: Vec::new(),
        };
        let shutdown = server.shutdown_signal();
        let admin_socket = AdminSocket::bind(&socket).await.unwrap();
        let unix = serve_unix(admin_socket, service.clone(), MAX_CONNECTIONS, shutdown);
        server.tasks.push(tokio::spawn(unix));
        let shutdown = server.shutdown_signal();
        let tcp = serve_tcp(listener, None, service, MAX_CONNECTIONS, shutdown);
        server.tasks.push(tokio::spawn(tcp));
        server
    }

    /// Returns a future that completes when `stop` drops its sender.
    fn shutdown_signal(&mut self) -> impl Future<Output = ()> + Send + use<> {
        let (sender, receiver) = oneshot::channel();
        self.shutdown_senders.push(sender);
        async move { receiver.await.unwrap_or(()) }
    }

    pub(crate) fn unix_client(&self) -> AdminClient {
        AdminClient::unix(&self.socket)
    }

    pub(crate) fn tcp_client(&self) -> AdminClient {
        let client = AdminClient::http(&format!("http://{}", self.address));
        client.unwrap().with_api_key(Secret::new("admin"))
    }

    pub(crate) async fn stop(&mut self) {
        self.shutdown_senders.clear();
        for task in self.tasks.drain(..) {
            let result = tokio::time::timeout(Duration::from_secs(60), task).await;
            result.expect("server did not shut down in time").unwrap();
        }
    }
}

pub(crate) fn permission_bits(path: &Path) -> u32 {
    use std::os::unix::fs::PermissionsExt;
    std::fs::metadata(path).unwrap().permissions().mode() & 0o777
}
