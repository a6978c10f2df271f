//! Fixtures for the admin API tests: sample responses, and a test server backed by a
//! `ScriptedNode`, a fake node that returns preset responses and records every call.

pub(crate) mod http;
#[allow(dead_code, reason = "shared with the node tests")]
pub(crate) mod scripted_node;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use quorate_admin::api::{HistoryEvent, Operation, OperationKind, TokenInfo, TokenState};
use quorate_admin::{AdminClient, AdminSocket, serve_tcp, serve_unix};
use scripted_node::{Script, ScriptedNode};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// An entry of the cluster's membership history. `revision` is its Raft log index, and `by` the
/// node that requested the change.
pub(crate) fn sample_event() -> HistoryEvent {
    HistoryEvent {
        revision: 1,
        time: "2030-01-01T00:00:00Z".to_owned(),
        event: "formed".to_owned(),
        by: None,
    }
}

/// The progress report of a cluster join that is still running.
pub(crate) fn sample_operation() -> Operation {
    Operation {
        kind: OperationKind::Join,
        step: "learner".to_owned(),
        done: Some(12),
        total: Some(34),
        last_error: None,
        finished: None,
    }
}

/// An unused join token, which admits one core (Raft member) to the cluster.
pub(crate) fn sample_token() -> TokenInfo {
    TokenInfo {
        id: "t1".to_owned(),
        role: quorate_admin::api::TokenRole::Core,
        expires: "2030-01-01T00:00:00Z".to_owned(),
        created_by: "core1@127.0.0.1".to_owned(),
        used_by: None,
        state: TokenState::Valid,
    }
}

/// The Unix and TCP admin servers, both backed by the same scripted node.
pub(crate) struct TestServer {
    pub(crate) node: Arc<ScriptedNode>,
    pub(crate) socket: PathBuf,
    pub(crate) address: SocketAddr,
    pub(crate) dir: TempDir,
    shutdown_senders: Vec<oneshot::Sender<()>>,
    tasks: Vec<JoinHandle<()>>,
}

impl TestServer {
    pub(crate) async fn start() -> Self {
        let node = Arc::new(ScriptedNode::default());
        *node.script.lock().unwrap() = Script {
            operations: [sample_operation()].into(),
            tokens: vec![sample_token()],
            history: vec![sample_event()],
            ..Script::default()
        };
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("admin.sock");
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut server = Self {
            node: node.clone(),
            socket: socket.clone(),
            address: listener.local_addr().unwrap(),
            dir,
            shutdown_senders: Vec::new(),
            tasks: Vec::new(),
        };
        let shutdown = server.shutdown_signal();
        let admin_socket = AdminSocket::bind(&socket).await.unwrap();
        let unix = serve_unix(admin_socket, node.clone(), shutdown);
        server.tasks.push(tokio::spawn(unix));
        let shutdown = server.shutdown_signal();
        let tcp = async move { serve_tcp(listener, node, shutdown).await.unwrap() };
        server.tasks.push(tokio::spawn(tcp));
        server
    }

    /// Returns a future that completes when `stop` drops its sender.
    fn shutdown_signal(&mut self) -> impl Future<Output = ()> + Send + use<> {
        let (sender, receiver) = oneshot::channel();
        self.shutdown_senders.push(sender);
        receiver.map(|_| ())
    }

    pub(crate) fn unix_client(&self) -> AdminClient {
        AdminClient::unix(&self.socket)
    }

    pub(crate) fn tcp_client(&self) -> AdminClient {
        AdminClient::http(&format!("http://{}", self.address)).unwrap()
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
