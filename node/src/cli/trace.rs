//! `quorate trace`: prints what happens to a client or to topics, on all nodes, as it happens.

use std::time::Duration;

use clap::{ArgGroup, Args};
use quorate_admin::AdminClient;
use quorate_admin::api::{Code, Problem, TraceBatch, TraceEvent, TraceRequest};
use quorate_model::ids::Timestamp;
use tokio::time::{sleep, timeout};

use super::access::count;
use super::duration::{elapsed, parse_duration};
use super::page::warn_unreachable;
use crate::process::interrupted;
use crate::terminal::{Failure, Output, Palette, Tone, display_name, one_line, preview};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("subject").required(true).multiple(true)))]
pub(super) struct TraceArgs {
    /// Trace the client with this ID
    #[arg(long, value_name = "ID", group = "subject")]
    client: Option<String>,
    /// Trace the topics that match this filter; with --client, both must match
    #[arg(long, value_name = "FILTER", group = "subject")]
    topic: Option<String>,
    /// Show only the messages that are published
    #[arg(long)]
    messages: bool,
    /// Stop after this time, such as 30s or 5m
    #[arg(long, value_parser = parse_duration)]
    duration: Option<Duration>,
    /// Stop after this many events
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Print one JSON object per event
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(
    client: AdminClient,
    args: TraceArgs,
    output: &Output,
) -> Result<(), Failure> {
    let request = TraceRequest {
        client: args.client.clone(),
        topic: args.topic.clone(),
        messages_only: args.messages,
        cursor: None,
    };
    let first = client.poll_trace(&request).await?;
    let id = first.id.clone();
    let result = tokio::select! {
        // The signal handler is installed before `follow` announces the trace.
        biased;
        () = interrupted() => Ok(()),
        () = elapsed(args.duration) => Ok(()),
        result = follow(&client, request, first, &args, output) => result,
    };
    // Best effort: a trace that is not polled stops by itself.
    let _ = timeout(STOP_TIMEOUT, client.stop_trace(&id)).await;
    result
}

async fn follow(
    client: &AdminClient,
    mut request: TraceRequest,
    mut batch: TraceBatch,
    args: &TraceArgs,
    output: &Output,
) -> Result<(), Failure> {
    output.note("trace started; press Ctrl-C to stop");
    let mut printed = 0;
    let mut unreachable = Vec::new();
    loop {
        if batch.unreachable != unreachable {
            warn_unreachable(&batch.unreachable, output);
            unreachable = batch.unreachable;
        }
        if batch.skipped > 0 {
            let events = count(batch.skipped, "event");
            output.warning(&format!("skipped {events}; narrow the trace to see all"));
        }
        if batch.interrupted {
            output.warning("the trace was interrupted; events may be missing");
        }
        for event in &batch.events {
            if args.json {
                output.json_line(event)?;
            } else {
                output.line(&render(event, output.palette))?;
            }
            printed += 1;
            if args.count == Some(printed) {
                return Ok(());
            }
        }
        request.cursor = Some(batch.cursor);
        batch = poll(client, &request, output).await?;
    }
}

/// Returns the next batch. Retries for as long as the node or the cluster is unavailable.
async fn poll(
    client: &AdminClient,
    request: &TraceRequest,
    output: &Output,
) -> Result<TraceBatch, Problem> {
    let mut has_failed = false;
    loop {
        sleep(POLL_INTERVAL).await;
        let problem = match client.poll_trace(request).await {
            Ok(batch) => {
                if has_failed {
                    output.note("trace resumed; events may be missing");
                }
                return Ok(batch);
            }
            Err(error) => Problem::from(error),
        };
        // A node that dies during a request causes an invalid response, which is `Internal`.
        let transient = [
            Code::Unavailable,
            Code::NoQuorum,
            Code::TryAgain,
            Code::Internal,
        ];
        if !transient.contains(&problem.code) {
            return Err(problem);
        }
        if !has_failed {
            output.warning(&format!("{problem}; retrying"));
        }
        has_failed = true;
    }
}

fn render(event: &TraceEvent, palette: Palette) -> String {
    let tone = match event.kind.as_str() {
        "denied" | "dropped" | "refused" => Tone::Bad,
        "queued" | "disconnected" => Tone::Warning,
        "allowed" | "connected" => Tone::Good,
        _ => Tone::Plain,
    };
    let mut parts = vec![
        palette.paint(Tone::Faint, &Timestamp::new(event.time_ms).rfc3339()),
        one_line(&event.node),
        display_name(event.client.as_deref().unwrap_or("-")),
        palette.paint(tone, &format!("{:<12}", one_line(&event.kind))),
        one_line(&event.detail),
    ];
    let topic = event.topic.as_deref().map(display_name);
    parts.extend(topic.map(|topic| palette.paint(Tone::Strong, &topic)));
    parts.extend(event.payload.as_ref().map(preview));
    parts.retain(|part| !part.is_empty());
    parts.join("  ")
}
