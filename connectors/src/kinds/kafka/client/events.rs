//! The context of a client, whose callbacks run on the client's thread.

use std::collections::HashMap;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use rdkafka::ClientContext;
use rdkafka::client::OAuthToken;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::ConsumerContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::contract::Unavailable;
use crate::kinds::kafka::connection::Connection;
use crate::kinds::kafka::oauth::TokenEndpoint;
use crate::sockets::{SocketPermit, Sockets};

/// librdkafka reports no error if a broker merely closes the connection.
const NO_ANSWER: &str = "no broker answers; check the address, and whether it needs TLS or a login";
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Exceeds librdkafka's longest pause between attempts to connect.
const RECONNECT_TIME: Duration = Duration::from_secs(2);
/// A socket, and the pipe that wakes its thread.
const DESCRIPTORS_PER_BROKER: usize = 3;

pub(super) struct Events {
    connector: String,
    runtime: Handle,
    tokens: Option<Arc<TokenEndpoint>>,
    sockets: Sockets,
    /// The context is dropped after the client has closed its connections.
    permits: Mutex<Vec<SocketPermit>>,
    /// Whether the budget has ever been too small for the brokers.
    was_refused: AtomicBool,
    last_error: Mutex<String>,
    outage: Notify,
    /// An outage was reported, and no broker has responded since. Only a producer clears this.
    is_down: AtomicBool,
    /// By librdkafka's log facility.
    warned_at: Mutex<HashMap<String, Instant>>,
}

impl Events {
    pub(super) fn new(connection: &Connection) -> Result<Self, Unavailable> {
        let events = Self {
            connector: connection.connector.clone(),
            runtime: Handle::current(),
            tokens: connection.tokens.clone(),
            sockets: connection.sockets.clone(),
            permits: Mutex::default(),
            was_refused: AtomicBool::new(false),
            last_error: Mutex::new(NO_ANSWER.into()),
            outage: Notify::new(),
            is_down: AtomicBool::new(false),
            warned_at: Mutex::default(),
        };
        // Each address in the URL gets a thread and a pipe at once.
        events.reserve_sockets(connection.addresses.saturating_sub(1))?;
        Ok(events)
    }

    /// Counts one more connection, for bootstrapping and then for a group's coordinator.
    pub(super) fn reserve_sockets(&self, brokers: usize) -> Result<(), Unavailable> {
        let mut permits = self.permits.lock();
        let mut added = Vec::new();
        for _ in permits.len()..(brokers + 1) * DESCRIPTORS_PER_BROKER {
            let permit = self.sockets.acquire();
            self.was_refused
                .fetch_or(permit.is_err(), Ordering::Relaxed);
            added.push(permit?);
        }
        permits.append(&mut added);
        Ok(())
    }

    pub(super) fn was_refused(&self) -> bool {
        self.was_refused.load(Ordering::Relaxed)
    }

    /// Stops waiting for `work` when no broker can be reached, or a login fails. librdkafka itself
    /// would retry without a word.
    pub(super) async fn unless_down<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<T, Unavailable> {
        tokio::select! {
            biased;
            result = work => Ok(result),
            () = self.outage.notified() => Err(self.connection_error()),
        }
    }

    /// Like [`Self::unless_down`], for a producer. Its outage may have begun between two requests,
    /// and librdkafka does not soon report it again.
    pub(super) async fn unless_still_down<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<T, Unavailable> {
        let mut work = std::pin::pin!(self.unless_down(work));
        if let Ok(result) = tokio::time::timeout(RECONNECT_TIME, &mut work).await {
            return result;
        }
        self.check_connection()?;
        work.await
    }

    /// Only for a producer.
    pub(super) fn check_connection(&self) -> Result<(), Unavailable> {
        if self.is_down.load(Ordering::Relaxed) {
            return Err(self.connection_error());
        }
        Ok(())
    }

    pub(super) fn on_response(&self) {
        self.is_down.store(false, Ordering::Relaxed);
    }

    /// Replaces an error that only says that there is no connection with its cause.
    pub(super) fn explain(&self, error: KafkaError) -> Unavailable {
        match error.rdkafka_error_code() {
            Some(Code::BrokerTransportFailure | Code::AllBrokersDown) => self.connection_error(),
            _ => error.into(),
        }
    }

    fn connection_error(&self) -> Unavailable {
        Unavailable::new(format!(
            "cannot connect to Kafka: {}",
            self.last_error.lock()
        ))
    }

    pub(super) fn warn(&self, facility: &str, reason: &str) {
        let mut warned_at = self.warned_at.lock();
        let previous = warned_at.get(facility);
        if previous.is_none_or(|time| time.elapsed() >= WARNING_INTERVAL) {
            warned_at.insert(facility.to_owned(), Instant::now());
            tracing::warn!(connector = self.connector, reason, "Kafka client warning");
        }
    }
}

pub(super) const fn is_connection_error(code: Code) -> bool {
    matches!(
        code,
        Code::BrokerTransportFailure
            | Code::Resolve
            | Code::SSL
            | Code::Authentication
            | Code::OperationTimedOut
    )
}

impl ClientContext for Events {
    const ENABLE_REFRESH_OAUTH_TOKEN: bool = true;

    fn log(&self, _: RDKafkaLogLevel, facility: &str, reason: &str) {
        // The worker reports whatever stops it, and the reader an offset reset that matters.
        if facility == "COMMITFAIL" {
            self.warn(facility, reason);
        } else {
            tracing::debug!(
                connector = self.connector,
                facility,
                reason,
                "Kafka client event"
            );
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let code = error.rdkafka_error_code();
        if code.is_some_and(is_connection_error) {
            *self.last_error.lock() = reason.to_owned();
        }
        if matches!(code, Some(Code::AllBrokersDown | Code::Authentication)) {
            self.is_down.store(true, Ordering::Relaxed);
            self.outage.notify_waiters();
        }
    }

    fn generate_oauth_token(&self, _: Option<&str>) -> Result<OAuthToken, Box<dyn Error>> {
        let endpoint = self.tokens.clone().ok_or("there is no token endpoint")?;
        let fetching = self.runtime.spawn(async move { endpoint.fetch().await });
        let token = futures::executor::block_on(fetching)?.map_err(|error| error.reason)?;
        let expiry = SystemTime::UNIX_EPOCH.elapsed()? + token.lifetime;
        Ok(OAuthToken {
            token: token.value,
            // Only for librdkafka's logs: the broker takes the principal from the token.
            principal_name: self.connector.clone(),
            lifetime_ms: expiry.as_millis() as i64,
        })
    }
}

impl ConsumerContext for Events {}
