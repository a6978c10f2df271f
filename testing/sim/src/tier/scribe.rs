//! Writes to the message log by way of a core, and reads what that has.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::CoreNode;
use quorate_model::ids::{Epoch, Offset, Revision, SessionId};
use quorate_model::message_log::{MessageWriter, PublishId, StoredMessage, UnreleasedId};
use quorate_model::state::command::Command;

use crate::runtime::{NodeContext, lock};
use crate::tier::log_book::{GOES_ELSEWHERE, Note};
use crate::tier::process::Process;

/// The runs have one.
const SHARD: u8 = 0;
/// Long enough that the log is cut now and then.
const REST_BYTES: usize = 2_000;

pub struct Scribe {
    process: Arc<Process>,
    member: CoreNode,
    life: u64,
    written: u64,
}

impl Scribe {
    /// Runs as long as the process does.
    pub fn start(process: &Arc<Process>, member: &CoreNode, life: u64) {
        let scribe = || Self {
            process: Arc::clone(process),
            member: member.clone(),
            life,
            written: 0,
        };
        quorate_core::spawn(scribe().write());
        quorate_core::spawn(scribe().read());
    }

    async fn write(mut self) {
        while self.process.world.is_loading() {
            let pause = NodeContext::current().draw(|rng| rng.between(100, 600));
            tokio::time::sleep(Duration::from_millis(pause)).await;
            if self.process.is_inside() {
                self.write_some().await;
            }
        }
    }

    async fn write_some(&mut self) {
        let world = Arc::clone(&self.process.world);
        let (count, is_again) =
            NodeContext::current().draw(|rng| (rng.between(1, 5), rng.percent(30)));
        // A client that has come from elsewhere, and whose message may be there.
        let guest = is_again
            .then(|| lock(&world.log_book).take_again())
            .flatten();
        let leaver = self.next_note(GOES_ELSEWHERE);
        let stayed: Vec<Note> = (0..count).map(|_| self.next_note("")).collect();
        let mut messages = MessageWriter::default();
        for note in guest.iter().chain([&leaver]).chain(&stayed) {
            messages.add(&StoredMessage {
                id: Some(note.id),
                topic: &note.topic,
                rest: &[7; REST_BYTES],
            });
        }
        let mut commands = vec![Command::KeepMessages {
            view: Revision::new(1),
            messages: messages.into_bytes(),
        }];
        // It has an answer then, and does not send it a third time.
        commands.extend(
            guest
                .iter()
                .map(|note| Command::ReleaseIds { ids: vec![note.id] }),
        );
        lock(&world.log_book).send_again(leaver);
        if self.member.write_log(SHARD, commands).await.is_ok() && self.process.is_inside() {
            let mut book = lock(&world.log_book);
            let answered = guest.iter().chain(&stayed);
            answered.for_each(|note| book.acknowledge(note));
        }
    }

    /// Each message has a client of its own.
    fn next_note(&mut self, kind: &str) -> Note {
        self.written += 1;
        let machine = self.process.machine.id;
        let session = (machine << 40) + (self.life << 20) + self.written;
        Note {
            topic: format!("{kind}{machine}/{}/{}", self.life, self.written),
            id: PublishId {
                unreleased: UnreleasedId {
                    session: SessionId::new(session),
                    packet: 1,
                },
                epoch: Epoch::new(Revision::new(1)),
            },
        }
    }

    /// Reads all that is not free, and says now and then that it is.
    async fn read(self) {
        let (process, world) = (&self.process, &self.process.world);
        let mut next = Offset::default();
        loop {
            let from = next.max(lock(&world.log_book).free());
            let read = match process.is_inside() {
                true => self.member.read_whole_log(SHARD, from).await.ok(),
                false => None,
            };
            // It may have left meanwhile.
            let Some(portion) = read.filter(|_| process.is_inside()) else {
                next = Offset::default();
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            next = portion.next;
            let checked = lock(&world.log_book).check(from, &portion);
            if let Err(detail) = checked {
                let detail = format!("machine {}: {detail}", process.machine.id);
                return world.fail("the message log is one", detail);
            }
            let frees = NodeContext::current().draw(|rng| rng.percent(5));
            if frees && !portion.is_empty() && world.is_loading() {
                let free = Command::FreeMessages {
                    before: next,
                    gone: Vec::new(),
                    ended: Vec::new(),
                };
                lock(&world.log_book).set_free(next);
                // What is free stays so; it does not matter who says it.
                let _ = self.member.write_log(SHARD, vec![free]).await;
            }
        }
    }
}
