//! Shows the progress of a slow request or a long operation, or of a node joining or leaving the
//! cluster.
//!
//! A join or leave runs in the node and is polled, so it continues if the command is interrupted.

use std::pin::pin;
use std::time::{Duration, Instant};

use indicatif::{DecimalBytes, ProgressBar, ProgressStyle};
use quorate_admin::api::{Code, Operation, OperationKind, OperationResult, Problem};
use quorate_admin::{AdminClient, ClientError};
use tokio::time::{sleep, timeout};

use crate::process::interrupted;
use crate::terminal::{Failure, Output, ignore_closed, one_line};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long failed polls are tolerated, since a node under load may miss a few.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(10);

const SPINNER_TEMPLATE: &str = "{spinner} {msg}";
const BAR_TEMPLATE: &str = "{spinner} {msg} [{bar:30}] {percent}%";
const ELAPSED_TEMPLATE: &str = "{spinner} {msg} ({elapsed})";

/// A request that completes within this time shows no progress.
const QUIET_PERIOD: Duration = Duration::from_secs(2);

const NOTE_INTERVAL: Duration = Duration::from_secs(5);
/// The label for a change that waits for every serving node.
pub(super) const APPLYING: &str = "waiting for all nodes to apply the change";

/// Awaits `request`. If it is slow, shows `label` on stderr: with a spinner on a terminal, and
/// otherwise as one note.
pub(super) async fn with_spinner<T>(
    label: &'static str,
    request: impl Future<Output = T>,
    output: &Output,
) -> T {
    let mut request = pin!(request);
    if let Ok(result) = timeout(QUIET_PERIOD, request.as_mut()).await {
        return result;
    }
    if !output.is_interactive() {
        output.note(label);
        return request.await;
    }
    let bar = ProgressBar::no_length().with_elapsed(QUIET_PERIOD);
    set_style(&bar, ELAPSED_TEMPLATE);
    bar.set_message(label);
    bar.enable_steady_tick(POLL_INTERVAL);
    let result = request.await;
    bar.finish_and_clear();
    result
}

/// The progress of a long operation, on stderr: a bar on a terminal, and otherwise a note at
/// intervals. Dropping it removes the bar.
pub(super) struct Meter<'a> {
    output: &'a Output,
    bar: Option<ProgressBar>,
    next_note: Instant,
}

impl<'a> Meter<'a> {
    pub(super) fn new(output: &'a Output) -> Self {
        let bar = output.is_interactive().then(ProgressBar::no_length);
        if let Some(bar) = &bar {
            set_style(bar, SPINNER_TEMPLATE);
            bar.enable_steady_tick(POLL_INTERVAL);
        }
        Self {
            output,
            bar,
            next_note: Instant::now() + QUIET_PERIOD,
        }
    }

    /// `share` is the amount done and the total, if the total is known.
    pub(super) fn show(&mut self, label: String, share: Option<(u64, u64)>) {
        match (&self.bar, share) {
            (Some(bar), Some((done, total))) => {
                set_style(bar, BAR_TEMPLATE);
                bar.set_length(total);
                bar.set_position(done);
                bar.set_message(label);
            }
            (Some(bar), None) => {
                set_style(bar, SPINNER_TEMPLATE);
                bar.set_message(label);
            }
            (None, _) if Instant::now() >= self.next_note => {
                self.next_note = Instant::now() + NOTE_INTERVAL;
                self.output.note(&label);
            }
            (None, _) => {}
        }
    }
}

impl Drop for Meter<'_> {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

/// Polls an operation that runs in the cluster, until it `is_finished`. On Ctrl-C, prints
/// `if_interrupted` and leaves it running.
pub(super) async fn follow<S>(
    fetch: impl AsyncFn() -> Result<S, ClientError>,
    is_finished: impl Fn(&S, &mut Meter<'_>) -> bool,
    if_interrupted: &str,
    output: &Output,
) -> Result<S, Failure> {
    let poll = async {
        let mut meter = Meter::new(output);
        let mut last_response = Instant::now();
        loop {
            match fetch().await {
                Ok(status) if is_finished(&status, &mut meter) => return Ok(status),
                Ok(_) => last_response = Instant::now(),
                Err(error) if last_response.elapsed() > UNREACHABLE_TIMEOUT => {
                    return Err(error.into());
                }
                Err(_) => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        result = poll => return result,
        () = interrupted() => {}
    }
    output.note(if_interrupted);
    Err(Failure::AlreadyReported(Code::TryAgain))
}

/// Formats a number of bytes, such as `12.3 MB`.
pub(super) fn size(bytes: u64) -> String {
    DecimalBytes(bytes).to_string()
}

/// Shows the progress of the node's current operation until it finishes or Ctrl-C is pressed.
/// `kind` names the operation that the caller has started: `"join"` or `"leave"`.
pub(super) async fn wait_for_operation(
    client: &AdminClient,
    kind: &str,
    output: &Output,
) -> Result<(), Failure> {
    let result = tokio::select! {
        result = poll(client, kind, output) => Some(result),
        () = interrupted() => None,
    };
    let Some(result) = result else {
        output.note(&format!(
            "the {kind} continues in the background; check it with `quorate cluster status`"
        ));
        return Err(Failure::AlreadyReported(Code::TryAgain));
    };
    output.line(&one_line(&result?.into_result()?))
}

/// Shows a progress bar on a terminal, and otherwise one line each time the step changes.
async fn poll(
    client: &AdminClient,
    kind: &str,
    output: &Output,
) -> Result<OperationResult, Failure> {
    let lost = |error: String| {
        let problem = Problem::new(Code::TryAgain, error);
        Failure::from(problem.with_hint("run `quorate cluster status` to see the node's state"))
    };
    let mut meter = Meter::new(output);
    let mut last_step = String::new();
    let mut last_response = Instant::now();
    loop {
        match client.operation().await {
            // The node reports only its latest operation, and a leave replaces a running join.
            Ok(Some(operation)) if kind == "join" && operation.kind == OperationKind::Leave => {
                let error = "the join was cancelled by a request to leave".to_owned();
                return Err(lost(error));
            }
            Ok(Some(operation)) => {
                last_response = Instant::now();
                if let Some(result) = operation.finished {
                    return Ok(result);
                }
                let step = describe_step(&operation);
                if output.is_interactive() {
                    meter.show(label(&operation), operation.done.zip(operation.total));
                } else if step != last_step {
                    ignore_closed(output.line(&step))?;
                    last_step = step;
                }
            }
            Ok(None) => {
                let error = format!("the node has no record of the {kind}; it may have restarted");
                return Err(lost(error));
            }
            Err(error) => {
                // An error that the node itself returned is final. Other failures, such as
                // timeouts, are retried.
                let is_error_response = matches!(error, ClientError::Problem(_));
                if is_error_response || last_response.elapsed() > UNREACHABLE_TIMEOUT {
                    return Err(error.into());
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn set_style(bar: &ProgressBar, template: &str) {
    // A test checks the templates; an invalid one would only leave the style unchanged.
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style.progress_chars("=> "));
    }
}

/// Formats the step and its progress in Raft log entries, such as `learner: 1200/3400 entries`.
fn label(operation: &Operation) -> String {
    let step = describe_step(operation);
    match (operation.done, operation.total) {
        (Some(done), Some(total)) => format!("{step}: {done}/{total} entries"),
        (Some(done), None) => format!("{step}: {done} entries"),
        (None, _) => step,
    }
}

fn describe_step(operation: &Operation) -> String {
    let step = one_line(&operation.step);
    match &operation.last_error {
        Some(last_error) => format!("{step}: {}", one_line(last_error)),
        None => step,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_are_valid() {
        for template in [SPINNER_TEMPLATE, BAR_TEMPLATE, ELAPSED_TEMPLATE] {
            assert!(ProgressStyle::with_template(template).is_ok(), "{template}");
        }
    }

    #[test]
    fn label_shows_progress_and_last_error() {
        let label = |done, total, last_error: Option<&str>| {
            label(&Operation {
                kind: OperationKind::Join,
                step: "learner".to_owned(),
                done,
                total,
                last_error: last_error.map(str::to_owned),
                finished: None,
            })
        };
        let with_total = label(Some(1200), Some(3400), None);
        assert_eq!(with_total, "learner: 1200/3400 entries");
        assert_eq!(label(Some(1200), None, None), "learner: 1200 entries");
        assert_eq!(label(None, None, None), "learner");
        assert_eq!(label(None, None, Some("no\nquorum")), "learner: no quorum");
    }
}
