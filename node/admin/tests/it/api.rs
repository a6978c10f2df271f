//! Tests `AdminClient` against the admin API's Unix socket and TCP servers: endpoints, error
//! mapping, the OpenAPI document, metrics and health probes.
//!
//! Behind the servers is a fake node, which records the calls that it receives and answers from its
//! `script`. A `Problem` is the body of an error response. A *core* is a node that runs Raft, and a
//! *replicant* one that serves MQTT clients.

use quorate_admin::api::{Code, CreateTokenRequest, JoinRequest, Problem, Secret, TokenRole};
use quorate_admin::{AdminClient, ClientError, Metric};
use quorate_faults::ports::free_port;

use crate::common::scripted_node::{ScriptedNode, status};
use crate::common::{TestServer, http, sample_event, sample_operation, sample_token};

/// Calls the endpoints for cluster membership, discovery of other nodes, join tokens and the
/// certificate authority (CA), and checks the fake node's responses.
async fn call_endpoints(client: &AdminClient) {
    assert_eq!(client.status().await.unwrap(), status());
    // Asks for at most 7 cluster events.
    assert_eq!(client.history(7).await.unwrap(), [sample_event()]);
    client.force_leave("core2@127.0.0.1").await.unwrap();
    client.init().await.unwrap();
    let join = JoinRequest {
        core: "core1@127.0.0.1:4370".to_owned(),
        token: Some(Secret::new("hush")),
        // Allows the node to discard the data that it stored as a single-node cluster.
        wipe: true,
    };
    client.join(&join).await.unwrap();
    client.leave().await.unwrap();
    assert_eq!(client.operation().await.unwrap(), Some(sample_operation()));
    client.set_discovery(false).await.unwrap();
    let discovery = client.discovery().await.unwrap().unwrap();
    assert_eq!(discovery.strategy, "dns");
    let request = CreateTokenRequest {
        role: TokenRole::Replicant,
        ttl_s: 60,
    };
    let token = client.create_token(request).await.unwrap();
    assert_eq!(token.token.expose(), "hush");
    assert_eq!(token.role, TokenRole::Replicant);
    assert_eq!(client.list_tokens().await.unwrap(), [sample_token()]);
    client.revoke_token("t1").await.unwrap();
    client.rotate_ca().await.unwrap();
    client.finish_ca_rotation().await.unwrap();
}

/// The calls that the node records during `call_endpoints`.
const EXPECTED_CALLS: [&str; 14] = [
    "status",
    "history 7",
    "force_leave core2@127.0.0.1",
    "init",
    "join core1@127.0.0.1:4370 Some(\"hush\") true",
    "leave",
    "operation",
    "set_discovery false",
    "discovery",
    "create_token 60",
    "list_tokens",
    "revoke_token t1",
    "rotate_ca",
    "finish_ca_rotation",
];

#[tokio::test]
async fn endpoints_work_over_unix_socket() {
    let mut server = TestServer::start().await;
    call_endpoints(&server.unix_client()).await;
    assert_eq!(server.node.calls(), EXPECTED_CALLS);
    server.stop().await;
}

#[tokio::test]
async fn endpoints_work_over_tcp() {
    let mut server = TestServer::start().await;
    call_endpoints(&server.tcp_client()).await;
    assert_eq!(server.node.calls(), EXPECTED_CALLS);
    server.stop().await;
}

#[tokio::test]
async fn problems_round_trip_unchanged() {
    let mut server = TestServer::start().await;
    for code in Code::ALL {
        let problem = Problem::new(code, "it failed").with_hint("fix it");
        server.node.script.lock().unwrap().problem = Some(problem.clone());
        let error = server.unix_client().leave().await.unwrap_err();
        assert_eq!(Problem::from(error), problem);
    }
    server.stop().await;
}

#[tokio::test]
async fn out_of_range_limit_is_rejected() {
    let mut server = TestServer::start().await;
    // A history request may ask for 1 to 1,000 events.
    for limit in [0, 1_001] {
        let problem = Problem::from(server.unix_client().history(limit).await.unwrap_err());
        assert_eq!(problem.code, Code::Usage, "{problem:?}");
    }
    assert!(server.node.calls().is_empty());
    server.stop().await;
}

#[tokio::test]
async fn invalid_token_id_is_not_sent() {
    let mut server = TestServer::start().await;
    // The ID becomes part of the URL path, so the client accepts only letters, digits, `-` and `_`.
    for id in ["", "../cluster", "a/b", "a.b"] {
        let error = server.unix_client().revoke_token(id).await.unwrap_err();
        assert_eq!(Problem::from(error).code, Code::Usage, "{id}");
    }
    assert!(server.node.calls().is_empty());
    server.stop().await;
}

#[tokio::test]
async fn unusable_socket_reports_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    let missing_socket = dir.path().join("admin.sock");
    let error = AdminClient::unix(&missing_socket)
        .status()
        .await
        .unwrap_err();
    assert!(matches!(error, ClientError::NotRunning { .. }), "{error}");
    assert!(error.to_string().contains("admin.sock"), "{error}");
    let problem = Problem::from(error);
    assert_eq!(problem.code, Code::Unavailable);
    assert!(problem.hint.unwrap().contains("quorate node start"));

    let stale_socket = dir.path().join("left.sock");
    drop(std::os::unix::net::UnixListener::bind(&stale_socket).unwrap());
    let error = AdminClient::unix(&stale_socket).status().await.unwrap_err();
    assert!(matches!(error, ClientError::NotRunning { .. }), "{error}");

    let long_path = dir.path().join("x".repeat(120));
    let error = AdminClient::unix(long_path).status().await.unwrap_err();
    assert!(matches!(error, ClientError::PathTooLong(_)), "{error}");
}

#[tokio::test]
async fn closed_port_reports_connection_refused() {
    let url = format!("http://127.0.0.1:{}", free_port());
    let error = AdminClient::http(&url).unwrap().status().await.unwrap_err();
    assert!(
        matches!(error, ClientError::ConnectionRefused { .. }),
        "{error}"
    );
}

/// Returns the sorted `"METHOD /path"` of every operation in the OpenAPI document.
fn documented_operations(openapi: &serde_json::Value) -> Vec<String> {
    let paths = openapi["paths"].as_object().unwrap();
    let operations = paths.iter().flat_map(|(path, item)| {
        let methods = item.as_object().unwrap().keys();
        methods.map(move |method| format!("{} {path}", method.to_uppercase()))
    });
    let mut operations: Vec<_> = operations.collect();
    operations.sort_unstable();
    operations
}

#[tokio::test]
async fn openapi_document_lists_every_route() {
    let mut server = TestServer::start().await;
    let response = http::get(&server, "/api/v1/openapi.json").await;
    let openapi: serde_json::Value = serde_json::from_str(&response.body).unwrap();
    assert_eq!(
        documented_operations(&openapi),
        [
            "DELETE /api/v1/bans/{subject}",
            "DELETE /api/v1/clients/{id}",
            "DELETE /api/v1/tokens/{id}",
            "GET /api/v1/bans",
            "GET /api/v1/clients",
            "GET /api/v1/clients/{id}",
            "GET /api/v1/cluster/history",
            "GET /api/v1/cluster/status",
            "GET /api/v1/node/discovery",
            "GET /api/v1/node/operation",
            "GET /api/v1/openapi.json",
            "GET /api/v1/routes",
            "GET /api/v1/routes/match",
            "GET /api/v1/sessions",
            "GET /api/v1/sessions/backlog",
            "GET /api/v1/sessions/by-client/{client}",
            "GET /api/v1/tokens",
            "GET /livez",
            "GET /metrics",
            "GET /readyz",
            "POST /api/v1/bans",
            "POST /api/v1/cluster/ca/finish",
            "POST /api/v1/cluster/ca/rotate",
            "POST /api/v1/cluster/force-leave",
            "POST /api/v1/node/discovery",
            "POST /api/v1/node/init",
            "POST /api/v1/node/join",
            "POST /api/v1/node/leave",
            "POST /api/v1/tokens",
        ]
    );
    let schemas = &openapi["components"]["schemas"];
    for name in [
        "ClusterStatus",
        "NodeState",
        "Problem",
        "Code",
        "OperationResult",
        "NewToken",
    ] {
        assert!(schemas[name].is_object(), "{name} is missing: {schemas}");
    }
    assert_eq!(schemas["NewToken"]["properties"]["token"]["type"], "string");
    server.stop().await;
}

#[tokio::test]
async fn metrics_use_prometheus_text_format() {
    let mut server = TestServer::start().await;
    let reasons = [("queue_full", 3), ("expired", 0)];
    server.node.script.lock().unwrap().metrics = vec![
        Metric::new("quorate_clients", "Connected clients.", 12),
        Metric::labelled("quorate_dropped_total", "Lost.", "reason", reasons),
    ];
    let response = http::get(&server, "/metrics").await;
    assert_eq!(response.status, 200);
    let content_type = "content-type: text/plain; version=0.0.4";
    assert!(response.head.contains(content_type), "{}", response.head);
    let expected = "# HELP quorate_clients Connected clients.\n\
                    # TYPE quorate_clients gauge\n\
                    quorate_clients 12\n\
                    # HELP quorate_dropped_total Lost.\n\
                    # TYPE quorate_dropped_total counter\n\
                    quorate_dropped_total{reason=\"queue_full\"} 3\n\
                    quorate_dropped_total{reason=\"expired\"} 0\n";
    assert_eq!(response.body, expected);
    server.stop().await;
}

#[tokio::test]
async fn only_readiness_depends_on_health_checks() {
    let mut server = TestServer::start().await;
    let check = |name: &str, ok, detail: Option<&str>| quorate_admin::HealthCheck {
        name: name.to_owned(),
        ok,
        detail: detail.map(str::to_owned),
    };
    let set_quorum_check = |node: &ScriptedNode, has_quorum| {
        node.script.lock().unwrap().checks = vec![
            check("joined", true, None),
            check("quorum", has_quorum, Some("1 of 3 cores respond")),
        ];
    };
    set_quorum_check(&server.node, true);
    let ready = http::get(&server, "/readyz").await;
    assert_eq!((ready.status, ready.body.as_str()), (200, "ready\n"));

    set_quorum_check(&server.node, false);
    let ready = http::get(&server, "/readyz").await;
    assert_eq!((ready.status, ready.body.as_str()), (503, "not ready\n"));
    let ready = http::get(&server, "/readyz?verbose").await;
    let expected = "[+] joined\n[-] quorum: 1 of 3 cores respond\nnot ready\n";
    assert_eq!((ready.status, ready.body.as_str()), (503, expected));

    let alive = http::get(&server, "/livez").await;
    assert_eq!((alive.status, alive.body.as_str()), (200, "ok\n"));
    server.stop().await;
}
