//! A raw HTTP client, for testing the admin API server with requests that its regular client
//! (`AdminClient`) would never send.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::common::TestServer;

/// How long to wait for the server to close a connection. This exceeds the server's header and body
/// timeouts, so that tests can observe them.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct RawResponse {
    /// The status code, or 0 if the response has no valid status line.
    pub(crate) status: u16,
    /// The status line and headers, in lower case.
    pub(crate) head: String,
    pub(crate) body: String,
}

pub(crate) async fn get(server: &TestServer, path: &str) -> RawResponse {
    let head = format!("GET {path} HTTP/1.1\r\nAuthorization: Bearer admin\r\n");
    send(server, &head).await
}

/// Sends a request without a body. `head` must omit the final blank line; `Connection: close` is
/// appended.
pub(crate) async fn send(server: &TestServer, head: &str) -> RawResponse {
    let request = format!("{head}Connection: close\r\n\r\n");
    parse(&send_raw(server, request.as_bytes()).await)
}

pub(crate) fn parse(text: &str) -> RawResponse {
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or((text, ""));
    let status = head.split(' ').nth(1).unwrap_or_default();
    RawResponse {
        status: status.parse().unwrap_or(0),
        head: head.to_ascii_lowercase(),
        body: body.to_owned(),
    }
}

/// Sends `bytes` and returns everything received until the server closes the connection.
pub(crate) async fn send_raw(server: &TestServer, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    // The server may close the connection before everything is written.
    let _ = stream.write_all(bytes).await;
    let mut response = Vec::new();
    let result = timeout(READ_TIMEOUT, stream.read_to_end(&mut response)).await;
    // Only the timeout is a failure. A read error, such as a reset, counts as the server closing.
    let _ = result.expect("server did not close the connection in time");
    String::from_utf8_lossy(&response).into_owned()
}
