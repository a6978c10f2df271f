//! A fake node for the CLI tests. It works at the level of HTTP, so it serves any endpoint: a test
//! scripts the responses that it needs, and inspects the requests.

use std::collections::{HashMap, VecDeque};
use std::future::pending;
use std::process::Command;
use std::sync::{Arc, Mutex};

use axum::Json;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{Method, Uri};
use axum::routing::any;
use futures::future::BoxFuture;
use quorate_admin::api::{Identity, Problem, Secret};
use quorate_admin::{AdminService, AdminSocket, Backend, MAX_CONNECTIONS, serve_unix};
use serde::Serialize;
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use utoipa_axum::router::OpenApiRouter;

use crate::support::command::{CommandOutput, quorate, run_to_exit, words};

type Responses = VecDeque<Result<Value, Problem>>;

/// An *endpoint* is a method and a path below `/api/v1`, such as `GET /tokens`. One without a
/// scripted response succeeds with `null`.
pub(crate) struct ScriptedNode {
    script: Arc<Mutex<Script>>,
    /// Serves `admin.sock` in `data_dir`, where `quorate --dir` looks for it.
    _runtime: Runtime,
    data_dir: TempDir,
}

#[derive(Default)]
struct Script {
    responses: HashMap<String, Responses>,
    requests: Vec<String>,
}

/// The node has only a Unix socket, which needs no key.
struct NoKeys;

impl Backend for NoKeys {
    fn authenticate<'a>(
        &'a self,
        _: Secret,
        _: &'a Parts,
    ) -> BoxFuture<'a, Result<Identity, Problem>> {
        unreachable!("a key was checked on the Unix socket")
    }
}

impl ScriptedNode {
    pub(crate) fn start() -> Self {
        let script = Arc::<Mutex<Script>>::default();
        let handlers: OpenApiRouter = OpenApiRouter::<Arc<Mutex<Script>>>::new()
            .route("/api/v1/{*path}", any(handle))
            .with_state(Arc::clone(&script));
        let service = AdminService::new(handlers, Arc::new(NoKeys));
        let data_dir = tempfile::tempdir().unwrap();
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build().unwrap();
        runtime.block_on(async {
            let socket = AdminSocket::bind(&data_dir.path().join("admin.sock")).await;
            tokio::spawn(serve_unix(
                socket.unwrap(),
                service,
                MAX_CONNECTIONS,
                pending::<()>(),
            ));
        });
        Self {
            script,
            _runtime: runtime,
            data_dir,
        }
    }

    /// Builds a `quorate` command that connects to this node.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = quorate(arguments);
        command.arg("--dir").arg(self.data_dir.path());
        command
    }

    pub(crate) fn run_cli(&self, arguments: &[&str]) -> CommandOutput {
        run_to_exit(self.command(arguments), "")
    }

    pub(crate) fn cli(&self, line: &str) -> CommandOutput {
        self.run_cli(&words(line))
    }

    pub(crate) fn respond(&self, endpoint: &str, body: impl Serialize) {
        self.respond_in_turn(endpoint, [body]);
    }

    /// Each request takes the next body; the last one is repeated.
    pub(crate) fn respond_in_turn<T: Serialize>(
        &self,
        endpoint: &str,
        bodies: impl IntoIterator<Item = T>,
    ) {
        let to_json = |body: T| Ok(serde_json::to_value(body).unwrap());
        self.script(endpoint, bodies.into_iter().map(to_json).collect());
    }

    pub(crate) fn fail(&self, endpoint: &str, problem: Problem) {
        self.script(endpoint, VecDeque::from([Err(problem)]));
    }

    fn script(&self, endpoint: &str, responses: Responses) {
        let mut script = self.script.lock().unwrap();
        script.responses.insert(endpoint.to_owned(), responses);
    }

    /// The requests received, oldest first: each is the endpoint with its query, then the body.
    pub(crate) fn requests(&self) -> Vec<String> {
        self.script.lock().unwrap().requests.clone()
    }

    /// The requests that would have changed state.
    pub(crate) fn changes(&self) -> Vec<String> {
        let mut requests = self.requests();
        requests.retain(|request| !request.starts_with("GET "));
        requests
    }
}

async fn handle(
    State(script): State<Arc<Mutex<Script>>>,
    method: Method,
    uri: Uri,
    body: String,
) -> Result<Json<Value>, Problem> {
    let request = format!("{method} {uri} {body}").replacen("/api/v1", "", 1);
    let mut script = script.lock().unwrap();
    script.requests.push(request.trim_end().to_owned());
    let endpoint = format!("{method} {}", uri.path()).replacen("/api/v1", "", 1);
    let responses = script.responses.entry(endpoint).or_default();
    let response = match responses.len() {
        0 | 1 => responses.front().cloned(),
        _ => responses.pop_front(),
    };
    response.unwrap_or(Ok(Value::Null)).map(Json)
}
