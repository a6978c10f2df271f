//! The well-behaved client of the `abuse` scenario. It consists of:
//!
//! - a clean and a persistent subscriber on the abused node;
//! - a publisher on each node, one clean and one persistent;
//! - *visitors*, which connect to either node, read the latest retained message and leave.
//!
//! All work to a fixed schedule, so a stall affects as many samples as it would real clients.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use futures::future::{join, join_all};
use futures::stream::FuturesUnordered;
use quorate_abuse::{Client, Endpoint, Event, Session};
use quorate_model::retained::QoS;
use tokio::time::{Instant, interval, sleep, timeout};

use crate::load::histogram::Histogram;

const PUBLISH_INTERVAL: Duration = Duration::from_millis(20);
const VISIT_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// A request or message that takes longer than this counts as refused or lost.
const PATIENCE: Duration = Duration::from_secs(30);
/// One message in this many is retained, each on a new topic.
const RETAIN_EVERY: usize = 10;
/// A publisher pauses at this many unacknowledged messages, below the usual Receive Maximum.
const MAX_IN_FLIGHT: usize = 500;
/// The kind of session that each subscriber and publisher uses, indexed by client number.
const SESSIONS: [Session; 2] = [Session::Clean, Session::Persistent];

/// What the victim experienced. Latencies are in nanoseconds.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// Acknowledged messages that a subscriber or a visitor did not receive.
    pub(super) lost: u64,
    /// Requests that were refused or not answered.
    pub(super) refused: u64,
    pub(super) disconnects: u64,
    pub(super) puback: Histogram,
    pub(super) delivery: Histogram,
    pub(super) connect: Histogram,
}

struct Sent {
    at: Instant,
    /// `None` until the broker has responded, or the connection has ended.
    is_accepted: Option<bool>,
    /// Whether each subscriber has received the message.
    is_received: [bool; 2],
}

impl Sent {
    fn missing_deliveries(&self) -> usize {
        let missing = self.is_received.iter().filter(|is_received| !**is_received);
        missing.count() * usize::from(self.is_accepted == Some(true))
    }
}

pub(super) struct Victim {
    endpoints: [Endpoint; 2],
    /// Distinguishes this victim's topics and client IDs from those of earlier ones.
    name: String,
    /// Indexed by the message's number, which is its payload.
    messages: RefCell<Vec<Sent>>,
    latest_retained: Cell<Option<usize>>,
    is_stopping: Cell<bool>,
    outcome: RefCell<Outcome>,
}

impl Victim {
    pub(super) fn new(endpoints: [Endpoint; 2], abuse: &str) -> Self {
        Self {
            endpoints,
            name: format!("{}-{abuse}", std::process::id()),
            messages: RefCell::default(),
            latest_retained: Cell::new(None),
            is_stopping: Cell::new(false),
            outcome: RefCell::default(),
        }
    }

    /// Subscribes, and then works for as long as `attack` runs. Fails if it cannot subscribe.
    pub(super) async fn measure_during<T>(
        self,
        attack: impl Future<Output = T>,
    ) -> Result<(Outcome, T)> {
        let mut subscribers = Vec::new();
        for number in 0..SESSIONS.len() {
            let client = timeout(PATIENCE, self.subscribe(number)).await;
            subscribers.push(client.context("timed out subscribing")??);
        }
        let subscribers = subscribers.into_iter().enumerate();
        let subscribers = subscribers.map(|(number, client)| self.keep_receiving(number, client));
        let publishers = (0..SESSIONS.len()).map(|number| self.keep_publishing(number));
        let attack = async {
            let result = attack.await;
            self.is_stopping.set(true);
            let _ = timeout(PATIENCE, self.await_deliveries()).await;
            result
        };
        let result = tokio::select! {
            (result, ()) = Box::pin(join(attack, self.keep_visiting())) => result,
            _ = join(join_all(subscribers), join_all(publishers)) => {
                unreachable!("subscribers and publishers run until they are dropped")
            }
        };
        let is_clean = matches!(timeout(PATIENCE, self.clean_up()).await, Ok(Ok(())));
        let mut outcome = self.outcome.into_inner();
        outcome.refused += u64::from(!is_clean);
        for sent in self.messages.into_inner() {
            outcome.lost += sent.missing_deliveries() as u64;
            outcome.refused += u64::from(sent.is_accepted != Some(true));
        }
        Ok((outcome, result))
    }

    async fn connect(&self, role: &str, node: usize, session: Session) -> io::Result<Client> {
        let client_id = format!("victim-{}-{role}", self.name);
        Client::connect(&self.endpoints[node], &client_id, session).await
    }

    fn topic(&self, message: usize) -> String {
        if message.is_multiple_of(RETAIN_EVERY) {
            format!("victim/{}/retained/{message}", self.name)
        } else {
            format!("victim/{}/live", self.name)
        }
    }

    async fn subscribe(&self, number: usize) -> Result<Client> {
        let role = format!("sub{number}");
        let mut client = self.connect(&role, 0, SESSIONS[number]).await?;
        client.subscribe(&[format!("victim/{}/#", self.name)], QoS::AtLeastOnce);
        loop {
            match client.next_event().await? {
                Event::Message(payload) => self.note_delivery(number, &payload),
                Event::Response { is_refused, .. } => {
                    ensure!(!is_refused, "the broker refused the SUBSCRIBE");
                    return Ok(client);
                }
            }
        }
    }

    async fn keep_receiving(&self, number: usize, mut client: Client) {
        loop {
            while let Ok(event) = client.next_event().await {
                if let Event::Message(payload) = event {
                    self.note_delivery(number, &payload);
                }
            }
            self.outcome.borrow_mut().disconnects += 1;
            client = loop {
                sleep(RETRY_INTERVAL).await;
                match self.subscribe(number).await {
                    Ok(client) => break client,
                    Err(_) => self.outcome.borrow_mut().refused += 1,
                }
            };
        }
    }

    fn note_delivery(&self, subscriber: usize, payload: &[u8]) {
        let mut messages = self.messages.borrow_mut();
        if let Ok(number) = payload.try_into().map(u64::from_le_bytes)
            && let Some(sent) = messages.get_mut(number as usize)
            && !std::mem::replace(&mut sent.is_received[subscriber], true)
        {
            self.outcome
                .borrow_mut()
                .delivery
                .record(nanos_since(sent.at));
        }
    }

    async fn keep_publishing(&self, number: usize) {
        let role = format!("pub{number}");
        loop {
            // The persistent publisher is on the abused node.
            match self.connect(&role, 1 - number, SESSIONS[number]).await {
                Ok(client) => self.publish_until_closed(client).await,
                Err(_) => self.outcome.borrow_mut().refused += 1,
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn publish_until_closed(&self, mut client: Client) {
        // Message numbers by packet ID.
        let mut in_flight = BTreeMap::<u16, usize>::new();
        let mut schedule = interval(PUBLISH_INTERVAL);
        loop {
            let may_publish = !self.is_stopping.get() && in_flight.len() < MAX_IN_FLIGHT;
            tokio::select! {
                _ = schedule.tick(), if may_publish => {
                    in_flight.extend(self.publish(&mut client));
                }
                event = client.next_event() => match event {
                    Ok(Event::Response { packet_id, is_refused }) => {
                        if let Some(message) = in_flight.remove(&packet_id) {
                            self.note_response(message, !is_refused);
                        }
                    }
                    Ok(Event::Message(_)) => {}
                    Err(_) => break,
                },
            }
        }
        self.outcome.borrow_mut().disconnects += 1;
        for message in in_flight.into_values() {
            self.note_response(message, false);
        }
    }

    /// Returns the packet ID and the number of the new message, unless the victim is stopping.
    fn publish(&self, client: &mut Client) -> Option<(u16, usize)> {
        if self.is_stopping.get() {
            return None;
        }
        let mut messages = self.messages.borrow_mut();
        let number = messages.len();
        messages.push(Sent {
            at: Instant::now(),
            is_accepted: None,
            is_received: [false; 2],
        });
        let topic = self.topic(number);
        let payload = (number as u64).to_le_bytes();
        let retain = number.is_multiple_of(RETAIN_EVERY);
        let packet_id = client.publish(&topic, &payload, QoS::AtLeastOnce, retain);
        Some((packet_id, number))
    }

    fn note_response(&self, message: usize, is_accepted: bool) {
        let mut messages = self.messages.borrow_mut();
        let sent = &mut messages[message];
        sent.is_accepted = Some(is_accepted);
        if is_accepted {
            self.outcome
                .borrow_mut()
                .puback
                .record(nanos_since(sent.at));
            if message.is_multiple_of(RETAIN_EVERY) {
                self.latest_retained.set(Some(message));
            }
        }
    }

    async fn await_deliveries(&self) {
        let is_open = |sent: &Sent| sent.is_accepted.is_none() || sent.missing_deliveries() > 0;
        let has_open_message = || self.messages.borrow().iter().any(is_open);
        while has_open_message() {
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// `PATIENCE` bounds the number of concurrent visits.
    async fn keep_visiting(&self) {
        let mut visits = FuturesUnordered::new();
        let mut schedule = interval(VISIT_INTERVAL);
        let mut number = 0;
        while !self.is_stopping.get() {
            tokio::select! {
                _ = schedule.tick() => {
                    number += 1;
                    visits.push(self.visit(number));
                }
                Some(()) = visits.next() => {}
            }
        }
        while visits.next().await.is_some() {}
    }

    async fn visit(&self, number: usize) {
        let is_waiting_for_message = Cell::new(false);
        let visit = async {
            let role = format!("visitor{number}");
            let start = Instant::now();
            let session = SESSIONS[number / 2 % 2];
            let mut client = self.connect(&role, number % 2, session).await.ok()?;
            self.outcome.borrow_mut().connect.record(nanos_since(start));
            if let Some(message) = self.latest_retained.get() {
                client.subscribe(&[self.topic(message)], QoS::AtLeastOnce);
                while let Event::Response { is_refused, .. } = client.next_event().await.ok()? {
                    if is_refused {
                        client.end_session().await;
                        return None;
                    }
                    is_waiting_for_message.set(true);
                }
                is_waiting_for_message.set(false);
            }
            client.end_session().await;
            Some(())
        };
        if !matches!(timeout(PATIENCE, visit).await, Ok(Some(()))) {
            let mut outcome = self.outcome.borrow_mut();
            if is_waiting_for_message.get() {
                outcome.lost += 1;
            } else {
                outcome.refused += 1;
            }
        }
    }

    /// Ends the persistent sessions and clears the retained messages.
    async fn clean_up(&self) -> io::Result<()> {
        let subscriber = self.connect("sub1", 0, Session::Clean).await?;
        subscriber.end_session().await;
        let mut publisher = self.connect("pub1", 0, Session::Clean).await?;
        let count = self.messages.borrow().len();
        for (index, message) in (0..count).step_by(RETAIN_EVERY).enumerate() {
            if index.is_multiple_of(MAX_IN_FLIGHT) {
                publisher.settle().await?;
            }
            publisher.publish(&self.topic(message), b"", QoS::AtLeastOnce, true);
        }
        publisher.settle().await?;
        publisher.end_session().await;
        Ok(())
    }
}

fn nanos_since(start: Instant) -> u64 {
    start.elapsed().as_nanos() as u64
}
