//! The webhook receiver: an unreliable HTTP/1.1 server to which sinks post at `/NAME`.
//!
//! It records each message before it responds, so the history has a request before any other that
//! the response causes.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_checkers::history::Event;
use quorate_checkers::objects::{SinkDelivery, SinkOutcome};
use quorate_checkers::rng::Rng;
use serde::Deserialize;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep};

use crate::client::payload;
use crate::plan::Settings;
use crate::recorder::Recorder;

/// The `timeout` of every sink. A few responses take longer.
pub(crate) const SINK_TIMEOUT_MS: u64 = 2_000;
const MAX_REQUEST_BYTES: u64 = 1 << 20;
/// The share of the load's seconds in which every request fails.
const OUTAGE_PERCENT: u64 = 12;
/// A request with a *poison* message is never accepted.
const POISON_PERCENT: u64 = 2;
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Separates the receiver's random streams from the others that are derived from the seed.
const RNG_LABEL: u64 = 80;

/// Stops when it is dropped.
pub(crate) struct Webhook {
    address: SocketAddr,
    task: JoinHandle<()>,
}

#[derive(Clone)]
struct Receiver {
    recorder: Recorder,
    seed: u64,
    start: Instant,
    /// Failures end with the load, so that the sinks can drain.
    load_secs: u64,
}

struct Request {
    sink: String,
    messages: Vec<Message>,
}

#[derive(Default, Deserialize)]
struct Message {
    id: String,
    topic: String,
    payload: String,
}

#[derive(Clone, Copy)]
enum Response {
    Accept,
    Reject,
    Unavailable,
    Disconnect,
}

impl Webhook {
    pub(crate) async fn start(
        ip: Ipv4Addr,
        settings: &Settings,
        recorder: &Recorder,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind(SocketAddr::from((ip, 0))).await?;
        let address = listener.local_addr()?;
        let receiver = Receiver {
            recorder: recorder.clone(),
            seed: settings.seed,
            start: Instant::now(),
            load_secs: settings.time,
        };
        let task = tokio::spawn(receiver.listen(listener));
        Ok(Self { address, task })
    }

    pub(crate) fn url(&self, sink: &str) -> String {
        format!("http://{}/{sink}", self.address)
    }
}

impl Drop for Webhook {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Receiver {
    async fn listen(self, listener: TcpListener) {
        let mut rng = Rng::derive(self.seed, &[RNG_LABEL]);
        let mut connections = JoinSet::new();
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                sleep(ACCEPT_BACKOFF).await;
                continue;
            };
            connections.spawn(self.clone().serve(stream, rng.fork()));
            // Errors are expected: nodes are killed in the middle of requests.
            while connections.try_join_next().is_some() {}
        }
    }

    async fn serve(self, stream: TcpStream, mut rng: Rng) -> anyhow::Result<()> {
        let mut stream = BufReader::new(stream);
        loop {
            let request = read_request(&mut stream).await?;
            let response = match self.inject_fault(&mut rng).await {
                Some(failure) => failure,
                None if request.messages.iter().any(Message::is_poison) => Response::Reject,
                None => Response::Accept,
            };
            self.record(request, response);
            let status = match response {
                Response::Accept => "200 OK",
                Response::Reject => "400 Bad Request",
                Response::Unavailable => "503 Service Unavailable",
                Response::Disconnect => return Ok(()),
            };
            let head = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
            stream.write_all(head.as_bytes()).await?;
        }
    }

    /// May delay the request, or return a response that fails it.
    async fn inject_fault(&self, rng: &mut Rng) -> Option<Response> {
        let second = self.start.elapsed().as_secs();
        if second >= self.load_secs {
            return None;
        }
        let is_outage = Rng::derive(self.seed, &[RNG_LABEL, second]).percent(OUTAGE_PERCENT);
        if is_outage || rng.percent(2) {
            return Some(*rng.pick(&[Response::Unavailable, Response::Disconnect]));
        }
        if rng.permille(1) {
            sleep(Duration::from_millis(SINK_TIMEOUT_MS * 3 / 2)).await;
        } else if rng.percent(3) {
            sleep(Duration::from_millis(rng.below(50))).await;
        }
        None
    }

    fn record(&self, request: Request, response: Response) {
        for message in request.messages {
            let outcome = match response {
                Response::Accept => SinkOutcome::Accepted,
                Response::Reject if message.is_poison() => SinkOutcome::Rejected,
                _ => SinkOutcome::Failed,
            };
            self.recorder.record(Event::SinkDelivery(SinkDelivery {
                sink: request.sink.clone(),
                id: payload::decode(message.payload.as_bytes()),
                stable_id: message.id,
                topic: message.topic,
                outcome,
            }));
        }
    }
}

impl Message {
    /// Is the same for every copy of a message, and in every run of a plan.
    fn is_poison(&self) -> bool {
        let id = payload::decode(self.payload.as_bytes());
        let (_run_id, rest) = id.split_once('.').unwrap_or_default();
        let hash = crc32fast::hash(rest.as_bytes());
        Rng::new(hash.into()).percent(POISON_PERCENT)
    }
}

async fn read_request(stream: impl AsyncBufRead + Unpin) -> anyhow::Result<Request> {
    let mut stream = stream.take(MAX_REQUEST_BYTES);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let count = stream.read_line(&mut head).await?;
        ensure!(count > 0, "the request is incomplete");
    }
    let path = head.split(' ').nth(1).context("the request has no path")?;
    let length = content_length(&head).context("the request has no Content-Length")?;
    ensure!(length <= stream.limit(), "the request is too large");
    let mut body = vec![0; length as usize];
    stream.read_exact(&mut body).await?;
    Ok(Request {
        sink: path.trim_start_matches('/').to_owned(),
        messages: parse_body(&body),
    })
}

fn content_length(head: &str) -> Option<u64> {
    let mut headers = head.lines().filter_map(|line| line.split_once(':'));
    let (_, value) = headers.find(|(name, _)| name.eq_ignore_ascii_case("content-length"))?;
    value.trim().parse().ok()
}

/// A malformed body becomes one corrupt message, which the checker reports.
fn parse_body(body: &[u8]) -> Vec<Message> {
    if let Ok(batch) = serde_json::from_slice::<Vec<Message>>(body) {
        return batch;
    }
    let message = serde_json::from_slice(body).unwrap_or_else(|_| Message {
        payload: String::from_utf8_lossy(body).into_owned(),
        ..Message::default()
    });
    vec![message]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reads_single_and_batched_requests_but_not_truncated_ones() {
        let single = r#"{"id":"1","topic":"t","qos":1,"payload":"p"}"#;
        let batch = format!("[{single},{single}]");
        for (body, count) in [(single, 1), (batch.as_str(), 2)] {
            let length = body.len();
            let text = format!("POST /hooks HTTP/1.1\r\nContent-Length: {length}\r\n\r\n{body}");
            let bytes = text.as_bytes();
            let request = read_request(bytes).await.unwrap();
            assert_eq!(request.sink, "hooks");
            assert_eq!(request.messages.len(), count);
            assert_eq!(request.messages[0].payload, "p");
            assert!(read_request(&bytes[..bytes.len() - 1]).await.is_err());
        }
    }
}
