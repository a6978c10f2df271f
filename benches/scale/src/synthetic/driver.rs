//! The event loop. Like a real replicant, it has one proposal in flight at a time.

use std::io::Write;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::join3;
use quorate_model::protocol::feed::HEARTBEAT_INTERVAL;
use quorate_model::state::command::Command;
use quorate_replicant::{Readiness, Replicant};
use serde_json::{Value, json};
use tokio::sync::mpsc::Receiver;
use tokio::time::{Instant, timeout_at};

use super::host::Host;
use super::input::{Event, Request};
use super::log::LogReader;
use super::sessions::{Action, FollowUp, Sessions};
use crate::device::IdFormat;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// A request that is being carried out.
struct Job {
    action: Action,
    /// The devices that have yet to start.
    remaining: Vec<u32>,
    reported_at: Instant,
}

struct Driver {
    replicant: Replicant,
    host: Arc<Host>,
    ids: IdFormat,
    log: LogReader,
    sessions: Sessions,
    job: Option<Job>,
    follow_up: FollowUp,
    next_tick: Instant,
}

/// Returns only on failure.
pub(super) async fn run(
    replicant: Replicant,
    host: Arc<Host>,
    ids: IdFormat,
    mut events: Receiver<Event>,
) -> Result<()> {
    let mut readiness = replicant.watch_readiness();
    while *readiness.borrow_and_update() != Readiness::Ready {
        readiness.changed().await?;
    }
    let mut log = LogReader::new(replicant.clone());
    let ends = log.start_tails(&host.events).await;
    let mut driver = Driver {
        replicant,
        host,
        ids,
        log,
        sessions: Sessions::new(ids, ends),
        job: None,
        follow_up: FollowUp::default(),
        next_tick: Instant::now(),
    };
    loop {
        while let Ok(event) = events.try_recv() {
            driver.handle(event)?;
        }
        driver.tick_if_due()?;
        // A fenced broker accepts no clients.
        if *readiness.borrow() == Readiness::Ready {
            driver.advance_job()?;
        }
        let commands = driver.sessions.take_batch();
        if !commands.is_empty() || !driver.follow_up.is_empty() {
            driver.commit(commands).await?;
        } else if let Ok(Some(event)) = timeout_at(driver.next_tick, events.recv()).await {
            driver.handle(event)?;
        }
    }
}

impl Driver {
    fn handle(&mut self, event: Event) -> Result<()> {
        match event {
            Event::Line(line) => self.on_line(&line),
            Event::Tail { shard, batch } => self.sessions.on_tail(shard, &batch),
            Event::Notices(notices) => notices
                .into_iter()
                .try_for_each(|notice| self.sessions.on_notice(notice)),
        }
    }

    fn on_line(&mut self, line: &str) -> Result<()> {
        ensure!(self.job.is_none(), "the previous request is still running");
        let request = Request::parse(line).with_context(|| format!("invalid request {line:?}"))?;
        match request {
            Request::Status => self.print_status(),
            Request::Ids(numbers) => {
                let ids: Vec<String> = numbers.iter().map(|number| self.ids.id(*number)).collect();
                print(&json!({ "ids": ids }))
            }
            Request::Run(action, remaining) => {
                self.job = Some(Job {
                    action,
                    remaining,
                    reported_at: Instant::now(),
                });
                Ok(())
            }
        }
    }

    fn tick_if_due(&mut self) -> Result<()> {
        let now = Instant::now();
        if now < self.next_tick {
            return Ok(());
        }
        self.next_tick = now + HEARTBEAT_INTERVAL;
        let connected = self.sessions.counters().connected;
        self.host.connected.store(connected, Ordering::Relaxed);
        let replicant = &self.replicant;
        self.sessions.on_tick(|origin| {
            let mut is_active = true;
            replicant.view(|view| is_active = view.is_active(origin));
            is_active
        })
    }

    fn advance_job(&mut self) -> Result<()> {
        let Some(job) = &mut self.job else {
            return Ok(());
        };
        while self.sessions.has_room()
            && let Some(number) = job.remaining.pop()
        {
            self.sessions.start(job.action, number)?;
        }
        if job.reported_at.elapsed() >= PROGRESS_INTERVAL {
            job.reported_at = Instant::now();
            print(&json!({ "remaining": job.remaining.len() }))?;
        }
        if self.sessions.is_idle() && self.follow_up.is_empty() {
            self.job = None;
            self.print_status()?;
        }
        Ok(())
    }

    /// Proposes a batch while it completes the previous one. Waiting for visibility, as a client
    /// does for its SUBACK, keeps this node from outrunning the other replicants.
    async fn commit(&mut self, commands: Vec<Command>) -> Result<()> {
        let previous = mem::take(&mut self.follow_up);
        let replicant = &self.replicant;
        let proposal = async move {
            if commands.is_empty() {
                return None;
            }
            Some(replicant.propose(commands).await)
        };
        let visibility = async {
            if previous.has_subscriptions {
                replicant.wait_until_visible(previous.revision).await;
            }
        };
        let catch_up = self.log.catch_up(&previous, self.sessions.ends());
        let (outcome, (), ()) = Box::pin(join3(proposal, visibility, catch_up)).await;
        if let Some(outcome) = outcome {
            let replies = outcome.context("a proposal failed")?;
            self.follow_up = self.sessions.on_replies(replies)?;
        }
        Ok(())
    }

    fn print_status(&self) -> Result<()> {
        let counters = self.sessions.counters();
        print(&json!({
            "connected": counters.connected,
            "commands": counters.commands,
            "wills": counters.wills,
            "messages": counters.messages,
            "resyncs": self.host.resyncs.load(Ordering::Relaxed),
        }))
    }
}

fn print(line: &Value) -> Result<()> {
    writeln!(std::io::stdout().lock(), "{line}")?;
    Ok(())
}
