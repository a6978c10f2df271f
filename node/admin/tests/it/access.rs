//! Tests which requests reach a handler, depending on their key and on how they arrived.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use futures::{FutureExt, stream};
use quorate_admin::Peer;
use tokio::task::yield_now;
use tokio::time::timeout;

use crate::common::{TestServer, http};

const JSON: &str = "Content-Type: application/json\r\n";

#[tokio::test]
async fn requests_without_a_valid_key_are_challenged() {
    let mut server = TestServer::start().await;
    for line in [
        "POST /",
        "GET /unknown",
        "GET /api/v1/clients",
        "GET /api/v1/openapi.json",
        "GET /livez/../api/v1/clients",
        "OPTIONS /api/v1/clients",
        "POST /api/v1/node/leave",
        "DELETE /api/v1/clients/a",
    ] {
        for credentials in ["", "Bearer", "Bearer wrong", "Basic admin"] {
            let head = format!("{line} HTTP/1.1\r\n{JSON}Authorization: {credentials}\r\n");
            let response = http::send(&server, &head).await;
            assert_eq!(response.status, 401, "{head}: {response:?}");
            assert!(response.head.contains("www-authenticate: bearer"));
        }
    }
    assert!(server.node.calls().is_empty());
    server.stop().await;
}

#[tokio::test]
async fn viewer_can_only_read() {
    let mut server = TestServer::start().await;
    for (line, status) in [
        ("POST /api/v1/node/leave", 403),
        ("DELETE /api/v1/clients/a", 403),
        ("GET /api/v1/clients", 200),
    ] {
        let head = format!("{line} HTTP/1.1\r\n{JSON}Authorization: bearer viewer\r\n");
        assert_eq!(http::send(&server, &head).await.status, status, "{line}");
    }
    assert_eq!(server.node.calls(), ["list None 100"]);
    server.stop().await;
}

#[tokio::test]
async fn probes_need_no_key_and_accept_any_host() {
    let mut server = TestServer::start().await;
    for head in [
        "GET /livez HTTP/1.0\r\n",
        "HEAD /livez HTTP/1.0\r\n",
        "OPTIONS /livez HTTP/1.0\r\n",
        "GET /livez HTTP/1.1\r\nHost: lb.example\r\nAuthorization: Bearer wrong\r\n",
    ] {
        assert_eq!(http::send(&server, head).await.status, 200, "{head}");
    }
    server.stop().await;
}

#[tokio::test]
async fn forwarded_request_is_not_trusted_like_the_socket() {
    let mut server = TestServer::start().await;
    let forwarded = Peer::Forwarded {
        node: "rep1@h".to_owned(),
        address: None,
    };
    for (peer, status) in [(forwarded, 401), (Peer::Socket, 200)] {
        let request = Request::delete("/api/v1/tokens/1").body(Body::empty());
        let response = server.service.respond(peer, request.unwrap()).await;
        assert_eq!(response.status().as_u16(), status);
    }
    assert_eq!(server.node.calls(), ["remove 1"]);
    server.stop().await;
}

#[tokio::test]
async fn import_is_read_only_after_authentication() {
    const BYTES: usize = 3 << 20;
    let mut server = TestServer::start().await;
    let head = |key: &str, length: usize| {
        format!(
            "POST /api/v1/users/import HTTP/1.1\r\nContent-Type: text/plain\r\n\
             Authorization: Bearer {key}\r\nContent-Length: {length}\r\n"
        )
    };
    for (key, length, status) in [
        ("wrong", BYTES, 401),
        ("viewer", BYTES, 403),
        ("admin", (256 << 20) + 1, 413),
    ] {
        let head = head(key, length) + "Expect: 100-continue\r\n";
        assert_eq!(http::send(&server, &head).await.status, status, "{key}");
    }
    for (body, status) in [(vec![b'x'; BYTES], 200), (b"a\n\xff".to_vec(), 400)] {
        let head = head("admin", body.len()) + "Connection: close\r\n\r\n";
        let request = [head.into_bytes(), body].concat();
        let response = http::parse(&http::send_raw(&server, &request).await);
        assert_eq!(response.status, status, "{response:?}");
    }
    assert_eq!(server.node.calls(), [format!("import {BYTES}")]);
    server.stop().await;
}

#[tokio::test]
async fn only_an_import_accepts_an_octet_stream() {
    let mut server = TestServer::start().await;
    for (path, status) in [("/api/v1/users/import", 200), ("/api/v1/node/leave", 415)] {
        let request = Request::post(path)
            .header("Content-Type", "application/octet-stream")
            .body(Body::from("x"));
        let response = server.service.respond(Peer::Socket, request.unwrap()).await;
        assert_eq!(response.status().as_u16(), status, "{path}");
    }
    assert_eq!(server.node.calls(), ["import 1"]);
    server.stop().await;
}

#[tokio::test]
async fn key_revoked_during_an_upload_imports_nothing() {
    let mut server = TestServer::start().await;
    let node = Arc::clone(&server.node);
    let body = Body::from_stream(stream::once(async move {
        node.is_revoked.store(true, Ordering::Relaxed);
        io::Result::Ok("x")
    }));
    let request = Request::post("/api/v1/users/import")
        .header("Authorization", "Bearer admin")
        .header("Content-Type", "text/plain")
        .body(body);
    let peer = Peer::Tcp(server.address.ip());
    let response = server.service.respond(peer, request.unwrap()).await;
    assert_eq!(response.status().as_u16(), 401);
    assert!(server.node.calls().is_empty());
    server.stop().await;
}

#[tokio::test]
async fn key_revoked_before_the_end_of_the_body_changes_nothing() {
    let mut server = TestServer::start().await;
    let forwarded = Peer::Forwarded {
        node: "rep1@h".to_owned(),
        address: None,
    };
    for peer in [Peer::Tcp(server.address.ip()), forwarded] {
        server.node.is_revoked.store(false, Ordering::Relaxed);
        let node = Arc::clone(&server.node);
        let body = Body::from_stream(stream::once(async move {
            node.is_revoked.store(true, Ordering::Relaxed);
            io::Result::Ok(r#"{"core":"a@b","wipe":false}"#)
        }));
        let request = Request::post("/api/v1/node/join")
            .header("Authorization", "Bearer admin")
            .header("Content-Type", "application/json")
            .body(body);
        let response = server.service.respond(peer, request.unwrap()).await;
        assert_eq!(response.status().as_u16(), 401);
    }
    assert!(server.node.calls().is_empty());
    server.stop().await;
}

#[tokio::test]
async fn change_finishes_after_its_caller_has_gone() {
    let mut server = TestServer::start().await;
    let request = Request::post("/api/v1/node/join")
        .header("Content-Type", "application/json")
        .body(Body::from(r#"{"core":"a@b","wipe":false}"#));
    let response = server.service.respond(Peer::Socket, request.unwrap());
    assert!(response.now_or_never().is_none());
    assert!(server.node.calls().is_empty());
    let finished = timeout(Duration::from_secs(30), async {
        while server.node.calls().is_empty() {
            yield_now().await;
        }
    });
    finished.await.unwrap();
    server.stop().await;
}
