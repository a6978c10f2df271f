//! Workload for the message log. On each core, one task appends test messages, including
//! retransmissions, which the log must deduplicate. Another reads the log back, passes it to the
//! checker and occasionally trims it.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::CoreNode;
use quorate_model::ids::{Epoch, Offset, Revision, SessionId};
use quorate_model::message_log::{
    Addressees, LoggedFor, MessageWriter, PublishId, ShardCommand, StoredMessage, UnreleasedId,
    Urgency,
};

use crate::engine::runtime::{NodeContext, lock};
use crate::scenarios::membership::Process;
use crate::scenarios::membership::log_checker::{RETRANSMIT_PREFIX, TestMessage};

/// The log is split into shards, each a Raft group. This simulation has only one.
const SHARD: u8 = 0;
/// Message body size, large enough that the Raft log is purged from time to time.
const BODY_BYTES: usize = 2_000;

pub struct LogWorkload {
    process: Arc<Process>,
    node: CoreNode,
    /// Number of messages created since the process started.
    sequence: u64,
}

impl LogWorkload {
    /// Spawns the writer and reader tasks, which are dropped with the process.
    pub fn start(process: &Arc<Process>, node: &CoreNode) {
        let new_workload = || Self {
            process: Arc::clone(process),
            node: node.clone(),
            sequence: 0,
        };
        quorate_core::spawn(new_workload().write_loop());
        quorate_core::spawn(new_workload().read_loop());
    }

    async fn write_loop(mut self) {
        while self.process.world.is_load_running() {
            let delay_ms = NodeContext::current().with_rng(|rng| rng.between(100, 600));
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            // A live member is a running node in the cluster under test. Other nodes may be in a
            // single-node cluster of their own, with an unrelated log.
            if self.process.is_live_member() {
                self.append_batch().await;
            }
        }
    }

    /// Appends, in one write: sometimes a retransmission, then a message that is queued for later
    /// retransmission, then a few regular messages.
    async fn append_batch(&mut self) {
        let world = Arc::clone(&self.process.world);
        let (count, should_retransmit) =
            NodeContext::current().with_rng(|rng| (rng.between(1, 5), rng.percent(30)));
        // Simulate a client that reconnected to this node and retransmits a message that the log
        // may already hold.
        let retransmitted = should_retransmit
            .then(|| lock(&world.state.log_checker).take_retransmission())
            .flatten();
        // The publisher of this message never sees the acknowledgement, even if the write succeeds.
        let unacked = self.next_message(RETRANSMIT_PREFIX);
        let regular: Vec<TestMessage> = (0..count).map(|_| self.next_message("")).collect();
        let mut messages = MessageWriter::default();
        for message in retransmitted.iter().chain([&unacked]).chain(&regular) {
            messages.add(&StoredMessage {
                id: Some(message.id),
                topic: &message.topic,
                filters: LoggedFor::default(),
                body: &[7; BODY_BYTES],
                addressees: Addressees::default(),
            });
        }
        let mut commands = vec![ShardCommand::Append {
            // The cluster state version that the publisher had seen. Arbitrary here, since there
            // are no subscribers.
            view_revision: Revision::new(1),
            messages: messages.into_bytes(),
        }];
        // The retransmission gets acknowledged and is not sent again, so the log can forget its ID.
        commands.extend(
            retransmitted
                .iter()
                .map(|message| ShardCommand::ReleaseIds {
                    ids: vec![message.id],
                }),
        );
        lock(&world.state.log_checker).queue_retransmission(unacked);
        if self
            .node
            .message_log()
            .write(SHARD, commands, Urgency::Immediate)
            .await
            .is_ok()
            && self.process.is_live_member()
        {
            let mut checker = lock(&world.state.log_checker);
            let acked = retransmitted.iter().chain(&regular);
            acked.for_each(|message| checker.acknowledge(message));
        }
    }

    /// Creates a unique message. Each one uses its own session ID.
    fn next_message(&mut self, prefix: &str) -> TestMessage {
        self.sequence += 1;
        let machine = self.process.machine.id;
        let session = (machine << 40) + (self.process.boot_count << 20) + self.sequence;
        TestMessage {
            topic: format!(
                "{prefix}{machine}/{}/{}",
                self.process.boot_count, self.sequence
            ),
            // The log deduplicates by this ID, which stands for a QoS 2 message that awaits PUBREL.
            id: PublishId {
                unreleased: UnreleasedId {
                    session: SessionId::new(session),
                    packet_id: 1,
                },
                epoch: Epoch::new(Revision::new(1)),
            },
        }
    }

    /// Continuously reads and checks the untrimmed part of the log, and occasionally trims what it
    /// read.
    async fn read_loop(self) {
        let process = &self.process;
        let world = &self.process.world;
        let mut next = Offset::default();
        loop {
            // Skip the messages that any core may already have trimmed.
            let from = next.max(lock(&world.state.log_checker).trim_offset());
            let result = if process.is_live_member() {
                self.node.read_log_unfiltered(SHARD, from).await.ok()
            } else {
                None
            };
            // If the read failed or the node is not a member (it may have left during the read),
            // start again from the first untrimmed message.
            let Some(batch) = result.filter(|_| process.is_live_member()) else {
                next = Offset::default();
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            next = batch.next;
            let check_result = lock(&world.state.log_checker).check_read(from, &batch);
            if let Err(detail) = check_result {
                let detail = format!("machine {}: {detail}", process.machine.id);
                return world.fail("message log consistency", detail);
            }
            let should_trim = NodeContext::current().with_rng(|rng| rng.percent(5));
            if should_trim && !batch.is_empty() && world.is_load_running() {
                let trim = ShardCommand::Trim {
                    before: next,
                    removed_nodes: Vec::new(),
                    ended_sessions: Vec::new(),
                };
                lock(&world.state.log_checker).advance_trim_offset(next);
                // A failure is harmless: the checker already allows the trim, and a later one
                // covers it.
                let _ = self
                    .node
                    .message_log()
                    .write(SHARD, vec![trim], Urgency::Immediate)
                    .await;
            }
        }
    }
}
