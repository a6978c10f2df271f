//! Tests how the admin API listens: the socket file's permissions and cleanup, and shutdown.
//!
//! The Unix socket is bound in a private staging directory and then moved into place, so that other
//! users can never connect to it.

use std::os::unix::net::UnixListener;

use quorate_admin::{AdminSocket, BindError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use crate::common::{TestServer, permission_bits};

#[tokio::test]
async fn socket_is_private_and_removed_on_shutdown() {
    // The socket is the only file that the server should create in its temporary directory, `dir`.
    let mut server = TestServer::start().await;
    assert_eq!(permission_bits(&server.socket), 0o600);
    let count_entries = |server: &TestServer| std::fs::read_dir(server.dir.path()).unwrap().count();
    assert_eq!(
        count_entries(&server),
        1,
        "staging directory was not removed"
    );
    server.stop().await;
    assert_eq!(count_entries(&server), 0);
}

#[tokio::test]
async fn stale_socket_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    // Leave behind what a crashed process might: a dead socket, and another in the staging
    // directory.
    let file = dir.path().join("admin.sock");
    drop(UnixListener::bind(&file).unwrap());
    let staging_dir = dir.path().join(".sock");
    std::fs::create_dir(&staging_dir).unwrap();
    drop(UnixListener::bind(staging_dir.join("s")).unwrap());

    let _socket = AdminSocket::bind(&file).await.unwrap();
    assert_eq!(permission_bits(&file), 0o600);
    UnixStream::connect(&file).await.unwrap();
}

#[tokio::test]
async fn live_socket_or_regular_file_is_not_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("admin.sock");
    let _other = UnixListener::bind(&file).unwrap();
    let error = AdminSocket::bind(&file).await.unwrap_err();
    assert!(matches!(error, BindError::InUse(_)), "{error}");
    UnixStream::connect(&file).await.unwrap();

    let regular_file = dir.path().join("notes.txt");
    std::fs::write(&regular_file, "mine").unwrap();
    let error = AdminSocket::bind(&regular_file).await.unwrap_err();
    assert!(matches!(error, BindError::NotASocket(_)), "{error}");
    assert_eq!(std::fs::read_to_string(&regular_file).unwrap(), "mine");
}

#[tokio::test]
async fn unusable_path_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    // Longer than a Unix socket address can hold.
    let path = dir.path().join("x".repeat(108));
    let error = AdminSocket::bind(&path).await.unwrap_err();
    assert!(matches!(error, BindError::PathTooLong(_)), "{error}");
    let path = dir.path().join("none/admin.sock");
    let error = AdminSocket::bind(&path).await.unwrap_err();
    assert!(error.to_string().contains("none/admin.sock"), "{error}");
}

#[tokio::test]
async fn shutdown_does_not_hang_on_stalled_client() {
    let mut server = TestServer::start().await;
    let mut stalled = UnixStream::connect(&server.socket).await.unwrap();
    let head = b"POST /api/v1/tokens HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\n\
        Content-Type: application/json\r\nContent-Length: 10\r\n\r\n";
    stalled.write_all(head).await.unwrap();
    // The interim response shows that the server is waiting for the body.
    let mut status = [0; 12];
    stalled.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 100");
    server.stop().await;
}
