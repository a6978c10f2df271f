//! Benchmarks the consistency checkers of the fault-injection harness: parses a synthetic history
//! (a record of client operations and their results) of 100,000 operations on one topic and checks
//! every property. Parsing alone is the baseline.
//!
//! `cargo bench -p quorate-benches --bench checkers`

#![allow(clippy::print_stdout, reason = "the benchmark prints its results")]
#![allow(clippy::unwrap_used, reason = "the benchmark generates valid input")]

use std::time::{Duration, Instant};

use quorate_checkers::history::{
    self, Action, Entry, Event, Message, Phase, ReceivedMessage, Response,
};
use quorate_checkers::indexed::IndexedHistory;
use quorate_checkers::properties::{ALL, Tolerance};
use quorate_checkers::rng::Rng;

const OPERATIONS: u64 = 100_000;
const CLIENTS: u32 = 20;
const TOPIC: &str = "hot";
const ROUNDS: usize = 5;

fn main() {
    let json_lines = generate_history();
    println!(
        "{OPERATIONS} operations of {CLIENTS} clients, {} MB",
        json_lines.len() >> 20
    );
    let mut parse_times = Vec::new();
    let mut check_times = Vec::new();
    for _ in 0..ROUNDS {
        let start = Instant::now();
        let entries = history::read(&json_lines[..]).unwrap();
        parse_times.push(start.elapsed());
        let indexed = IndexedHistory::from_entries(&entries);
        let tolerance = Tolerance::exact(&indexed, &[]);
        for property in ALL {
            let outcome = property.check(&indexed, &tolerance);
            assert!(outcome.violations.is_empty(), "{:?}", outcome.violations[0]);
        }
        check_times.push(start.elapsed());
    }
    println!("parse               {:?}", median(parse_times));
    println!("parse and check     {:?}", median(check_times));
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    println!("peak memory         {}", peak.unwrap().trim());
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

/// Generates a valid history as JSON lines. All clients write and read one retained message, and
/// client 0 also subscribes to it. Each operation takes effect at once but completes later, so that
/// many operations overlap.
fn generate_history() -> Vec<u8> {
    let mut rng = Rng::new(1);
    let mut lines = Vec::new();
    let mut now = 0;
    let mut record = |time: u64, event| {
        serde_json::to_writer(&mut lines, &Entry { at: time, event }).unwrap();
        lines.push(b'\n');
    };
    for connection in 0..CLIENTS {
        let operation = u64::from(connection);
        let action = Action::Connect {
            connection,
            client: format!("client{connection}"),
            user: None,
            node: "rep1".to_owned(),
            is_persistent: false,
            will: None,
        };
        record(now, Event::Invoke { operation, action });
        let session_present = false;
        let response = Response::Connected { session_present };
        record(
            now,
            Event::Ok {
                operation,
                response,
            },
        );
    }
    // An operation ID that the main loop below never uses.
    let subscribe_operation = OPERATIONS * 2;
    let action = Action::Subscribe {
        connection: 0,
        filter: TOPIC.to_owned(),
        qos: 1,
    };
    record(
        now,
        Event::Invoke {
            operation: subscribe_operation,
            action,
        },
    );
    record(
        now,
        Event::Ok {
            operation: subscribe_operation,
            response: Response::Done,
        },
    );
    let mut retained_id = String::new();
    // Per client: the operation in progress and the response it will get.
    let mut pending: Vec<Option<(u64, Response)>> = vec![None; CLIENTS as usize];
    for operation in 0..OPERATIONS {
        now += rng.between(1, 50);
        let connection = rng.below(u64::from(CLIENTS)) as u32;
        if let Some((operation, response)) = pending[connection as usize].take() {
            record(
                now,
                Event::Ok {
                    operation,
                    response,
                },
            );
        }
        now += 1;
        let operation = operation + u64::from(CLIENTS);
        let topic = TOPIC.to_owned();
        let is_write = retained_id.is_empty() || rng.percent(50);
        if !is_write {
            let action = Action::ReadRetained { connection, topic };
            record(now, Event::Invoke { operation, action });
            let message = retained_id.clone();
            pending[connection as usize] = Some((
                operation,
                Response::Retained {
                    message_id: message,
                },
            ));
            continue;
        }
        retained_id = format!("run.client{connection}.{operation}");
        let message = Message {
            id: retained_id.clone(),
            topic: topic.clone(),
            qos: 1,
            retain: true,
            padding: 0,
        };
        let action = Action::Publish {
            connection,
            message,
        };
        record(now, Event::Invoke { operation, action });
        record(
            now,
            Event::Received(ReceivedMessage {
                connection: 0,
                id: retained_id.clone(),
                topic,
                qos: 1,
                retain: false,
                duplicate: false,
            }),
        );
        pending[connection as usize] = Some((operation, Response::Done));
    }
    record(now + 1, Event::Phase(Phase::Finished));
    lines
}
