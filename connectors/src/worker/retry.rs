//! Records a worker's failures and successes, and paces its attempts.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use percent_encoding::percent_decode_str;
use quorate_model::object::Options;
use quorate_model::tenant::without_prefixes;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::host::Host;
use super::progress::Progress;
use crate::contract::Unavailable;
use crate::definition::MASK;
use crate::settings::PASSWORD;

const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// The largest share by which a pause is shorter than the backoff.
const MAX_JITTER: f64 = 0.25;
pub(super) const MAX_ERROR_BYTES: usize = 1_024;
/// Masking anything shorter would garble the text, and reveal it by its context.
const MIN_MASKED_BYTES: usize = 6;
/// A tenant chooses both the text and the secrets, and masking costs their product.
const MAX_SEARCHED_BYTES: usize = 2 * MAX_ERROR_BYTES;
const LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    #[default]
    Starting,
    Running,
    /// Every attempt since this time has failed, or a source has had a partial outage.
    Failing(Instant),
    Paused,
}

/// The counts are those since the connector came to this node.
#[derive(Clone, Debug, Default)]
pub struct Status {
    pub state: State,
    pub last_error: Option<(Instant, String)>,
    /// While it is failing: the latest failure may be a denial of access to this node.
    pub is_refused: bool,
    /// While it is failing: the pause that a sink's target has last asked for, up to a minute.
    pub retry_after: Duration,
    /// The worker has started with the failure of the sink's previous node.
    pub is_inherited: bool,
    pub delivered: u64,
    pub skipped: u64,
    pub rejected: u64,
    pub failures: u64,
    /// What a sink's target has accepted of the settled messages, counting each output of `FOREACH`.
    pub outputs: u64,
    /// `decode_failures <= rule_failures <= rejected`
    pub rule_failures: u64,
    pub decode_failures: u64,
    /// A sink's requests in flight, their present limit, and those that await a retry.
    /// A source has one in flight while Quorate has yet to take its batch.
    pub in_flight: u64,
    pub concurrency: u64,
    pub retrying: u64,
    pub progress: Progress,
}

impl Status {
    pub(super) const fn clear_gauges(&mut self) {
        self.in_flight = 0;
        self.concurrency = 0;
        self.retrying = 0;
    }
}

pub(super) struct Retrier {
    host: Arc<dyn Host>,
    /// Such as "sink archive".
    label: String,
    status: Arc<Mutex<Status>>,
    stop: CancellationToken,
    pub(super) secrets: Options,
    pub(super) max_backoff: Duration,
    consecutive_failures: u32,
    logged_at: Option<Instant>,
    /// The log's last word on this worker is that it fails.
    must_log_recovery: bool,
}

impl Retrier {
    pub(super) fn new(
        host: Arc<dyn Host>,
        label: String,
        status: Arc<Mutex<Status>>,
        stop: CancellationToken,
    ) -> Self {
        Self {
            host,
            label,
            status,
            stop,
            secrets: Options::default(),
            max_backoff: Duration::from_secs(1),
            consecutive_failures: 0,
            logged_at: None,
            must_log_recovery: false,
        }
    }

    pub(super) fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock()
    }

    pub(super) fn shared_status(&self) -> Arc<Mutex<Status>> {
        Arc::clone(&self.status)
    }

    pub(super) const fn reset_backoff(&mut self) {
        self.consecutive_failures = 0;
    }

    pub(super) fn on_success(&mut self) {
        self.reset_backoff();
        self.status().state = State::Running;
        if std::mem::take(&mut self.must_log_recovery) {
            tracing::info!("{} has recovered", self.label);
        }
    }

    /// A connection alone does not end a failure, because the server may refuse every message.
    pub(super) fn on_connected(&mut self) {
        let is_starting = self.status().state == State::Starting;
        if is_starting {
            self.on_success();
        }
    }

    pub(super) fn on_discarded(&mut self, reason: &str) {
        self.status().rejected += 1;
        self.record_error(reason, "has discarded a message");
    }

    pub(super) async fn on_failure(&mut self, error: Unavailable) {
        self.record_failure(&error.reason);
        self.back_off().await;
    }

    /// Waits until the next attempt is due, or the worker is to stop.
    pub(super) async fn back_off(&mut self) {
        let pause = self.next_backoff();
        self.stop.run_until_cancelled(sleep(pause)).await;
    }

    pub(super) fn next_backoff(&mut self) -> Duration {
        self.consecutive_failures = self.consecutive_failures.saturating_add(1);
        backoff(
            self.consecutive_failures,
            self.max_backoff,
            self.host.random(),
        )
    }

    /// For a request that has failed while others succeed.
    pub(super) fn record_isolated_failure(&mut self, reason: &str) {
        self.status().failures += 1;
        self.record_error(reason, "has failed to deliver some messages; will retry");
    }

    /// For a failure that may be a denial of access to this node.
    pub(super) fn record_refusal(&mut self, reason: &str) {
        self.set_failing(reason, true);
    }

    pub(super) fn record_failure(&mut self, reason: &str) {
        self.set_failing(reason, false);
    }

    fn set_failing(&mut self, reason: &str, is_refused: bool) {
        let is_logged = self.record_error(reason, "has failed; will retry");
        self.must_log_recovery |= is_logged;
        let mut status = self.status();
        status.failures += 1;
        status.is_refused = is_refused;
        if !matches!(status.state, State::Failing(_)) {
            status.state = State::Failing(Instant::now());
        }
    }

    /// Returns whether the error was logged.
    fn record_error(&mut self, reason: &str, event: &str) -> bool {
        let error = sanitize(reason, &self.secrets, MAX_ERROR_BYTES);
        let is_due = self.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if is_due {
            tracing::warn!(error, "{} {event}", self.label);
            self.logged_at = Some(Instant::now());
        }
        self.status().last_error = Some((Instant::now(), error));
        is_due
    }
}

/// The pause after this many failures in a row. Its jitter keeps the retries for one server apart.
pub(super) fn backoff(failures: u32, max: Duration, random: u64) -> Duration {
    let doubled = MIN_BACKOFF.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1)));
    let fraction = random as f64 / u64::MAX as f64;
    doubled.min(max).mul_f64(1.0 - MAX_JITTER * fraction)
}

pub(super) fn timed_out(limit: Duration) -> Unavailable {
    Unavailable::new(format!("the server did not respond within {limit:?}"))
}

pub(super) async fn within<T>(
    limit: Duration,
    attempt: impl Future<Output = Result<T, Unavailable>>,
) -> Result<T, Unavailable> {
    timeout(limit, attempt)
        .await
        .map_err(|_| timed_out(limit))?
}

/// Makes a server's text fit for display: one line of bounded length, without the secrets that the
/// server may have quoted from the request.
pub(super) fn sanitize(text: &str, secrets: &Options, max_bytes: usize) -> String {
    let mut text = masked_start(&without_prefixes(text), secrets);
    // HTTP sends the password in Base64.
    if secrets.get(PASSWORD.name).is_some()
        && let Some((before, _)) = text.split_once("Basic ")
    {
        text = format!("{before}Basic {MASK}");
    }
    let mut line = String::new();
    for character in text.chars() {
        if line.len() + character.len_utf8() > max_bytes {
            break;
        }
        line.push(if character.is_control() {
            ' '
        } else {
            character
        });
    }
    line
}

/// The first [`MAX_SEARCHED_BYTES`] of `text`, with a mask for each secret that starts in them.
fn masked_start(text: &str, secrets: &Options) -> String {
    let spellings = spellings(secrets);
    let mut masked = String::new();
    let mut secret_end = 0;
    for (index, character) in text.char_indices() {
        if index >= MAX_SEARCHED_BYTES {
            break;
        }
        let rest = &text[index..];
        let longest = spellings
            .iter()
            .find(|spelling| rest.starts_with(spelling.as_str()));
        if index >= secret_end {
            match longest {
                Some(_) => masked.push_str(MASK),
                None => masked.push(character),
            }
        }
        if let Some(spelling) = longest {
            secret_end = secret_end.max(index + spelling.len());
        }
    }
    masked
}

/// How a server may quote the secrets or their parts, the longest first.
fn spellings(secrets: &Options) -> Vec<String> {
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let mut spellings = Vec::new();
    for (_, secret) in secrets.iter() {
        let parts = secret.split(|c: char| c.is_whitespace() || ":=&".contains(c));
        for part in std::iter::once(secret).chain(parts) {
            // A server decodes a URL's query, and may read `+` as a space.
            let spaced = part.replace('+', " ");
            for form in [part.to_owned(), decode(part), decode(&spaced)] {
                if form.len() < MIN_MASKED_BYTES {
                    continue;
                }
                // In a JSON string, where some servers also escape `/`.
                let escaped = form.replace('\\', "\\\\").replace('"', "\\\"");
                spellings.push(escaped.replace('/', "\\/"));
                spellings.push(escaped);
                spellings.push(form);
            }
        }
    }
    spellings.sort_unstable();
    spellings.dedup();
    spellings.sort_by_key(|spelling| Reverse(spelling.len()));
    spellings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_basic_credentials_are_masked() {
        let mut secrets = Options::default();
        secrets.set(PASSWORD.name, "p");
        assert_eq!(
            sanitize("bad header Basic dTpw", &secrets, 100),
            "bad header Basic ***"
        );
    }

    #[test]
    fn secret_is_masked_in_a_json_string() {
        let mut secrets = Options::default();
        secrets.set("header", r#"X-Key: ab"c/d\e"#);
        for text in [r#"ab"c/d\e"#, r#"ab\"c/d\\e"#, r#"ab\"c\/d\\e"#] {
            assert_eq!(sanitize(text, &secrets, 100), "***", "{text}");
        }
    }

    #[test]
    fn secret_that_contains_another_is_masked_entirely() {
        let mut secrets = Options::default();
        secrets.set("header", "X-App: acme-prod\nX-Key: acme-prod-9f8e7d6c");
        secrets.set(PASSWORD.name, "1-acme-prod-2");
        for text in ["acme-prod-9f8e7d6c", "1-acme-prod-2"] {
            assert_eq!(sanitize(text, &secrets, 100), "***", "{text}");
        }
    }

    #[test]
    fn overlapping_secrets_are_masked_entirely() {
        let mut secrets = Options::default();
        secrets.set("header", "X-App: acme-prod\nX-Key: prod-9f8e7d6c");
        assert_eq!(sanitize("acme-prod-9f8e7d6c!", &secrets, 100), "***!");
    }

    #[test]
    fn only_the_start_of_a_long_text_is_searched() {
        let secret = "x".repeat(4 * MAX_ERROR_BYTES);
        let mut secrets = Options::default();
        secrets.set(PASSWORD.name, secret.as_str());
        let text = format!("bad {secret} tail");
        assert_eq!(sanitize(&text, &secrets, MAX_ERROR_BYTES), "bad ***");
    }

    #[test]
    fn secret_in_a_query_is_masked_after_decoding() {
        let mut secrets = Options::default();
        secrets.set("query", "v=1&sig=ab+cd%2Fef%3D");
        for text in ["ab+cd%2Fef%3D", "ab+cd/ef=", "ab cd/ef=", r"ab cd\/ef="] {
            assert_eq!(sanitize(text, &secrets, 100), "***", "{text}");
        }
    }

    #[test]
    fn quoted_secret_is_masked_before_the_text_is_cut() {
        let mut secrets = Options::default();
        secrets.set("header", "Authorization: Bearer hunter2hunter2");
        assert_eq!(
            sanitize("bad\ntoken hunter2hunter2 éé", &secrets, 17),
            "bad token *** é"
        );
    }
}
