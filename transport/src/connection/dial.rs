//! Dials all addresses of one node with staggered starts and keeps the first connection that
//! succeeds.

use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;

use crate::config::TransportConfig;
use crate::connection::handshake::HandshakeError;
use crate::environment::Environment;

/// Placeholder for the server name that TLS requires. It is not verified: nodes are identified by
/// the URI in their certificate.
pub(crate) const SERVER_NAME: &str = "quorate";

/// Delay between starting the attempts to consecutive addresses.
const ATTEMPT_STAGGER: Duration = Duration::from_millis(250);

/// Resolves `addresses`, runs `attempt` for each result and returns the first success.
///
/// If all fail, returns a summary of the failures, and the last error that was not a plain
/// connection failure, such as a refusal or a certificate error.
pub(crate) async fn race_addresses<T, F>(
    environment: &Environment,
    config: &TransportConfig,
    addresses: &[String],
    attempt: impl Fn(SocketAddr) -> F,
) -> Result<T, (String, Option<HandshakeError>)>
where
    F: Future<Output = Result<T, HandshakeError>>,
{
    let mut failures = Vec::new();
    let mut targets = Vec::new();
    let dial_timeout = config.timing.dial_timeout;
    let resolving = addresses.iter().map(|address| {
        let resolved = environment.resolver.resolve(address);
        async move { (address, tokio::time::timeout(dial_timeout, resolved).await) }
    });
    for (address, resolved) in join_all(resolving).await {
        match resolved.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into())) {
            Ok(socket_addresses) if socket_addresses.is_empty() => {
                failures.push(format!("{address}: no address found"));
            }
            Ok(socket_addresses) => targets.extend(socket_addresses),
            Err(error) => failures.push(format!("{address}: {error}")),
        }
    }
    targets.dedup();
    let mut attempts: FuturesUnordered<_> = targets
        .into_iter()
        .zip(0_u32..)
        .map(|(address, index)| {
            let attempt = &attempt;
            async move {
                tokio::time::sleep(ATTEMPT_STAGGER * index).await;
                let result = tokio::time::timeout(dial_timeout, attempt(address)).await;
                let timeout_error = || HandshakeError::connection("connection timed out");
                (address, result.unwrap_or_else(|_| Err(timeout_error())))
            }
        })
        .collect();
    let mut last_rejection = None;
    while let Some((address, result)) = attempts.next().await {
        match result {
            Ok(connection) => return Ok(connection),
            Err(error) => {
                failures.push(format!("{address}: {error}"));
                if !matches!(error, HandshakeError::Connection(_)) {
                    last_rejection = Some(error);
                }
            }
        }
    }
    if failures.is_empty() {
        failures.push(String::from("no known address"));
    }
    Err((failures.join("; "), last_rejection))
}
