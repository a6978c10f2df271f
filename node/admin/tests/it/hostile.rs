//! Tests that the admin server withstands malformed input, connection floods and cross-site
//! requests from browsers.

use quorate_admin::api::{Code, Problem};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::common::{TestServer, http};

fn parse_problem(response: &http::RawResponse) -> Problem {
    serde_json::from_str(&response.body).unwrap_or_else(|_| panic!("not a Problem: {response:?}"))
}

#[tokio::test]
async fn garbage_only_closes_its_connection() {
    let mut server = TestServer::start().await;
    let noise: Vec<u8> = (0..4096_usize).map(|index| (index * 7) as u8).collect();
    let long_head = format!("GET /{} HTTP/1.1\r\n", "x".repeat(100_000));
    for bytes in [
        &noise[..],
        b"\r\n\r\nGET\r\n\r\n",
        long_head.as_bytes(),
        // The start of a TLS handshake.
        b"\x16\x03\x01",
    ] {
        let response = http::send_raw(&server, bytes).await;
        assert!(!response.contains("200 OK"), "{response}");
    }
    assert_eq!(http::get(&server, "/livez").await.status, 200);
    assert!(server.node.calls().is_empty());
    server.stop().await;
}

#[tokio::test]
async fn oversized_body_is_rejected() {
    let mut server = TestServer::start().await;
    let head = "POST /api/v1/node/join HTTP/1.1\r\nAuthorization: Bearer admin\r\n\
                Content-Type: application/json\r\n";
    let with_length = http::send(&server, &format!("{head}Content-Length: 4294967296\r\n")).await;
    assert_eq!(with_length.status, 413, "{with_length:?}");
    assert_eq!(parse_problem(&with_length).code, Code::Usage);

    let chunk = format!("{:x}\r\n{}\r\n", 70_000, " ".repeat(70_000));
    let request = format!("{head}Transfer-Encoding: chunked\r\n\r\n{chunk}");
    let chunked = http::parse(&http::send_raw(&server, request.as_bytes()).await);
    assert_eq!(chunked.status, 413, "{chunked:?}");
    assert!(server.node.calls().is_empty());
    server.stop().await;
}

#[tokio::test]
async fn response_before_the_body_keeps_the_connection() {
    let mut server = TestServer::start().await;
    for (key, line, status) in [
        ("wrong", "POST /api/v1/node/join", 401),
        ("viewer", "POST /api/v1/node/join", 403),
        ("admin", "GET /api/v1/unknown", 404),
        // This handler ignores its body.
        ("admin", "GET /api/v1/clients", 200),
    ] {
        let head = format!(
            "{line} HTTP/1.1\r\nAuthorization: Bearer {key}\r\n\
             Content-Type: application/json\r\nContent-Length: 2\r\n\r\n"
        );
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        stream.peek(&mut [0]).await.unwrap();
        let rest = b"{}GET /livez HTTP/1.1\r\nConnection: close\r\n\r\n";
        stream.write_all(rest).await.unwrap();
        let mut responses = String::new();
        stream.read_to_string(&mut responses).await.unwrap();
        assert_eq!(http::parse(&responses).status, status, "{responses}");
        assert!(responses.ends_with("ok\n"), "{responses}");
    }
    server.stop().await;
}

#[tokio::test]
async fn incomplete_headers_time_out() {
    let mut server = TestServer::start().await;
    let response = http::send_raw(&server, b"GET /livez HTTP/1.1\r\nHo").await;
    assert!(!response.contains("200 OK"), "{response}");
    server.stop().await;
}

#[tokio::test]
async fn post_without_json_content_type_is_rejected() {
    let mut server = TestServer::start().await;
    for content_type in ["", "Content-Type: text/plain\r\n"] {
        let head = format!(
            "POST /api/v1/node/leave HTTP/1.1\r\n{content_type}Authorization: Bearer admin\r\n"
        );
        let response = http::send(&server, &head).await;
        assert_eq!(response.status, 415, "{response:?}");
        assert_eq!(parse_problem(&response).code, Code::Usage);
    }
    assert!(server.node.calls().is_empty());
    server.stop().await;
}

#[tokio::test]
async fn bad_requests_return_a_problem_body() {
    let mut server = TestServer::start().await;
    let post = |path: &str, body: &str| {
        format!(
            "POST {path} HTTP/1.1\r\nAuthorization: Bearer admin\r\nConnection: close\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
    };
    let get = |path: &str| {
        format!("GET {path} HTTP/1.1\r\nAuthorization: Bearer admin\r\nConnection: close\r\n\r\n")
    };
    for (request, status) in [
        (get("/api/v2/cluster"), 404),
        (get("/"), 404),
        (get("/api/v1/node/join"), 405),
        (get("/api/v1/clients?limit=many"), 400),
        (get("/api/v1/clients?limit=0"), 400),
        (get("/api/v1/openapi.json?tennant=a"), 400),
        (post("/api/v1/node/join", "{"), 400),
        (post("/api/v1/node/join", "{}"), 422),
        (
            post("/api/v1/node/join", r#"{"core":"a@b","wipes":true}"#),
            422,
        ),
        (post("/api/v1/tokens", r#"{"role":"admin","ttl_s":1}"#), 422),
    ] {
        let response = http::parse(&http::send_raw(&server, request.as_bytes()).await);
        assert_eq!(response.status, status, "{request}: {response:?}");
        assert_eq!(parse_problem(&response).code, Code::Usage, "{request}");
    }
    assert!(server.node.calls().is_empty());
    server.stop().await;
}

#[tokio::test]
async fn retry_after_is_set_only_for_try_again() {
    let mut server = TestServer::start().await;
    for (code, has_retry_after) in [(Code::TryAgain, true), (Code::Unavailable, false)] {
        *server.node.problem.lock().unwrap() = Some(Problem::new(code, "busy"));
        let response = http::get(&server, "/api/v1/clients").await;
        assert_eq!(response.status, 503);
        let is_set = response.head.contains("retry-after: 1");
        assert_eq!(is_set, has_retry_after, "{response:?}");
    }
    server.stop().await;
}

#[tokio::test]
async fn responses_are_not_cached() {
    let mut server = TestServer::start().await;
    let response = http::get(&server, "/api/v1/clients").await;
    assert!(
        response.head.contains("cache-control: no-store"),
        "{response:?}"
    );
    server.stop().await;
}

#[tokio::test]
async fn idle_connections_do_not_lock_out_clients() {
    let mut server = TestServer::start().await;
    let mut idle = Vec::new();
    // More than the server's limit of 256 connections.
    for _ in 0..300 {
        idle.push(TcpStream::connect(server.address).await.unwrap());
    }
    assert_eq!(http::get(&server, "/livez").await.status, 200);
    // The newest idle connection has not timed out, so the probe did not wait for a timeout.
    let still_open = idle.last().unwrap().try_read(&mut [0]).unwrap_err();
    assert_eq!(still_open.kind(), std::io::ErrorKind::WouldBlock);
    drop(idle);
    server.stop().await;
}
