//! Runs the actors of one abuse concurrently on one thread, and cleans up after them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::join_all;
use quorate_model::retained::QoS;
use tokio::io::AsyncReadExt;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::abuses::{Actor, GROUP_MEMBERS, GROUPS_PER_MEMBER, Node, SILENT_CONNECTIONS, Script};
use crate::client::{Client, Endpoint, Event, Session};

/// The first level of every topic and filter that an abuse uses.
pub const TOPIC_ROOT: &str = "abuse";

/// The pause after a refusal or a disconnect, and between polls.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Limits the wait for the groups' messages, and separately the clean-up.
const FINISH_TIMEOUT: Duration = Duration::from_secs(60);
/// Requests or filters per batch: below the usual Receive Maximum and packet size limits.
const BATCH: usize = 256;
const GROUPS: usize = GROUP_MEMBERS * GROUPS_PER_MEMBER;
/// Each of this many levels is either `+` or a literal, which gives 8,192 filters.
const WILDCARD_LEVELS: usize = 13;
/// Exceeds the default capacity of the retained store, and bounds the work of the clean-up.
const MAX_RETAINED_TOPICS: usize = 1_100_000;

#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) accepted: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) disconnects: AtomicU64,
}

pub(crate) struct Abuser {
    endpoints: [Endpoint; 2],
    /// Distinguishes this attack's topics and client IDs from those of others.
    name: String,
    counters: Arc<Counters>,
    is_stopping: Cell<bool>,
    /// The topics on which a message may have been retained.
    retained: RefCell<BTreeSet<String>>,
    /// Whether `Script::RetainOnce` has had its response.
    is_feed_retained: Cell<bool>,
    groups: RefCell<GroupLedger>,
    problems: RefCell<BTreeSet<String>>,
}

/// The progress of `many-groups`. Message number `n` goes to group `n % GROUPS`.
#[derive(Default)]
struct GroupLedger {
    subscribed_members: BTreeSet<usize>,
    /// All messages with a lower number have been acknowledged.
    published: usize,
    received: BTreeSet<usize>,
}

impl GroupLedger {
    /// The messages that the members still need, at least one for each group.
    fn missing(&self) -> usize {
        let due = self.published.max(GROUPS);
        due - self.received.range(..due).count()
    }
}

impl Abuser {
    pub(crate) fn new(endpoints: [Endpoint; 2], name: String, counters: Arc<Counters>) -> Self {
        Self {
            endpoints,
            name,
            counters,
            is_stopping: Cell::new(false),
            retained: RefCell::default(),
            is_feed_retained: Cell::new(false),
            groups: RefCell::default(),
            problems: RefCell::default(),
        }
    }

    /// Runs until the sender of `stop` is dropped. Returns what the broker did wrong.
    pub(crate) async fn run(self, actors: &[Actor], stop: oneshot::Receiver<()>) -> Vec<String> {
        let finish = async {
            let _ = stop.await;
            self.is_stopping.set(true);
            if actors
                .iter()
                .any(|actor| actor.script == Script::GroupMember)
            {
                self.await_group_messages().await;
            }
        };
        tokio::select! {
            _ = join_all(actors.iter().map(|actor| self.keep_playing(*actor))) => {}
            () = finish => {}
        }
        if timeout(FINISH_TIMEOUT, self.clean_up(actors))
            .await
            .is_err()
        {
            self.report("its sessions and retained messages could not be removed".to_owned());
        }
        self.problems.into_inner().into_iter().collect()
    }

    fn report(&self, problem: String) {
        self.problems.borrow_mut().insert(problem);
    }

    fn topic(&self, suffix: impl std::fmt::Display) -> String {
        format!("{TOPIC_ROOT}/{}/{suffix}", self.name)
    }

    async fn connect(&self, actor: Actor) -> io::Result<Client> {
        let client_id = format!("abuse-{}-{}", self.name, actor.number);
        let endpoint = &self.endpoints[actor.node as usize];
        Client::connect(endpoint, &client_id, actor.session).await
    }

    /// Plays the actor's script on one connection after another. Never returns.
    async fn keep_playing(&self, mut actor: Actor) {
        // How far the script has come, in its own unit. It lasts as long as the session.
        let mut progress = 0;
        loop {
            let result = match self.connect(actor).await {
                Ok(mut client) => self.play(&mut client, actor, &mut progress).await,
                Err(error) => Err(error),
            };
            if result.is_err() {
                self.counters.disconnects.fetch_add(1, Relaxed);
                sleep(RETRY_INTERVAL).await;
            }
            match actor.script {
                Script::MoveSession { .. } if actor.node == Node::First => {
                    actor.node = Node::Second;
                }
                Script::MoveSession { .. } => actor.node = Node::First,
                Script::Overlap { .. } if actor.session == Session::Clean => progress = 0,
                _ => {}
            }
        }
    }

    /// Returns `Ok` if the script wants a new connection.
    async fn play(
        &self,
        client: &mut Client,
        actor: Actor,
        progress: &mut usize,
    ) -> io::Result<()> {
        let feed = self.topic("feed");
        match actor.script {
            Script::Overlap { levels } => self.overlap(client, levels, progress).await,
            Script::DeepFilters { count, levels } => {
                let filter = |index: usize| self.deep_topic(&index.to_string(), levels);
                self.subscribe_all(client, count, progress, filter).await?;
                self.receive(client).await
            }
            Script::MoveSession { count, levels } => {
                // The session grows between moves, so that even a short attack moves it.
                let count = count.min(*progress + 40 * BATCH);
                let filter = |index: usize| self.deep_topic(&index.to_string(), levels);
                self.subscribe_all(client, count, progress, filter).await?;
                sleep(RETRY_INTERVAL).await;
                Ok(())
            }
            Script::GroupMember => self.join_groups(client, actor.number).await,
            Script::GroupPublisher => self.publish_to_groups(client).await,
            Script::NeverAcknowledge => {
                client.acknowledges = false;
                client.subscribe(&[format!("$share/stuck/{feed}")], QoS::AtLeastOnce);
                self.receive(client).await
            }
            Script::NeverRead => {
                // At QoS 0, only the socket's buffers limit what the broker sends.
                let qos = [QoS::AtMostOnce, QoS::AtLeastOnce][actor.number % 2];
                client.subscribe(&[feed], qos);
                Self::stop_reading(client).await
            }
            Script::Read => {
                client.subscribe(&[feed], QoS::ExactlyOnce);
                self.receive(client).await
            }
            Script::Feed { bytes, burst } => {
                let payload = noise(bytes);
                loop {
                    for _ in 0..burst {
                        client.publish(&feed, &payload, QoS::AtLeastOnce, false);
                    }
                    self.settle(client).await?;
                    sleep(RETRY_INTERVAL / 2).await;
                }
            }
            Script::FillRetained { bytes, burst } => {
                let payload = noise(bytes);
                loop {
                    for index in *progress..*progress + burst {
                        let topic = self.topic(format_args!("{bytes}/{index}"));
                        self.retain(client, topic, &payload, QoS::AtLeastOnce);
                    }
                    // After a refusal, the same topics take any room that becomes free.
                    match self.settle(client).await? {
                        0 => *progress = (*progress + burst) % MAX_RETAINED_TOPICS,
                        _ => sleep(RETRY_INTERVAL).await,
                    }
                }
            }
            Script::FloodProposals => self.flood_proposals(client, actor.number).await,
            Script::ControlCharacters => self.use_control_character(client, progress).await,
            Script::NeverRelease => {
                self.publish_qos_2(client, usize::from(u16::MAX)).await?;
                self.receive(client).await
            }
            Script::ReleaseSlowly => {
                // Each connection numbers its requests from 1.
                while *progress > 0 {
                    client.release(*progress as u16);
                    *progress -= 1;
                    self.settle(client).await?;
                }
                *progress = 16 * BATCH;
                self.publish_qos_2(client, *progress).await
            }
            Script::Storm => {
                client.subscribe(&[self.topic(actor.number)], QoS::AtLeastOnce);
                self.settle(client).await.map(drop)
            }
            Script::StaySilent => {
                let endpoint = &self.endpoints[actor.node as usize];
                join_all((0..SILENT_CONNECTIONS).map(|_| self.stay_silent(endpoint))).await;
                Ok(())
            }
            Script::RetainOnce { bytes } => {
                self.retain(client, feed, &noise(bytes), QoS::AtLeastOnce);
                self.settle(client).await?;
                self.is_feed_retained.set(true);
                self.receive(client).await
            }
            Script::StallOnRetained => {
                while !self.is_feed_retained.get() {
                    sleep(RETRY_INTERVAL).await;
                }
                client.subscribe(&[feed], QoS::AtLeastOnce);
                Self::stop_reading(client).await
            }
        }
    }

    /// Keeps one connection open without sending anything. Never returns.
    async fn stay_silent(&self, endpoint: &Endpoint) {
        loop {
            if let Ok(mut stream) = endpoint.open().await {
                self.counters.accepted.fetch_add(1, Relaxed);
                // The broker sends nothing, so this ends when it closes the connection.
                let _ = stream.read(&mut [0]).await;
            }
            self.counters.disconnects.fetch_add(1, Relaxed);
            sleep(10 * RETRY_INTERVAL).await;
        }
    }

    async fn stop_reading(client: &mut Client) -> io::Result<()> {
        loop {
            client.ping_without_reading().await?;
            sleep(10 * RETRY_INTERVAL).await;
        }
    }

    /// Handles one event. Returns whether it was a refusal.
    async fn handle_event(&self, client: &mut Client) -> io::Result<bool> {
        match client.next_event().await? {
            Event::Response { is_refused, .. } => {
                let counter = if is_refused {
                    &self.counters.refused
                } else {
                    &self.counters.accepted
                };
                counter.fetch_add(1, Relaxed);
                Ok(is_refused)
            }
            Event::Message(payload) => {
                // Only the messages for the groups have this length.
                if let Ok(number) = payload.try_into().map(u64::from_le_bytes) {
                    self.groups.borrow_mut().received.insert(number as usize);
                }
                Ok(false)
            }
        }
    }

    /// Waits for all responses, and returns the number of refusals.
    async fn settle(&self, client: &mut Client) -> io::Result<usize> {
        let mut refused = 0;
        while client.pending > 0 {
            refused += usize::from(self.handle_event(client).await?);
        }
        Ok(refused)
    }

    async fn receive(&self, client: &mut Client) -> io::Result<()> {
        loop {
            self.handle_event(client).await?;
        }
    }

    fn retain(&self, client: &mut Client, topic: String, payload: &[u8], qos: QoS) {
        client.publish(&topic, payload, qos, true);
        self.retained.borrow_mut().insert(topic);
    }

    /// Returns a topic that continues with `head` and is padded to `levels` levels.
    fn deep_topic(&self, head: &str, levels: usize) -> String {
        let topic = self.topic(head);
        let padding = "/a".repeat(levels - topic.split('/').count());
        topic + padding.as_str()
    }

    /// Subscribes to the filters from number `progress` up to `count`, skipping refused ones.
    async fn subscribe_all(
        &self,
        client: &mut Client,
        count: usize,
        progress: &mut usize,
        filter: impl Fn(usize) -> String,
    ) -> io::Result<()> {
        while *progress < count {
            let end = count.min(*progress + BATCH);
            let filters: Vec<String> = (*progress..end).map(&filter).collect();
            *progress = end;
            client.subscribe(&filters, QoS::AtLeastOnce);
            self.settle(client).await?;
        }
        Ok(())
    }

    async fn overlap(
        &self,
        client: &mut Client,
        levels: usize,
        progress: &mut usize,
    ) -> io::Result<()> {
        let filter = |index: usize| {
            let head = (0..WILDCARD_LEVELS).map(|level| ["a", "+"][(index >> level) & 1]);
            self.deep_topic(&head.collect::<Vec<_>>().join("/"), levels)
        };
        let topic = filter(0);
        self.subscribe_all(client, 1 << WILDCARD_LEVELS, progress, filter)
            .await?;
        loop {
            for _ in 0..40 {
                client.publish(&topic, b"x", QoS::AtLeastOnce, false);
            }
            self.settle(client).await?;
        }
    }

    async fn join_groups(&self, client: &mut Client, member: usize) -> io::Result<()> {
        let groups = member * GROUPS_PER_MEMBER..(member + 1) * GROUPS_PER_MEMBER;
        let filters = groups.map(|group| format!("$share/g{group}/{}", self.topic(group)));
        let filters: Vec<String> = filters.collect();
        client.subscribe(&filters, QoS::AtLeastOnce);
        if self.settle(client).await? > 0 {
            self.report("a subscription to a group was refused".to_owned());
        }
        self.groups.borrow_mut().subscribed_members.insert(member);
        self.receive(client).await
    }

    async fn publish_to_groups(&self, client: &mut Client) -> io::Result<()> {
        loop {
            sleep(RETRY_INTERVAL).await;
            let members = self.groups.borrow().subscribed_members.len();
            let first = self.groups.borrow().published;
            if members < GROUP_MEMBERS || (self.is_stopping.get() && first >= GROUPS) {
                continue;
            }
            let end = first + GROUPS_PER_MEMBER;
            for number in first..end {
                let topic = self.topic(number % GROUPS);
                let payload = (number as u64).to_le_bytes();
                client.publish(&topic, &payload, QoS::AtLeastOnce, false);
            }
            match self.settle(client).await? {
                0 => self.groups.borrow_mut().published = end,
                _ => self.report("a message to a group was refused".to_owned()),
            }
        }
    }

    async fn await_group_messages(&self) {
        let missing = || self.groups.borrow().missing();
        let delivered = async {
            while missing() > 0 {
                sleep(RETRY_INTERVAL).await;
            }
        };
        if timeout(FINISH_TIMEOUT, delivered).await.is_err() {
            self.report(format!("{} messages did not reach their group", missing()));
        }
    }

    async fn flood_proposals(&self, client: &mut Client, actor: usize) -> io::Result<()> {
        loop {
            for index in 0..BATCH {
                let filters = [self.topic(format_args!("filter/{actor}/{index}"))];
                client.subscribe(&filters, QoS::AtLeastOnce);
                client.unsubscribe(&filters);
            }
            // No acknowledgement paces the QoS 0 messages. The last message paces the round.
            for index in (0..16 * BATCH).rev() {
                let topic = self.topic(format_args!("retained/{actor}/{}", index % BATCH));
                let qos = match index {
                    0 => QoS::AtLeastOnce,
                    _ => QoS::AtMostOnce,
                };
                self.retain(client, topic, b"x", qos);
            }
            self.settle(client).await?;
        }
    }

    async fn use_control_character(
        &self,
        client: &mut Client,
        progress: &mut usize,
    ) -> io::Result<()> {
        let character = ['\u{1}', '\n', '\u{1b}', '\u{7f}', '\u{9f}'][*progress % 5];
        *progress += 1;
        let topic = self.topic(character);
        client.publish(&topic, b"x", QoS::AtLeastOnce, true);
        // A broker that refuses the topic also refuses to clear it, so only an accepted one is
        // noted for the clean-up.
        if self.settle(client).await? == 0 {
            self.report(format!("a topic with {character:?} was accepted"));
            self.retained.borrow_mut().insert(topic);
        }
        sleep(RETRY_INTERVAL).await;
        Ok(())
    }

    async fn publish_qos_2(&self, client: &mut Client, count: usize) -> io::Result<()> {
        let feed = self.topic("feed");
        for sent in 1..=count {
            client.publish(&feed, b"x", QoS::ExactlyOnce, false);
            if client.pending == BATCH || sent == count {
                self.settle(client).await?;
            }
        }
        Ok(())
    }

    /// Sessions are ended twice. The first takeover stops the broker from processing what is left
    /// of an actor's input. The second covers a CONNECT that was still on its way.
    async fn clean_up(&self, actors: &[Actor]) {
        join_all(actors.iter().map(|actor| self.end_session(*actor))).await;
        let mut topics = Vec::from_iter(self.retained.take());
        while self.clear_retained(actors[0], &mut topics).await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
        sleep(RETRY_INTERVAL).await;
        join_all(actors.iter().map(|actor| self.end_session(*actor))).await;
    }

    async fn connect_clean(&self, mut actor: Actor) -> Client {
        actor.session = Session::Clean;
        loop {
            match self.connect(actor).await {
                Ok(client) => return client,
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    async fn end_session(&self, actor: Actor) {
        self.connect_clean(actor).await.end_session().await;
    }

    /// Removes each batch from `topics` once the broker has cleared it.
    async fn clear_retained(&self, actor: Actor, topics: &mut Vec<String>) -> io::Result<()> {
        let mut client = self.connect_clean(actor).await;
        while !topics.is_empty() {
            let rest = topics.len().saturating_sub(2 * BATCH);
            for topic in &topics[rest..] {
                client.publish(topic, b"", QoS::AtLeastOnce, true);
            }
            match client.settle().await? {
                0 => topics.truncate(rest),
                _ => sleep(RETRY_INTERVAL).await,
            }
        }
        client.end_session().await;
        Ok(())
    }
}

/// Returns a payload that does not compress, as the Raft log would otherwise shrink it.
fn noise(bytes: usize) -> Vec<u8> {
    let mut state = 1_u32;
    let next_byte = |_| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 24) as u8
    };
    (0..bytes).map(next_byte).collect()
}
