//! Tests `AdminClient` against the Unix socket and TCP servers: arguments and error mapping.

use quorate_admin::api::{Code, JoinRequest, Problem, Secret};
use quorate_admin::{AdminClient, ClientError, PageRequest};
use quorate_faults::ports::free_port;

use crate::common::{TestServer, http};

#[tokio::test]
async fn arguments_round_trip_over_unix_socket_and_tcp() {
    let mut server = TestServer::start().await;
    let join = JoinRequest {
        core: "core1@127.0.0.1:4370".to_owned(),
        token: Some(Secret::new("hush")),
        wipe: true,
    };
    let page = PageRequest {
        from: Some("a b/ü&c=d".to_owned()),
        limit: 5,
    };
    for client in [server.unix_client(), server.tcp_client()] {
        client.leave().await.unwrap();
        client.join(&join).await.unwrap();
        client.unban("a/b?c#d %2F").await.unwrap();
        assert_eq!(client.list_clients(&page).await.unwrap().total, 7);
    }
    let expected = [
        "leave",
        "join core1@127.0.0.1:4370 Some(\"hush\") true",
        "remove a/b?c#d %2F",
        "list Some(\"a b/ü&c=d\") 5",
    ];
    assert_eq!(server.node.calls(), expected.repeat(2));
    server.stop().await;
}

#[tokio::test]
async fn subject_that_a_proxy_could_resolve_is_not_sent_in_a_path_over_tcp() {
    let mut server = TestServer::start().await;
    let subject = "client:x/../../acl/1";
    server.tcp_client().unban(subject).await.unwrap_err();
    assert!(server.node.calls().is_empty());
    server.unix_client().unban(subject).await.unwrap();
    assert_eq!(server.node.calls(), [format!("remove {subject}")]);
    server.stop().await;
}

#[tokio::test]
async fn problems_round_trip_unchanged() {
    let mut server = TestServer::start().await;
    for code in Code::ALL {
        let problem = Problem::new(code, "it failed").with_hint("fix it");
        *server.node.problem.lock().unwrap() = Some(problem.clone());
        let error = server.unix_client().leave().await.unwrap_err();
        assert_eq!(Problem::from(error), problem);
    }
    server.stop().await;
}

#[tokio::test]
async fn out_of_range_limit_is_rejected() {
    let mut server = TestServer::start().await;
    for limit in [0, 1_001] {
        let page = PageRequest { from: None, limit };
        let problem = Problem::from(server.unix_client().list_clients(&page).await.unwrap_err());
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

#[tokio::test]
async fn openapi_document_defines_the_error_types() {
    let mut server = TestServer::start().await;
    let response = http::get(&server, "/api/v1/openapi.json").await;
    let openapi: serde_json::Value = serde_json::from_str(&response.body).unwrap();
    let schemas = &openapi["components"]["schemas"];
    for name in ["Problem", "Code"] {
        assert!(schemas[name].is_object(), "{name} is missing: {schemas}");
    }
    let scheme = &openapi["components"]["securitySchemes"]["bearer"];
    assert_eq!(scheme["scheme"], "bearer");
    let operation = &openapi["paths"]["/api/v1/openapi.json"]["get"];
    assert!(operation["security"][0]["bearer"].is_array(), "{operation}");
    assert!(operation["responses"]["401"].is_object(), "{operation}");
    server.stop().await;
}
