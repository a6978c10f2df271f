//! A fake node for the CLI tests. It works at the level of HTTP, so it serves any endpoint: a test
//! scripts the responses that it needs, and inspects the requests.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};

use axum::Json;
use axum::extract::State;
use axum::http::{Method, Uri};
use axum::routing::any;
use quorate_admin::api::Problem;
use serde::Serialize;
use serde_json::Value;
use utoipa_axum::router::OpenApiRouter;

type Responses = VecDeque<Result<Value, Problem>>;

/// An *endpoint* is a method and a path below `/api/v1`, such as `GET /tokens`. One without a
/// scripted response succeeds with `null`.
#[derive(Default)]
pub(crate) struct ScriptedNode {
    responses: Mutex<HashMap<String, Responses>>,
    requests: Mutex<Vec<String>>,
}

impl ScriptedNode {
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
        let mut all = self.responses.lock().unwrap();
        all.insert(endpoint.to_owned(), responses);
    }

    /// The requests received, oldest first: each is the endpoint with its query, then the body.
    pub(crate) fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }

    /// The requests that would have changed state.
    pub(crate) fn changes(&self) -> Vec<String> {
        let mut requests = self.requests();
        requests.retain(|request| !request.starts_with("GET "));
        requests
    }

    pub(super) fn handlers(self: Arc<Self>) -> OpenApiRouter {
        OpenApiRouter::<Arc<Self>>::new()
            .route("/api/v1/{*path}", any(handle))
            .with_state(self)
    }
}

async fn handle(
    State(node): State<Arc<ScriptedNode>>,
    method: Method,
    uri: Uri,
    body: String,
) -> Result<Json<Value>, Problem> {
    let request = format!("{method} {uri} {body}").replacen("/api/v1", "", 1);
    node.requests
        .lock()
        .unwrap()
        .push(request.trim_end().to_owned());
    let endpoint = format!("{method} {}", uri.path()).replacen("/api/v1", "", 1);
    let mut responses = node.responses.lock().unwrap();
    let responses = responses.entry(endpoint).or_default();
    let response = match responses.len() {
        0 | 1 => responses.front().cloned(),
        _ => responses.pop_front(),
    };
    response.unwrap_or(Ok(Value::Null)).map(Json)
}
