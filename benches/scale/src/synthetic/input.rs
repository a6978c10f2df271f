//! The requests on stdin, and the other events that the driver handles.

use anyhow::{Result, bail, ensure};
use quorate_model::message_log::MessageBatch;
use quorate_model::state::notice::Notice;
use rand::seq::SliceRandom;
use tokio::sync::mpsc::Sender;

use super::sessions::Action;
use crate::device::{self, MAX_DEVICES};

pub(super) enum Event {
    Line(String),
    Notices(Vec<Notice>),
    Tail { shard: u8, batch: MessageBatch },
}

pub(super) enum Request {
    Status,
    Ids(Vec<u32>),
    Run(Action, Vec<u32>),
}

impl Request {
    pub(super) fn parse(line: &str) -> Result<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        Ok(match words.as_slice() {
            ["status"] => Self::Status,
            ["ids", range @ ..] => Self::Ids(shuffled(range)?),
            ["create", range @ ..] => Self::Run(Action::Create, shuffled(range)?),
            ["fill", range @ ..] => {
                let mut numbers = shuffled(range)?;
                numbers.sort_unstable_by_key(|number| device::rank(*number));
                Self::Run(Action::Create, numbers)
            }
            ["resume", range @ ..] => Self::Run(Action::Resume, shuffled(range)?),
            ["disconnect", range @ ..] => Self::Run(Action::Disconnect, shuffled(range)?),
            _ => bail!("unknown request; see --help"),
        })
    }
}

/// Each request has another order, so that rows are not visited in the order of their allocation.
fn shuffled(range: &[&str]) -> Result<Vec<u32>> {
    let [start, end, step] = range else {
        bail!("expected START END STEP");
    };
    let start: u32 = start.parse()?;
    let end: u32 = end.parse()?;
    let step: usize = step.parse()?;
    ensure!(end <= MAX_DEVICES, "END must be at most {MAX_DEVICES}");
    ensure!(step > 0, "STEP must be at least 1");
    let mut numbers: Vec<u32> = (start..end).step_by(step).collect();
    numbers.shuffle(&mut rand::rng());
    Ok(numbers)
}

/// Starts a thread that ends this process when stdin closes, which also happens if the parent dies.
pub(super) fn watch_stdin(events: Sender<Event>) {
    std::thread::spawn(move || {
        for line in std::io::stdin().lines().map_while(Result::ok) {
            // The receiver is gone only if the process is already exiting.
            let _ = events.blocking_send(Event::Line(line));
        }
        std::process::exit(0);
    });
}
