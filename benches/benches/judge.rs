//! A history of 100,000 operations, all on one topic, is read and judged by every promise, beside
//! only reading it.
//!
//! `cargo bench -p quorate-benches --bench judge`

#![allow(clippy::print_stdout, reason = "the summary is what this is run for")]
#![allow(clippy::unwrap_used, reason = "the bench makes its own valid input")]

use std::time::{Duration, Instant};

use quorate_checkers::history::{self, Action, Entry, Event, Message, Phase, Receipt, Response};
use quorate_checkers::promises::ALL;
use quorate_checkers::rng::Rng;
use quorate_checkers::story::IndexedHistory;

const OPERATIONS: u64 = 100_000;
const CLIENTS: u32 = 20;
const TOPIC: &str = "hot";
const ROUNDS: usize = 5;

fn main() {
    let text = history();
    println!(
        "{OPERATIONS} operations of {CLIENTS} clients, {} MB",
        text.len() >> 20
    );
    let (mut reads, mut judgements) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let began = Instant::now();
        let entries = history::read(&text[..]).unwrap();
        reads.push(began.elapsed());
        let story = IndexedHistory::of(&entries);
        for promise in ALL {
            let judgement = promise.judge(&story);
            assert!(
                judgement.violations.is_empty(),
                "{:?}",
                judgement.violations[0]
            );
        }
        judgements.push(began.elapsed());
    }
    println!("read                {:?}", median(reads));
    println!("read and judged     {:?}", median(judgements));
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    println!("most memory         {}", peak.unwrap().trim());
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

/// Clients write and read one retained message, and one of them gets all that is written. What is
/// asked takes effect at once and is answered later, so that many operations overlap.
fn history() -> Vec<u8> {
    let mut rng = Rng::new(1);
    let mut lines = Vec::new();
    let mut now = 0;
    let mut add = |at: u64, event| {
        serde_json::to_writer(&mut lines, &Entry { at, event }).unwrap();
        lines.push(b'\n');
    };
    for connection in 0..CLIENTS {
        let operation = u64::from(connection);
        let action = Action::Connect {
            connection,
            client: format!("client{connection}"),
            node: "rep1".to_owned(),
            is_lasting: false,
            will: None,
        };
        add(now, Event::Invoke { operation, action });
        let session_present = false;
        let answer = Response::Entered { session_present };
        add(now, Event::Ok { operation, answer });
    }
    let subscribed = OPERATIONS * 2;
    let action = Action::Subscribe {
        connection: 0,
        filter: TOPIC.to_owned(),
        qos: 1,
    };
    add(
        now,
        Event::Invoke {
            operation: subscribed,
            action,
        },
    );
    add(
        now,
        Event::Ok {
            operation: subscribed,
            answer: Response::Done,
        },
    );
    let mut value = String::new();
    // What each client waits for.
    let mut open: Vec<Option<(u64, Response)>> = vec![None; CLIENTS as usize];
    for operation in 0..OPERATIONS {
        now += rng.between(1, 50);
        let connection = rng.below(u64::from(CLIENTS)) as u32;
        if let Some((operation, answer)) = open[connection as usize].take() {
            add(now, Event::Ok { operation, answer });
        }
        now += 1;
        let operation = operation + u64::from(CLIENTS);
        let topic = TOPIC.to_owned();
        let is_write = value.is_empty() || rng.percent(50);
        if !is_write {
            let action = Action::Read { connection, topic };
            add(now, Event::Invoke { operation, action });
            let message = value.clone();
            open[connection as usize] = Some((operation, Response::Retained { message }));
            continue;
        }
        value = format!("run.client{connection}.{operation}");
        let message = Message {
            id: value.clone(),
            topic: topic.clone(),
            qos: 1,
            retain: true,
        };
        let action = Action::Publish {
            connection,
            message,
        };
        add(now, Event::Invoke { operation, action });
        add(
            now,
            Event::Received(Receipt {
                connection: 0,
                id: value.clone(),
                topic,
                qos: 1,
                retain: false,
                duplicate: false,
            }),
        );
        open[connection as usize] = Some((operation, Response::Done));
    }
    add(now + 1, Event::Phase(Phase::Over));
    lines
}
